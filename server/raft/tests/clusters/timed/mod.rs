//! Tests in-memory clusters on virtual time, with one test for each rule of the algorithm and many
//! short runs with random faults.

mod damage;
mod deferred_appends;
mod dismissed;
mod elections;
mod faults;
mod garbage;
mod leader_gone;
mod membership;
mod reads;
mod replication;
mod silence;
mod snapshots;
mod support;
