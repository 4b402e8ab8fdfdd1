//! How much one run of a transaction may do.
//!
//! A transaction first runs on its server's loop, with [`Budget::TURN`]. If that is too little, it
//! runs again on a thread, with [`Budget::whole`]. Only the second refuses anything.

use std::time::Duration;

use crate::limits::{MAX_EFFECTS_BYTES, MAX_READ_REPLY_BYTES};
use crate::version::{LARGE_VALUES, LONG_WORK};

const MIB: usize = 1024 * 1024;

/// Looking at an item takes about as long as copying this many bytes.
pub const BYTES_PER_ITEM: usize = 512;

/// The limits of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// Most work, as the bytes that could be copied in that time.
    pub work_bytes: usize,
    /// Most memory for the items that it changes.
    pub draft_bytes: usize,
    /// Most bytes of its reply.
    pub reply_bytes: usize,
    /// Most bytes of its effects with its reply, if it needs the log.
    pub effects_bytes: usize,
}

impl Budget {
    /// A few milliseconds of work, and effects that fit into one entry.
    pub const TURN: Budget = Budget {
        work_bytes: 4 * MIB,
        draft_bytes: 4 * MIB,
        reply_bytes: 4 * MIB,
        effects_bytes: 2 * MIB,
    };

    /// For effects that enter no log.
    pub const UNLIMITED: Budget = Budget {
        work_bytes: usize::MAX / 8,
        draft_bytes: usize::MAX / 8,
        reply_bytes: usize::MAX / 8,
        effects_bytes: usize::MAX / 8,
    };

    /// The limits of a transaction in a cluster that writes this version. Its commands may take
    /// about as long as its scripts.
    pub fn whole(version: u32, script_time: Duration) -> Budget {
        /// Without parts, the effects must fit into one frame.
        const ONE_ENTRY_BYTES: usize = 15 * MIB;
        const WORK_PER_MS: usize = 4 * MIB;
        /// A short time for scripts does not refuse plain commands.
        const LEAST_TIME: Duration = Duration::from_secs(5);
        let ms = script_time.max(LEAST_TIME).as_millis() as usize;
        Budget {
            work_bytes: ms.saturating_mul(WORK_PER_MS),
            draft_bytes: MAX_EFFECTS_BYTES,
            reply_bytes: MAX_READ_REPLY_BYTES,
            effects_bytes: match version {
                ..LONG_WORK => ONE_ENTRY_BYTES,
                LONG_WORK => 128 * MIB,
                LARGE_VALUES.. => MAX_EFFECTS_BYTES,
            },
        }
    }
}
