//! RDB, the format in which Redis and Valkey save their keys. It has no file, socket or clock.
//!
//! A [`Snapshot`] has many keys, and a [`Payload`] of `DUMP` has one value. Both hand a value to a
//! visitor in [elements](Element), whatever its encoding is:
//!
//! ```text
//! 0x10 "user" listpack(name, Ada, born, 1815)  ->  Field(name, Ada), Field(born, 1815)
//! ```
//!
//! No length in the input is trusted. In memory are only one string or packed node, and the pending
//! ids of one consumer group. The elements of a stream are checked against each other. Members and
//! names that come twice are left to the visitor, as finding them takes memory.
//!
//! A [`Value`] is written as a payload, or by a [`SnapshotWriter`].

mod checksum;
mod error;
mod input;
mod lzf;
mod omissions;
mod packed;
mod payload;
mod snapshot;
mod stream;
mod value;
mod visitor;
mod write;

pub use checksum::crc64;
pub use error::Error;
pub use omissions::Omissions;
pub use payload::Payload;
pub use snapshot::{Key, Section, Snapshot};
pub use stream::estimate_entries_read;
pub use visitor::{Element, ValueType, Visitor};
pub use write::{
    Format, Outline, REDIS_5, REDIS_7_0, REDIS_7_4, REDIS_8_8, Record, SnapshotWriter, VALKEY_9,
    Value, payload_of_libraries,
};
