//! The converter for format 0, which the release b67f1a9 wrote. It is pure: old bytes in, new bytes
//! out.
//!
//! The files of format 0 say "version 1", and its identity says 2. So they are recognised by their
//! shape:
//!
//! | file | format 0, if | converted by |
//! | --- | --- | --- |
//! | a segment | its start record has no length of the file | `command`, for each entry |
//! | a checkpoint or backup | its position has no time of a flush | `checkpoint` |
//! | the identity | its `format` is 2 | `identity` |
//!
//! The readers of these files convert what they read. So every command reads format 0, finds damage
//! at its real offset, and needs no room for a copy.
//!
//! The folder of an embedded replica has another layout: the server's
//! `runtime/startup/embedded_format0.rs` rewrites it.
//!
//! # The first start
//!
//! No original is rewritten. Each step is one that every server takes, and is as safe in a crash:
//!
//! 1. The identity is replaced. The old program refuses the folder from then on.
//! 2. The high-water files are created. Until then, the identity vouches for the log.
//! 3. The first write seals the old segment, so a segment never has entries of two formats.
//! 4. Some day, a checkpoint replaces the old one, and the old segments are freed or archived.
//!
//! # Why the servers stay equal
//!
//! Each server converts alone, with its checkpoint and the end of its log wherever they were. One
//! finds a write in its checkpoint, another one in its log, a third one gets it from the leader. An
//! entry keeps its index and term, and its conversion depends on nothing but its bytes. So the logs
//! match as before. And applying a converted write gives exactly what converting a checkpoint with
//! that write gives: see [`Action::Format0`](state::command::Action::Format0).

pub(crate) mod checkpoint;
pub(crate) mod command;
pub(crate) mod identity;

/// A deadline as Unix time in seconds, in entries and checkpoints alike; 0 for never. Only programs
/// could set one: the servers of that release refused expiry times.
fn expiry_s(deadline_ms: u64) -> u64 {
    /// Lower numbers would be relative.
    const EARLIEST: u64 = 30 * 24 * 60 * 60 + 1;
    if deadline_ms == 0 { 0 } else { deadline_ms.div_ceil(1000).clamp(EARLIEST, u64::MAX / 1000) }
}

/// The length of the body of a segment's start record.
pub(crate) const START_BODY_BYTES: usize = 72;
