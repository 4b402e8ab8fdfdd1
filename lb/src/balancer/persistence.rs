//! The cluster of this load balancer, and how much of that knowledge is on disk.
//!
//! A cluster that the load balancer has *seen* counts at once, and is written as soon as the disk
//! accepts it. So does another load balancer that it is to introduce to servers. A cluster that it
//! *forms* exists only once it is durable. No server is told of it before.

use std::net::SocketAddr;
use std::time::Duration;

use common::cluster::ids::ClusterId;

use crate::cluster::saved_state::Memory;

/// After a failed write, the memory is written again after this time.
const SAVE_AGAIN: Duration = Duration::from_millis(1000);

/// Most load balancers that this one introduces.
const MAX_INTRODUCED: usize = 16;

#[derive(Debug)]
pub(super) struct Remembered {
    known: Memory,
    /// The memory that is being written right now.
    saving: Option<Memory>,
    /// The time of the next write. It is set if what is known is not durable yet, or if a new cluster
    /// could not be written.
    save_at: Option<Duration>,
}

impl Remembered {
    /// Starts with a memory that is on disk.
    pub(super) fn new(known: Memory) -> Self {
        Remembered { known, saving: None, save_at: None }
    }

    /// The cluster, its first voters if it was formed here, and the introduced load balancers.
    pub(super) fn known(&self) -> &Memory {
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

    /// Starts to form a cluster. Returns the memory to write first.
    pub(super) fn form(&mut self, formed: Memory) -> Memory {
        self.saving.insert(formed).clone()
    }

    /// Returns the memory to write now, if a write is due.
    pub(super) fn save(&mut self, now: Duration) -> Option<Memory> {
        let is_any = self.known != Memory::default();
        let is_due = is_any && self.save_at.is_some() && self.may_save(now);
        is_due.then(|| self.saving.insert(self.known.clone()).clone())
    }

    /// Handles the end of a write. Returns the cluster that is formed by it, if any.
    pub(super) fn saved(&mut self, now: Duration, is_written: bool) -> Option<&Memory> {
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

    fn cluster(id: u128) -> Memory {
        Memory { cluster: Some(ClusterId(id)), ..Memory::default() }
    }

    #[test]
    fn a_cluster_is_formed_once_it_is_durable() {
        let mut remembered = Remembered::new(Memory::default());
        remembered.form(cluster(1));
        assert_eq!(remembered.known().cluster, None);
        assert!(!remembered.may_save(NOW));
        assert_eq!(remembered.saved(NOW, false), None);
        assert!(!remembered.may_save(NOW) && remembered.may_save(NOW + SAVE_AGAIN));
        remembered.form(cluster(2));
        assert_eq!(remembered.saved(NOW, true), Some(&cluster(2)));
        assert_eq!(remembered.save(NOW), None);
    }

    #[test]
    fn a_cluster_that_is_seen_counts_at_once_and_is_written_until_the_disk_takes_it() {
        let mut remembered = Remembered::new(Memory::default());
        remembered.form(cluster(1));
        assert!(remembered.see(NOW, ClusterId(2)));
        assert!(!remembered.see(NOW, ClusterId(3)));
        assert_eq!(remembered.save(NOW), None);
        assert_eq!(remembered.known(), &cluster(2));
        assert_eq!(remembered.saved(NOW, true), None, "the one that was being formed is given up");
        assert_eq!(remembered.save(NOW), Some(cluster(2)));
        remembered.saved(NOW, false);
        assert_eq!(remembered.save(NOW), None);
        assert_eq!(remembered.save(NOW + SAVE_AGAIN), Some(cluster(2)));
        remembered.saved(NOW, true);
        assert_eq!(remembered.save(2 * NOW), None);
    }

    #[test]
    fn an_introduction_counts_at_once_and_is_written_with_and_without_a_cluster() {
        let [one, two] = ["10.0.0.1:5001", "10.0.0.2:5001"].map(|at| at.parse().unwrap());
        let mut remembered = Remembered::new(Memory::default());
        remembered.introduce(NOW, one);
        let alone = Memory { introduced: vec![one], ..Memory::default() };
        assert_eq!(remembered.save(NOW), Some(alone));
        assert_eq!(remembered.saved(NOW, true), None, "that forms no cluster");
        assert_eq!(remembered.save(NOW), None);

        remembered.form(Memory { introduced: vec![one], ..cluster(1) });
        remembered.introduce(NOW, two);
        remembered.introduce(NOW, two);
        let both = Memory { introduced: vec![one, two], ..cluster(1) };
        assert_eq!(remembered.saved(NOW, true), Some(&both));
        assert_eq!(remembered.save(NOW), Some(both));
        remembered.saved(NOW, true);
        assert_eq!(remembered.save(NOW), None);
    }
}
