//! Runs shortened versions of the `embed` crate's example scenarios. Their deadlines are 1 s and 2
//! s.

use std::time::Duration;

use embed as library;

#[path = "../../../embed/examples/scenarios/cluster.rs"]
mod cluster;
#[path = "../../../embed/examples/scenarios/election.rs"]
mod election;
#[path = "../../../embed/examples/scenarios/records.rs"]
mod records;
#[path = "../../../embed/examples/scenarios/students.rs"]
mod students;

/// Tests share a machine with others, so they allow elections more time than the examples do.
const ELECTED_WITHIN: Duration = Duration::from_secs(30);

#[tokio::test]
async fn election_example_survives_killed_and_isolated_leaders() {
    let _place = support::places::undisturbed();
    election::run(2, ELECTED_WITHIN).await.unwrap();
}

#[tokio::test]
async fn students_example_survives_faults() {
    let _place = support::places::undisturbed();
    students::run(60, ELECTED_WITHIN, 1).await.unwrap();
}
