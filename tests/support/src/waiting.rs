//! Waits for conditions.

use std::time::{Duration, Instant};

/// Looks again and again until there is something. The gate does not repeat a test that fails here.
#[track_caller]
pub fn eventually<T>(what: &str, within: Duration, look: impl FnMut() -> Result<T, String>) -> T {
    match look_for(within, look) {
        Ok(found) => found,
        Err(why) => panic!("not within {within:?}: {what}: {why}"),
    }
}

/// The first success of `look`, or its last error.
pub(super) fn look_for<T>(
    within: Duration,
    mut look: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let began = Instant::now();
    loop {
        match look() {
            Err(_) if began.elapsed() < within => std::thread::sleep(Duration::from_millis(10)),
            last => return last,
        }
    }
}
