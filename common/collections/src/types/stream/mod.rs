//! A stream: entries with rising ids, and the consumer groups that read them.
//!
//! Both forms are sorted by key, and have the same sections. `id` has the form of numbers and ids.
//!
//! | key | value |
//! | --- | --- |
//! | 1, a group's name | its number, its last delivered id, its entries read + 1 or 0 |
//! | 2, a group's number, then: | |
//! | … `C`, a consumer's name | its number, when it was seen, when it was active + 1 or 0 |
//! | … `N`, a consumer's number | its name |
//! | … `O`, a consumer's number, a pending id | nothing |
//! | … `P`, a pending id | its consumer's number, the time of its delivery, its deliveries |
//! | 3 | the common names of `fields`: those of the last entry that found the stream empty |
//! | 4 | the header, which even an empty stream has: see `log` |
//! | an id | the `fields` of its entry |
//!
//! The entries come last, right after the header. So adding one is one splice at the end, and
//! trimming is one splice that also replaces the header.

mod fields;
mod groups;
mod id;
mod log;
mod parts;
#[cfg(test)]
mod tests;

pub use fields::StreamEntry;
pub use groups::{Consumer, Group, Pending};
pub use id::StreamId;
pub use log::Stream;
pub use parts::StreamPart;
