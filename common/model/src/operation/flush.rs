//! `flush_all`, which removes all items except locks, either immediately or at a given time. Items
//! stored after that time are not affected. The outcome is always `Flushed`.
//!
//! As in memcached, a new flush replaces a pending one. The keystore removes all items in one step,
//! regardless of their number.
//!
//! ```text
//! flush  code:u8 exptime:i64
//! ```
//!
//! An `exptime` that is 0 or negative flushes immediately.

use bytes::BufMut;

use super::Description;
use super::change::deadline_ms;
use super::codec::{self, Input, OperationError};
use crate::item::Stamp;

pub(super) const CODE: u8 = 13;

/// An operation that removes all items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flush {
    /// The time of the flush, as interpreted by [`deadline_ms`], or 0 to flush immediately.
    pub exptime: i64,
}

impl Flush {
    pub(super) fn describe(self) -> Description<'static> {
        let exptime = Some(self.exptime).filter(|exptime| *exptime > 0);
        Description { name: "flush", exptime, ..Description::default() }
    }

    pub(super) fn encode(self, out: &mut impl BufMut) {
        out.put_u8(CODE);
        out.put_i64_le(self.exptime);
    }

    pub(super) fn encoded_bytes(self) -> usize {
        1 + 8
    }

    pub(super) fn decode(input: &mut impl Input) -> Result<Self, OperationError> {
        Ok(Flush { exptime: codec::u64(input)?.cast_signed() })
    }

    /// Returns the time of the flush on the replicated clock, or `None` if it is not later than the
    /// time of its entry.
    pub fn later(self, stamp: Stamp) -> Option<u64> {
        Some(deadline_ms(self.exptime, stamp)).filter(|at| *at > stamp.clock_ms)
    }
}
