//! The streams that clients can follow: the [`History`] of events for watches, and the [`Ring`] of
//! messages for subscribers.

pub(super) mod expiries;
pub(super) mod history;
pub(super) mod notifications;
mod ring;

use model::item::{Db, EventId, Stamp};
use model::message::Audience;
use model::settings::{Class, ClusterSettings, KeyspaceEvents};

use crate::keystore::items::{Garbage, Keyspace, Position};
use expiries::{Expiries, ExpirySource, Prepared, few_expiries, steps_left};

pub use history::{Excerpt, Gap, History, HistoryPolicy};
pub use ring::Ring;

/// While no client reads the history, an entry with more expiries than this records none of them.
const MAX_UNWATCHED_EXPIRIES: usize = 1024;

pub(crate) struct Feeds {
    pub(crate) history: History,
    pub(crate) ring: Ring,
    /// The keyspace notifications enabled in the settings. Cached because every write checks them.
    pub(crate) keyspace_events: KeyspaceEvents,
    /// The next entry's expiries, if recording them takes several turns.
    pub(crate) prepared: Option<Box<Prepared>>,
}

impl Feeds {
    /// Creates empty feeds that start after the entry at `index`.
    pub(crate) fn after(index: u64) -> Self {
        let history = History::after(EventId::end_of(index));
        let ring = Ring::after(EventId::end_of(index));
        Feeds { history, ring, keyspace_events: KeyspaceEvents::default(), prepared: None }
    }

    /// Sets whether new events and messages are staged until their entry is committed.
    #[inline]
    pub(crate) fn set_staging(&mut self, is_on: bool) {
        self.history.staged.is_on = is_on;
        self.ring.is_staging = is_on;
    }

    /// Returns the size of the staged events and messages.
    #[inline]
    pub(crate) fn staged_bytes(&self) -> usize {
        self.history.staged.bytes() + self.ring.staged_bytes()
    }

    /// Drops the staged events and messages, and stops staging.
    pub(crate) fn discard_staged(&mut self) {
        self.history.staged = Default::default();
        self.ring.discard_staged();
    }

    /// Publishes a keyspace notification for the current entry, if its class is enabled.
    #[inline]
    pub(crate) fn notify(&mut self, keyspace: &Keyspace, event: (Class, &str), key: (Db, &[u8])) {
        let at = &keyspace.position;
        if self.keyspace_events.is_on() && at.semantics().has_keyspace_events {
            self.keyspace_events.announce(event, key, &mut |to, payload| {
                self.ring.add((keyspace, at.applied), Audience::Channel, to, payload);
            });
        }
    }

    /// Returns whether expiries may be reported to watches or subscribers.
    #[inline]
    pub(crate) fn has_expiry_events(&self) -> bool {
        self.history.limit_bytes() > 0 || self.keyspace_events.is_on()
    }

    /// Returns whether the expiries up to `clock_ms` should be recorded as events. While no
    /// client reads them, large numbers are skipped because sorting them would delay writes.
    fn records_expiries(&self, source: &ExpirySource<'_>, clock_ms: u64) -> bool {
        let is_unread = self.history.is_small() && !self.keyspace_events.is_on();
        let dues = source.deadlines.after(source.keyspace.clock_ms());
        let mut dues = dues.take_while(|due| due.ms <= clock_ms);
        self.has_expiry_events() && !(is_unread && dues.nth(MAX_UNWATCHED_EXPIRIES).is_some())
    }

    /// Records the next entry's expiries in copies of the feeds, as far as the budget allows.
    #[cold]
    pub(crate) fn prepare_expiries(
        &mut self,
        source: ExpirySource<'_>,
        (settings, garbage): (&ClusterSettings, &mut Garbage),
        index: u64,
        stamp: Stamp,
    ) {
        let ExpirySource { keyspace, deadlines, .. } = source;
        let steps = steps_left(source.budget);
        let prepared = self.take_prepared(index, stamp.clock_ms);
        let are_few = || {
            let due = deadlines.after(keyspace.clock_ms());
            due.take_while(|due| due.ms <= stamp.clock_ms).nth(few_expiries(steps)).is_none()
        };

        // There is nothing to prepare if the expiries are not recorded, or if they are few enough
        // to be recorded within the budget when the entry is applied.
        if prepared.is_none() && (!self.records_expiries(&source, stamp.clock_ms) || are_few()) {
            return;
        }
        let mut prepared = prepared.unwrap_or_else(|| {
            let mut history = self.history.clone();
            history.begin(index);
            // The entry raises the format before its items expire, so the copy must do the same.
            if stamp.version > keyspace.position.version {
                let position = Position { applied: index, ..keyspace.position.clone() };
                history.raise_version(settings, &position, stamp.version, garbage);
            }
            let expiries = Expiries::new(&keyspace.position, self.keyspace_events, index, stamp);
            let ring = if expiries.events.is_on() { self.ring.clone() } else { Ring::default() };
            Box::new(Prepared { history, ring, expiries })
        });
        prepared.expiries.record(source, &mut prepared.history, &mut prepared.ring, steps);
        self.prepared = Some(prepared);
    }

    /// Takes the prepared feeds, or discards them if they were prepared for a different entry.
    fn take_prepared(&mut self, index: u64, clock_ms: u64) -> Option<Box<Prepared>> {
        self.prepared
            .take()
            .filter(|it| it.expiries.index == index && it.expiries.clock_ms == clock_ms)
    }

    /// Records the expiries of the current entry, which advances the clock to `clock_ms`.
    #[cold]
    pub(crate) fn record_expiries(
        &mut self,
        source: ExpirySource<'_>,
        garbage: &mut Garbage,
        clock_ms: u64,
    ) {
        let position = &source.keyspace.position;
        if let Some(prepared) = self.take_prepared(position.applied, clock_ms) {
            let Prepared { history, ring, mut expiries } = *prepared;
            if expiries.events.is_on() {
                self.ring = ring;
            }
            self.history.replace_with(history, garbage);
            expiries.record(source, &mut self.history, &mut self.ring, usize::MAX);
        } else if self.records_expiries(&source, clock_ms) {
            let stamp = Stamp { clock_ms, ..position.stamp() };
            let mut expiries =
                Expiries::new(position, self.keyspace_events, position.applied, stamp);
            expiries.record(source, &mut self.history, &mut self.ring, usize::MAX);
        } else {
            self.history.record_lost_event();
        }
        self.history.end_burst();
    }
}
