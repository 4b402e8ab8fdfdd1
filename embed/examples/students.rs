//! Replicates student records on seven replicas. Two clients send requests to random replicas while
//! leaders and followers are killed and restarted.
//!
//! ```text
//! cargo run -p store-embed --example students [-- REQUESTS]
//! ```
//!
//! The example exits with status 0 only if every reply was correct, no write succeeded without a
//! majority, and all replicas end up in the same state.

use std::process::ExitCode;
use std::time::Duration;

use store_embed as library;

#[path = "scenarios/cluster.rs"]
mod cluster;
#[path = "scenarios/records.rs"]
mod records;
#[path = "scenarios/students.rs"]
mod students;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let requests = std::env::args().nth(1).map_or(Ok(300), |requests| requests.parse());
    let Ok(requests) = requests else {
        eprintln!("usage: students [REQUESTS]");
        return ExitCode::from(2);
    };
    match students::run(requests, Duration::from_secs(5), 1).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("failed: {error}");
            ExitCode::FAILURE
        }
    }
}
