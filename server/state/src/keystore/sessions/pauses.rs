//! Sessions hardly age while the cluster writes nothing. So the sender of a pop still gets its reply
//! after hours without a leader.
//!
//! ```text
//! entry 7   at 12:00:00   a pop in session 3
//! entry 8   at 15:00:00   the same pop again: session 3 was last used 10 s ago
//! ```
//!
//! This is a rule of applying entries, since format 4.

use std::sync::Arc;

use model::operation::Stamp;
use model::version::COLLECTIONS;

use super::Known;
use crate::command::RequestId;
use crate::keystore::Keystore;

/// The time between two entries counts only up to this, in milliseconds.
pub const LONGEST_PAUSE_MS: u64 = 10_000;

impl Keystore {
    /// What the sessions would say of a write, if the next entry had it with this stamp.
    #[inline]
    pub fn look_up(&self, id: RequestId, stamp: Stamp) -> Known {
        self.sessions.look(id, stamp.clock_ms, self.session_clock_ms(stamp))
    }

    /// The time by which the sessions, as they are now, would expire at an entry with this stamp.
    #[inline]
    pub fn session_clock_ms(&self, stamp: Stamp) -> u64 {
        self.clock_ms().max(stamp.clock_ms - self.uncounted_ms(stamp))
    }

    /// Takes the pause before an entry off the age of all sessions. Call it before the clock moves.
    #[inline]
    pub(crate) fn discount_pause(&mut self, stamp: Stamp) {
        let pause_ms = self.uncounted_ms(stamp);
        if pause_ms > 0 {
            for slot in self.sessions.table.values_mut() {
                let session = Arc::make_mut(&mut slot.session);
                session.used_ms = session.used_ms.saturating_add(pause_ms);
            }
        }
    }

    #[inline]
    fn uncounted_ms(&self, stamp: Stamp) -> u64 {
        let pause_ms = stamp.clock_ms.saturating_sub(self.clock_ms());
        if stamp.version >= COLLECTIONS { pause_ms.saturating_sub(LONGEST_PAUSE_MS) } else { 0 }
    }
}
