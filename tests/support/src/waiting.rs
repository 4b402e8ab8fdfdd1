//! Polls a condition until it holds or a timeout expires.

use std::time::{Duration, Instant};

/// Calls `look` until it succeeds. After `within`, the test fails with the last error.
#[track_caller]
pub fn eventually<T>(
    what: &str,
    within: Duration,
    mut look: impl FnMut() -> Result<T, String>,
) -> T {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(why) => assert!(began.elapsed() < within, "not within {within:?}: {what}: {why}"),
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}
