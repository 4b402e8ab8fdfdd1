//! Wall-clock time, waiting for a condition, and human-readable durations.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Returns the current Unix time in milliseconds, according to this machine's clock.
pub fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Blocks the thread until `condition` is true, checking it immediately and then after each
/// `interval`. Returns `false` if it is still false after `timeout`.
pub fn wait_until(
    timeout: Duration,
    interval: Duration,
    mut condition: impl FnMut() -> bool,
) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(interval);
    }
    true
}

/// Formats a duration: `2 d 3 h`, `4 m 10 s`, `12 s`.
pub fn format_duration(seconds: u64) -> String {
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    let rest = seconds % 60;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{rest} s"),
        (0, 0, _) => format!("{minutes} m {rest} s"),
        (0, _, _) => format!("{hours} h {minutes} m"),
        _ => format!("{days} d {hours} h"),
    }
}
