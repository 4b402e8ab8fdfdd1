//! The values of the setting `evict`.

use std::fmt;
use std::str::FromStr;

/// What a leader does when a write would exceed the memory limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum EvictionPolicy {
    /// It refuses the write.
    #[default]
    None,
    /// It evicts the least recently used items.
    Lru,
    /// It evicts only items with a deadline, and refuses the write if there are none.
    VolatileLru,
}

impl EvictionPolicy {
    /// Its name as Redis's `maxmemory-policy`.
    pub fn redis_name(self) -> &'static str {
        match self {
            EvictionPolicy::None => "noeviction",
            EvictionPolicy::Lru => "allkeys-lru",
            EvictionPolicy::VolatileLru => "volatile-lru",
        }
    }

    /// Whether any item may be evicted.
    #[inline]
    pub fn evicts(self) -> bool {
        self != EvictionPolicy::None
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            EvictionPolicy::None => "none",
            EvictionPolicy::Lru => "lru",
            EvictionPolicy::VolatileLru => "volatile-lru",
        })
    }
}

impl FromStr for EvictionPolicy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.to_ascii_lowercase();
        [EvictionPolicy::None, EvictionPolicy::Lru, EvictionPolicy::VolatileLru]
            .into_iter()
            .find(|policy| policy.to_string() == text || policy.redis_name() == text)
            .ok_or("write none (or noeviction), lru (or allkeys-lru), or volatile-lru")
    }
}
