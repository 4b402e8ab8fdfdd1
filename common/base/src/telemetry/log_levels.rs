//! Changes this process's log levels at run time, through a callback registered by the program that
//! sets up logging.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};

/// A callback that applies new log levels, or returns the reason why it cannot.
type Change = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The initial log levels and the callback that changes them.
static LOG: OnceLock<(String, Change)> = OnceLock::new();

static VERBOSITY: AtomicU8 = AtomicU8::new(0);

/// The log levels for memcached's `verbosity` 1 and 2. Libraries stay at `info`, because QUIC alone
/// would log several lines per packet.
const VERBOSE: [&str; 2] = ["info,store=debug", "info,store=trace"];

/// Registers `change` as the callback that [`set`] uses. `levels` are the initial log levels. Only
/// the first call has an effect, since a process has a single logger.
pub fn on_change(
    levels: &str,
    change: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static,
) {
    let _ = LOG.set((levels.to_owned(), Box::new(change)));
}

/// Sets the log levels, for example to `debug` or `store_server=trace,info`.
///
/// # Errors
/// Fails if `levels` cannot be parsed, or if no callback has been registered.
pub fn set(levels: &str) -> Result<(), String> {
    let (_, change) = LOG.get().ok_or("the levels of this log are fixed")?;
    change(levels).inspect(|()| VERBOSITY.store(0, Ordering::Relaxed))
}

/// Returns the level from the last `verbosity` command, or 0 if [`set`] has been called since.
pub fn verbosity() -> u8 {
    VERBOSITY.load(Ordering::Relaxed)
}

/// Handles memcached's `verbosity` command. Level 0 restores the initial log levels, and levels
/// above 2 are treated as 2. Returns whether the levels changed.
pub fn set_verbosity(level: u8) -> bool {
    let level = level.min(VERBOSE.len() as u8);
    let Some((at_start, change)) = LOG.get() else { return false };
    let levels = level.checked_sub(1).map_or(at_start.as_str(), |more| VERBOSE[usize::from(more)]);
    VERBOSITY.swap(level, Ordering::Relaxed) != level && change(levels).is_ok()
}
