//! Everything that the files of formats 0 to 7 need in order to open. The rest of the crate reads
//! and writes the current layouts, and calls one entry point here for each kind of file:
//!
//! | file | entry point |
//! | --- | --- |
//! | a log segment | `log::Encoding` |
//! | a checkpoint or backup | `checkpoint::Converter`, and `checkpoint::Layout` for writing |
//! | the identity | `identity::convert` |
//! | the directory of an embedded replica | [`embedded::convert`] |
//! | the first entry of a restored or recovered cluster | [`restore`] |
//!
//! The `state` crate's `semantics.rs` defines what the entries of each format mean.
//!
//! # Format 0
//!
//! The files of the first release (b67f1a9) claim to be version 1, and its identity claims version
//! 2, so they are recognized by their structure:
//!
//! - A segment is in format 0 if its start record lacks the length of the file.
//! - A checkpoint or backup is in format 0 if its position block lacks the time of a delayed flush.
//! - The identity is in format 0 if its `format` field is 2.
//!
//! The readers of these files convert on the fly. As a result, every command can read format 0,
//! damage is reported at its real offset, and no disk space is needed for a converted copy.
//!
//! The directory of an embedded replica has a different layout, so [`embedded`] rewrites it. That
//! module uses the rest of the crate. The others do no I/O.
//!
//! ## The first start
//!
//! No original file is rewritten in place. Each step is an ordinary server operation, and is just
//! as crash-safe:
//!
//! 1. The identity is replaced. From then on, the old program refuses the directory.
//! 2. The high-water files are created. Until then, the identity is the evidence that a log exists.
//! 3. The first write seals the old segment, so that no segment mixes entries of two formats.
//! 4. Eventually a new checkpoint replaces the old one, and the old segments are freed or archived.
//!
//! ## Why the replicas stay consistent
//!
//! Each server converts independently, and the servers' checkpoints and logs may end at different
//! indexes. The same write may be in one server's checkpoint, in another's log, and reach a third
//! from the leader. An entry keeps its index and term, and its conversion depends only on its
//! bytes, so the logs still match. Applying a converted write also yields exactly the same state as
//! converting a checkpoint that includes the write: see [`state::command::Action`].

pub(crate) mod checkpoint;
pub mod embedded;
pub(crate) mod identity;
pub(crate) mod log;
pub mod restore;
