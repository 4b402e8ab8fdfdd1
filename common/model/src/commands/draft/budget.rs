//! Resource limits for one run of a transaction.
//!
//! A transaction first runs on the server's main loop with [`Budget::TURN`]. If it exceeds that
//! budget, it runs again on a separate thread with [`Budget::full`]. Only exceeding the second
//! budget causes the transaction to be rejected.

use std::time::Duration;

use crate::limits::{MAX_EFFECTS_BYTES, MAX_READ_REPLY_BYTES};

const MIB: usize = 1024 * 1024;

/// The cost of examining one item, as the number of bytes that could be copied in the same time.
pub const BYTES_PER_ITEM: usize = 512;

/// The resource limits for one run of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// The maximum amount of work, measured as the number of bytes that could be copied in the same
    /// time.
    pub work_bytes: usize,
    /// The maximum memory used by the items that the transaction changes.
    pub draft_bytes: usize,
    /// The maximum size of the reply.
    pub reply_bytes: usize,
    /// The maximum combined size of the effects and the reply, if the transaction is logged.
    pub effects_bytes: usize,
    /// The maximum size of a new tree that is encoded directly into the effects. A larger tree is
    /// [deferred](super::DeferredTrees). Only a caller that expands the deferred trees may set this
    /// to less than `usize::MAX`.
    pub encoded_tree_bytes: usize,
}

impl Budget {
    /// The budget on the main loop: a few milliseconds of work, and effects that fit in one log
    /// entry.
    pub const TURN: Budget = Budget {
        work_bytes: 4 * MIB,
        draft_bytes: 4 * MIB,
        reply_bytes: 4 * MIB,
        effects_bytes: 2 * MIB,
        encoded_tree_bytes: usize::MAX,
    };

    /// An effectively unlimited budget, for effects that are never written to a log.
    pub const UNLIMITED: Budget = Budget {
        work_bytes: usize::MAX / 8,
        draft_bytes: usize::MAX / 8,
        reply_bytes: usize::MAX / 8,
        effects_bytes: usize::MAX / 8,
        encoded_tree_bytes: usize::MAX,
    };

    /// Returns the full budget of a transaction. Commands may run for about as long as scripts may,
    /// which is `script_time`.
    pub fn full(script_time: Duration) -> Budget {
        const WORK_PER_MS: usize = 4 * MIB;
        /// A lower bound, so that a short script time limit does not reject ordinary commands.
        const MIN_TIME_LIMIT: Duration = Duration::from_secs(5);
        let ms = script_time.max(MIN_TIME_LIMIT).as_millis() as usize;
        Budget {
            work_bytes: ms.saturating_mul(WORK_PER_MS),
            draft_bytes: MAX_EFFECTS_BYTES,
            reply_bytes: MAX_READ_REPLY_BYTES,
            effects_bytes: MAX_EFFECTS_BYTES,
            encoded_tree_bytes: usize::MAX,
        }
    }
}
