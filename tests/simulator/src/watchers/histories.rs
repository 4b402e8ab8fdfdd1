//! Chooses the size of the servers' change histories for a run, and checks and records their
//! contents.
//!
//! All sizes are small, so that watchers often reach the oldest retained event and checkpoints stay
//! fast.
//!
//! In half of the runs, the servers have no explicit size. Until such a cluster has had a watch or
//! has a `history-size`, no history may hold a value, and no checkpoint may hold an event. The
//! rule ends with the first entry in an earlier format that keeps values regardless.

use model::item::Events;
use model::settings::{HISTORY_SIZE, WATCHED};
use model::version::KEY_HISTORY;
use state::keystore::{HistoryPolicy, Keystore};

use super::record::Held;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::world::World;

/// A history loses at most this share of its size at a time, or else one event.
pub(crate) const SEGMENTS: u64 = 16;

const NO_VALUES: &str = "no history of values exists until somebody asks for one";

impl Plan {
    /// Whether the servers' options have a `history-size`.
    pub(crate) fn has_explicit_history(&self) -> bool {
        Rng::new(self.seed, 73).chance(500)
    }

    /// The size of the servers' histories in bytes, while the cluster has no setting for it.
    pub(crate) fn history_bytes(&self) -> u64 {
        let sizes: &[u64] = match (self.has_watchers(), self.tight) {
            (false, _) if self.has_jobs() => &[0, 300, 2_500, 2_500],
            (false, _) => &[0, 0, 300],
            // The old versions of hashes have as much room as the events.
            (true, _) if self.has_collections() => &[2_500, 10_000, 15_000],
            (true, true) => &[200, 600, 2_500],
            (true, false) => &[200, 600, 2_500, 10_000],
        };
        *Rng::new(self.seed, 71).pick(sizes)
    }
}

impl Held {
    /// Returns `None` for a history that watchers cannot read.
    fn of(host: usize, keystore: &Keystore) -> Option<Self> {
        let history = Some(keystore.history()).filter(|it| it.has_values())?;
        let mut events = Vec::new();
        let all = history.pieces().flat_map(Events);
        let lost = all.filter(|event| keystore.encode_event(*event, &mut events).is_none());
        let lost = lost.map(|event| event.id).collect();
        let oldest = history.oldest();
        let applied = keystore.applied();
        Some(Held { host, oldest, applied, events: events.into(), lost })
    }
}

impl World {
    /// Checks the history of a keystore that `host` has loaded, and applies the options to it.
    pub(crate) fn prepare_history(&mut self, host: usize, keystore: &mut Keystore) {
        if !self.may_keep_values(keystore) && keystore.history().bytes() > 0 {
            self.fail(NO_VALUES, format!("h{host} has loaded events"));
        }
        let has_explicit_size = self.plan.has_explicit_history();
        let policy = HistoryPolicy { has_explicit_size, records_watches_since: KEY_HISTORY };
        keystore.set_history_policy(policy);
        keystore.set_default_history_limit(self.plan.history_bytes());
        self.clients.history.watched.held.extend(Held::of(host, keystore));
    }

    fn may_keep_values(&self, keystore: &Keystore) -> bool {
        let has = |name| keystore.settings().entry(name).is_some();
        !self.clients.history.watched.begins_without_values
            || has(HISTORY_SIZE)
            || has(WATCHED) && self.plan.has_watchers()
    }

    /// Chooses a value for the setting `history-size`.
    pub(crate) fn draw_history_size(&mut self, rng: &mut Rng) -> Option<&'static str> {
        let size = *rng.pick(&[None, Some("0"), Some("300"), Some("300"), Some("2000")]);
        if let Some(bytes) = size.and_then(|size| size.parse::<u64>().ok()) {
            let (least, largest) = &mut self.clients.history.watched.limits;
            (*least, *largest) = (bytes.min(*least), bytes.max(*largest));
        }
        size
    }

    /// Checks the size and the contents of a server's history, after a turn.
    pub(crate) fn check_history(&mut self, host: usize) {
        let Some(driver) = self.hosts[host].driver() else { return };
        let keystore = driver.keystore();
        let (_, largest) = self.clients.history.watched.limits;
        let history = keystore.history();
        let bytes = keystore.history().bytes();
        if bytes > history.limit_bytes().min(largest) + largest / SEGMENTS
            && history.pieces().flat_map(Events).nth(1).is_some()
        {
            let what =
                format!("h{host} has {bytes} bytes, and the limit {}", history.limit_bytes());
            self.fail("the history stays bounded", what);
        } else if !self.may_keep_values(keystore)
            && (history.pieces().flat_map(Events).any(|event| !event.value.is_empty())
                || history.version_pieces().next().is_some())
        {
            self.fail(NO_VALUES, format!("h{host} has values at entry {}", keystore.applied()));
        }
    }

    /// Notes the histories of all members, at the end of a run.
    pub(crate) fn note_histories(&mut self) {
        let held = |host: usize| Held::of(host, self.hosts[host].driver()?.keystore());
        let held: Vec<Held> = self.members().filter_map(held).collect();
        self.clients.history.watched.held.extend(held);
    }
}
