//! Decides when to defragment the items. After many deletes, the few items left in each page
//! prevent the allocator from returning it to the operating system.

use std::time::Duration;

/// A pass is not worthwhile unless the waste exceeds this amount plus half of the items' memory.
const TOLERATED_BYTES: u64 = 32 << 20;
/// The minimum time between passes, within which the process's memory is measured again.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(8);

/// Remembers the result of the last pass, so that waste which it could not remove does not trigger
/// another.
#[derive(Default, Debug)]
pub(super) struct Defragmenter {
    /// The items' memory when the last pass began.
    item_bytes: u64,
    /// The lowest waste observed since the last pass began.
    waste_bytes: u64,
    waits_until: Duration,
}

impl Defragmenter {
    /// Returns whether a pass should start now, given that the process uses `resident_bytes` to
    /// store `item_bytes`.
    pub(super) fn is_due(&mut self, now: Duration, item_bytes: u64, resident_bytes: u64) -> bool {
        let waste_bytes = resident_bytes.saturating_sub(item_bytes);
        self.waste_bytes = self.waste_bytes.min(waste_bytes);

        // Repeat a pass only if the waste has grown, or the items have shrunk, by a quarter.
        let has_changed =
            waste_bytes > self.waste_bytes / 4 * 5 || item_bytes < self.item_bytes / 4 * 3;
        let is_due = has_changed
            && now >= self.waits_until
            && waste_bytes > TOLERATED_BYTES + item_bytes / 2;
        if is_due {
            *self = Defragmenter { item_bytes, waste_bytes, waits_until: now + MIN_PASS_INTERVAL };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_runs_after_deletes_and_is_not_repeated_without_change() {
        let mut it = Defragmenter::default();
        let mut is_due = |second, items: u64, resident: u64| {
            it.is_due(Duration::from_secs(second), items << 20, resident << 20)
        };
        assert!(!is_due(0, 600, 800));
        assert!(is_due(10, 300, 800));
        assert!(!is_due(11, 60, 800));
        assert!(is_due(20, 60, 500));
        assert!(!is_due(30, 60, 200) && !is_due(900, 60, 210));
        assert!(is_due(910, 60, 400));
    }
}
