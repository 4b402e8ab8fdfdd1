//! Whole clusters in memory: a test for each rule of the algorithm, and many short runs with
//! faults.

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
