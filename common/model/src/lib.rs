//! What the store does, in no protocol's words. Pure: no IO, no clock.
//!
//! A client sends a [`request`]. It gets a [`response`], or a refusal that says whether the
//! request may have been executed. A request that writes carries an [`operation`], whose rule says
//! what the write means. A [`transaction`] is made of [`commands`], and may use several keys.

pub mod commands;
pub mod limits;
pub mod operation;
pub mod request;
pub mod response;
pub mod settings;
pub mod transaction;
pub mod units;
pub mod version;

pub use collections;
pub use rdb;
