//! Real processes under faults and load: crashes, bad disks, bad networks and bad clients. They are
//! a release build with default settings, so the machine must have no other work.
//!
//! ```text
//! cargo build-shipped
//! STORE_PROGRAMS=target/release cargo test --workspace --test faults
//! ```

mod balancers;
mod chaos;
mod copies;
mod crowded;
mod disk_errors;
mod full_disk;
mod gaps;
mod greedy;
mod handover;
mod health;
mod interrupted;
mod joining;
mod kill_loop;
mod links;
mod listing;
mod locks;
mod lost_files;
mod machine;
mod membership;
mod nemesis;
mod once;
mod power_cut;
mod redis_crate;
mod relays;
mod repair;
mod routing;
mod slow;
mod slow_network;
mod snapshots;
mod soak;
mod stopping;
mod threads;
mod time;
