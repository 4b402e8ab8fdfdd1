//! Replaces the state by that of a snapshot, and ends the requests that waited for the old one.
//! `control/disk/snapshots.rs` has all decisions about the transfer.

use common::cluster::forward::Ended;
use raft::SnapshotMeta;
use state::keystore::Keystore;

use crate::requests::{Driver, Now};

impl Driver {
    /// Lets go of the state, to make room for that of a whole snapshot, which will replace it. Until
    /// [`Driver::handle_snapshot`], the keystore is empty. No read is answered from it, because it has
    /// applied nothing, and the core returns no entry to be applied.
    ///
    /// `None`: no snapshot replaces the state.
    pub fn release_state(&mut self, now: Now) -> Option<Keystore> {
        if self.awaits_state || !self.node.is_installing() {
            return None;
        }
        // A listing under way keeps the old state.
        for job in self.reads.lists.take_all() {
            self.ended(now, job, Ended::NotExecuted);
        }
        self.abandon_unfinished(now);
        self.give_back_watches(now);
        self.give_back_ports(now);
        let mut empty = Keystore::new(self.keystore.limits());
        // A program keeps its own state until it gets that of the snapshot.
        empty.succeed(&mut self.keystore).ok()?;
        self.committed.skip(raft::Index::MAX);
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
    pub fn handle_snapshot(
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
            self.abandon_unfinished(now);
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
