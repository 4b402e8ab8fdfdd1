//! What the store does, in no protocol's words. Pure: no IO, no clock.

pub mod limits;
pub mod operation;
pub mod settings;
pub mod units;
pub mod version;
