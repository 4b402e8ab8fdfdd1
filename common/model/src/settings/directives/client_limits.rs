//! The values of the directives that limit client memory. The error messages match Valkey's.
//!
//! A *directive* is a line of redis.conf. These types parse and format the values of
//! `maxmemory-clients` and `client-output-buffer-limit`.

use std::fmt;
use std::str::FromStr;

use super::syntax::bytes;

/// The value of `maxmemory-clients`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BytesOrPercent {
    /// A fixed size. 0 means no limit.
    Bytes(u64),
    /// A percentage of `maxmemory`.
    Percent(u64),
}

impl BytesOrPercent {
    /// Returns the size in bytes, taking a percentage relative to `total`.
    pub fn of(self, total: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => (u128::from(total) * u128::from(percent) / 100) as u64,
        }
    }
}

impl FromStr for BytesOrPercent {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_suffix('%').map(str::parse) {
            Some(Ok(0)) => Ok(Self::Bytes(0)),
            Some(Ok(percent @ 1..=100)) => Ok(Self::Percent(percent)),
            Some(Ok(_)) => Err("percentage argument must be less or equal to 100"),
            _ => bytes(text).map(Self::Bytes).ok_or("argument must be a memory or percent value"),
        }
    }
}

impl fmt::Display for BytesOrPercent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "{bytes}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

/// The limits on one client's unsent replies. A size of 0 means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct OutputLimit {
    /// A client is disconnected as soon as it reaches this size.
    pub hard_bytes: u64,
    /// A client is disconnected if it stays at or above this size for too long.
    pub soft_bytes: u64,
    /// How long a client may stay at or above `soft_bytes`, in seconds.
    pub soft_seconds: u64,
}

/// The value of `client-output-buffer-limit`: a limit for each class of clients that it names.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct OutputLimits {
    /// The limit for clients without subscriptions.
    pub normal: Option<OutputLimit>,
    /// Kept only for `CONFIG GET`, because no client is a replica.
    replica: Option<OutputLimit>,
    /// The limit for clients with subscriptions.
    pub pubsub: Option<OutputLimit>,
}

impl OutputLimits {
    /// Merges several values of the directive. For each class, the last value that names it wins.
    /// Invalid values, which earlier releases may have stored, are skipped.
    pub fn merged<'a>(values: impl IntoIterator<Item = &'a str>) -> Self {
        let valid = values.into_iter().filter_map(|value| value.parse::<Self>().ok());
        valid.fold(Self::default(), |earlier, later| OutputLimits {
            normal: later.normal.or(earlier.normal),
            replica: later.replica.or(earlier.replica),
            pubsub: later.pubsub.or(earlier.pubsub),
        })
    }

    /// Returns whether `self` and `other` set different limits for a class that both name.
    pub fn contradicts(&self, other: &Self) -> bool {
        let mut pairs = self.classes().into_iter().zip(other.classes());
        pairs.any(|((_, one), (_, other))| one.is_some() && other.is_some() && one != other)
    }

    fn classes(&self) -> [(&'static str, Option<OutputLimit>); 3] {
        [("normal", self.normal), ("slave", self.replica), ("pubsub", self.pubsub)]
    }
}

impl FromStr for OutputLimits {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const BAD_NUMBER: &str =
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
        let arguments = Vec::from_iter(text.split_whitespace());
        let (groups, []) = arguments.as_chunks() else {
            return Err("Wrong number of arguments in buffer limit configuration.");
        };
        let mut limits = OutputLimits::default();
        for [class, hard, soft, seconds] in groups {
            let limit = match &*class.to_ascii_lowercase() {
                "normal" => &mut limits.normal,
                "replica" | "slave" => &mut limits.replica,
                "pubsub" => &mut limits.pubsub,
                _ => return Err("Invalid client class specified in buffer limit configuration."),
            };
            *limit = Some(OutputLimit {
                hard_bytes: bytes(hard).ok_or(BAD_NUMBER)?,
                soft_bytes: bytes(soft).ok_or(BAD_NUMBER)?,
                soft_seconds: seconds.parse().map_err(|_| BAD_NUMBER)?,
            });
        }
        Ok(limits)
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.classes().into_iter().filter_map(|(class, limit)| {
            let OutputLimit { hard_bytes, soft_bytes, soft_seconds } = limit?;
            Some(format!("{class} {hard_bytes} {soft_bytes} {soft_seconds}"))
        });
        f.write_str(&Vec::from_iter(groups).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_keeps_the_last_valid_limit_of_each_class() {
        let values = ["pubsub 1kb 0 0 normal 1 2 3", "REPLICA 4 5 6", "normal 7", "pubsub 2k 1k 9"];
        let merged = OutputLimits::merged(values);
        assert_eq!(merged.to_string(), "normal 1 2 3 slave 4 5 6 pubsub 2000 1000 9");
        assert!(merged.contradicts(&OutputLimits::merged([values[0]])));
        assert!(!merged.contradicts(&OutputLimits::merged([values[1]])));
    }
}
