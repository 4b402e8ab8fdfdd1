//! The state machine of a program that embeds this server, see `embed/`.
//!
//! A command of the program is the value of a `set`. Each replica stores that item, and then gives
//! the value to its state machine. So commands travel like all writes, and the digests of keystores
//! also show whether two replicas had the same commands.
//!
//! A checkpoint has the state of the program beside the items.

use bytes::Bytes;
use model::operation::Operation;

use crate::keystore::Keystore;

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
pub(crate) enum Part {
    /// Its state in the checkpoint. Empty if there is no program, as in a store.
    Saved(Bytes),
    Runs(Box<dyn Program>),
}

impl Default for Part {
    fn default() -> Self {
        Part::Saved(Bytes::new())
    }
}

impl Part {
    /// Takes a write that was just executed.
    #[inline]
    pub(crate) fn executed(&mut self, index: u64, operation: &Operation<&[u8]>) {
        if let Part::Runs(program) = self
            && let Operation::Store(store) = operation
        {
            program.apply(index, store.value);
        }
    }

    pub(crate) fn save(&self) -> Bytes {
        match self {
            Part::Saved(state) => state.clone(),
            Part::Runs(program) => program.save().into(),
        }
    }
}

impl Keystore {
    /// Lets `program` go on from the state in this keystore. Before the first entry, that is the
    /// program's own.
    ///
    /// # Errors
    /// The program cannot take the state, for this reason.
    pub fn run(&mut self, mut program: Box<dyn Program>) -> Result<(), String> {
        if self.applied() > 0 {
            program.restore(&self.program.save())?;
        }
        self.program = Part::Runs(program);
        // It has no watchers.
        self.limit_history(0);
        Ok(())
    }

    /// Lets the program of `old` go on from the state in this keystore, if there is one.
    ///
    /// # Errors
    /// As [`Keystore::run`].
    pub fn succeed(&mut self, old: &mut Keystore) -> Result<(), String> {
        self.inherit_history_limit(old);
        self.budget = old.budget;
        match std::mem::take(&mut old.program) {
            Part::Runs(program) => self.run(program),
            Part::Saved(_) => Ok(()),
        }
    }

    /// After how many entries a program wants a checkpoint. `None`: there is no program.
    pub fn checkpoint_after(&self) -> Option<u64> {
        if let Part::Runs(program) = &self.program {
            Some(program.checkpoint_after())
        } else {
            None
        }
    }

    /// Takes a program's state from a checkpoint.
    pub fn restore_program(&mut self, state: Bytes) {
        self.program = Part::Saved(state);
    }
}
