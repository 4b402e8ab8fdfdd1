//! The updates that a watch delivers.

use tokio::time::Instant;

use super::event::{Event, EventId};
use super::snapshot::Snapshot;
use crate::error::Error;

/// An item yielded by a [`Watch`](super::Watch).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Update {
    /// The initial items. With [`WatchOptions::list`](super::WatchOptions::list), this is delivered
    /// once, before any events.
    Items(Snapshot),
    /// The events of one revision, in order, so the events of a transaction arrive together. The
    /// list is never empty.
    Events(Vec<Event>),
    /// The watch's progress. A bookmark follows each server reply that does not end in the middle
    /// of a revision, so one arrives at least every few seconds.
    Bookmark(Bookmark),
    /// No server replied within [`Options::deadline`](crate::routing::router::Options::deadline).
    /// No events have been lost, and the watch retries when it is asked for the next update.
    Stalled(Error),
}

/// A marker indicating that all events up to a position have been delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Bookmark {
    /// The position reached. To resume a watch, prefer this position to the id of the last event.
    /// That id may be much older, so it drops out of the cluster's history sooner.
    pub id: EventId,
    /// The time at which the watch was known to be current, or `None` while it is catching up. The
    /// delivered events include every write that was acknowledged before that time.
    pub current_at: Option<Instant>,
    /// Positions before this one will soon drop out of the history.
    #[doc(hidden)]
    pub at_risk_before: EventId,
}
