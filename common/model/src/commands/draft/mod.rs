//! What a command works on, and what it leaves.
//!
//! | file | contents |
//! | --- | --- |
//! | `source`, `scope`, `budget` | the state that is read; what the client and the run may do |
//! | `items` | the [`Draft`]: that state with the changes so far |
//! | `effects`, `reply` | the results, in the forms that the log holds |

mod budget;
mod effects;
pub mod hash;
mod items;
pub(crate) mod packing;
mod reply;
mod scope;
mod source;

pub use budget::{BYTES_PER_ITEM, Budget};
pub use effects::{Edit, Effect, Effects, Put};
pub use items::{Draft, Item};
pub use reply::{Answer, REPLY_TOO_LARGE, Reply};
pub use scope::Scope;
pub use source::{Aborted, Call, Facts, HistorySummary, Interpreter, Script, Size, Source, Stored};
