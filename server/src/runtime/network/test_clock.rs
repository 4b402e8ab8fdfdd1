//! Virtual time for tests whose sockets are all served by one runtime.
//!
//! Tokio's paused clock jumps to the next timer even while a packet is on its way. This one moves in
//! small steps, and the runtime polls its sockets between them. So a stall counts as one step.

use std::time::Duration;

/// A step also takes at least this long in real time, in which the kernel delivers what was sent.
const STEP: Duration = Duration::from_millis(2);

/// Puts the current runtime on virtual time.
pub(super) fn start() {
    tokio::time::pause();
    tokio::spawn(async {
        // The paused clock does not jump while a blocking task runs.
        while tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await.is_ok() {
            tokio::time::advance(STEP).await;
        }
    });
}
