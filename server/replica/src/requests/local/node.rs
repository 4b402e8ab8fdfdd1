//! The Raft core, and the time that drives it.

use std::time::Duration;

use raft::Time;
use state::command::Payload;

/// The Raft core, instantiated with this server's command type.
pub type Node = raft::Node<Payload>;

/// The current time, as the runtime sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// Monotonic time, in microseconds since an arbitrary origin.
    pub mono_us: Time,
    /// Wall-clock time in Unix milliseconds, which may jump. It is this server's vote for the
    /// cluster time.
    pub wall_ms: u64,
}

impl Now {
    /// Returns the monotonic time as a `Duration`.
    pub fn mono(self) -> Duration {
        Duration::from_micros(self.mono_us)
    }
}
