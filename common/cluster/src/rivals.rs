//! Decides which of two rival clusters keeps running.
//!
//! *Rivals* are clusters that descend from the same cluster through `store recover`. Each recovery
//! creates a *copy* whose generation is one higher. A cluster that *yields* stops permanently.
//!
//! When servers of two rivals meet, they exchange their [`Claim`]s, and each decides independently:
//!
//! | Rivals | Who yields |
//! | --- | --- |
//! | a copy that has accepted a write, and an earlier generation | the earlier generation |
//! | a copy without writes, and an earlier generation with a leader | the copy |
//! | a copy without writes, and an earlier generation without a leader | neither yet: only one serves |
//! | two copies of one generation, of which one has accepted a write | the copy without writes |
//! | two copies of one generation, of which both or neither have writes | the one with the lower id |
//!
//! **Invariant.** Two rivals never both yield, however outdated their claims are. Once a cluster
//! has accepted a write, all its later claims say so. Only a cluster's own leader can conclude that
//! it has accepted none, and it refuses writes from then on.

use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ids::ClusterId;

/// A recovery: the point at which a copy diverged from its cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fork {
    /// The cluster that was presumed lost.
    pub from: ClusterId,
    /// The recovered cluster.
    pub to: ClusterId,
    /// The index of the last entry that the copy had.
    pub index: u64,
    /// The count of client writes at that entry. `None` if the copy's format had no such count.
    pub writes: Option<u64>,
    /// The UDP addresses of the other members. Rivals may appear there.
    pub peers: Vec<SocketAddr>,
}

/// A server's description of itself and its cluster, sent to a rival or to `store recover`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The server's cluster.
    pub cluster: ClusterId,
    /// The server's name.
    pub name: String,
    /// The server's UDP address.
    pub peer: SocketAddr,
    /// The name of the server's leader, which may be itself. A leader without a majority steps
    /// down.
    pub leader: Option<String>,
    /// The term and the index of the server's last entry.
    pub last: (u64, u64),
    /// The index of the last entry that the server has applied.
    pub applied: u64,
    /// The count of client writes up to `applied`.
    pub writes: u64,
    /// The recoveries that led to the server's cluster, oldest first. Releases before format 7
    /// recorded none.
    pub forks: Vec<Fork>,
    /// Whether a leader has confirmed the server's settings, so that `forks` is complete.
    pub knows_forks: bool,
    /// Whether the server has yielded to the receiver of this claim. If so, the figures in the
    /// claim are final.
    pub has_stopped: bool,
    /// The UDP addresses of the cluster's members.
    pub members: Vec<SocketAddr>,
}

/// Whether a cluster yields to a rival.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The cluster keeps running.
    KeepRunning,
    /// The cluster stops permanently.
    Yield,
    /// The cluster stops permanently if its leader confirms that it has accepted no write.
    YieldIfNoWrites,
}

/// The surviving cluster's record of a rival that has yielded. It is kept until an operator clears
/// it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoppedRival {
    /// The id of the stopped cluster.
    pub cluster: ClusterId,
    /// The name of the stopped cluster's server with the most writes.
    pub server: String,
    /// That server's UDP address.
    pub peer: SocketAddr,
    /// The index of the last entry that both clusters share. `None` if an earlier release performed
    /// the recovery.
    pub shared_index: Option<u64>,
    /// The number of client writes that the stopped cluster has and the survivor lacks.
    pub writes: u64,
    /// The number of additional entries that the survivor lacks, whose writes were not counted.
    pub uncounted_entries: u64,
}

/// Decodes a setting that lists forks or stopped rivals. A missing or invalid setting yields an
/// empty list.
pub fn decode<T: DeserializeOwned>(setting: Option<String>) -> Vec<T> {
    setting.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default()
}

impl Claim {
    /// Decides whether this server's cluster yields to `rival`.
    pub fn verdict(&self, rival: &Claim) -> Verdict {
        if !self.cluster.is_rival_of(rival.cluster) || rival.has_stopped {
            return Verdict::KeepRunning;
        }

        // The later generation ranks higher. Within one generation, the higher id does.
        let is_later = self.cluster.supersedes(rival.cluster);
        let is_earlier = rival.cluster.supersedes(self.cluster);
        let is_outranked = is_earlier || (!is_later && self.cluster < rival.cluster);
        let rival_has_written = rival.has_written_since(self);
        if is_outranked && rival_has_written {
            return Verdict::Yield;
        }

        // A copy without writes loses nothing by stopping, provided that the rival has a leader. It
        // yields to an earlier generation, and to a copy of its own generation that ranks higher or
        // has writes.
        let is_dispensable =
            !is_earlier && rival.leader.is_some() && !self.has_written_since(rival);
        match is_dispensable && (is_later || is_outranked || rival_has_written) {
            true => Verdict::YieldIfNoWrites,
            false => Verdict::KeepRunning,
        }
    }

    /// Returns the recovery in which this cluster diverged from `rival`, if it was recorded.
    fn fork_from(&self, rival: &Claim) -> Option<&Fork> {
        let is_shared = |id| id == rival.cluster || rival.forks.iter().any(|it| it.to == id);
        let first = self.forks.iter().find(|fork| !is_shared(fork.to))?;
        (!first.from.supersedes(rival.cluster)).then_some(first)
    }

    /// Returns whether this recovered cluster is known to have accepted a write since it diverged
    /// from `rival`.
    ///
    /// Earlier releases did not record their recoveries, and always kept the recovered cluster
    /// running. To get the same result, a cluster without such a record is treated as having
    /// accepted a write.
    fn has_written_since(&self, rival: &Claim) -> bool {
        let has_more = |fork: &Fork| self.writes > fork.writes.unwrap_or(0);
        self.fork_from(rival).map_or(self.knows_forks, has_more)
    }

