//! Converts the keys of a Redis snapshot directly into effects, without running a command for each.
//!
//! *Effects* are the encoded changes that a transaction stores in the log. The snapshot is an RDB
//! file, and is read in parts of limited size.

use std::io::BufRead;

use bytes::Bytes;
use rdb::{Section, Snapshot};

use crate::commands::draft::{Budget, Draft, Effects, Reply, Scope, Source};
use crate::commands::{LoadedKey, load_key};
use crate::limits::MAX_STRING_BYTES;

/// A part ends after this many sections, or after `MAX_PART_BYTES` bytes of the snapshot.
const MAX_PART_SECTIONS: usize = 128;
const MAX_PART_BYTES: u64 = 256 * 1024;

/// The maximum number of bytes of a key that an error message shows.
const MAX_SHOWN_KEY_BYTES: usize = 60;

/// A run of consecutive sections of a snapshot.
#[derive(Debug, Default)]
pub struct SnapshotPart {
    /// The sections that are not keys. A command can only be the last, because it must run after
    /// the keys before it and before those after it.
    pub others: Vec<Section>,
    /// Whether this part reaches the end of the snapshot, and the snapshot is intact.
    pub is_last: bool,
    /// The number of keys that this part stores.
    pub keys: u64,
    /// The keys that this store cannot hold, each with its database and the reason.
    pub unsupported: Vec<(u8, Bytes, String)>,
    changes: Vec<u8>,
}

impl SnapshotPart {
    /// Reads the next part of `snapshot`. `empty` must contain no items, and supplies the current
    /// time.
    ///
    /// If `holds` is set, expiry times are [held](crate::commands::held_ms): they are shifted
    /// centuries into the future, so that the keys do not expire until the internal command
    /// `expiry.release` restores the original times.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or uses a database that this store lacks.
    pub fn read(
        snapshot: &mut Snapshot<impl BufRead>,
        empty: &dyn Source,
        holds: bool,
    ) -> Result<SnapshotPart, String> {
        let scope = Scope::default();
        let mut draft = Draft::new(empty, &scope, MAX_STRING_BYTES, Budget::UNLIMITED);
        let mut part = SnapshotPart::default();
        let end = snapshot.position() + MAX_PART_BYTES;
        for _ in 0..MAX_PART_SECTIONS {
            match snapshot.section().map_err(|error| error.to_string())? {
                Some(Section::Key(key)) => {
                    let loaded = load_key(&mut draft, snapshot, &key, holds).map_err(|reason| {
                        let name = key.name.as_deref().unwrap_or_default();
                        let name = name[..name.len().min(MAX_SHOWN_KEY_BYTES)].escape_ascii();
                        format!("the key `{name}` in database {}: {reason}", key.db)
                    })?;
                    match loaded {
                        LoadedKey::Stored => part.keys += 1,
                        LoadedKey::Absent => {}
                        LoadedKey::Unsupported(db, name, reason) => {
                            part.unsupported.push((db as u8, name, reason));
                        }
                    }
                }
                Some(command @ Section::Command(..)) => {
                    part.others.push(command);
                    break;
                }
                Some(other) => part.others.push(other),
                None => part.is_last = true,
            }
            if part.is_last || snapshot.position() >= end {
                break;
            }
        }
        draft.encode(&mut part.changes);
        Ok(part)
    }

    /// Returns the effects that store this part's keys.
    pub fn effects(&self) -> Effects<'_> {
        Effects { reply: Reply::ENCODED_OK, changes: &self.changes, ..Effects::default() }
    }
}
