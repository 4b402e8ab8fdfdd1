//! Redis's own files, for a store that takes its place. docs/reference/redis-files.md has the rules.
//!
//! | file | contents |
//! | --- | --- |
//! | `choice` | whether a start serves the file or the store |
//! | `save` | writes the snapshot and the AOF, and keeps what gives way |
//! | `load` | makes a state of such files |
//! | `ledger` | what the store remembers of them |
//! | `predecessor` | what the Redis before this store can read |
//! | `layout`, `source` | where Redis's directives put the files, and what is there |
//! | `aof` | the manifest and the commands of an append-only file |

mod aof;
mod choice;
mod layout;
mod ledger;
mod load;
mod predecessor;
mod save;
mod source;

pub use choice::{Choice, choose};
pub use layout::{Layout, SavePoint};
pub use ledger::{Ledger, Progress};
pub use load::{Loaded, load};
pub use save::{Saver, guard_aof, outdate};
pub use source::{KEPT, LOADED, Source};
