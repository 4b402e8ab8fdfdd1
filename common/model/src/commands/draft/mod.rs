//! What a command works on, and what it leaves.
//!
//! | file | contents |
//! | --- | --- |
//! | `source`, `scope`, `budget` | the state that is read; what the client and the run may do |
//! | `interpreter` | what runs scripts and functions |
//! | `items` | the [`Draft`]: that state with the changes so far |
//! | `databases` | its flushes, sizes and swaps |
//! | `scan`, `scan_index` | its scans |
//! | `messages` | what it publishes |
//! | `cluster` | facts and settings |
//! | `names` | the keys that no stream may have |
//! | `open` | a collection of the draft, while a command uses it |
//! | `strings` | reads and changes of strings, in one piece or in chunks |
//! | `numbering` | the exchange of two databases |
//! | `changes`, `small_map` | how the changes are kept, and become effects |
//! | `hunks` | the parts in which a new value differs from the old one |
//! | `effects`, `flushes`, `reply`, `footprint`, `script_calls` | the results, in the forms that the log holds |

mod budget;
mod changes;
mod cluster;
mod consumers;
mod databases;
mod effects;
mod flushes;
mod footprint;
mod hunks;
mod interpreter;
mod items;
mod messages;
mod names;
mod numbering;
mod open;
pub(super) mod reply;
mod scan;
mod scan_index;
mod scope;
mod script_calls;
mod sightings;
mod small_map;
mod source;
mod strings;

pub use budget::{BYTES_PER_ITEM, Budget};
pub use changes::Item;
pub use effects::{Base, Edit, Effect, Effects, Put, Spliced};
pub use flushes::{Flushes, OwnedFlushes};
pub use footprint::Footprint;
pub use hunks::{Hunk, Hunks, equal_ends};
pub use interpreter::{Aborted, Call, Interpreter, KillSwitch, Purpose, RunningFunction, Script};
pub use items::{Draft, longer_than};
pub use messages::{may_hear, may_subscribe, subject};
pub use names::{CHANGES_PREFIX, check_stream_name};
pub use numbering::{OwnedSwap, Swap};
pub use open::Open;
pub use reply::{Answer, OUT_OF_MEMORY, REPLY_TOO_LARGE, Reply, WRONG_TYPE};
pub use scope::Scope;
pub use script_calls::ScriptCalls;
pub use sightings::Sightings;
pub use source::{
    Backlog, Baseline, DumpStatus, Facts, Features, HistorySummary, HotKey, HotKeys, Measured,
    Saves, Size, Source, Stored, Upkeep,
};
