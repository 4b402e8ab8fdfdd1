//! The backlog of data that has been received from Redis but not yet applied to the cluster.
//!
//! Redis drops a replica that reads too slowly, so everything is read immediately and queued here.
//! Up to 1 MiB is kept in memory, and the rest goes to temporary files.

use std::fs::File;
use std::io;
use std::sync::Mutex;

use base::os::sync::locked;
use model::collections::packing::{put_bytes, put_number, take_bytes, take_number};
use tokio::sync::Notify;

use crate::transfer::spool::Spool;

pub(super) use model::commands::replication::OwnedArgs;

/// A group of commands that take effect atomically, each with its database.
#[derive(Default)]
pub(super) struct CommandGroup {
    /// The offset of the unit's end in Redis's replication stream.
    pub(super) offset: u64,
    pub(super) commands: Vec<(u8, OwnedArgs)>,
}

impl CommandGroup {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_number(self.offset, &mut out);
        for (db, args) in &self.commands {
            out.push(*db);
            put_number(args.len() as u64, &mut out);
            args.iter().for_each(|arg| put_bytes(arg, &mut out));
        }
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<CommandGroup> {
        let mut unit = CommandGroup { offset: take_number(&mut bytes)?, commands: Vec::new() };
        while let Some(db) = bytes.split_off_first() {
            let args = (0..take_number(&mut bytes)?).map(|_| take_bytes(&mut bytes).map(Vec::from));
            unit.commands.push((*db, args.collect::<Option<_>>()?));
        }
        Some(unit)
    }
}

#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) file: File,
    /// The replication offset at which the snapshot was taken.
    pub(super) offset: u64,
    /// The snapshot's position among those of its primary, starting at 1.
    pub(super) number: u32,
}

#[derive(Default, Debug)]
pub(super) struct BacklogContents {
    pub(super) snapshot: Option<Snapshot>,
    /// The units that follow the snapshot, if any.
    pub(super) units: Option<Spool>,
}

#[derive(Default, Debug)]
pub(super) struct Backlog {
    waiting: Mutex<BacklogContents>,
    has_grown: Notify,
}

impl Backlog {
    /// Replaces the entire backlog with a snapshot.
    pub(super) fn reset_to_snapshot(&self, snapshot: Snapshot) {
        *locked(&self.waiting) = BacklogContents { snapshot: Some(snapshot), units: None };
        self.has_grown.notify_one();
    }

    pub(super) fn push(&self, unit: &CommandGroup) -> io::Result<()> {
        locked(&self.waiting).units.get_or_insert_with(Spool::new).push_bytes(&unit.encode())?;
        self.has_grown.notify_one();
        Ok(())
    }

    /// Waits until something has been added, then takes the entire backlog.
    pub(super) async fn take(&self) -> BacklogContents {
        self.has_grown.notified().await;
        std::mem::take(&mut locked(&self.waiting))
    }
}
