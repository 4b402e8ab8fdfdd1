//! Decides whether the history holds values, and how large it is.
//!
//! A history reveals deleted and overwritten values, so a server keeps none unless somebody asks:
//!
//! | The cluster has | Contents | Size | In checkpoints |
//! | --- | --- | --- | --- |
//! | had a watch ([`WATCHED`]), or a `history-size` | keys and values | full | yes |
//! | had only tracking clients ([`TRACKED`]) | keys | full | no |
//! | had neither | keys | small | no |
//!
//! Watches cannot read a history of keys. The events so far are dropped whenever the contents
//! change, so a history never mixes the two kinds.
//!
//! **Earlier formats** keep values regardless, and some of them did not record whether anybody
//! watches. A watcher may still hold a position in such an *inherited* history. It therefore keeps
//! its values until newer events have displaced all events from before the upgrade.

use model::item::EventId;
use model::settings::{ClusterSettings, HISTORY_SIZE, TRACKED, WATCHED};
use model::version::KEY_HISTORY;

use super::History;
use crate::keystore::items::{Garbage, Position};
use crate::semantics::Semantics;

/// The factor by which the history is smaller while no client reads it.
const UNREAD_SIZE_DIVISOR: u64 = 32;

/// The facts about a server that determine its history until the cluster's first watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryPolicy {
    /// Whether the server's own options have a `history-size`.
    pub has_explicit_size: bool,
    /// The first format version in which servers of this kind record the first watch.
    pub records_watches_since: u32,
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Retention {
    /// Without a policy, the history always has values and its full size.
    policy: Option<HistoryPolicy>,
    /// The revision up to which the history may have watchers that no setting records.
    inherited_until: Option<u64>,
    is_watched: bool,
    is_small: bool,
    omits_values: bool,
}

impl Retention {
    /// Returns the retention for a new, empty history on the same server.
    pub(super) fn for_new_history(self) -> Retention {
        Retention { policy: self.policy, ..Retention::default() }
    }
}

impl History {
    /// Returns whether the events have values, so that watches can read them.
    #[inline]
    pub fn has_values(&self) -> bool {
        !self.retention.omits_values
    }

    /// Returns whether the next watch must set [`WATCHED`] in a cluster of this format version.
    #[inline]
    pub fn awaits_watch(&self, version: impl FnOnce() -> u32) -> bool {
        let Retention { policy, is_watched, omits_values, .. } = self.retention;
        !is_watched
            && self.limit_bytes > 0
            && policy.is_some_and(|it| omits_values || version() >= it.records_watches_since)
    }

    /// Returns whether the next tracking client must set [`TRACKED`].
    #[inline]
    pub fn awaits_tracking(&self) -> bool {
        self.retention.is_small
    }

    /// Returns whether the history is kept small because no client has ever read it.
    #[inline]
    pub(crate) fn is_small(&self) -> bool {
        self.retention.is_small
    }

    pub(crate) fn policy(&self) -> Option<HistoryPolicy> {
        self.retention.policy
    }

    /// Sets the policy of a history that is new or was just loaded from a checkpoint at `position`.
    pub(crate) fn adopt_policy(&mut self, policy: HistoryPolicy, position: &Position) {
        // A checkpoint in a current format has events only if the history had values. If the
        // settings do not explain that, the history was inherited.
        let is_recorded = (policy.records_watches_since..KEY_HISTORY).contains(&position.version);
        if self.retention.policy.replace(policy).is_none() && !is_recorded {
            self.inherit(position);
        }
    }

    /// Changes from the format version of `position` to `version`, which may drop all events.
    pub(crate) fn raise_version(
        &mut self,
        settings: &ClusterSettings,
        position: &Position,
        version: u32,
        garbage: &mut Garbage,
    ) {
        if self.policy().is_some_and(|it| position.version < it.records_watches_since) {
            self.inherit(position);
        }
        self.configure(settings, &Position { version, ..position.clone() }, garbage);
    }

    fn inherit(&mut self, position: &Position) {
        if self.has_values() && self.bytes() > 0 {
            self.retention.inherited_until = Some(self.revision_of(position.applied));
        }
    }

    /// Returns whether no watcher from before the upgrade can resume any longer. The history must
    /// then be configured again.
    #[inline]
    pub(crate) fn has_outlived_inheritance(&self) -> bool {
        self.retention.inherited_until.is_some_and(|until| self.oldest.revision > until)
    }

    /// Chooses the contents and the size limit of the history.
    pub(super) fn configure_retention(
        &mut self,
        settings: &ClusterSettings,
        version: u32,
        garbage: &mut Garbage,
    ) {
        let had_values = self.has_values();
        let [is_watched, is_tracked, has_size] =
            [WATCHED, TRACKED, HISTORY_SIZE].map(|name| settings.entry(name).is_some());
        let is_requested = is_watched || has_size;
        let inherited_until = self.retention.inherited_until;
        let inherited_until =
            inherited_until.filter(|_| !is_requested && !self.has_outlived_inheritance());
        let policy = self.policy();
        let restriction =
            policy.filter(|it| !it.has_explicit_size && !is_requested && inherited_until.is_none());

        // Until `KEY_HISTORY`, a leader of an earlier release may begin a watch at a position for
        // which it expects all servers to have values.
        let is_before = |newer| Semantics::of(version).has_watches && version < newer;
        let omits_values = restriction.is_some() && !is_before(KEY_HISTORY);
        let is_small =
            restriction.is_some_and(|it| !is_tracked && !is_before(it.records_watches_since));
        self.retention = Retention { policy, inherited_until, is_watched, is_small, omits_values };

        let own_bytes = self.local_limit_bytes / if is_small { UNREAD_SIZE_DIVISOR } else { 1 };
        self.limit_bytes = settings.get(HISTORY_SIZE).unwrap_or(own_bytes);
        if had_values != self.has_values() {
            self.clone().discard(garbage);
            garbage.add_removed_nodes(self.versions.trim(0));
            (self.sealed, self.open, self.gaps) = Default::default();
            self.oldest = self.after_newest_entry();
            self.newest = self.oldest;
        }
    }

    /// Returns the end of the last entry that had an event. All servers agree on this position,
    /// however many of the events they have kept.
    pub(super) fn after_newest_entry(&self) -> EventId {
        match self.newest.revision {
            0 => EventId::default(),
            revision => EventId::end_of(revision),
        }
    }
}
