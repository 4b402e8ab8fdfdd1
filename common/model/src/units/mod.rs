//! Sizes and times as people write them.

pub mod size;
pub mod time;
