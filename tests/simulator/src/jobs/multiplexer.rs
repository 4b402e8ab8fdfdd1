//! A client that counts without waiting for its replies, so that its session sends follow-ups.
//!
//! Its commands take effect in their order, so the counts on one connection rise.

use super::Context;
use super::client::Sending;
use super::finish::Phase;
use crate::history::{Key, key_name};
use crate::oracle::Violation;
use crate::transactions::Value;

/// No other client uses this key in its database.
const COUNTER: Key = 25;

/// Most commands without a reply.
pub(super) const MOST_AWAITED: usize = 5;

#[derive(Default)]
pub(super) struct Multiplexer {
    /// The last count that it has got.
    count: i64,
}

impl Multiplexer {
    pub(super) fn next(context: &Context<'_>) -> Option<Sending> {
        let line = format!("INCR {}", key_name(COUNTER).escape_ascii());
        (context.phase == Phase::Working).then(|| Sending::line(&line))
    }

    /// Takes the reply to its oldest command.
    pub(super) fn learn(&mut self, reply: &Value) -> Result<(), Violation> {
        let Value::Integer(count) = *reply else { return Ok(()) };
        let last = std::mem::replace(&mut self.count, count);
        if count <= last {
            let rule = "the commands of a connection take effect in their order";
            return Err(Violation::new(rule, format!("it counts {count} after {last}")));
        }
        Ok(())
    }
}
