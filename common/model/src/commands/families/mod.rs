//! Command implementations, grouped by what they operate on.
//!
//! Most modules export a table of command specifications, usually named `COMMANDS`. A typical
//! handler takes the transaction's `Draft`, through which it reads and writes items, and the
//! command's arguments, of which the first is the command name.

mod bitop;
pub(super) mod bits;
pub(super) mod blocking;
mod bounded_counters;
pub(super) mod changes;
pub(super) mod channels;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod counters;
pub(super) mod databases;
pub(super) mod expiry;
pub(super) mod field_access;
pub(super) mod field_expiry;
mod floats;
pub(super) mod functions;
pub(super) mod geo;
pub(super) mod hashes;
pub(super) mod held_expiry;
pub(super) mod hyperloglog;
mod imports;
pub(super) mod info;
pub(super) mod items;
pub(super) mod keys;
mod layouts;
pub(super) mod lists;
pub(super) mod memory;
pub(super) mod migration;
pub(super) mod objects;
mod overlay;
pub(super) mod pages;
pub(super) mod payloads;
pub(super) mod replicas;
pub(super) mod scan;
pub(super) mod scripts;
pub(super) mod server;
pub(super) mod sets;
pub(super) mod shards;
pub(super) mod slot_keys;
pub(super) mod sort;
pub(super) mod sorted_sets;
pub(super) mod streams;
pub(super) mod strings;
pub(super) mod subsequence;
pub(super) mod tools;
pub(super) mod unacked;
pub(super) mod users;
pub(super) mod withdrawn;
