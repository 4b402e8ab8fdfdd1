//! The rules of the commands, by what they work on.

pub(super) mod bits;
pub(super) mod changes;
pub(super) mod config;
pub(super) mod connection;
pub(super) mod counters;
pub(super) mod databases;
pub(super) mod expiry;
pub(super) mod field_expiry;
pub(super) mod geo;
pub(super) mod hashes;
pub(super) mod hyperloglog;
pub(super) mod info;
pub(super) mod items;
pub(super) mod keys;
pub(super) mod lists;
pub(super) mod objects;
pub(super) mod pages;
pub(super) mod scan;
pub(super) mod scripts;
pub(super) mod server;
pub(super) mod sets;
pub(super) mod sort;
pub(super) mod sorted_sets;
pub(super) mod streams;
pub(super) mod strings;
pub(super) mod subsequence;
