//! Checkpoints, and snapshots from and to peers.

use common::cluster::forward::Ended;
use raft::{Index, NodeId, SnapshotMeta};
use state::keystore::Keystore;

use crate::requests::{Driver, Now};

/// A chunk of the newest checkpoint, in answer to `SnapshotTask::Read`.
#[derive(Debug)]
pub struct Chunk {
    /// The index, term and membership of the checkpoint.
    pub meta: SnapshotMeta,
    /// Byte offset of `data`.
    pub offset: u64,
    /// Bytes of the keystore-file. If empty and not `done`, no checkpoint can be read.
    pub data: Vec<u8>,
    /// Whether this is the last chunk.
    pub done: bool,
}

impl Driver {
    /// Notes that a checkpoint up to `index` is on disk.
    pub fn checkpointed(&mut self, index: Index) {
        self.node.checkpointed(index);
    }

    /// Notes that the log-file now begins at `first_kept`. The newest checkpoint must contain all
    /// entries before it.
    pub fn compact(&mut self, first_kept: Index) {
        self.node.compact(first_kept);
    }

    /// Passes on the answer to `SnapshotTask::Read`.
    pub fn snapshot_chunk(&mut self, now: Now, peer: NodeId, chunk: Chunk) {
        let Chunk { meta, offset, data, done } = chunk;
        self.node.snapshot_chunk(now.mono_us, peer, meta, offset, data, done);
    }

    /// A chunk of the snapshot at `index` was written to the side file, whose length is now
    /// `next_offset`. It is 0 if the snapshot had to be given up.
    pub fn snapshot_written(&mut self, now: Now, index: Index, next_offset: u64) {
        self.node.snapshot_written(now.mono_us, index, next_offset, None);
    }

    /// Lets go of the state, to make room for that of a whole snapshot, which will replace it. Until
    /// [`Driver::installed`], the keystore is empty. No read is answered from it, because it has
    /// applied nothing, and the core returns no entry to be applied.
    ///
    /// `None`: no snapshot replaces the state.
    pub fn make_room(&mut self, now: Now) -> Option<Keystore> {
        if self.awaits_state || !self.node.is_installing() {
            return None;
        }
        // A listing under way keeps the old state.
        for job in self.reads.lists.take_all() {
            self.ended(now, job, Ended::NotExecuted);
        }
        let mut empty = Keystore::new(self.keystore.limits());
        // A program keeps its own state until it gets that of the snapshot.
        empty.succeed(&mut self.keystore).ok()?;
        self.awaits_state = true;
        Some(std::mem::replace(&mut self.keystore, empty))
    }

    /// Whether the state has made room for that of a snapshot.
    pub fn awaits_state(&self) -> bool {
        self.awaits_state
    }

    /// Continues with the state of a received snapshot. By now, its last chunk is written, the
    /// keystore-file is replaced and the log-file begins after it, all durably.
    ///
    /// Returns the state that is no longer needed. Freeing a large one takes long, so the caller
    /// should do that on another thread.
    pub fn installed(
        &mut self,
        now: Now,
        next_offset: u64,
        meta: SnapshotMeta,
        mut state: Keystore,
    ) -> Keystore {
        if meta.index > self.keystore.applied() {
            // The snapshot may contain entries of these batches. Only its sessions can tell.
            for job in self.proposals.take_up_to(meta.index) {
                self.ended(now, job, Ended::Unanswered);
            }
            self.committed.skip(meta.index);
            state.set_limits(self.keystore.limits());
            if let Err(why) = state.succeed(&mut self.keystore) {
                let index = meta.index;
                let why =
                    format!("the state machine refuses the leader's snapshot at {index}: {why}");
                self.committed.end(why);
            }
            std::mem::swap(&mut self.keystore, &mut state);
            self.awaits_state = false;
            self.integrity.restart();
        }
        self.node.snapshot_written(now.mono_us, meta.index, next_offset, Some(meta));
        state
    }
}
