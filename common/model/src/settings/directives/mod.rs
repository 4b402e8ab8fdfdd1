//! Redis's directives: the lines of a redis.conf, which `CONFIG` calls parameters.

pub mod catalog;
pub mod parameters;
pub mod syntax;

/// Stands for a password that is set, and is not known or not to be shown.
pub const REDACTED: &str = "(redacted)";
