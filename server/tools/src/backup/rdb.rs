//! Writes the clients' items and functions as an RDB file, which Redis and Valkey load.
//!
//! The header of an RDB file depends on its contents, so the items are read twice: once to build an
//! [`Outline`], and once to write them. `store backup`, a server that sends a backup, and the code
//! that saves Redis's files all use this module.

use std::io::{self, Write};
use std::path::Path;

use bytes::BytesMut;
use cluster::ids::ClusterId;
use model::collections::types::TypedCollection;
use model::commands::libraries_in;
use model::item::ItemType;
use model::rdb::{Format, Outline, Record, SnapshotWriter, Value};
use protocol::resp::encode::put_command;
use state::keystore::FrozenKeystore;
use storage::backup_file::BackupReader;
use transport::backups::link::RdbInfo;

use crate::inspect::print::with_own_deadline;

/// One element of an RDB file: a key with its value, or the source code of a function library.
enum Part<'a> {
    Key(&'a Record<'a>),
    Library(&'a [u8]),
}

type Visit<'a> = &'a mut dyn FnMut(Part<'_>) -> io::Result<()>;

/// A point-in-time set of items to export.
#[derive(Clone, Copy, Debug)]
pub enum Items<'a> {
    /// All items of a frozen keystore.
    Frozen(&'a FrozenKeystore),
    /// Only the function libraries of a frozen keystore.
    Functions(&'a FrozenKeystore),
    /// The items of the backup at this path. Only a few of them are in memory at a time.
    Backup(&'a Path),
}

impl Items<'_> {
    /// Measures the items and checks that `format` can hold them. This is the first of two passes.
    ///
    /// # Errors
    /// Fails if the format cannot hold an item, or the backup cannot be read.
    pub fn outline(self, format: Format) -> io::Result<Outline> {
        self.fill_outline(Outline::new(format))
    }

    /// Adds all items to an empty outline.
    pub(super) fn fill_outline(self, mut outline: Outline) -> io::Result<Outline> {
        self.for_each_part(&mut |part| match part {
            Part::Key(record) => outline.add(record),
            Part::Library(code) => outline.add_library(code),
        })?;
        Ok(outline)
    }

    /// Writes the RDB file that `outline` describes. This is the second of two passes.
    ///
    /// # Errors
    /// Fails if `out` cannot be written, or the backup cannot be read.
    pub fn write(self, outline: &Outline, out: &mut dyn Write) -> io::Result<()> {
        write_parts(outline, out, |visit| self.for_each_part(visit))
    }

    fn for_each_part(self, visit: Visit<'_>) -> io::Result<()> {
        let path = match self {
            Items::Frozen(frozen) => return visit_frozen(frozen, visit),
            Items::Functions(frozen) => {
                let mut libraries = frozen.items().flat_map(|item| libraries_in(&item));
                return libraries.try_for_each(|code| visit(Part::Library(&code)));
            }
            Items::Backup(path) => path,
        };
        let mut visited = Ok(());
        let read = BackupReader::open(path).and_then(|opened| {
            opened.read_in_parts(path, &mut |part| {
                if visited.is_ok() {
                    visited = visit_frozen(&part.freeze(), visit);
                }
            })
        });
        read.map_err(io::Error::other).and(visited)
    }
}

/// Writes all items of `frozen` like [`Items::write`], and releases them as it proceeds. An item
/// that a running server replaces therefore takes memory twice only until it has been written.
pub(super) fn write_and_release(
    frozen: FrozenKeystore,
    outline: &Outline,
    out: &mut dyn Write,
) -> io::Result<()> {
    write_parts(outline, out, |visit| {
        frozen.without_history().visit_and_release(|part| visit_frozen(part, visit))
    })
}

/// Writes an RDB file with the parts that `for_each_part` visits.
fn write_parts(
    outline: &Outline,
    out: &mut dyn Write,
    for_each_part: impl FnOnce(Visit<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let mut writer = SnapshotWriter::new(outline, out)?;
    for_each_part(&mut |part| match part {
        Part::Key(record) => writer.add(record),
        Part::Library(code) => writer.add_library(code),
    })?;
    writer.finish()
}

/// Summarizes the RDB file for the operator who requested it.
pub fn summarize(outline: &Outline) -> RdbInfo {
    RdbInfo {
        keys: outline.keys(),
        bytes: outline.bytes(),
        readers: outline.compatible_servers().to_owned(),
    }
}

/// Visits each key and function library. Redis's expiry time is the last millisecond in which a key
/// exists, so it is the key's deadline minus 1.
fn visit_frozen(frozen: &FrozenKeystore, visit: Visit<'_>) -> io::Result<()> {
    let stamp = frozen.position().stamp();
    for item in frozen.items().filter(|it| !frozen.sections.settings.is_foreign(it.db, it.key)) {
        // An item outside the clients' databases is internal. Only its function libraries, if any,
        // are exported.
        let Ok(db) = u8::try_from(item.db) else {
            libraries_in(&item).iter().try_for_each(|code| visit(Part::Library(code)))?;
            continue;
        };
        let value = match item.item_type {
            ItemType::String => Value::String(item.string()),
            other => Value::of(other, item.collection(), stamp.clock_ms, stamp.offset_ms + 1),
        };
        let expires_ms = with_own_deadline(item, stamp).deadline_ms.checked_sub(1);
        visit(Part::Key(&Record { db, key: item.key, expires_ms, value }))?;
    }
    Ok(())
}

/// Writes an `HPEXPIREAT` command for each hash field that expires. `select` and `hpexpireat` are
/// the names under which the reader knows these commands.
pub(super) fn write_field_expiries(
    frozen: &FrozenKeystore,
    (select, hpexpireat): (&str, &str),
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut text = BytesMut::new();
    let mut selected = None;
    visit_frozen(frozen, &mut |part| {
        let Part::Key(Record { db, key, value: Value::Collection(typed, ahead_ms), .. }) = part
        else {
            return Ok(());
        };
        let TypedCollection::Hash(hash) = &**typed else { return Ok(()) };
        for (name, deadline_ms) in
            hash.fields().filter_map(|(name, _)| Some((name, hash.deadline_ms(name)?)))
        {
            if selected.replace(*db) != Some(*db) {
                put_command([select.as_bytes(), db.to_string().as_bytes()].into_iter(), &mut text);
            }
            let at = deadline_ms.saturating_sub(*ahead_ms).to_string();
            put_command(
                [hpexpireat.as_bytes(), key, at.as_bytes(), b"FIELDS", b"1", name].into_iter(),
                &mut text,
            );
            out.write_all(&text.split())?;
        }
        Ok(())
    })
}

/// The cluster and the log index from which an RDB file was written. A store uses this to tell its
/// own files from foreign ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The cluster that wrote the file.
    pub cluster: ClusterId,
    /// The index of the last entry whose effects are in the file.
    pub index: u64,
}

impl Origin {
    const FIELD: &str = "store-origin";

    /// Records the origin as an auxiliary field of the file.
    pub fn add_to(self, outline: &mut Outline) {
        outline.add_field(Origin::FIELD, format!("{:032x} {}", self.cluster.0, self.index));
    }

    pub(super) fn from_fields(fields: &[[String; 2]]) -> Option<Origin> {
        let [_, value] = fields.iter().find(|[name, _]| name == Origin::FIELD)?;
        let (cluster, index) = value.split_once(' ')?;
        Some(Origin {
            cluster: ClusterId(u128::from_str_radix(cluster, 16).ok()?),
            index: index.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use model::operation::{Operation, Store, StoreVerb};
    use state::command::Command;
    use state::keystore::{Keystore, KeystoreLimits};

    use super::*;

    const KEYS: usize = 2000;
    const VALUE: &[u8] = &[7; 1000];

    fn store_all(keystore: &mut Keystore) {
        for number in 0..KEYS {
            let key = number.to_string();
            let verb = StoreVerb::Set;
            let store = Store { verb, key: key.as_bytes(), flags: 0, exptime: 0, value: VALUE };
            let command = Command::write(0, None, Operation::Store(store));
            keystore.apply(keystore.applied() + 1, &command);
        }
    }

    /// A file that overwrites all keys once it has received three quarters of their values.
    struct Overwriting {
        keystore: Option<Keystore>,
        bytes: Vec<u8>,
    }

    impl Write for Overwriting {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.bytes.extend_from_slice(bytes);
            if self.bytes.len() > KEYS * VALUE.len() / 4 * 3 {
                self.keystore.take().iter_mut().for_each(store_all);
            }
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn written_items_are_released_without_changing_the_file() {
        let mut keystore = Keystore::new(KeystoreLimits::default());
        store_all(&mut keystore);
        let frozen = keystore.freeze();
        let retained = frozen.retained_bytes();
        let outline = Items::Frozen(&frozen).outline(Format::default()).unwrap();
        let mut expected = Vec::new();
        Items::Frozen(&frozen).write(&outline, &mut expected).unwrap();

        let mut file = Overwriting { keystore: Some(keystore), bytes: Vec::new() };
        write_and_release(frozen, &outline, &mut file).unwrap();
        assert!(file.bytes == expected);
        let retained = retained.bytes() as usize;
        assert!((1..KEYS * VALUE.len() / 2).contains(&retained), "{retained}");
    }
}
