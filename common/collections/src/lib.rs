//! Lists, sets, sorted sets, hashes, streams and long strings. Pure: no IO, no clock, no protocol.
//!
//! Each of them is a [`Collection`]: one sequence of [entries](Entry). A small one is packed into the
//! value of its item. A large one is a [`Tree`]. The [`types`] decide what the entries mean:
//!
//! ```text
//! RPUSH jobs c       List::push     splice: at rank 2, remove 0 entries, insert ("", "c")
//! SADD seen x        Set::insert    splice: at rank 7, remove 0 entries, insert (hash + "x", "")
//! ```
//!
//! **Every change is a [`Splice`], by rank.** Only the leader compares keys or scores. The log holds its
//! splices, and all servers [apply](Tree::apply) them without knowing the type.

mod collection;
mod entry;
mod journal;
pub mod packing;
mod splice;
mod tree;
pub mod types;

pub use collection::{Collection, Contents};
pub use entry::{Entries, Entry, Totals};
pub use journal::Journaled;
pub use splice::{Splice, Splices};
pub use tree::{LEAF_BYTES, Range, Remains, Tree};
