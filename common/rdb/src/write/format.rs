//! The servers for which a snapshot is written.

use std::fmt;
use std::str::FromStr;

/// The versions that came with these releases.
pub(super) const REDIS_5: u16 = 9;
pub(super) const REDIS_7_0: u16 = 10;
pub(super) const REDIS_7_2: u16 = 11;
pub(super) const REDIS_7_4: u16 = 12;
pub(super) const REDIS_8_8: u16 = 14;
pub(super) const VALKEY_9: u16 = 80;

/// Decides about the few values that have no form which all servers read.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Format {
    /// Fields that expire have the form of Redis 7.4.
    #[default]
    Redis,
    /// No field may expire, and consumers lose the times of their last deliveries.
    Redis70,
    /// Fields that expire, and the nodes of streams, have the forms of Valkey 9.1.
    Valkey,
    /// As the default, but the nodes of streams have the form of Redis 8.8.
    Redis88,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Format::Redis => "redis",
            Format::Redis70 => "redis-7.0",
            Format::Redis88 => "redis-8.8",
            Format::Valkey => "valkey",
        })
    }
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let all = [Format::Redis, Format::Redis70, Format::Redis88, Format::Valkey];
        let found = all.into_iter().find(|it| it.to_string().eq_ignore_ascii_case(text.trim()));
        found.ok_or("write redis, redis-7.0, redis-8.8 or valkey")
    }
}
