//! Reads files again that may change while a process runs.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

/// The time between two looks at the files.
const REREAD_EVERY: Duration = Duration::from_secs(5);

/// Calls `read` every few seconds, on a thread that may wait for the disk. An error is logged once,
/// with its `effect`. Never returns.
pub async fn regularly(
    read: impl Fn() -> Result<(), Box<dyn Error>> + Send + Sync + 'static,
    effect: &str,
) {
    let (read, mut last_error) = (Arc::new(read), None);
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
