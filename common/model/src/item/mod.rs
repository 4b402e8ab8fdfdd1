//! Items, which all protocols share. An *item* is a key with its value and expiry time.
//!
//! | module | contents |
//! | --- | --- |
//! | `view` | the parts of an item |
//! | `database` | the databases that hold items |
//! | `stamp` | the time of a log entry, against which deadlines are compared |
//! | `lock` | which items are locks, and which may be evicted |
//! | `event` | the record of a change to an item |

mod database;
mod event;
mod lock;
mod stamp;
mod view;

pub use database::{
    ALL_DATABASES, CHANNELS_DB, DATABASES, Db, FIRST_HIGH_DB, SCRIPTS_DB, db_with_ordinal,
    ordinal_of,
};
pub(crate) use database::{put_db, take_db};
pub use event::{Event, EventId, EventKind, Events, REVISION_OFFSET};
pub use lock::{LOCK_SUFFIX, lock_holder, lock_value, migration_mark};
pub use stamp::{EXPIRY_STEP_MS, Stamp, step_of};
pub use view::{CACHED_SCRIPT, ItemType, ItemView, Marks, is_plain_key};
