//! Tests of starting from disk after crashes, bit flips and lost files.
//!
//! - `bits` flips single bits in a small directory.
//! - `crash` runs a `workload` with journaled file operations, derives every possible state after a
//!   crash (using the `crashed-disk` crate), and opens each as a server would (`start`).
//! - `lost` destroys files or replaces them with older versions, singly and in pairs, at several
//!   moments in a directory's `life`.
//! - `advance` compares starts that apply the log while reading it with starts that keep it in
//!   memory.
//! - `format0` runs similar tests on a directory from the first release.

mod advance;
mod bits;
mod crash;
mod format0;
mod life;
mod lost;
mod start;
mod workload;
