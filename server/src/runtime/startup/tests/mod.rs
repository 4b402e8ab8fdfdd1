//! The start from disk, after crashes at every point, flipped bits, and lost files.
//!
//! `bits` flips each bit of a small folder. `crash` runs a workload (`workload`) on a watched
//! folder, computes from its journal every state that a crash may leave (the crate `crashed-disk`),
//! and opens each one as a server does (`start`). `lost` removes files, or replaces them by older
//! ones, one and two at a time, at several moments of a folder's life (`life`). `advance` compares
//! starts that apply the log while they read it with others that keep it in memory. `format0` does the
//! like with a folder of the first release.

mod advance;
mod bits;
mod crash;
mod format0;
mod life;
mod lost;
mod start;
mod workload;
