//! Smoke tests of the main use cases on real processes: a cluster from `up` to `down`, clients of
//! both protocols, a failover, swapping data files with Redis, and backups.
//!
//! `cargo test --workspace` runs these tests with any build profile, so they must pass on a slow or
//! busy machine. The remaining tests of this kind are in the `processes` suite.

mod cluster;
mod conformance;
mod operations;
mod redis_failover;
mod redis_files;
