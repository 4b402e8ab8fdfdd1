//! `flush_all`: removes all items but locks, now or at a given time. Items that are stored after
//! that stay. The outcome is always `Flushed`.
//!
//! As in memcached, a new flush replaces one that is still to come. The keystore removes all items
//! in one step, however many there are.
//!
//! ```text
//! flush  code:u8 exptime:i64; 0 or negative: now
//! ```

use bytes::BufMut;

use super::Description;
use super::codec::{self, Input, OperationError};
use super::item::{Stamp, deadline_ms};

pub(super) const CODE: u8 = 13;

/// The removal of all items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flush {
    /// The time of the flush: see [`deadline_ms`]. 0 for now.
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

    /// The time of the flush on the replicated clock, if it is later than that of its entry.
    pub fn later(self, stamp: Stamp) -> Option<u64> {
        Some(deadline_ms(self.exptime, stamp)).filter(|at| *at > stamp.clock_ms)
    }
}
