//! Runs the Lua scripts of Redis clients.

use std::time::Duration;

use model::transaction::{Aborted, Call, Interpreter, Reply, Script};

/// The interpreter of one server.
#[derive(Default)]
pub struct Scripts {}

impl Scripts {
    /// Ends a transaction. Returns the processor time of its scripts.
    pub fn take_time(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Makes the limit a count of steps, and the time an estimate from it. Runs are then repeatable.
    pub fn ignore_the_clock(&mut self) {}
}

impl Interpreter for Scripts {
    fn compile(&mut self, _: &str, _: &[u8]) -> Result<(), Reply> {
        Err(Reply::fixed_error("ERR no scripts"))
    }

    fn run(&mut self, _: Script<'_>, _: &mut Call<'_>) -> Result<Reply, Aborted> {
        Ok(Reply::fixed_error("ERR no scripts"))
    }
}
