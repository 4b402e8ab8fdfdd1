//! Runs repeated leader elections among five replicas. Each round kills the current leader. After
//! the last round, the leader is isolated from the network instead of killed.
//!
//! ```text
//! cargo run -p store-embed --example election [-- ROUNDS]
//! ```
//!
//! The example prints the leader of each term. It exits with status 0 only if every round elected a
//! leader within five seconds and no term had two leaders.

use std::process::ExitCode;
use std::time::Duration;

use store_embed as library;

#[path = "scenarios/cluster.rs"]
mod cluster;
#[path = "scenarios/election.rs"]
mod election;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let rounds = std::env::args().nth(1).map_or(Ok(10), |rounds| rounds.parse());
    let Ok(rounds) = rounds else {
        eprintln!("usage: election [ROUNDS]");
        return ExitCode::from(2);
    };
    match election::run(rounds, Duration::from_secs(5)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("failed: {error}");
            ExitCode::FAILURE
        }
    }
}
