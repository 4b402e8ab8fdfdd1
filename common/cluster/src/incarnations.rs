//! Detects copied and rolled-back data directories.
//!
//! Each start of a server on a directory is an *incarnation*, identified by a count and a random
//! nonce. Only a process that restarts itself continues the previous incarnation. The directory
//! stores its incarnations as a chain. Two copies of a directory have the same chain up to the
//! point of copying, and different nonces after it. A directory that was rolled back lacks the
//! newest incarnations.
//!
//! ```text
//! directory      chain (count:nonce)
//! the original   1:a  2:b  3:c  4:d        the membership has recorded 4:d
//! a copy         1:a  2:b  3:x             rejected, because its chain lacks 4:d
//! ```
//!
//! A process makes its chain durable before it contacts any other node, and presents the chain to
//! every server and load balancer. The leader records the newest incarnation of each member in the
//! membership. A server whose chain lacks the recorded incarnation is rejected by every member and
//! load balancer, and stops itself if its own log contains the record. An uncommitted record may
//! still be rolled back, so it is grounds for refusing a link, but not for stopping a server.
//!
//! # Copies made while the recorded incarnation is running
//!
//! Such a copy has the recorded incarnation in its chain. Each process therefore also reports the
//! state of its disk at startup ([`Reached`](super::control::Reached)). If the leader knows that
//! the member has acknowledged more than that, the acknowledgements came from a different copy.
//!
//! # What is not detected
//!
//! - A copy that served only briefly, before the original's incarnation was recorded.
//! - A disk rolled back to an earlier point within the newest incarnation, if the leader that
//!   received the later acknowledgements is gone or has restarted. If only the *log* was rolled
//!   back, the server detects that itself (`server/storage/src/log_file`).

use serde::{Deserialize, Serialize};

use super::control::Incarnation;
use super::ids::ServerId;

/// The maximum number of confirmed incarnations that a directory keeps. A member can still detect a
/// copy if its view of the membership is out of date by up to this many starts.
pub const MAX_CONFIRMED: usize = 32;

/// The maximum number of unconfirmed incarnations that a directory keeps. Further starts reuse the
/// newest incarnation. Otherwise, repeated rejected starts of a copy could push the point where it
/// diverged from the original out of the chain.
pub const MAX_UNCONFIRMED: usize = 16;

/// The maximum number of incarnations examined in a chain. Older ones are ignored.
const MAX_CHAIN: usize = MAX_CONFIRMED + MAX_UNCONFIRMED;

/// Advice for clusters without load balancers. No server can join such a cluster, so a server that
/// has lost its files cannot return to it.
pub const FIXED_CLUSTER_ADVICE: &str = "In a cluster without load balancers no server can join: take a \
    backup of a healthy server (`store backup`), and begin a new cluster, with load \
     balancers, from it (`store restore`)";

/// The reason why a data directory must not be used as the server that it claims to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stale {
    /// Another copy of the directory has run since the two diverged.
    Copy,
    /// The directory was rolled back to, or copied from, a state before its latest incarnations.
    Older,
}

impl Stale {
    /// Returns a message that explains why the server's directory is rejected, and what to do.
    pub fn explain(self, name: &str, id: ServerId) -> String {
        let what = match self {
            Stale::Copy => "a copy of the directory",
            Stale::Older => "an older state of the directory",
        };
        format!(
            "this directory is {what} that has since run as server {id} ({name}): it may lack writes \
             that were acknowledged there, and is turned away. Start the other one; if that is \
             lost and the other servers are healthy, move this directory away and start the server \
             again, and it joins as a new one and fetches everything from them. {FIXED_CLUSTER_ADVICE}"
        )
    }
}

/// Checks a directory's `chain` of incarnations, oldest first, against the incarnation `noted` in
/// the membership. Returns `None` if no problem is detected.
///
/// A recorded incarnation that predates the whole chain proves nothing: either the membership is
/// outdated, or no later start was recorded.
pub fn detect_stale(noted: Option<Incarnation>, chain: &[Incarnation]) -> Option<Stale> {
    let noted = noted?;
    let chain = newest(chain);
    match (chain.first(), chain.last()) {
        (Some(oldest), _) if noted.count < oldest.count => None,
        (_, Some(newest)) if noted.count <= newest.count => {
            (!chain.contains(&noted)).then_some(Stale::Copy)
        }
        _ => Some(Stale::Older),
    }
}

/// Returns the newest incarnations of `chain`, up to the number that is examined.
pub fn newest(chain: &[Incarnation]) -> &[Incarnation] {
    &chain[chain.len().saturating_sub(MAX_CHAIN)..]
}

/// Returns whether the membership should record `incarnation` in place of `noted`. The recorded
/// count never decreases.
pub fn is_newer(incarnation: Incarnation, noted: Option<Incarnation>) -> bool {
    noted.is_none_or(|noted| noted.count < incarnation.count)
}

