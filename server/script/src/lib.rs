//! Runs the Lua scripts and functions of Redis clients.
//!
//! A leader has two interpreters. One runs on its event loop with small [`Limits`]. A script that
//! exceeds them is run again in the second interpreter, on a separate thread. All users share these
//! Lua states, so this crate makes two guarantees:
//!
//! - **A script terminates promptly.** A hook checks time and memory every few instructions. The
//!   hook cannot interrupt a function of Lua's standard library, so functions that could run for
//!   long are replaced or guarded.
//! - **A script leaves no trace.** Everything that survives a run is read-only, checked to be
//!   unchanged, or recreated for the next run.
//!
//! A single instruction can still take quadratic time. Lua 5.1 hashes numbers without a seed, so
//! keys can be crafted to collide when their table is resized. On the event loop, no table can grow
//! large enough for this to matter. If the separate thread stalls in this way, the server abandons
//! it.
//!
//! | file | contents |
//! | --- | --- |
//! | `limits`, `meter`, `clock` | the limits on time and memory, and their enforcement |
//! | `machine`, `source` | the Lua state with its compiled scripts, and the checks on sources |
//! | `per_thread` | keeping the Lua state on its thread when the interpreter moves |
//! | `bytecode` | passing a large compiled source from the thread to the event loop |
//! | `sandbox.lua` | the globals that a script sees |
//! | `functions.lua` | how a library registers its functions, and how they are called |
//! | `library_state`, `library_state.lua` | refusing calls that depend on a library's variables |
//! | `native`, `libraries/` | the functions that are written in Rust |
//! | `arguments`, `replies`, `numbers` | conversions between Lua values and those of commands |

mod arguments;
mod bytecode;
mod clock;
mod libraries;
mod library_state;
pub mod limits;
mod machine;
mod meter;
mod native;
mod numbers;
mod per_thread;
mod replies;
mod source;
#[cfg(test)]
mod tests;

use std::time::Duration;

use model::transaction::{
    Aborted, CommandCallback, Interpreter, KillSwitch, Purpose, Reply, Script, ShaHints,
};

use clock::Clock;
use limits::Limits;
use machine::Machine;
pub use meter::interpreter_bytes;
use per_thread::PerThread;
use source::Kind;

use crate::bytecode::Bytecodes;

/// A server's script interpreter. The Lua state is created lazily, for the first script that the
/// interpreter runs on a thread.
#[derive(Default)]
pub struct Scripts {
    limits: Limits,
    machine: PerThread<Machine>,
    bytecodes: Bytecodes,
    sha_hints: ShaHints,
    /// The time that the scripts of the current transaction have used.
    clock: Clock,
    /// Set only for scripts that run on a separate thread.
    kill_switch: Option<KillSwitch>,
    /// Whether a script of the current transaction was aborted.
    has_exceeded: bool,
}

impl Scripts {
    /// Creates an interpreter with the given limits. `Scripts::default` uses the limits for the
    /// event loop.
    pub fn new(limits: Limits) -> Scripts {
        Scripts { limits, ..Scripts::default() }
    }

    /// Returns the interpreter's limits.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Adds the bytecode of the large sources that `other` has compiled, so that they can run in
    /// this interpreter too.
    pub fn add_bytecodes_from(&mut self, other: &Scripts) {
        self.bytecodes.add_from(&other.bytecodes);
    }

    /// Installs and returns a new kill switch for the next transaction.
    pub fn kill_switch(&mut self) -> KillSwitch {
        self.kill_switch.insert(KillSwitch::default()).clone()
    }

    /// Ends the current transaction, and returns the CPU time that its scripts used.
    pub fn take_cpu_time(&mut self) -> Duration {
        self.has_exceeded = false;
        self.clock.take(self.limits.time)
    }

    /// Measures time by counting steps instead of reading a clock, which makes runs deterministic.
    pub fn use_step_clock(&mut self) {
        self.clock = Clock::Steps(0);
    }

    /// Runs `work` within the limits. The Lua state is dropped afterward if it has failed or grown
    /// too large, which frees all its memory at once. The next script then creates a new state.
    fn within_limits<T>(
        &mut self,
        purpose: Purpose<'_>,
        work: impl FnOnce(&mut Machine, &mut Bytecodes) -> mlua::Result<T>,
    ) -> Result<T, Aborted> {
        let failed = |error| abort_reason(&error, &self.limits);
        let mut machine = match self.machine.take() {
            Some(machine) => machine,
            None => Box::new(Machine::new(self.limits).map_err(failed)?),
        };
        let result = machine
            .begin(purpose, self.clock, self.kill_switch.as_ref())
            .and_then(|()| work(&mut machine, &mut self.bytecodes));
        self.clock = machine.meter.clock();

        // An abort that the meter has recorded takes precedence over the result. Any other error
        // means that the Lua state itself has failed.
        let aborted = machine.meter.take_abort();
        let has_failed = result.is_err() && aborted.is_none();
        let result = match aborted {
            Some(aborted) => Err(aborted),
            None => result.map_err(failed),
        };
        self.has_exceeded |= result.is_err();
        if !has_failed && machine.end() {
            self.machine.put(machine);
        }
        result
    }
}

/// Converts an error that no script raised into the reason for aborting the transaction.
fn abort_reason(error: &mlua::Error, limits: &Limits) -> Aborted {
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

    fn sha_hints(&mut self) -> Option<&mut ShaHints> {
        Some(&mut self.sha_hints)
    }

    fn run(
        &mut self,
        script: Script<'_>,
        call: &mut CommandCallback<'_>,
    ) -> Result<Reply, Aborted> {
        let kind = Kind::of(script.purpose);
        self.within_limits(script.purpose, |machine, bytecodes| {
            match machine.compile(kind, script.sha, script.source, bytecodes)? {
                Ok(function) => machine.run(&function, script, call),
                Err(error) => Ok(error),
            }
        })
    }
}
