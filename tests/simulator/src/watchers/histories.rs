//! Chooses the size of the servers' change histories for a run, and checks and records their
//! contents.
//!
//! All sizes are small, so that watchers often reach the oldest retained event and checkpoints stay
//! fast.

use model::operation::Events;
use state::keystore::Keystore;

use super::record::Held;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::world::World;

/// A history loses at most this share of its size at a time, or else one event.
pub(crate) const SEGMENTS: u64 = 16;

impl Plan {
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
    pub(crate) fn of(host: usize, keystore: &Keystore) -> Self {
        let history = keystore.history();
        let mut events = Vec::new();
        let all = history.pieces().flat_map(Events);
        let lost = all.filter(|event| keystore.encode_event(*event, &mut events).is_none());
        let lost = lost.map(|event| event.id).collect();
        let oldest = history.oldest();
        let applied = keystore.applied();
        Held { host, oldest, applied, events: events.into(), lost }
    }
}

impl World {
    /// Chooses a value for the setting `history-size`.
    pub(crate) fn draw_history_size(&mut self, rng: &mut Rng) -> Option<&'static str> {
        let size = *rng.pick(&[None, Some("0"), Some("300"), Some("300"), Some("2000")]);
        if let Some(bytes) = size.and_then(|size| size.parse::<u64>().ok()) {
            let (least, largest) = &mut self.clients.history.watched.limits;
            (*least, *largest) = (bytes.min(*least), bytes.max(*largest));
        }
        size
    }

    /// Checks the size of a server's history, after a turn.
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
        }
    }

    /// Notes the histories of all members, at the end of a run.
    pub(crate) fn note_histories(&mut self) {
        let held = |host: usize| Some(Held::of(host, self.hosts[host].driver()?.keystore()));
        let held: Vec<Held> = self.members().filter_map(held).collect();
        self.clients.history.watched.held.extend(held);
    }
}
