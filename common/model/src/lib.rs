//! The store's data model, independent of any wire protocol. This crate performs no I/O and reads
//! no clock.
//!
//! A client sends a [`request`], and receives either a [`response`] or a refusal that states
//! whether the request may have been executed. A write request carries an [`operation`], whose
//! *rule* defines the meaning of the write. A [`transaction`] consists of [`commands`], and may
//! access several keys. Both kinds of request work on [`item`]s. Pub/Sub carries a [`message`].

pub mod commands;
pub mod item;
pub mod limits;
pub mod message;
pub mod operation;
pub mod request;
pub mod response;
pub mod settings;
pub mod shards;
pub mod transaction;
pub mod units;
pub mod version;

pub use collections;
pub use rdb;
