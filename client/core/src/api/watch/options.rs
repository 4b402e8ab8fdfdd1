//! Options for starting a watch.

use super::event::EventId;

/// The starting position and database of a watch. The default is [`now`](Self::now) in database 0.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[must_use]
pub struct WatchOptions {
    pub(super) start: Start,
    pub(super) db: u8,
    pub(super) cluster_id: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Start {
    #[default]
    Now,
    After(EventId),
    List,
}

impl WatchOptions {
    /// Delivers only the changes made from now on.
    pub fn now() -> Self {
        WatchOptions::default()
    }

    /// Delivers the changes after an event, a bookmark or the [end of a revision](EventId::end_of).
    /// If that position is in the future, the watch waits for it.
    pub fn after(id: EventId) -> Self {
        WatchOptions { start: Start::After(id), ..WatchOptions::default() }
    }

    /// Delivers a snapshot of the items at one revision, followed by all later changes. The
    /// snapshot holds all items in memory at once.
    pub fn list() -> Self {
        WatchOptions { start: Start::List, ..WatchOptions::default() }
    }

    /// Watches database `db`, from 0 to 255.
    pub fn in_database(self, db: u8) -> Self {
        WatchOptions { db, ..self }
    }

    /// Makes the watch fail unless the cluster has this [id](super::Watch::cluster_id).
    ///
    /// A program that saves an event id should save the cluster id with it, so that it can detect a
    /// restore that happened while it was not running.
    pub fn of_cluster(self, id: impl Into<String>) -> Self {
        WatchOptions { cluster_id: Some(id.into()), ..self }
    }
}
