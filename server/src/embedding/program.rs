//! The state machine, as the server in this process sees it.

use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use raft::Index;

use super::StateMachine;
use super::replies::Replies;

/// Connects a state machine with its server.
pub(super) struct Program<M: StateMachine> {
    /// It is only locked on the replica's thread, so nobody waits for the lock.
    pub(super) machine: Arc<Mutex<M>>,
    pub(super) replies: Arc<Replies<M::Reply>>,
    pub(super) snapshot_entries: u64,
}

impl<M: StateMachine> crate::Program for Program<M> {
    fn apply(&mut self, index: Index, mut command: &[u8]) {
        let caller = self.replies.take(&mut command);
        let reply = locked(&self.machine).apply(index, command);
        if let Some(caller) = caller {
            // The caller may have gone just now.
            let _ = caller.send(reply);
        }
    }

    fn save(&self) -> Vec<u8> {
        locked(&self.machine).snapshot()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), String> {
        locked(&self.machine).restore(state).map_err(|error| error.to_string())
    }

    fn checkpoint_after(&self) -> u64 {
        self.snapshot_entries.max(1)
    }
}
