//! Support for the state machine of a program that embeds this server (see `embed/`).
//!
//! Each of the program's commands is the value of a `set`. Every replica stores the item and then
//! passes the value to its state machine. Commands are thus replicated like any other write, and
//! the keystore digests also reveal whether two replicas received the same commands.
//!
//! A checkpoint stores the program's state alongside the items.

use bytes::Bytes;
use model::operation::Operation;

/// The state machine of an embedding program.
pub trait Program: Send + Sync {
    /// Applies a command, which was stored by the entry at `index`.
    fn apply(&mut self, index: u64, command: &[u8]);

    /// Serializes the entire state.
    fn save(&self) -> Vec<u8>;

    /// Replaces the entire state with a saved one.
    ///
    /// # Errors
    /// Returns the reason why `state` is not a valid saved state.
    fn restore(&mut self, state: &[u8]) -> Result<(), String>;

    /// Returns the number of entries after which a checkpoint is due. The same number of older
    /// entries stays in the log for slow servers.
    fn checkpoint_after(&self) -> u64;
}

/// The program's part of a keystore.
pub(crate) enum ProgramState {
    /// The program's state as read from a checkpoint. Empty if there is no program, as in a
    /// standalone store.
    Saved(Bytes),
    Running(Box<dyn Program>),
}

impl Default for ProgramState {
    fn default() -> Self {
        ProgramState::Saved(Bytes::new())
    }
}

impl ProgramState {
    /// Passes the value of a write that has just been executed to the running program. Operations
    /// other than `Operation::Store` are ignored.
    #[inline]
    pub(crate) fn executed(&mut self, index: u64, operation: &Operation<&[u8]>) {
        if let ProgramState::Running(program) = self
            && let Operation::Store(store) = operation
        {
            program.apply(index, store.value);
        }
    }

    pub(crate) fn save(&self) -> Bytes {
        match self {
            ProgramState::Saved(state) => state.clone(),
            ProgramState::Running(program) => program.save().into(),
        }
    }
}