    /// Describes the data that this server has and `survivor` lacks. Returns `None` if there is no
    /// such data and the server also has no leader that could have been serving clients.
    pub fn loss_for(&self, survivor: &Claim) -> Option<StoppedRival> {
        let forks = self.fork_from(survivor).into_iter().chain(survivor.fork_from(self));
        let fork = forks.min_by_key(|fork| fork.index);
        let shared_index = fork.map(|fork| fork.index);
        let shared_writes = fork.and_then(|fork| fork.writes);
        // If the fork recorded a write count, writes can be counted up to the applied index.
        // Entries after that, or after the fork if it has no count, are reported as uncounted.
        let counted_to = shared_index.max(shared_writes.map(|_| self.applied)).unwrap_or(0);
        let loss = StoppedRival {
            cluster: self.cluster,
            server: self.name.clone(),
            peer: self.peer,
            shared_index,
            writes: shared_writes.map_or(0, |shared| self.writes.saturating_sub(shared)),
            uncounted_entries: self.last.1.saturating_sub(counted_to),
        };
        (loss.writes > 0 || loss.uncounted_entries > 0 || self.leader.is_some()).then_some(loss)
    }
}

impl StoppedRival {
    /// Returns whether this record makes `other` redundant, because it is for the same cluster and
    /// reports at least as large a loss.
    pub fn covers(&self, other: &StoppedRival) -> bool {
        let size = |it: &StoppedRival| (it.writes, it.uncounted_entries);
        self.cluster == other.cluster && size(self) >= size(other)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{KeepRunning, Yield, YieldIfNoWrites};
    use super::*;

    /// Returns the claim of an original cluster with one log entry per write.
    fn original(writes: u64) -> Claim {
        Claim {
            cluster: ClusterId(7),
            name: "a".to_owned(),
            peer: ([127, 0, 0, 1], 6001).into(),
            leader: Some("a".to_owned()),
            last: (1, writes),
            applied: writes,
            writes,
            forks: Vec::new(),
            knows_forks: true,
            has_stopped: false,
            members: Vec::new(),
        }
    }

    /// Returns the claim of a recovered copy of `source` that has accepted `more` writes of its
    /// own.
    fn copy(source: &Claim, random: u64, more: u64) -> Claim {
        let to = source.cluster.successor(random);
        let mut forks = source.forks.clone();
        forks.push(Fork {
            from: source.cluster,
            to,
            index: source.applied,
            writes: Some(source.writes),
            peers: Vec::new(),
        });
        Claim { cluster: to, forks, ..original(source.writes + more) }
    }

    fn verdicts(one: &Claim, other: &Claim) -> [Verdict; 2] {
        [one.verdict(other), other.verdict(one)]
    }

    #[test]
    fn a_copy_stays_only_with_a_write_or_without_a_leading_rival() {
        let old = original(9);
        let [unwritten, written] = [0, 1].map(|more| copy(&original(5), 1, more));
        assert_eq!(verdicts(&old, &unwritten), [KeepRunning, YieldIfNoWrites]);
        assert_eq!(verdicts(&old, &copy(&unwritten, 1, 0)), [KeepRunning, YieldIfNoWrites]);
        assert_eq!(verdicts(&old, &written), [Yield, KeepRunning]);
        assert_eq!(verdicts(&old, &copy(&written, 1, 0)), [Yield, KeepRunning]);
        assert_eq!(
            verdicts(&Claim { leader: None, ..old }, &unwritten),
            [KeepRunning, KeepRunning]
        );
    }

    #[test]
    fn copy_without_forks_stays_only_if_its_settings_are_confirmed() {
        let old = original(9);
        let released = Claim { forks: Vec::new(), ..copy(&old, 1, 0) };
        assert_eq!(verdicts(&old, &released), [Yield, KeepRunning]);
        assert_eq!(verdicts(&old, &copy(&released, 1, 0)), [Yield, KeepRunning]);
        assert_eq!(old.verdict(&Claim { knows_forks: false, ..released }), KeepRunning);
    }

    #[test]
    fn exactly_one_of_two_copies_gives_way() {
        let twins = |low, high| verdicts(&copy(&original(5), 1, low), &copy(&original(3), 2, high));
        assert_eq!(twins(0, 0), [YieldIfNoWrites, KeepRunning]);
        assert_eq!(twins(1, 0), [KeepRunning, YieldIfNoWrites]);
        assert_eq!(twins(0, 1), [Yield, KeepRunning]);
        assert_eq!(twins(1, 1), [Yield, KeepRunning]);
    }

    #[test]
    fn the_loss_counts_from_the_earlier_fork() {
        let mut survivor = copy(&original(436), 2, 7);
        let loss =
            |of: Claim, to: &Claim| of.loss_for(to).map(|it| (it.writes, it.uncounted_entries));
        assert_eq!(loss(original(545), &survivor), Some((109, 0)));
        assert_eq!(loss(copy(&original(440), 1, 2), &survivor), Some((6, 0)));
        assert_eq!(loss(Claim { last: (1, 440), ..original(0) }, &survivor), Some((0, 4)));
        assert_eq!(loss(Claim { leader: None, ..original(430) }, &survivor), None);
        survivor.forks[0].writes = None;
        assert_eq!(loss(original(545), &survivor), Some((0, 109)));
    }
}
