//! Lists, sets, sorted sets, hashes, streams and long strings. This crate has no IO, clock or
//! protocol code.
//!
//! Each of these is a [`Collection`], which is a single sequence of [entries](Entry). The position
//! of an entry in that sequence is its *rank*. A small collection is packed into its item's value,
//! and a large one is a [`Tree`]. The [`types`] define what the entries mean:
//!
//! ```text
//! RPUSH jobs c       List::push     splice: at rank 2, remove 0 entries, insert ("", "c")
//! SADD seen x        Set::insert    splice: at rank 7, remove 0 entries, insert (hash + "x", "")
//! ```
//!
//! **Every change is a [`Splice`], addressed by rank.** Only the leader compares keys or scores.
//! The log contains the resulting splices, and all servers [apply](Tree::apply) them without
//! knowing the type.

mod collection;
mod entry;
mod journal;
pub mod packing;
mod pieces;
mod splice;
mod tree;
pub mod types;

pub use collection::{Collection, Contents};
pub use entry::{Entries, Entry, Totals};
pub use journal::Journaled;
pub use splice::{Splice, Splices};
pub use tree::{DetachedNodes, Difference, MAX_LEAF_BYTES, Range, Tree};
