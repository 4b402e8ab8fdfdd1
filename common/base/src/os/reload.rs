//! Periodically rereads files that may change while the process is running.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

const REREAD_EVERY: Duration = Duration::from_secs(5);

/// Calls `read` every few seconds on a blocking thread, and never returns. An error is logged
/// together with `effect`, but not again while it stays the same.
pub async fn run_periodically(
    read: impl Fn() -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    effect: &str,
) {
    let read = Arc::new(read);
    let mut last_error = None;
    loop {
        tokio::time::sleep(REREAD_EVERY).await;
        let read = Arc::clone(&read);
        let done = tokio::task::spawn_blocking(move || read().map_err(|error| error.to_string()));
        let error = done.await.map_err(|error| error.to_string()).flatten().err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::error!(error, "{effect}");
        }
        last_error = error;
    }
}
