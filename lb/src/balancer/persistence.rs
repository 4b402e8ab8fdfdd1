//! Tracks which cluster this load balancer belongs to, and whether that state is on disk yet.
//!
//! Most changes take effect immediately and are written as soon as the disk allows. This applies
//! when a member reports its cluster, and when an operator adds another load balancer for the
//! servers to register with.
//!
//! The exception is a cluster that this load balancer *forms*. It exists only once it is durable,
//! and no server is told about it before then.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::ids::ClusterId;

use crate::cluster::saved_state::SavedState;

/// The delay before a failed write of the saved state is retried.
const SAVE_RETRY_DELAY: Duration = Duration::from_millis(1000);

/// The maximum number of other load balancers that are introduced to servers.
const MAX_INTRODUCED: usize = 16;

#[derive(Debug)]
pub(super) struct Persistence {
    known: SavedState,
    /// The state that is currently being written.
    saving: Option<SavedState>,
    /// The time of the next write. Set if `known` is not durable yet, or if writing a new cluster
    /// failed.
    save_at: Option<Duration>,
}

impl Persistence {
    /// Creates the tracker from a state that is already on disk.
    pub(super) fn new(known: SavedState) -> Self {
        Persistence { known, saving: None, save_at: None }
    }

    /// Returns the current state: the cluster, its initial voters if it was formed here, and the
    /// introduced load balancers.
    pub(super) fn known(&self) -> &SavedState {
        &self.known
    }

    /// Returns whether a write is in flight.
    pub(super) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Returns whether a write may start now.
    pub(super) fn may_save(&self, now: Duration) -> bool {
        !self.is_saving() && self.save_at.is_none_or(|at| at <= now)
    }

    /// Records `cluster`, which a member has reported, and returns `true` if no cluster was known
    /// before. In that case, any cluster that is being formed is abandoned.
    pub(super) fn adopt_cluster(&mut self, now: Duration, cluster: ClusterId) -> bool {
        let is_news = self.known.cluster.is_none();
        if is_news {
            self.known.cluster = Some(cluster);
            self.save_at = Some(now);
        }
        is_news
    }

    /// Records another load balancer that servers should be told about.
    pub(super) fn introduce(&mut self, now: Duration, lb: SocketAddr) {
        let introduced = &mut self.known.introduced;
        if introduced.last() != Some(&lb) {
            introduced.retain(|known| *known != lb);
            introduced.push(lb);
            introduced.drain(..introduced.len().saturating_sub(MAX_INTRODUCED));
            self.save_at = Some(now);
        }
    }

    /// Starts forming a cluster. Returns the state that must be written before the cluster exists.
    pub(super) fn start_forming(&mut self, formed: SavedState) -> SavedState {
        self.saving.insert(formed).clone()
    }

    /// Returns the saved state to write now, if a write is due.
    pub(super) fn start_save_if_due(&mut self, now: Duration) -> Option<SavedState> {
        let is_any = self.known != SavedState::default();
        let is_due = is_any && self.save_at.is_some() && self.may_save(now);
        is_due.then(|| self.saving.insert(self.known.clone()).clone())
    }

    /// Handles the completion of a write. Returns the new state if this write formed a cluster.
    pub(super) fn finish_save(&mut self, now: Duration, is_written: bool) -> Option<&SavedState> {
        let written = self.saving.take()?;
        if !is_written {
            self.save_at = Some(now + SAVE_RETRY_DELAY);
            return None;
        }
        let is_formed = self.known.cluster.is_none() && written.cluster.is_some();
        if is_formed {
            (self.known.cluster, self.known.voters) = (written.cluster, written.voters.clone());
        }
        // If the state changed during the write, leave `save_at` set so that it is written again.
        if self.known == written {
            self.save_at = None;
        }
        is_formed.then_some(&self.known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(5);

    fn cluster(id: u128) -> SavedState {
        SavedState { cluster: Some(ClusterId(id)), ..SavedState::default() }
    }

    #[test]
    fn formed_cluster_takes_effect_only_once_durable() {
        let mut persistence = Persistence::new(SavedState::default());
        persistence.start_forming(cluster(1));
        assert_eq!(persistence.known().cluster, None);
        assert!(!persistence.may_save(NOW));
        assert_eq!(persistence.finish_save(NOW, false), None);
        assert!(!persistence.may_save(NOW) && persistence.may_save(NOW + SAVE_RETRY_DELAY));
        persistence.start_forming(cluster(2));
        assert_eq!(persistence.finish_save(NOW, true), Some(&cluster(2)));
        assert_eq!(persistence.start_save_if_due(NOW), None);
    }

    #[test]
    fn reported_cluster_takes_effect_immediately_and_is_saved_with_retries() {
        let mut persistence = Persistence::new(SavedState::default());
        persistence.start_forming(cluster(1));
        assert!(persistence.adopt_cluster(NOW, ClusterId(2)));
        assert!(!persistence.adopt_cluster(NOW, ClusterId(3)));
        assert_eq!(persistence.start_save_if_due(NOW), None);
        assert_eq!(persistence.known(), &cluster(2));
        assert_eq!(
            persistence.finish_save(NOW, true),
            None,
            "the one that was being formed is given up"
        );
        assert_eq!(persistence.start_save_if_due(NOW), Some(cluster(2)));
        persistence.finish_save(NOW, false);
        assert_eq!(persistence.start_save_if_due(NOW), None);
        assert_eq!(persistence.start_save_if_due(NOW + SAVE_RETRY_DELAY), Some(cluster(2)));
        persistence.finish_save(NOW, true);
        assert_eq!(persistence.start_save_if_due(2 * NOW), None);
    }

    #[test]
    fn introduction_is_saved_with_or_without_a_cluster() {
        let [one, two] = ["10.0.0.1:5001", "10.0.0.2:5001"].map(|at| at.parse().unwrap());
        let mut persistence = Persistence::new(SavedState::default());
        persistence.introduce(NOW, one);
        let alone = SavedState { introduced: vec![one], ..SavedState::default() };
        assert_eq!(persistence.start_save_if_due(NOW), Some(alone));
        assert_eq!(persistence.finish_save(NOW, true), None, "that forms no cluster");
        assert_eq!(persistence.start_save_if_due(NOW), None);

        persistence.start_forming(SavedState { introduced: vec![one], ..cluster(1) });
        persistence.introduce(NOW, two);
        persistence.introduce(NOW, two);
        let both = SavedState { introduced: vec![one, two], ..cluster(1) };
        assert_eq!(persistence.finish_save(NOW, true), Some(&both));
        assert_eq!(persistence.start_save_if_due(NOW), Some(both));
        persistence.finish_save(NOW, true);
        assert_eq!(persistence.start_save_if_due(NOW), None);
    }
}
