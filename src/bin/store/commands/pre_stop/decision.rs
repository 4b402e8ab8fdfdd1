//! Decides when a deleted pod may stop. Each check of the cluster yields a `Verdict`, and the pod
//! stops once a verdict that allows it has lasted long enough.

use std::time::Duration;

/// How long [`Verdict::Spare`] must last before the pod stops. The delay lets hooks that start at
/// about the same time discover each other. It also ensures that a server that has just died is no
/// longer counted as ready.
const MIN_SPARE_DURATION: Duration = Duration::from_secs(2);

/// How long [`Verdict::Outage`] must last, so that an election is not mistaken for an outage.
const MIN_OUTAGE_DURATION: Duration = Duration::from_secs(10);

/// The state of another pod's preStop hook.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Hook {
    /// No hook is running, so the pod is not being deleted.
    Absent,
    /// The other pod is being deleted, but lets this pod stop first.
    Yields,
    /// The other pod is being deleted, and stops before this pod.
    Precedes,
}

/// A node that does the same job as this pod's node: another voter, or another load balancer.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) name: String,
    /// Whether the node is in contact with the cluster, even if it is not ready.
    pub(super) is_live: bool,
    pub(super) is_ready: bool,
    pub(super) hook: Hook,
}

/// This pod's node and its peers at one moment.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) is_own_ready: bool,
    pub(super) peers: Vec<Peer>,
    /// The number of peers that must be ready before this pod stops.
    pub(super) required_peers: usize,
}

/// The result of one check of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The cluster can do without this pod, or all of its pods are being deleted.
    Spare,
    /// The cluster is not serving anyway, and the update may be what repairs it.
    Outage,
    /// Stopping this pod would cause an outage, for the given reason.
    Needed(String),
}

impl Group {
    pub(super) fn verdict(&self) -> Verdict {
        let (available, missing): (Vec<&Peer>, Vec<&Peer>) =
            self.peers.iter().partition(|peer| peer.is_ready && peer.hook != Hook::Precedes);
        // After `helm uninstall`, the pods must not wait for each other.
        let are_all_deleted = self.peers.iter().any(|peer| peer.hook != Hook::Absent)
            && self.peers.iter().all(|peer| peer.hook != Hook::Absent || !peer.is_live);
        if available.len() >= self.required_peers || are_all_deleted {
            return Verdict::Spare;
        }
        if !self.is_own_ready && !self.peers.iter().any(|peer| peer.is_ready) {
            return Verdict::Outage;
        }
        let reasons = Vec::from_iter(missing.iter().map(|peer| match peer.hook {
            Hook::Precedes => format!("{} stops first", peer.name),
            Hook::Absent | Hook::Yields => format!("{} is not ready", peer.name),
        }));
        if reasons.is_empty() {
            return Verdict::Needed("no other node can take its place".to_owned());
        }
        Verdict::Needed(reasons.join(" and "))
    }
}

/// Tracks how long the current verdict has lasted.
#[derive(Default)]
pub(super) struct Countdown {
    /// The current verdict, and the time at which it first appeared.
    current: Option<(Verdict, Duration)>,
}

impl Countdown {
    /// Records the verdict at the time `now`, and returns whether the pod may stop.
    pub(super) fn has_elapsed(&mut self, verdict: &Verdict, now: Duration) -> bool {
        self.current.take_if(|(current, _)| current != verdict);
        let (_, since) = self.current.get_or_insert_with(|| (verdict.clone(), now));
        match verdict {
            Verdict::Spare => now >= *since + MIN_SPARE_DURATION,
            Verdict::Outage => now >= *since + MIN_OUTAGE_DURATION,
            Verdict::Needed(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdict for a voter whose peers are in the given states.
    fn verdict(is_own_ready: bool, states: &str) -> Verdict {
        let peers = Vec::from_iter(states.split(' ').map(|state| Peer {
            name: state.to_owned(),
            is_live: state != "down",
            is_ready: !["down", "unready"].contains(&state),
            hook: match state {
                "yields" => Hook::Yields,
                "precedes" => Hook::Precedes,
                _ => Hook::Absent,
            },
        }));
        let voters = peers.len() + 1;
        Group { is_own_ready, peers, required_peers: voters / 2 + 1 }.verdict()
    }

    #[test]
    fn a_voter_stops_only_if_its_ready_peers_are_a_majority() {
        assert_eq!(verdict(true, "ready ready"), Verdict::Spare);
        assert_eq!(verdict(false, "ready ready"), Verdict::Spare);
        assert_eq!(verdict(true, "down ready ready ready"), Verdict::Spare);
        for states in ["down ready", "unready ready", "ready", "down down ready ready"] {
            assert!(matches!(verdict(true, states), Verdict::Needed(_)), "{states}");
        }
        assert_eq!(verdict(false, "down ready"), Verdict::Needed("down is not ready".to_owned()));
    }

    #[test]
    fn only_the_first_of_two_deleted_voters_stops() {
        assert_eq!(verdict(true, "yields ready"), Verdict::Spare);
        for states in ["precedes ready", "precedes unready"] {
            assert!(matches!(verdict(true, states), Verdict::Needed(_)), "{states}");
        }
    }

    #[test]
    fn voters_do_not_wait_if_all_are_deleted_or_none_is_ready() {
        assert_eq!(verdict(true, "precedes precedes"), Verdict::Spare);
        assert_eq!(verdict(true, "down yields"), Verdict::Spare);
        assert_eq!(verdict(false, "down unready"), Verdict::Outage);
    }

    #[test]
    fn the_countdown_restarts_when_the_verdict_changes() {
        let mut countdown = Countdown::default();
        let needed = Verdict::Needed(String::new());
        for (verdict, seconds, has_elapsed) in [
            (&Verdict::Spare, 0, false),
            (&needed, 1, false),
            (&needed, 100, false),
            (&Verdict::Outage, 101, false),
            (&Verdict::Outage, 110, false),
            (&Verdict::Outage, 111, true),
            (&Verdict::Spare, 112, false),
            (&Verdict::Spare, 114, true),
        ] {
            let now = Duration::from_secs(seconds);
            assert_eq!(countdown.has_elapsed(verdict, now), has_elapsed, "{seconds}");
        }
    }
}
