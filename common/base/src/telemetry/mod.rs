//! A node's counters, measurements and logs.

pub mod audit;
pub mod commands;
pub mod counts;
pub mod histogram;
pub mod limited_log;
pub mod log_levels;
pub mod log_queue;
pub mod vitals;
