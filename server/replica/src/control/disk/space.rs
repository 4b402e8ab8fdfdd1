//! Sizes a server's files to fit the space on their disk.
//!
//! A server needs space for two checkpoints, the old one and the next. The rest of the space that
//! it can use is its *spare* space. Each of the following may take only a share of the spare space.
//! With a few gigabytes of spare space, these limits have no effect.
//!
//! | Use of space | Maximum share |
//! | --- | --- |
//! | Log written between two checkpoints | 1/3 |
//! | Log written during a checkpoint (further batches wait) | 1/9 |
//! | Log tail kept for slow servers | 1/10 |
//! | Watch history in a checkpoint | 1/10 |
//! | One log segment | 1/32 |

use storage::log_file::LogOptions;

/// The size of the file that reserves space for deletes on a full disk.
pub const RESERVE_BYTES: u64 = 8 << 20;
/// The smallest value that a size limit takes, however little space there is. It applies to the log
/// between checkpoints, the log tail, the watch history and a log segment.
pub(super) const MIN_LIMIT_BYTES: u64 = 1 << 20;
/// A disk with less free space than this may fill up before it is measured again.
const LOW_SPACE_BYTES: u64 = 4 << 30;

/// A measurement of a server's disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// The free space.
    pub free_bytes: u64,
    /// The free space, plus the space that the server's log, checkpoint and reserve occupy.
    pub total_bytes: u64,
    /// Whether the log and the checkpoints share a disk. If not, the fuller disk is measured.
    pub is_one_disk: bool,
}

impl DiskSpace {
    /// Returns whether the disk has so little free space that it may fill up within seconds.
    pub fn is_little(self) -> bool {
        self.free_bytes < LOW_SPACE_BYTES
    }

    /// Returns the largest data size that leaves space for two checkpoints and a log half the size
    /// of one. Returns `None` if the log and the checkpoints are on different disks.
    pub(super) fn data_limit(self) -> Option<u64> {
        self.is_one_disk.then(|| self.usable_bytes() / 5 * 2)
    }

    /// Returns the total disk space needed for `data_bytes` of data to grow by another 10%.
    pub fn needed_for(data_bytes: u64) -> u64 {
        (data_bytes + data_bytes / 10) / 2 * 5 + 2 * RESERVE_BYTES
    }

    /// Returns the total space minus twice the reserve: once for the reserve itself, and once for
    /// the minimum segments, tail and history.
    fn usable_bytes(self) -> u64 {
        self.total_bytes - (2 * RESERVE_BYTES).min(self.total_bytes / 2)
    }
}

/// The spare space and the size of the data at the last measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    spare_bytes: u64,
    data_bytes: u64,
}

impl Space {
    /// Computes the spare space. `old_bytes` is the size of the data in the newest checkpoint. A
    /// disk that is not measured counts as unlimited.
    pub(super) fn new(disk: Option<DiskSpace>, data_bytes: u64, old_bytes: u64) -> Self {
        let spare_bytes = disk.map_or(u64::MAX, |disk| {
            disk.total_bytes.saturating_sub(RESERVE_BYTES + old_bytes.max(data_bytes) + data_bytes)
        });
        Space { spare_bytes, data_bytes }
    }

    /// Returns the maximum log growth while a checkpoint is being written.
    pub(super) fn during_checkpoint(self) -> u64 {
        self.between_checkpoints() / 3
    }

    /// Returns the maximum log growth between two checkpoints. The lower bound ensures that
    /// checkpoints write at most eight times as much as the log, however little space there is.
    pub(super) fn between_checkpoints(self) -> u64 {
        (self.spare_bytes / 3).max(self.data_bytes / 8).max(MIN_LIMIT_BYTES)
    }

    /// Returns the maximum size of the log tail, and likewise of a checkpoint's watch history.
    pub(super) fn for_tail_or_history(self) -> u64 {
        (self.spare_bytes / 10).max(MIN_LIMIT_BYTES)
    }

    /// Returns the size of a log segment. It is rounded down to a power of two so that it rarely
    /// changes.
    pub(super) fn for_segment(self) -> u64 {
        1 << (self.spare_bytes / 32).clamp(MIN_LIMIT_BYTES, default_segment_bytes()).ilog2()
    }
}

pub(super) fn default_segment_bytes() -> u64 {
    LogOptions::default().segment_bytes as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_fit_at_maximum_size_within_data_limit() {
        for total_bytes in [48, 96, 1000, 100_000].map(|mebibytes| mebibytes << 20) {
            let disk = DiskSpace { free_bytes: 0, total_bytes, is_one_disk: true };
            let limit = disk.data_limit().unwrap();
            assert!(
                (DiskSpace::needed_for(limit / 10 * 9)..DiskSpace::needed_for(limit))
                    .contains(&total_bytes)
            );
            for (data, old) in [(0, 0), (limit, 0), (limit, limit), (limit / 2, limit)] {
                let space = Space::new(Some(disk), data, old);
                let copies = data + old;
                let log = space.between_checkpoints() + space.during_checkpoint();
                let rest = 3 * space.for_tail_or_history() + 3 * space.for_segment();
                assert!(RESERVE_BYTES + copies + log + rest <= total_bytes, "{disk:?}, {data}");
            }
        }
    }
}
