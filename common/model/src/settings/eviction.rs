//! The values of the settings `evict`, which corresponds to Redis's `maxmemory-policy`, and
//! `evict-databases`.

use std::fmt;
use std::str::FromStr;

use crate::item::{DATABASES, Db};
use crate::shards::{SlotRange, Slots, format_slots};

/// What the leader does when a write would exceed the memory limit. A *volatile* policy evicts only
/// keys with a TTL, and rejects the write if there are none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[allow(missing_docs, reason = "the names are Redis's")]
pub enum EvictionPolicy {
    /// The leader rejects the write.
    #[default]
    None,
    Lru,
    Lfu,
    Lrm,
    Random,
    VolatileLru,
    VolatileLfu,
    VolatileLrm,
    VolatileRandom,
    VolatileTtl,
}

/// Which keys a policy evicts first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EvictionOrder {
    /// The keys whose last read or write is oldest.
    LeastRecent,
    /// The keys with the fewest recent reads and writes.
    LeastFrequent,
    /// The keys whose last write is oldest.
    LeastRecentlyModified,
    /// Random keys.
    Random,
    /// The keys that expire first.
    FirstToExpire,
}

impl EvictionPolicy {
    /// All policies.
    pub const ALL: [EvictionPolicy; 10] = [
        Self::None,
        Self::Lru,
        Self::Lfu,
        Self::Lrm,
        Self::Random,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileLrm,
        Self::VolatileRandom,
        Self::VolatileTtl,
    ];

    /// Returns the policy's name in Redis's `maxmemory-policy`.
    pub fn redis_name(self) -> &'static str {
        match self {
            Self::None => "noeviction",
            Self::Lru => "allkeys-lru",
            Self::Lfu => "allkeys-lfu",
            Self::Lrm => "allkeys-lrm",
            Self::Random => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileLrm => "volatile-lrm",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// Returns which keys the policy evicts first, or `None` if it never evicts.
    #[inline]
    pub fn order(self) -> Option<EvictionOrder> {
        Some(match self {
            Self::None => return None,
            Self::Lru | Self::VolatileLru => EvictionOrder::LeastRecent,
            Self::Lfu | Self::VolatileLfu => EvictionOrder::LeastFrequent,
            Self::Lrm | Self::VolatileLrm => EvictionOrder::LeastRecentlyModified,
            Self::Random | Self::VolatileRandom => EvictionOrder::Random,
            Self::VolatileTtl => EvictionOrder::FirstToExpire,
        })
    }

    /// Returns whether the policy evicts keys at all.
    #[inline]
    pub fn evicts(self) -> bool {
        self != Self::None
    }

    /// Returns whether the policy evicts only keys with a TTL.
    #[inline]
    pub fn is_volatile(self) -> bool {
        !matches!(self, Self::None | Self::Lru | Self::Lfu | Self::Lrm | Self::Random)
    }

    /// Returns whether reads affect the eviction order.
    pub fn needs_usage(self) -> bool {
        matches!(self.order(), Some(EvictionOrder::LeastRecent | EvictionOrder::LeastFrequent))
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.evicts() {
            self.redis_name().trim_start_matches("allkeys-")
        } else {
            "none"
        })
    }
}

impl FromStr for EvictionPolicy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.to_ascii_lowercase();
        let is_meant = |policy: &Self| policy.to_string() == text || policy.redis_name() == text;
        Self::ALL.into_iter().find(is_meant).ok_or(
            "write noeviction, volatile-ttl, or allkeys- or volatile- before lru, lfu, lrm or random",
        )
    }
}

/// The databases from which the policy may evict. The others are *protected*. By default, none is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EvictDatabases {
    /// A bit for each database.
    protected: [u64; DATABASES as usize / 64],
}

impl EvictDatabases {
    /// Returns whether the policy may evict from `db`. That is false for the internal databases.
    #[inline]
    pub fn contains(&self, db: Db) -> bool {
        self.protected.get(usize::from(db / 64)).is_some_and(|bits| bits & (1 << (db % 64)) == 0)
    }

    /// Returns whether no database is protected.
    #[inline]
    pub fn is_all(&self) -> bool {
        *self == EvictDatabases::default()
    }
}

impl fmt::Display for EvictDatabases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_all() {
            return f.write_str("all");
        }
        let numbers = (0..DATABASES).filter(|db| self.contains(*db));
        f.write_str(&format_slots(Slots::from_iter(numbers.map(SlotRange::single)).ranges()))
    }
}

impl FromStr for EvictDatabases {
    type Err = &'static str;

    /// Parses `all`, or numbers and ranges that are separated by commas or spaces.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID: &str = "write all, or databases from 0 to 255, such as 0,3-5";
        if text.trim().eq_ignore_ascii_case("all") {
            return Ok(EvictDatabases::default());
        }
        let list = Vec::from_iter(text.split([',', ' ']).filter(|it| !it.is_empty())).join(",");
        let numbers: Slots = list.parse().map_err(|_| INVALID)?;
        let mut protected = [u64::MAX; _];
        for db in numbers.ranges().iter().flat_map(|range| range.first..=range.last) {
            *protected.get_mut(usize::from(db / 64)).ok_or(INVALID)? &= !(1 << (db % 64));
        }
        Ok(EvictDatabases { protected })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_databases_are_normalized() {
        for (text, normal) in
            [(" ALL ", "all"), ("0-255", "all"), ("255, 4 3,0", "0,3-4,255"), ("63-64", "63-64")]
        {
            assert_eq!(text.parse::<EvictDatabases>().unwrap().to_string(), normal);
        }
        for invalid in ["", ",", "256", "0-256", "5-3", "-1", "none", "all,1", "1.5", "70000"] {
            invalid.parse::<EvictDatabases>().unwrap_err();
        }
        assert!(!EvictDatabases::default().contains(DATABASES));
    }
}
