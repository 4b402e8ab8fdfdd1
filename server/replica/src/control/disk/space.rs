//! Fits the files into the room on their disk.
//!
//! The *spare* room is what a server could use besides two checkpoints, the old one and the next. With a few
//! gigabytes of it, these bounds have no effect:
//!
//! | at most | of the spare room |
//! | --- | --- |
//! | the log between two checkpoints | a third |
//! | the tail for slow servers; the history in a checkpoint | a tenth each |
//! | a segment | a thirty-second |

use storage::log_file::LogOptions;

use crate::requests::Driver;

/// No bound is lower.
pub(super) const LEAST_BYTES: u64 = 1 << 20;
/// A disk with less free room may be full before it is measured again.
const LITTLE_BYTES: u64 = 4 << 30;

/// The room at the last measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    free_bytes: u64,
    spare_bytes: u64,
    data_bytes: u64,
}

impl Space {
    /// A disk that is not measured counts as endless.
    pub(super) fn of(driver: &Driver) -> Self {
        let counters = &driver.process().counters;
        let free_bytes = counters.disk_free_bytes().unwrap_or(u64::MAX);
        let data_bytes = driver.keystore().memory_bytes();
        let spare_bytes =
            free_bytes.saturating_add(counters.disk_bytes()).saturating_sub(2 * data_bytes);
        Space { free_bytes, spare_bytes, data_bytes }
    }

    pub(super) fn is_little(self) -> bool {
        self.free_bytes < LITTLE_BYTES
    }

    /// However little room there is, checkpoints write at most eight times as much as the log.
    pub(super) fn between_checkpoints(self) -> u64 {
        (self.spare_bytes / 3).max(self.data_bytes / 8).max(LEAST_BYTES)
    }

    pub(super) fn for_tail_or_history(self) -> u64 {
        (self.spare_bytes / 10).max(LEAST_BYTES)
    }

    /// A power of two, so that it rarely changes.
    pub(super) fn for_segment(self) -> u64 {
        1 << (self.spare_bytes / 32).clamp(LEAST_BYTES, usual_segment_bytes()).ilog2()
    }
}

pub(super) fn usual_segment_bytes() -> u64 {
    LogOptions::default().segment_bytes as u64
}
