//! Runs the Lua scripts of Redis clients.
//!
//! A script runs on the leader's loop, so nothing else happens there until it ends. All users share
//! one Lua state. Hence two promises:
//!
//! - **A script ends soon.** A hook checks time and memory every few instructions. It cannot
//!   interrupt a function of Lua's library, so those that could take long are replaced or guarded.
//! - **A script leaves no trace.** All that outlives a run is read-only, or is made anew for the
//!   next.
//!
//! The first has a known gap. Lua 5.1 hashes numbers without a seed, and resizes a table within one
//! instruction. Keys that are crafted to collide only at the new size make that instruction
//! quadratic, and it takes seconds. Closing the gap needs a change in Lua itself.
//!
//! | file | contents |
//! | --- | --- |
//! | `limits`, `clock`, `meter` | the limits; the time of a transaction; the checks during a run |
//! | `machine`, `source` | the Lua state with its compiled scripts; what may be compiled |
//! | `sandbox.lua` | the globals that a script sees |
//! | `native`, `libraries/` | the functions that are written in Rust |
//! | `replies`, `numbers` | conversions between Lua's values and those of commands |

mod clock;
mod libraries;
pub mod limits;
mod machine;
mod meter;
mod native;
mod numbers;
mod replies;
mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use model::transaction::{Aborted, Call, Interpreter, Reply, Script};

use machine::Machine;
use meter::Meter;

/// The interpreter of one server. It makes its Lua state for the first script.
#[derive(Default)]
pub struct Scripts {
    meter: Arc<Meter>,
    machine: Option<Machine>,
    /// Whether the current transaction has used the interpreter.
    is_timing: bool,
}

impl Scripts {
    /// Ends a transaction. Returns the processor time of its scripts.
    pub fn take_time(&mut self) -> Duration {
        match std::mem::take(&mut self.is_timing) {
            true => self.meter.take_time(),
            false => Duration::ZERO,
        }
    }

    /// Makes the limit a count of steps, and the time an estimate from it. Runs are then
    /// repeatable.
    pub fn ignore_the_clock(&mut self) {
        self.meter.ignore_the_clock();
    }

    /// Does `work` within the limits. The Lua state is dropped if it exceeds one, or if the state
    /// has become too large. That frees all at once, and the next script starts afresh.
    fn within_limits<T>(
        &mut self,
        work: impl FnOnce(&mut Machine) -> mlua::Result<T>,
    ) -> Result<T, Aborted> {
        let machine = match &mut self.machine {
            Some(machine) => machine,
            none => none.insert(Machine::new(&self.meter).map_err(|error| failed(&error))?),
        };
        self.is_timing = true;
        let result = machine.begin().and_then(|()| work(machine));
        let result = match self.meter.take_abort() {
            Some(aborted) => Err(aborted),
            None => result.map_err(|error| failed(&error)),
        };
        if result.is_err() || !machine.end() {
            self.machine = None;
        }
        result
    }
}

/// The end of a transaction whose error no script has raised.
fn failed(error: &mlua::Error) -> Aborted {
    match native::cause(error) {
        mlua::Error::MemoryError(_) => limits::Limit::Memory.into(),
        other => Aborted(Reply::error(format!("ERR the script failed, not executed: {other}"))),
    }
}

impl Interpreter for Scripts {
    fn compile(&mut self, sha: &str, source: &[u8]) -> Result<(), Reply> {
        let compiled = self.within_limits(|machine| machine.compile(sha, source));
        compiled.map_err(|Aborted(error)| error)?.map(drop)
    }

    fn run(&mut self, script: Script<'_>, call: &mut Call<'_>) -> Result<Reply, Aborted> {
        self.within_limits(|machine| match machine.compile(script.sha, script.source)? {
            Ok(function) => machine.run(&function, script, call),
            Err(error) => Ok(error),
        })
    }
}
