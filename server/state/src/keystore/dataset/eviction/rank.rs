//! The order in which each policy evicts items. Lower ranks are evicted first.

use collections::types::FieldDeadlines;
use model::settings::EvictionOrder;

use crate::keystore::items::{ItemRef, Usage};

/// Returns the deadline that a client set on the key itself, or 0 if the key has no TTL. A hash
/// whose fields all expire is also stored with a deadline, but `volatile` policies must not evict
/// it.
pub(super) fn key_deadline_ms(item: ItemRef<'_>) -> u64 {
    item.field_deadlines().map_or_else(|| item.deadline_ms(), FieldDeadlines::item_ms)
}

/// Returns the rank of an item at `now_ms`. `random` must be a fresh random number for each call.
pub(super) fn rank(order: EvictionOrder, item: ItemRef<'_>, now_ms: u64, random: u64) -> u64 {
    match order {
        EvictionOrder::LeastRecent => by_recency(item.usage.get(), now_ms),
        EvictionOrder::LeastFrequent => by_frequency(item.usage.get(), now_ms, random),
        // The caller breaks ties by the index of the entry that stored the item, which gives the
        // order of modification.
        EvictionOrder::LeastRecentlyModified => 0,
        EvictionOrder::Random => random,
        EvictionOrder::FirstToExpire => key_deadline_ms(item),
    }
}

/// Ranks by the time of last use. Within the same second, items that have been read since they were
/// stored rank higher.
fn by_recency(usage: Usage, now_ms: u64) -> u64 {
    let Some(idle_s) = usage.idle_s(now_ms) else { return 0 };
    u64::from(u32::MAX - idle_s) << 1 | u64::from(usage.was_read())
}

/// Ranks by frequency of use.
///
/// Repeated uses protect an item for up to three minutes. As with Redis's default `lfu-log-factor`
/// and `lfu-decay-time`, the protection grows slowly with the use count and shrinks by a minute
/// whenever the clock enters a new minute.
///
/// Protected items rank above all others. Their use count is weighed against their idle time, so
/// that a new working set overtakes the previous one before it has had as many uses. A random
/// factor blurs this order, because in a loop the item that has been idle longest is needed next.
///
/// Unprotected items rank by the minute in which their protection ended, and randomly within that
/// minute. If the oldest were evicted first, a loop over more keys than fit would lose each key
/// just before its second use, and no key would ever become protected.
fn by_frequency(usage: Usage, now_ms: u64, random: u64) -> u64 {
    const PROTECTED: u64 = 1 << 63;
    let Some(idle_s) = usage.idle_s(now_ms).map(u64::from) else { return 0 };
    let now_s = now_ms / 1000;
    let uses = u64::from(usage.uses_at_last_use());
    let protected_minutes = match uses {
        ..2 => 0,
        2..12 => 1,
        12..31 => 2,
        31.. => 3,
    };
    let end_minute = now_s.saturating_sub(idle_s) / 60 + protected_minutes;
    let random = random >> 48;
    if end_minute > now_s / 60 {
        PROTECTED | (uses * uses * random / (idle_s + 1))
    } else {
        ((end_minute + 1) << 16) | random
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A time at the start of a minute.
    const START_MS: u64 = 1_800_000_000_000;

    /// Returns the rank at second `now_s` of an item that was used `uses` times at second `used_s`.
    fn frequency_rank(uses: u32, used_s: u64, now_s: u64) -> u64 {
        let used_ms = START_MS + used_s * 1000;
        let usage = (0..uses).fold(Usage::UNKNOWN, |usage, _| usage.after_use(used_ms, true));
        by_frequency(usage, START_MS + now_s * 1000, u64::MAX)
    }

    #[test]
    fn lfu_protection_lasts_longer_after_more_uses() {
        for (uses, protected_s) in [(2, 60), (11, 60), (12, 120), (30, 120), (1000, 180)] {
            let outranks_new_item =
                |now_s| frequency_rank(uses, 0, now_s) > frequency_rank(1, now_s, now_s);
            assert!(outranks_new_item(protected_s - 1), "{uses}");
            assert!(!outranks_new_item(protected_s), "{uses}");
        }
    }

    #[test]
    fn lfu_weighs_uses_against_idle_time() {
        assert!(frequency_rank(8, 49, 50) > frequency_rank(3, 50, 50));
        assert!(frequency_rank(8, 0, 50) < frequency_rank(3, 50, 50));
    }

    #[test]
    fn lfu_evicts_items_with_unknown_usage_first() {
        assert!(frequency_rank(0, 0, 1_000_000) < frequency_rank(1, 0, 1_000_000));
    }
}
