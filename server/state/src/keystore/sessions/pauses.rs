//! Sessions hardly age while the cluster writes nothing. So the sender of a pop still gets its reply
//! after hours without a leader.
//!
//! ```text
//! entry 7   at 12:00:00   a pop in session 3
//! entry 8   at 15:00:00   the same pop again: session 3 was last used 10 s ago
//! ```
//!
//! This is a rule of applying entries, since format 4.

use model::operation::Stamp;
use model::version::COLLECTIONS;

/// The time between two entries counts only up to this, in milliseconds.
pub const LONGEST_PAUSE_MS: u64 = 10_000;

/// How much of the pause between the replicated clock and the next entry does not count.
#[inline]
pub(crate) fn uncounted_ms(clock_ms: u64, next: Stamp) -> u64 {
    let pause_ms = next.clock_ms.saturating_sub(clock_ms);
    if next.version >= COLLECTIONS { pause_ms.saturating_sub(LONGEST_PAUSE_MS) } else { 0 }
}
