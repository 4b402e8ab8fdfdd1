//! The values of the `evict` setting, which corresponds to Redis's `maxmemory-policy`.

use std::fmt;
use std::str::FromStr;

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
