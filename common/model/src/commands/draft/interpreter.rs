//! The interface between commands and the interpreter that runs scripts and functions.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;

use super::reply::Reply;
use super::sha_hints::ShaHints;

/// A handle for aborting a script from another thread and for inspecting what is running. Clones
/// refer to the same switch.
#[derive(Clone, Default, Debug)]
pub struct KillSwitch(Arc<Switch>);

#[derive(Default, Debug)]
struct Switch {
    error: OnceLock<Reply>,
    function: Mutex<Option<RunningFunction>>,
}

/// A running function call, as reported by `FUNCTION STATS`.
#[derive(Clone, Debug)]
pub struct RunningFunction {
    /// The `FCALL` command and its arguments.
    pub command: Arc<[Bytes]>,
    /// The timestamp of the calling transaction, in Unix milliseconds.
    pub began_ms: i64,
}

impl KillSwitch {
    /// Aborts the script with `error`, unless an error has already been set.
    pub fn trigger(&self, error: Reply) {
        _ = self.0.error.set(error);
    }

    /// Returns the error with which the script must abort, if the switch has been turned on.
    #[inline]
    pub fn error(&self) -> Option<&Reply> {
        self.0.error.get()
    }

    /// Records what is about to run, so that `function` can report it.
    pub fn set_running(&self, purpose: Purpose<'_>) {
        *self.0.function.lock().unwrap_or_else(PoisonError::into_inner) = match purpose {
            Purpose::Call { command, began_ms, .. } => {
                Some(RunningFunction { command: command.into(), began_ms })
            }
            Purpose::Eval | Purpose::Register => None,
        };
    }

    /// Returns the running function, or `None` if no function is running, as during a plain script.
    pub fn function(&self) -> Option<RunningFunction> {
        self.0.function.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The reason for running Lua source code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose<'a> {
    /// Runs a plain script.
    Eval,
    /// Loads a library, which may not call commands. The reply is an array of the registered
    /// functions, each an array of the name, the description or nil, and an array of flags.
    Register,
    /// Calls a function of a library.
    Call {
        /// The function's zero-based index among those that the library registers.
        rank: usize,
        /// The `FCALL` command and its arguments.
        command: &'a [Bytes],
        /// The time of the transaction, in Unix milliseconds.
        began_ms: i64,
    },
}

/// A script with its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The SHA-1 of the source, as 40 hexadecimal digits in lower case.
    pub sha: &'a str,
    /// The Lua source code.
    pub source: &'a [u8],
    /// The reason for running the source.
    pub purpose: Purpose<'a>,
    /// The contents of the Lua table `KEYS`.
    pub keys: &'a [Bytes],
    /// The contents of the Lua table `ARGV`.
    pub arguments: &'a [Bytes],
}

/// The error for a transaction that exceeded a limit, containing the reply for the client. An
/// aborted transaction has no effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Aborted(pub Reply);

/// A callback that runs one command for a script. It receives the command's name and arguments, and
/// whether the script has selected RESP3.
pub type CommandCallback<'a> = dyn FnMut(&[Bytes], bool) -> Result<Reply, Aborted> + 'a;

/// Runs scripts. All scripts in a transaction share a single time limit.
pub trait Interpreter {
    /// Compiles a script without running it.
    ///
    /// # Errors
    /// Returns an error reply if the script is invalid.
    fn compile(&mut self, sha: &str, source: &[u8]) -> Result<(), Reply>;

    /// Runs a script. If the script fails, the result is a [`Reply::Error`], and the writes that it
    /// has already made are kept.
    ///
    /// # Errors
    /// Fails if the script or `call` exceeds a limit. The script cannot catch this error.
    fn run(&mut self, script: Script<'_>, call: &mut CommandCallback<'_>)
    -> Result<Reply, Aborted>;

    /// Returns whether any script in the current transaction has exceeded a limit, including during
    /// compilation.
    fn has_exceeded(&self) -> bool {
        false
    }

    /// Returns the cache of script SHA-1s that this interpreter keeps between transactions, if it
    /// has one.
    fn sha_hints(&mut self) -> Option<&mut ShaHints> {
        None
    }
}
