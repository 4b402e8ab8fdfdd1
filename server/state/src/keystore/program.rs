//! The state machine of a program that embeds this server, see `embed/`.
//!
//! A command of the program is the value of a `set`. Each replica stores that item, and then gives
//! the value to its state machine. So commands travel like all writes, and the digests of keystores
//! also show whether two replicas had the same commands.
//!
//! A checkpoint has the state of the program beside the items.

use bytes::Bytes;
use model::operation::Operation;

/// A program's state machine.
pub trait Program: Send + Sync {
    /// Applies a command, which was stored by the entry at `index`.
    fn apply(&mut self, index: u64, command: &[u8]);

    /// The whole state as bytes.
    fn save(&self) -> Vec<u8>;

    /// Replaces the whole state by a saved one.
    ///
    /// # Errors
    /// The reason why the bytes are no saved state.
    fn restore(&mut self, state: &[u8]) -> Result<(), String>;

    /// A checkpoint is due after this many entries. As many older ones stay in the log, for slow
    /// servers.
    fn checkpoint_after(&self) -> u64;
}

/// The program's part of a keystore.
pub(crate) enum ProgramState {
    /// Its state in the checkpoint. Empty if there is no program, as in a store.
    Saved(Bytes),
    Runs(Box<dyn Program>),
}

impl Default for ProgramState {
    fn default() -> Self {
        ProgramState::Saved(Bytes::new())
    }
}

impl ProgramState {
    /// Takes a write that was just executed.
    #[inline]
    pub(crate) fn executed(&mut self, index: u64, operation: &Operation<&[u8]>) {
        if let ProgramState::Runs(program) = self
            && let Operation::Store(store) = operation
        {
            program.apply(index, store.value);
        }
    }

    pub(crate) fn save(&self) -> Bytes {
        match self {
            ProgramState::Saved(state) => state.clone(),
            ProgramState::Runs(program) => program.save().into(),
        }
    }
}
