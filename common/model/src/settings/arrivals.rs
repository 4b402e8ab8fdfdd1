//! Records when whole databases have arrived at a [shard](crate::shards), so that a watch never
//! continues across a move.
//!
//! A watcher's position is a revision of the shard that last served it. When a database arrives,
//! the new owner therefore skips past the revisions of the former owner, and starts the database's
//! history there. Every position from before the move is then too old to resume from. The histories
//! of the shard's other databases continue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ClusterSettings;
use crate::item::{Db, REVISION_OFFSET};
use crate::shards::{Layout, Slots};

/// The hidden setting that records the arrivals of databases, as JSON.
pub const DATABASE_ARRIVALS: &str = "database-arrivals";

#[derive(Default, Serialize, Deserialize)]
struct Arrivals {
    /// The difference between revisions and log indexes since the last arrival.
    offset: u64,
    /// The revision at which each database has last arrived.
    revisions: BTreeMap<Db, u64>,
}

impl ClusterSettings {
    fn arrivals(&self) -> Arrivals {
        let entry = self.entry(DATABASE_ARRIVALS);
        entry.and_then(|it| serde_json::from_str(&it.value).ok()).unwrap_or_default()
    }

    /// Returns the difference between revisions and log indexes. It rises when the cluster is
    /// restored or recovered, and when a database arrives from another shard.
    pub fn revision_offset(&self) -> u64 {
        self.arrivals().offset.max(self.get(REVISION_OFFSET).unwrap_or(0))
    }

    /// Returns the revision at which each database that was once on another shard has last arrived.
    pub fn arrival_revisions(&self) -> BTreeMap<Db, u64> {
        self.arrivals().revisions
    }

    /// Returns the next value of [`DATABASE_ARRIVALS`], if the log entry at `index` gives `slots` to
    /// the shard with `layout`. Their former owner has used revisions up to `last_revision`. Returns
    /// `None` if the slots include no whole database.
    pub fn with_arrival(
        &self,
        (layout, slots): (&Layout, &Slots),
        index: u64,
        last_revision: u64,
    ) -> Option<String> {
        let mut databases = layout.whole_databases_in(slots).peekable();
        databases.peek()?;
        let offset =
            self.revision_offset().max(last_revision.saturating_add(1).saturating_sub(index));
        let mut revisions = self.arrival_revisions();
        revisions.extend(databases.map(|db| (db, index.saturating_add(offset))));
        Some(serde_json::to_string(&Arrivals { offset, revisions }).expect("numbers serialize"))
    }
}

/// Returns the `last_revision` to assume for a former owner that cannot be asked. As after a
/// restore, that is the time in microseconds, which advances faster than any cluster writes.
pub fn presumed_last_revision(unix_ms: u64) -> u64 {
    unix_ms.saturating_mul(1000)
}
