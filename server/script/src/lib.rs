//! Runs the Lua scripts and functions of Redis clients.
//!
//! A leader has one interpreter on its loop, with small [`Limits`], and one for a thread, where a
//! script that needs more runs again. All users share their Lua states. Hence two promises:
//!
//! - **A script ends soon.** A hook checks time and memory every few instructions. It cannot
//!   interrupt a function of Lua's library, so those that could take long are replaced or guarded.
//! - **A script leaves no trace.** All that outlives a run is read-only, or is made anew for the
//!   next.
//!
//! One instruction can still be quadratic: Lua 5.1 hashes numbers without a seed, so keys can be
//! crafted to collide when their table is resized. On the loop, no table is large enough for that to
//! matter. A thread that stalls so is abandoned by its server.
//!
//! | file | contents |
//! | --- | --- |
//! | `limits`, `meter` | the limits; the time of a transaction; the checks during a run |
//! | `machine`, `source` | the Lua state with its compiled scripts; what may be compiled |
//! | `bytecode` | how a large source gets from the thread to the loop |
//! | `sandbox.lua` | the globals that a script sees |
//! | `functions.lua` | how a library registers its functions, and how one is called |
//! | `native`, `libraries/` | the functions that are written in Rust |
//! | `replies`, `numbers` | conversions between Lua's values and those of commands |

mod bytecode;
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

use model::transaction::{Aborted, Call, Interpreter, KillSwitch, Purpose, Reply, Script};

use limits::Limits;
use machine::Machine;
use meter::Meter;
pub use meter::interpreter_bytes;
use source::Kind;

use crate::bytecode::Bytecodes;

/// The interpreter of one server. It makes its Lua state for the first script.
#[derive(Default)]
pub struct Scripts {
    meter: Arc<Meter>,
    machine: Option<Machine>,
    bytecodes: Bytecodes,
    /// Whether the current transaction has used the interpreter.
    is_timing: bool,
    has_exceeded: bool,
}

impl Scripts {
    /// An interpreter with these limits. The default has those of a turn.
    pub fn new(limits: Limits) -> Scripts {
        Scripts { meter: Arc::new(Meter::new(limits)), ..Scripts::default() }
    }

    /// Its limits.
    pub fn limits(&self) -> Limits {
        self.meter.limits
    }

    /// Takes over the large sources that `other` has compiled, so that they can run here from now on.
    pub fn learn_from(&mut self, other: &mut Scripts) {
        self.bytecodes.take_from(&mut other.bytecodes);
    }

    /// A new switch for the next transaction.
    pub fn kill_switch(&mut self) -> KillSwitch {
        let switch = KillSwitch::default();
        self.meter.set_kill_switch(switch.clone());
        switch
    }

    /// Ends a transaction. Returns the processor time of its scripts.
    pub fn take_time(&mut self) -> Duration {
        self.has_exceeded = false;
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

    /// Does `work` within the limits. The Lua state is dropped if it has failed, or if the state
    /// has become too large. That frees all at once, and the next script starts afresh.
    fn within_limits<T>(
        &mut self,
        purpose: Purpose<'_>,
        work: impl FnOnce(&mut Machine, &mut Bytecodes) -> mlua::Result<T>,
    ) -> Result<T, Aborted> {
        let failed = |error| failed(&error, &self.meter.limits);
        let machine = match &mut self.machine {
            Some(machine) => machine,
            none => none.insert(Machine::new(&self.meter).map_err(failed)?),
        };
        self.is_timing = true;
        let result = machine.begin(purpose).and_then(|()| work(machine, &mut self.bytecodes));
        let aborted = self.meter.take_abort();
        let has_failed = result.is_err() && aborted.is_none();
        let result = match aborted {
            Some(aborted) => Err(aborted),
            None => result.map_err(failed),
        };
        self.has_exceeded |= result.is_err();
        if has_failed || !machine.end() {
            self.machine = None;
        }
        result
    }
}

/// The end of a transaction whose error no script has raised.
fn failed(error: &mlua::Error, limits: &Limits) -> Aborted {
    match native::cause(error) {
        mlua::Error::MemoryError(_) => limits.error(limits::Limit::Memory),
        other => {
            Aborted(Reply::error(format!("STORELIMIT the script failed, not executed: {other}")))
        }
    }
}

impl Interpreter for Scripts {
    fn compile(&mut self, sha: &str, source: &[u8]) -> Result<(), Reply> {
        let compiled = self.within_limits(Purpose::Eval, |machine, bytecodes| {
            machine.compile(Kind::Script, sha, source, bytecodes)
        });
        compiled.map_err(|Aborted(error)| error)?.map(drop)
    }

    fn has_exceeded(&self) -> bool {
        self.has_exceeded
    }

    fn run(&mut self, script: Script<'_>, call: &mut Call<'_>) -> Result<Reply, Aborted> {
        let kind = Kind::of(script.purpose);
        self.within_limits(script.purpose, |machine, bytecodes| {
            match machine.compile(kind, script.sha, script.source, bytecodes)? {
                Ok(function) => machine.run(&function, script, call),
                Err(error) => Ok(error),
            }
        })
    }
}
