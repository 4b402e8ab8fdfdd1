//! The state that commands operate on, and the results that they produce.
//!
//! A transaction's commands read and write a [`Draft`], which overlays their changes on a read-only
//! `Source`. When the transaction ends, the changes are encoded as *effects*, which the leader logs
//! and every server applies.
//!
//! | file | contents |
//! | --- | --- |
//! | `source`, `scope`, `budget` | the underlying state, permissions, and resource limits |
//! | `interpreter` | the interface for running scripts and functions |
//! | `sha_hints` | the SHA-1 of recent scripts, so that `EVAL` need not compute it |
//! | `items` | the `Draft` type and its operations on single items |
//! | `databases` | flushing, measuring and swapping databases |
//! | `scan`, `scan_index` | scans that include the draft's changes |
//! | `messages` | Pub/Sub messages and keyspace notifications |
//! | `cluster` | server facts and cluster settings |
//! | `routing`, `slots` | the check that a shard owns the keys of a command |
//! | `consumers`, `last_seen` | the last-seen times of stream consumers |
//! | `names` | keys that are reserved for change streams |
//! | `open` | a collection that a command is reading or changing |
//! | `strings` | reading and editing chunked and unchunked strings |
//! | `numbering` | database numbers after a swap |
//! | `changes`, `small_map` | tracking changes and encoding them as effects |
//! | `packed_reply`, `reply_builder` | building long replies in one buffer |
//! | `hunks` | diffs between old and new values |
//! | `effects`, `flushes`, `reply`, `footprint`, `script_calls` | the results stored in the log |

mod budget;
mod changes;
mod cluster;
mod consumers;
mod databases;
mod deferred;
mod effects;
mod flushes;
mod footprint;
mod hunks;
mod interpreter;
mod items;
mod last_seen;
mod messages;
mod names;
mod numbering;
mod open;
mod packed_reply;
mod place;
pub(super) mod reply;
mod reply_builder;
mod routing;
mod scan;
mod scan_index;
mod scope;
mod script_calls;
mod sha_hints;
mod slots;
mod small_map;
mod source;
mod strings;

pub use budget::{BYTES_PER_ITEM, Budget};
pub use changes::Item;
pub use deferred::DeferredTrees;
pub use effects::{Base, Edit, Effect, Effects, Put, Spliced};
pub use flushes::{Flushes, OwnedFlushes};
pub use footprint::Footprint;
pub use hunks::{Hunk, Hunks, common_ends};
pub use interpreter::{
    Aborted, CommandCallback, Interpreter, KillSwitch, Purpose, RunningFunction, Script,
};
pub use items::{Draft, too_long_error};
pub use last_seen::LastSeenTimes;
pub use messages::{may_receive, may_subscribe, subject};
pub use names::{CHANGES_PREFIX, check_stream_name};
pub use numbering::{OwnedSwap, Swap};
pub use open::OpenCollection;
pub use packed_reply::{PackedReply, ReplyPart, ReplyParts};
pub(crate) use place::CURSOR_SLOT_SHIFT;
pub use place::{POSITION_BITS, Place, SPREAD_CURSOR, slot_of_cursor};
pub use reply::{CommandResult, OUT_OF_MEMORY, REPLY_TOO_LARGE, Reply, WRONG_TYPE};
pub use reply_builder::ReplyBuilder;
pub use routing::{ClientKind, OTHER_SHARD, VACANT, check_keys, check_slots};
pub(crate) use routing::{Routing, SlotPolicy};
pub use scope::Scope;
pub use script_calls::ScriptCalls;
pub use sha_hints::ShaHints;
pub use source::{
    Backlog, Baseline, DumpStatus, Features, HistorySummary, HotKey, HotKeys, MaintenanceStats,
    QueueMeasurement, SaveKind, Saves, ServerInfo, Size, Source, StoredItem,
};
