//! The ids of clusters, servers and data directories.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The id of a server in its cluster. The replicated membership assigns it, starting at 1, and
/// never reuses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ServerId(pub u64);

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Splits `srv-12` into (`srv-`, 12), so that srv-2 is sorted before srv-12.
pub fn split_number(name: &str) -> (&str, u32) {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem, name[stem.len()..].parse().unwrap_or(0))
}

/// Defines an id of 128 random bits, written as 32 hexadecimal digits.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                if text.len() != 32 {
                    return Err(format!("`{text}` is not 32 hexadecimal digits"));
                }
                u128::from_str_radix(text, 16)
                    .map($name)
                    .map_err(|_| format!("`{text}` is not 32 hexadecimal digits"))
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

random_id! {
    /// The id of a cluster. It is chosen at random when the cluster is formed, and never changes.
    ClusterId
}

/// The id of a recovered cluster encodes its ancestry, so that any node can tell which of two
/// clusters replaced the other:
///
/// ```text
/// | 48 random bits | 16-bit generation, incremented by each recovery | 64 inherited bits |
/// ```
impl ClusterId {
    /// Returns the id for a recovered cluster that replaces this one.
    #[must_use]
    pub fn successor(self, random: u64) -> ClusterId {
        let (generation, family) = self.generation_and_family();
        let generation = u128::from(generation.wrapping_add(1));
        ClusterId(u128::from(random) << 80 | generation << 64 | u128::from(family))
    }

    /// Returns whether this cluster has replaced `other` through one or more recoveries.
    pub fn supersedes(self, other: ClusterId) -> bool {
        let (own, family) = self.generation_and_family();
        let (theirs, their_family) = other.generation_and_family();
        family == their_family && own.wrapping_sub(theirs).cast_signed() > 0
    }

    /// Returns whether `other` is a different cluster with the same original ancestor.
    pub fn is_rival_of(self, other: ClusterId) -> bool {
        self != other && self.generation_and_family().1 == other.generation_and_family().1
    }

    fn generation_and_family(self) -> (u16, u64) {
        ((self.0 >> 64) as u16, self.0 as u64)
    }
}

random_id! {
    /// The id of a server's data directory, chosen at random when the directory is created. A wiped
    /// directory gets a new id, so a server that lost its disk is never mistaken for the server
    /// that voted.
    FolderId
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_supersedes_its_ancestors_and_no_other() {
        for first in [0, 7, 0x7fff << 64, u128::MAX].map(ClusterId) {
            let second = first.successor(1);
            let twin = first.successor(u64::MAX);
            let third = second.successor(3);
            assert!(
                second.supersedes(first) && third.supersedes(first) && third.supersedes(second)
            );
            assert!(!first.supersedes(first) && !first.supersedes(second));
            assert!(second != twin && !second.supersedes(twin) && !twin.supersedes(second));
            assert!(!second.supersedes(ClusterId(first.0 ^ 1)));
        }
    }
}