/// The incarnations of one data directory, oldest first.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Incarnations {
    /// The most recent confirmed incarnations; at most [`MAX_CONFIRMED`]. An incarnation is
    /// confirmed once this server has seen it, or a later one, in the committed membership.
    confirmed: Vec<Incarnation>,
    /// The incarnations after the confirmed ones; at most [`MAX_UNCONFIRMED`].
    unconfirmed: Vec<Incarnation>,
}

impl Incarnations {
    /// Returns the newest incarnation.
    pub fn last(&self) -> Option<Incarnation> {
        self.unconfirmed.last().or(self.confirmed.last()).copied()
    }

    /// Returns all incarnations, oldest first, as they are presented to other nodes.
    pub fn chain(&self) -> Vec<Incarnation> {
        self.confirmed.iter().chain(&self.unconfirmed).copied().collect()
    }

    /// Begins an incarnation with `nonce`, or reuses the newest one if too many are unconfirmed.
    /// The updated chain must be made durable before the process contacts any other node.
    pub fn begin(&mut self, nonce: u64) -> Incarnation {
        let last = self.last();
        match last {
            Some(last) if self.unconfirmed.len() >= MAX_UNCONFIRMED => last,
            _ => {
                let incarnation =
                    Incarnation { count: last.map_or(1, |last| last.count + 1), nonce };
                self.unconfirmed.push(incarnation);
                incarnation
            }
        }
    }

    /// Confirms the newest incarnation. Call this when the cluster has removed this server, because
    /// the removal records that incarnation. Returns whether anything changed.
    ///
    /// Without the confirmation, a directory with too many unconfirmed incarnations would reuse the
    /// removed one at its next start, and the removal would apply to the new process too.
    pub fn confirm_last(&mut self) -> bool {
        self.last().is_some_and(|incarnation| self.confirm(incarnation))
    }

