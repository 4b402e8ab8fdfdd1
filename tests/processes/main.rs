//! Tests of real processes on loopback. They are one program: so it is linked once, and clusters
//! that wait run side by side (`tests/support/places.rs`).
//!
//! ```text
//! cargo test --workspace --test processes            # all
//! cargo test --workspace --test processes gaps::     # those of gaps.rs
//! ```
//!
//! For a new file of tests, write `mod NAME;` below, and begin the file with `use crate::support;`.

// The examples of the library use it by its own name.
extern crate client as store_client;

#[path = "../support/mod.rs"]
mod support;

mod access;
mod administration;
mod archive;
mod bad_input;
mod balancers;
mod certificates;
mod chaos;
mod client_types;
mod cluster;
mod commands;
mod conformance;
mod copied_collections;
mod copies;
mod crowded;
mod differential;
mod discovery;
mod disk_errors;
mod doctor;
mod documents;
mod elsewhere;
mod entrances;
mod eviction;
mod failover;
mod frames;
mod full_disk;
mod gaps;
mod golden_folders;
mod golden_maker;
mod greedy;
mod handover;
mod health;
mod hints;
mod input;
mod interrupted;
mod joining;
mod kill_loop;
mod kubernetes;
mod links;
mod listing;
mod locked_commands;
mod locks;
mod lost_files;
mod machine;
mod manual;
mod membership;
mod migrate;
mod monitoring;
mod moving;
mod moving_in;
mod names;
mod nemesis;
mod once;
mod operations;
mod other_hosts;
mod packages;
mod platforms;
mod point_in_time;
mod power_cut;
mod printed_collections;
mod protocol;
mod redis_crate;
mod redis_differential;
mod redis_tools;
mod relays;
mod released_api;
mod released_data;
mod released_lines;
mod repair;
mod resp;
mod restarts;
mod restores;
mod rolling_upgrade;
mod routing;
mod scaling;
mod scheduled_backups;
mod security;
mod service;
mod settings;
mod several_hosts;
mod shell;
mod slow;
mod slow_network;
mod snapshots;
mod soak;
mod spans;
mod statistics;
mod stopping;
mod strangers;
mod threads;
mod time;
mod transactions;
mod upgrades;
mod users;
mod watch;
mod watching;
