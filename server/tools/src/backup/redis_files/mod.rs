//! Redis's own files, for a store that takes its place. docs/reference/redis-files.md has the rules.
//!
//! | file | contents |
//! | --- | --- |
//! | `layout` | where Redis's directives put the files, and which of them a start loads |
//! | `aof` | the manifest and the commands of an append-only file |
//! | `load` | makes a state of such files |
//! | `ledger` | which files the store has loaded or written; writes them, and sets them aside |

mod aof;
mod layout;
mod ledger;
mod load;

pub use layout::{Layout, SavePoint, Source};
pub use ledger::Ledger;
pub use load::{Loaded, load};
