//! What this process logs. The program that starts the log says how to change that.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};

/// Changes what is logged, or says why not.
type Change = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The levels at the start, and how to change them.
static LOG: OnceLock<(String, Change)> = OnceLock::new();

static VERBOSITY: AtomicU8 = AtomicU8::new(0);

/// What memcached's `verbosity` 1 and 2 log. Libraries stay as they are: QUIC alone would write
/// several lines for each packet.
const VERBOSE: [&str; 2] = ["info,store=debug", "info,store=trace"];

/// Has [`set`] call `change`. `levels` are those at the start. Only the first call counts, as a
/// process has one log.
pub fn on_change(
    levels: &str,
    change: impl Fn(&str) -> Result<(), String> + Send + Sync + 'static,
) {
    let _ = LOG.set((levels.to_owned(), Box::new(change)));
}

/// Logs these levels from now on: `debug`, or `store_server=trace,info`.
///
/// # Errors
/// The text is not understood, or this process has no log.
pub fn set(levels: &str) -> Result<(), String> {
    let (_, change) = LOG.get().ok_or("the levels of this log are fixed")?;
    change(levels).inspect(|()| VERBOSITY.store(0, Ordering::Relaxed))
}

/// The level of the last `verbosity`, or 0 if levels were [`set`] since.
pub fn verbosity() -> u8 {
    VERBOSITY.load(Ordering::Relaxed)
}

/// Handles memcached's `verbosity`. 0 logs as at the start, and there is no more than 2. Returns
/// whether that has changed anything.
pub fn set_verbosity(level: u8) -> bool {
    let level = level.min(VERBOSE.len() as u8);
    let Some((at_start, change)) = LOG.get() else { return false };
    let levels = level.checked_sub(1).map_or(at_start.as_str(), |more| VERBOSE[usize::from(more)]);
    VERBOSITY.swap(level, Ordering::Relaxed) != level && change(levels).is_ok()
}
