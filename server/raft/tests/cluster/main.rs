//! Whole clusters in memory: a test for each rule of the algorithm, and many short runs with
//! faults.

extern crate store_raft as raft;

mod damage;
mod deferred_appends;
#[path = "../disk/mod.rs"]
mod disk;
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
