//! Tests real processes under load and faults: crashes, bad disks, bad networks and misbehaving
//! clients. The processes are release builds with default settings, so the machine must be
//! otherwise idle.
//!
//! ```text
//! cargo build-shipped
//! STORE_PROGRAMS=target/release cargo test --workspace --test faults
//! ```

// `smoke` and `processes` run these with long timeouts. Here they run with the default ones.
#[path = "../smoke/redis_failover.rs"]
mod redis_failover;
#[path = "../processes/restarts.rs"]
mod restarts;

mod balancers;
mod by_hand;
mod channels;
mod chaos;
mod commands;
mod copies;
mod crowded;
mod disk_errors;
mod failover;
mod first_start;
mod full_disk;
mod greedy;
mod handover;
mod health;
mod hosts;
mod in_process;
mod interrupted;
mod joining;
mod kill_loop;
mod large_values;
mod leader_loss;
mod links;
mod listing;
mod lives;
mod local_hosts;
mod locked_commands;
mod locks;
mod long_absence;
mod long_frames;
mod long_requests;
mod lost_files;
mod machine;
mod membership;
mod memcache_crate;
mod nemesis;
mod once;
mod one_process;
mod options;
mod other_hosts;
mod outages;
mod pops;
mod power_cut;
mod punctual;
mod quic_paths;
mod redis_crate;
mod regions;
mod relays;
mod repair;
mod rivals;
mod routing;
mod shard_links;
mod slow;
mod slow_network;
mod snapshots;
mod soak;
mod stopping;
mod switchover;
mod threads;
mod time;
mod voters;
mod workload;
mod xread;
