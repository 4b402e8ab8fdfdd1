//! Options that several tests share.

use std::str::FromStr;

/// For servers whose checkpoints and snapshots are under test. By default, a test would end before
/// the first one.
pub(crate) const FREQUENT_CHECKPOINTS: &str = "--checkpoint-after 256k";

/// The value of an environment variable, such as the length or the seed of a run.
pub(crate) fn variable<T: FromStr>(name: &str, default: T) -> T {
    let Ok(value) = std::env::var(name) else { return default };
    value.parse().unwrap_or_else(|_| panic!("{name} cannot be `{value}`"))
}