    /// Confirms an incarnation found in the committed membership, and all earlier ones. Returns
    /// whether anything changed.
    pub fn confirm(&mut self, incarnation: Incarnation) -> bool {
        let Some(place) = self.unconfirmed.iter().position(|known| *known == incarnation) else {
            return false;
        };
        self.confirmed.extend(self.unconfirmed.drain(..=place));
        let extra = self.confirmed.len().saturating_sub(MAX_CONFIRMED);
        self.confirmed.drain(..extra);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begin_increments_the_count() {
        let mut incarnations = Incarnations::default();
        assert_eq!(incarnations.last(), None);
        assert_eq!(incarnations.begin(7), Incarnation { count: 1, nonce: 7 });
        assert_eq!(incarnations.begin(9), Incarnation { count: 2, nonce: 9 });
        assert_eq!(incarnations.last(), Some(Incarnation { count: 2, nonce: 9 }));
        assert_eq!(
            incarnations.chain(),
            [Incarnation { count: 1, nonce: 7 }, Incarnation { count: 2, nonce: 9 }]
        );
    }

    #[test]
    fn confirm_also_confirms_earlier_incarnations() {
        let mut incarnations = Incarnations::default();
        let [first, second, third] = [1, 2, 3].map(|nonce| incarnations.begin(nonce));
        assert!(incarnations.confirm(second));
        assert!(!incarnations.confirm(second) && !incarnations.confirm(first), "no news");
        assert!(
            !incarnations.confirm(Incarnation { nonce: 8, ..third }),
            "another directory's incarnation"
        );
        assert_eq!(
            incarnations,
            Incarnations { confirmed: vec![first, second], unconfirmed: vec![third] }
        );
    }

    #[test]
    fn chain_is_bounded_and_unconfirmed_starts_evict_nothing() {
        let mut incarnations = Incarnations::default();
        for nonce in 1..=100 {
            let incarnation = incarnations.begin(nonce);
            assert!(incarnations.confirm(incarnation));
        }
        let parted = incarnations.last().unwrap();
        let counts = incarnations.chain().into_iter().map(|incarnation| incarnation.count);
        assert!(counts.eq(100 - MAX_CONFIRMED as u64 + 1..=100));
        for nonce in 200..300 {
            let begun = incarnations.begin(nonce);
            assert!(begun.count <= parted.count + MAX_UNCONFIRMED as u64);
            assert_eq!(incarnations.last(), Some(begun));
        }
        assert!(incarnations.chain().contains(&parted));
        assert_eq!(incarnations.chain().len(), MAX_CONFIRMED + MAX_UNCONFIRMED);
        // After a confirmation, the next start creates a new incarnation again.
        let last = incarnations.last().unwrap();
        assert!(incarnations.confirm(last));
        assert_eq!(incarnations.begin(5).count, last.count + 1);
    }

    /// The server was restarted many times and the leader recorded each incarnation, but the server
    /// never applied any of those entries.
    #[test]
    fn confirm_last_lets_a_dismissed_server_begin_a_new_incarnation() {
        let mut incarnations = Incarnations::default();
        for nonce in 1..=2 * MAX_UNCONFIRMED as u64 {
            incarnations.begin(nonce);
        }
        let dismissed = incarnations.last().unwrap();
        assert_eq!(incarnations.begin(100), dismissed, "no new one is drawn");
        assert!(incarnations.confirm_last());
        assert_eq!(incarnations.begin(101), Incarnation { count: dismissed.count + 1, nonce: 101 });
        assert!(incarnations.chain().contains(&dismissed));
        assert!(!Incarnations::default().confirm_last());
    }

    /// Returns the incarnations of a directory after `starts` confirmed starts.
    fn folder(starts: u64) -> Incarnations {
        let mut incarnations = Incarnations::default();
        for nonce in 1..=starts {
            let incarnation = incarnations.begin(nonce);
            incarnations.confirm(incarnation);
        }
        incarnations
    }

    #[test]
    fn stale_accepts_the_original_against_an_outdated_membership() {
        let mut incarnations = folder(100);
        incarnations.begin(1_000);
        let chain = incarnations.chain();
        assert_eq!(detect_stale(None, &chain), None);
        for count in 1..=100 {
            // A recorded incarnation that predates the chain proves nothing.
            assert_eq!(
                detect_stale(Some(Incarnation { count, nonce: count }), &chain),
                None,
                "{count}"
            );
        }
        assert_eq!(detect_stale(Some(Incarnation { count: 101, nonce: 1_000 }), &chain), None);
    }

    #[test]
    fn stale_accepts_only_the_recorded_copy() {
        for starts in [1, 5, 60] {
            let mut one = folder(starts);
            let mut other = folder(starts);
            let noted = one.begin(1_000);
            other.begin(2_000);
            assert_eq!(detect_stale(Some(noted), &one.chain()), None);
            assert_eq!(detect_stale(Some(noted), &other.chain()), Some(Stale::Copy));
            // The copy stays rejected however often it is restarted, because the point of
            // divergence stays in its chain.
            for nonce in 3_000..3_100 {
                other.begin(nonce);
                assert_eq!(detect_stale(Some(noted), &other.chain()), Some(Stale::Copy));
            }
            // The copy also stays rejected after the original has been restarted.
            for nonce in 4_000..4_100 {
                let noted = one.begin(nonce);
                one.confirm(noted);
                assert!(detect_stale(Some(noted), &other.chain()).is_some());
            }
            // A copy taken before the recorded incarnation is reported as older, and as a copy once
            // it has been started.
            let mut copy = one.clone();
            let noted = one.begin(5_000);
            assert_eq!(detect_stale(Some(noted), &copy.chain()), Some(Stale::Older));
            copy.begin(6_000);
            assert_eq!(detect_stale(Some(noted), &copy.chain()), Some(Stale::Copy));
        }
    }

    #[test]
    fn stale_rejects_a_rolled_back_directory() {
        let mut before = folder(3);
        let mut incarnations = before.clone();
        for nonce in 100..110 {
            let noted = incarnations.begin(nonce);
            incarnations.confirm(noted);
        }
        let noted = incarnations.last();
        assert_eq!(detect_stale(noted, &before.chain()), Some(Stale::Older));
        before.begin(200);
        assert_eq!(detect_stale(noted, &before.chain()), Some(Stale::Older));
        assert_eq!(
            detect_stale(noted, &[]),
            Some(Stale::Older),
            "one that knows of no incarnations"
        );
    }

    #[test]
    fn long_chains_are_truncated_and_gaps_are_rejected() {
        let chain: Vec<_> = (1..=1_000).map(|count| Incarnation { count, nonce: count }).collect();
        assert_eq!(newest(&chain).len(), MAX_CHAIN);
        assert_eq!(newest(&chain).last(), chain.last());
        let first = Incarnation { count: 1, nonce: 1 };
        let third = Incarnation { count: 3, nonce: 3 };
        assert_eq!(
            detect_stale(Some(Incarnation { count: 2, nonce: 2 }), &[first, third]),
            Some(Stale::Copy)
        );
    }

    #[test]
    fn is_newer_requires_a_higher_count() {
        let incarnation = |count, nonce| Incarnation { count, nonce };
        assert!(
            is_newer(incarnation(1, 1), None)
                && is_newer(incarnation(3, 1), Some(incarnation(2, 9)))
        );
        assert!(
            !is_newer(incarnation(2, 1), Some(incarnation(2, 9)))
                && !is_newer(incarnation(1, 1), Some(incarnation(2, 9)))
        );
    }

    #[test]
    fn explain_includes_advice_for_clusters_without_load_balancers() {
        for stale in [Stale::Copy, Stale::Older] {
            let why = stale.explain("srv-2", ServerId(2));
            let told = [
                "server 2 (srv-2)",
                "move this directory away",
                "`store backup`",
                "`store restore`",
            ];
            assert!(told.iter().all(|words| why.contains(words)), "{why}");
        }
    }
}
