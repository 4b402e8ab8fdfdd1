//! What commands need of the interpreter of scripts and functions.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;

use super::reply::Reply;

/// Ends a script from another thread, and shows what it would end. Its clones are the same switch.
#[derive(Clone, Default, Debug)]
pub struct KillSwitch(Arc<Switch>);

#[derive(Default, Debug)]
struct Switch {
    error: OnceLock<Reply>,
    function: Mutex<Option<RunningFunction>>,
}

/// What `FUNCTION STATS` tells of a call.
#[derive(Clone, Debug)]
pub struct RunningFunction {
    /// The words of its `FCALL`.
    pub command: Arc<[Bytes]>,
    /// The time of its transaction, in Unix milliseconds.
    pub began_ms: i64,
}

impl KillSwitch {
    /// Ends the script with this error, unless it has one.
    pub fn turn_on(&self, error: Reply) {
        _ = self.0.error.set(error);
    }

    /// The error with which the script must end.
    #[inline]
    pub fn error(&self) -> Option<&Reply> {
        self.0.error.get()
    }

    /// Notes what runs from now on.
    pub fn show(&self, purpose: Purpose<'_>) {
        *self.0.function.lock().unwrap_or_else(PoisonError::into_inner) = match purpose {
            Purpose::Call { command, began_ms, .. } => {
                Some(RunningFunction { command: command.into(), began_ms })
            }
            Purpose::Eval | Purpose::Register => None,
        };
    }

    /// The function that runs, unless it is a plain script.
    pub fn function(&self) -> Option<RunningFunction> {
        self.0.function.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// What a source is run for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose<'a> {
    /// It is a plain script.
    Eval,
    /// It is a library, and calls no command. The reply is an array of the functions that it
    /// registers. Each is an array of its name, its description or nil, and an array of its flags.
    Register,
    /// It is a library, and one of its functions is called.
    Call {
        /// The function's place among those that the library registers, from 0.
        rank: usize,
        /// The words of the `FCALL`.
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
    /// Its source.
    pub source: &'a [u8],
    /// What it is run for.
    pub purpose: Purpose<'a>,
    /// The table `KEYS`.
    pub keys: &'a [Bytes],
    /// The table `ARGV`.
    pub arguments: &'a [Bytes],
}

/// The end of a transaction that has exceeded a limit, with the error for its client. It has no
/// effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Aborted(pub Reply);

/// Runs one command for a script: its name, then its arguments. The flag says whether the script has
/// chosen RESP3.
pub type Call<'a> = dyn FnMut(&[Bytes], bool) -> Result<Reply, Aborted> + 'a;

/// Runs scripts. All scripts of one transaction share one limit of time.
pub trait Interpreter {
    /// Checks a script without running it.
    ///
    /// # Errors
    /// The reply that says why it is invalid.
    fn compile(&mut self, sha: &str, source: &[u8]) -> Result<(), Reply>;

    /// Runs a script. One that fails returns a [`Reply::Error`], and its writes so far stay.
    ///
    /// # Errors
    /// The script has exceeded a limit, or `call` has. The script cannot catch that.
    fn run(&mut self, script: Script<'_>, call: &mut Call<'_>) -> Result<Reply, Aborted>;

    /// Whether a script of the current transaction has exceeded a limit, also while it was compiled.
    fn has_exceeded(&self) -> bool {
        false
    }
}
