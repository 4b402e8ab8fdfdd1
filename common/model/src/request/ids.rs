//! The ids by which a write takes effect once, however often it is sent.

use std::fmt;

/// The ids of a batch's writes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WriteIds {
    /// The forwarder's session; 0 for none.
    pub session: u64,
    /// The sequence of the batch's first request. Without a session, it is random and only names
    /// the batch in logs.
    pub first_sequence: u64,
    /// All requests with lower sequences were answered to their clients, so their replies need not
    /// be kept any longer.
    pub done_below: u64,
    /// Whether an earlier sending may have taken effect.
    pub again: bool,
}

impl WriteIds {
    /// The name of the batch in logs. `None`: no other node knows the batch.
    pub fn trace(&self) -> Option<TraceId> {
        let trace = TraceId { session: self.session, first_sequence: self.first_sequence };
        (trace != TraceId::default()).then_some(trace)
    }
}

/// Names a batch of requests in the logs of all nodes that it passes. Written as 32 hexadecimal
/// digits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TraceId {
    session: u64,
    first_sequence: u64,
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.session, self.first_sequence)
    }
}
