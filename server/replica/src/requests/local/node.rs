//! The Raft core, and the time that drives it.

use std::time::Duration;

use raft::Time;
use state::command::Payload;

/// The core, with this server's commands.
pub type Node = raft::Node<Payload>;

/// The current time, as the runtime sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// Monotonic, microseconds from an arbitrary origin.
    pub mono_us: Time,
    /// Unix milliseconds; may jump. It is one vote for the cluster's time.
    pub wall_ms: u64,
}

impl Now {
    /// The monotonic time.
    pub fn mono(self) -> Duration {
        Duration::from_micros(self.mono_us)
    }
}
