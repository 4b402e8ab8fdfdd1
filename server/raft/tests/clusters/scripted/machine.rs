//! One machine of the scripted cluster: a replica with its clock, disk and state machine.

use std::collections::VecDeque;

use raft::{
    Body, Entry, Fetch, Index, Membership, Node, Output, Payload, Persist, RestoredState,
    SnapshotTask, Time,
};

use crate::disk::Disk;

/// A command: its name, and how big it pretends to be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cmd {
    pub(crate) name: String,
    pub(crate) size: usize,
}

impl Payload for Cmd {
    fn size(&self) -> usize {
        self.size
    }
}

impl Cmd {
    /// `a`, or `a:5000` for one of 5,000 bytes.
    pub(crate) fn parse(text: &str) -> Cmd {
        let (name, size) = text.split_once(':').unwrap_or((text, "1"));
        Cmd { name: name.to_owned(), size: size.parse().expect("a size in bytes") }
    }
}

/// Work that a disk does when it gets to it.
#[derive(Debug)]
pub(crate) enum Task {
    Fetch(Fetch),
    Snapshot(SnapshotTask),
}

/// The computer.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) node: Option<Node<Cmd>>,
    pub(crate) out: Output<Cmd>,
    pub(crate) now: Time,
    /// In a checkpoint, the names of all applied commands are the state.
    pub(crate) disk: Disk<Cmd, Vec<String>>,
    /// Written, and not synced yet.
    pub(crate) batches: VecDeque<Persist<Cmd>>,
    pub(crate) tasks: VecDeque<Task>,
    /// Whether syncs wait for the script.
    pub(crate) hold_sync: bool,
    /// Whether fetches and snapshot tasks wait for the script.
    pub(crate) hold_tasks: bool,
    /// Bytes of a snapshot that is being received.
    pub(crate) side_file: Vec<u8>,
    /// The state machine: every command that was applied.
    pub(crate) state: Vec<String>,
    pub(crate) starts: u64,
}

impl Machine {
    pub(crate) fn new(now: Time, membership: Membership) -> Machine {
        Machine {
            node: None,
            out: Output::default(),
            now,
            disk: Disk::new(membership),
            batches: VecDeque::new(),
            tasks: VecDeque::new(),
            hold_sync: false,
            hold_tasks: false,
            side_file: Vec::new(),
            state: Vec::new(),
            starts: 0,
        }
    }

    /// Loses unsynced batches, except the first `survive`.
    pub(crate) fn crash(&mut self, survive: usize) {
        self.node = None;
        self.out = Output::default();
        let survivors = survive.min(self.batches.len());
        for batch in self.batches.drain(..survivors) {
            self.disk.write(batch);
        }
        self.batches.clear();
        self.tasks.clear();
        self.side_file.clear();
    }

    pub(crate) fn restore(&mut self) -> RestoredState<Cmd> {
        self.starts += 1;
        self.state.clone_from(&self.disk.state);
        self.disk.restore()
    }

    pub(crate) fn core(&mut self) -> &mut Node<Cmd> {
        self.node.as_mut().expect("the replica is up")
    }

    /// A checkpoint of what is applied; the log keeps `tail` entries of it.
    pub(crate) fn checkpoint(&mut self, tail: u64) -> Index {
        let core = self.node.as_mut().expect("the replica is up");
        let meta = core.snapshot_meta(core.status().applied).expect("something is applied");
        let index = meta.index;
        let first_kept = (index + 1).saturating_sub(tail);
        self.disk.save(meta, self.state.clone(), first_kept);
        core.checkpointed(index);
        core.compact(first_kept);
        index
    }

    pub(crate) fn fetch(&mut self, fetch: Fetch) {
        let mut room = fetch.max_bytes;
        let mut found: Vec<Entry<Cmd>> = Vec::new();
        for entry in self.disk.read(fetch.from, fetch.to) {
            let bytes = match &entry.body {
                Body::Command(cmd) => cmd.size,
                Body::Noop | Body::Membership(_) => 0,
            };
            if bytes > room && !found.is_empty() {
                break;
            }
            room = room.saturating_sub(bytes);
            found.push(entry.clone());
        }
        let now = self.now;
        self.core().fetched(now, fetch.peer, found);
    }
}
