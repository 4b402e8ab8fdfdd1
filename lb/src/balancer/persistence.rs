//! The cluster of this load balancer, and how much of that knowledge is on disk.
//!
//! A cluster that the load balancer has *seen* counts at once, and is written as soon as the disk
//! accepts it. So does another load balancer that it is to introduce to servers. A cluster that it
//! *forms* exists only once it is durable. No server is told of it before.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::ids::ClusterId;

use crate::cluster::saved_state::SavedState;

/// After a failed write, the saved state is written again after this time.
const SAVE_AGAIN: Duration = Duration::from_millis(1000);

/// Most load balancers that this one introduces.
const MAX_INTRODUCED: usize = 16;

#[derive(Debug)]
pub(super) struct Persistence {
    known: SavedState,
    /// The saved state that is being written right now.
    saving: Option<SavedState>,
    /// The time of the next write. It is set if what is known is not durable yet, or if a new cluster
    /// could not be written.
    save_at: Option<Duration>,
}

impl Persistence {
    /// Starts with a saved state that is on disk.
    pub(super) fn new(known: SavedState) -> Self {
        Persistence { known, saving: None, save_at: None }
    }

    /// The cluster, its first voters if it was formed here, and the introduced load balancers.
    pub(super) fn known(&self) -> &SavedState {
        &self.known
    }

    /// Whether a write is under way.
    pub(super) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Whether a write may start now.
    pub(super) fn may_save(&self, now: Duration) -> bool {
        !self.is_saving() && self.save_at.is_none_or(|at| at <= now)
    }

    /// Takes note of `cluster`, which a member has reported. Returns whether that is news. A
    /// cluster that is being formed is then given up.
    pub(super) fn see(&mut self, now: Duration, cluster: ClusterId) -> bool {
        let is_news = self.known.cluster.is_none();
        if is_news {
            self.known.cluster = Some(cluster);
            self.save_at = Some(now);
        }
        is_news
    }

    /// Takes note of another load balancer, which servers are to hear of.
    pub(super) fn introduce(&mut self, now: Duration, lb: SocketAddr) {
        let introduced = &mut self.known.introduced;
        if introduced.last() != Some(&lb) {
            introduced.retain(|known| *known != lb);
            introduced.push(lb);
            introduced.drain(..introduced.len().saturating_sub(MAX_INTRODUCED));
            self.save_at = Some(now);
        }
    }

    /// Starts to form a cluster. Returns the saved state to write first.
    pub(super) fn form(&mut self, formed: SavedState) -> SavedState {
        self.saving.insert(formed).clone()
    }

    /// Returns the saved state to write now, if a write is due.
    pub(super) fn save(&mut self, now: Duration) -> Option<SavedState> {
        let is_any = self.known != SavedState::default();
        let is_due = is_any && self.save_at.is_some() && self.may_save(now);
        is_due.then(|| self.saving.insert(self.known.clone()).clone())
    }

    /// Handles the end of a write. Returns the cluster that is formed by it, if any.
    pub(super) fn saved(&mut self, now: Duration, is_written: bool) -> Option<&SavedState> {
        let written = self.saving.take()?;
        if !is_written {
            self.save_at = Some(now + SAVE_AGAIN);
            return None;
        }
        let is_formed = self.known.cluster.is_none() && written.cluster.is_some();
        if is_formed {
            (self.known.cluster, self.known.voters) = (written.cluster, written.voters.clone());
        }
        // Otherwise something was seen during the write.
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
    fn a_cluster_is_formed_once_it_is_durable() {
        let mut persistence = Persistence::new(SavedState::default());
        persistence.form(cluster(1));
        assert_eq!(persistence.known().cluster, None);
        assert!(!persistence.may_save(NOW));
        assert_eq!(persistence.saved(NOW, false), None);
        assert!(!persistence.may_save(NOW) && persistence.may_save(NOW + SAVE_AGAIN));
        persistence.form(cluster(2));
        assert_eq!(persistence.saved(NOW, true), Some(&cluster(2)));
        assert_eq!(persistence.save(NOW), None);
    }

    #[test]
    fn a_cluster_that_is_seen_counts_at_once_and_is_written_until_the_disk_takes_it() {
        let mut persistence = Persistence::new(SavedState::default());
        persistence.form(cluster(1));
        assert!(persistence.see(NOW, ClusterId(2)));
        assert!(!persistence.see(NOW, ClusterId(3)));
        assert_eq!(persistence.save(NOW), None);
        assert_eq!(persistence.known(), &cluster(2));
        assert_eq!(persistence.saved(NOW, true), None, "the one that was being formed is given up");
        assert_eq!(persistence.save(NOW), Some(cluster(2)));
        persistence.saved(NOW, false);
        assert_eq!(persistence.save(NOW), None);
        assert_eq!(persistence.save(NOW + SAVE_AGAIN), Some(cluster(2)));
        persistence.saved(NOW, true);
        assert_eq!(persistence.save(2 * NOW), None);
    }

    #[test]
    fn an_introduction_counts_at_once_and_is_written_with_and_without_a_cluster() {
        let [one, two] = ["10.0.0.1:5001", "10.0.0.2:5001"].map(|at| at.parse().unwrap());
        let mut persistence = Persistence::new(SavedState::default());
        persistence.introduce(NOW, one);
        let alone = SavedState { introduced: vec![one], ..SavedState::default() };
        assert_eq!(persistence.save(NOW), Some(alone));
        assert_eq!(persistence.saved(NOW, true), None, "that forms no cluster");
        assert_eq!(persistence.save(NOW), None);

        persistence.form(SavedState { introduced: vec![one], ..cluster(1) });
        persistence.introduce(NOW, two);
        persistence.introduce(NOW, two);
        let both = SavedState { introduced: vec![one, two], ..cluster(1) };
        assert_eq!(persistence.saved(NOW, true), Some(&both));
        assert_eq!(persistence.save(NOW), Some(both));
        persistence.saved(NOW, true);
        assert_eq!(persistence.save(NOW), None);
    }
}
