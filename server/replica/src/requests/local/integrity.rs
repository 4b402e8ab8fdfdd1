//! Verifies at run time that all replicas hold the same data.
//!
//! 1. Under load, the leader periodically proposes a *check*, an entry that changes nothing. Each
//!    replica that applies it records the digest of its keystore at that entry.
//! 2. The followers report their digests to the leader. The leader does not wait for them, and a
//!    lost report does no harm.
//! 3. Once a majority of the voters reports the same digest, the leader proposes it as the
//!    *settlement* of that check (`Action::Verdict`). A replica with a different digest then knows
//!    that its data is wrong, which is an [`IntegrityFailure`]. If it is the leader, it transfers
//!    leadership. Its control loop stops serving and refetches the data.
//! 4. If all voters have reported and no majority agrees, there is no way to tell which data is
//!    right. The leader logs and counts this, and all replicas keep serving.
//!
//! Checks and settlements are log entries. Digests, reports and counters exist only in memory, and
//! later checks replace them after a restart.

use std::collections::{BTreeMap, VecDeque};

use raft::{Index, NodeId, Time};
use state::command::Action;
use state::keystore::Keystore;

use super::{Node, Now};

/// The version of the computation in [`Keystore::digest`](state::keystore::Keystore::digest).
/// Increase it with every change there, since replicas of two versions would differ.
const ALGORITHM: u8 = 3;

/// The number of checks whose digests and reports are kept. An older check may stay without a
/// settlement, because newer ones follow.
const KEPT_CHECKS: usize = 8;

/// The minimum interval between two checks, however many commands are applied.
const MIN_INTERVAL_US: Time = 1_000_000;

/// The intervals between integrity checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntegrityOptions {
    /// The time between checks, in microseconds, while there are commands that no settlement
    /// covers.
    pub interval_us: Time,
    /// The number of applied commands that triggers a check before `interval_us` has passed.
    pub commands: u64,
}

impl Default for IntegrityOptions {
    fn default() -> Self {
        IntegrityOptions { interval_us: 10_000_000, commands: 1_000_000 }
    }
}

/// A replica's digest at a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestReport {
    /// Index of the check's entry.
    pub index: Index,
    /// The digest of the keystore at that entry.
    pub digest: u64,
}

/// The finding that this replica's data differs from the majority's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntegrityFailure {
    /// Index of the check's entry.
    pub index: Index,
    /// This replica's digest.
    pub own: u64,
    /// The digest that a majority agreed on.
    pub agreed: u64,
}

/// One replica's state in the integrity checks.
#[derive(Default)]
pub(crate) struct Integrity {
    pub(crate) options: IntegrityOptions,
    /// This replica's digests, oldest first.
    own_digests: VecDeque<DigestReport>,
    /// Number of applied commands that no settlement covers yet.
    commands: u64,
    /// The index of the newest check, and how many of `commands` it covers.
    newest: (Index, u64),
    /// When this server last proposed a check.
    proposed_us: Time,
    /// The digests reported to this server as leader, by check index and sender.
    reports: BTreeMap<Index, BTreeMap<NodeId, u64>>,
    /// The index of the newest check that this server, as leader, has settled or given up on.
    settled: Index,
    /// The latest settlement, which may be applied before this replica has computed its own digest.
    settlement: Option<DigestReport>,
    outgoing: Vec<(NodeId, DigestReport)>,
    failure: Option<IntegrityFailure>,
    /// The newest check at which this replica agreed with the majority.
    pub(crate) agreed_index: Index,
    pub(crate) failures: u64,
    pub(super) disagreements: u64,
    /// The newest check in which this server, as leader, found no majority.
    disagreed_index: Index,
}

impl Integrity {
    /// Returns whether a check found no majority and no later check has been settled.
    pub(crate) fn is_disputed(&self) -> bool {
        self.disagreed_index > self.settlement.map_or(0, |settlement| settlement.index)
    }

    /// Forgets the digests, because the keystore was replaced.
    pub(crate) fn restart(&mut self) {
        self.own_digests.clear();
        self.failure = None;
    }

    /// Returns whether this replica's data was found to be wrong and the control loop has not been
    /// told yet.
    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.outgoing.is_empty() || self.failure.is_some()
    }

    /// Moves the pending reports for the leader into `digests`. Returns each failure only once.
    pub(crate) fn flush(
        &mut self,
        digests: &mut Vec<(NodeId, DigestReport)>,
    ) -> Option<IntegrityFailure> {
        digests.append(&mut self.outgoing);
        self.failure.take()
    }

    /// Returns the check to propose, if one is due.
    pub(crate) fn tick(&mut self, now: Now, node: &Node) -> Option<Action<'static>> {
        let Integrity { options, commands, proposed_us, .. } = *self;
        let since = now.mono_us.saturating_sub(proposed_us);
        let due = since >= options.interval_us || commands >= options.commands;
        let alone = node.membership().voters().nth(1).is_none();
        if !due
            || commands == 0
            || since < MIN_INTERVAL_US.min(options.interval_us)
            || alone
            || !node.is_leader()
        {
            return None;
        }
        self.proposed_us = now.mono_us;
        Some(Action::Check { algorithm: ALGORITHM })
    }

    /// Records a voter's digest for a check. Returns the settlement to propose, if the reports now
    /// suffice.
    pub(crate) fn reported(
        &mut self,
        node: &Node,
        from: NodeId,
        report: DigestReport,
    ) -> Option<Action<'static>> {
        if !node.is_leader() || report.index <= self.settled {
            return None;
        }
        self.reports.entry(report.index).or_default().insert(from, report.digest);
        while self.reports.len() > KEPT_CHECKS {
            self.reports.pop_first();
        }
        self.decide(node, report.index)
    }

    /// Records a command that was just applied. Returns a settlement to propose, if one is ready.
    #[inline]
    pub(crate) fn applied(
        &mut self,
        node: &Node,
        keystore: &mut Keystore,
        action: &Action<'_>,
    ) -> Option<Action<'static>> {
        match *action {
            Action::Check { algorithm: ALGORITHM } => {
                self.newest = (keystore.applied(), self.commands);
                keystore.begin_digest();
                return self.poll_digest(node, keystore);
            }
            Action::Check { .. }
            | Action::Clock
            | Action::Resign { .. }
            | Action::Configure { .. } => {}
            Action::Verdict { index, digest } => {
                if self.newest.0 == index {
                    // If a settlement is lost, the settlement of a later check covers these
                    // commands.
                    self.commands -= std::mem::take(&mut self.newest.1);
                }
                let settlement = DigestReport { index, digest };
                self.settlement = Some(settlement);
                self.compare_with_own(settlement);
            }
            Action::Write(_)
            | Action::Format0(_)
            | Action::Effects(_)
            | Action::Bundle(_)
            | Action::Part(_)
            | Action::Evict { .. } => self.count_command(),
        }
        None
    }

    /// Counts a command that the next check must cover.
    #[inline]
    pub(crate) fn count_command(&mut self) {
        self.commands += 1;
    }

    /// Reports the digest of the last check once the keystore has computed it. That happens
    /// immediately, unless items under a deleted prefix must be swept first. Returns a settlement
    /// to propose, if one is ready.
    pub(crate) fn poll_digest(
        &mut self,
        node: &Node,
        keystore: &mut Keystore,
    ) -> Option<Action<'static>> {
        let (index, digest) = keystore.take_digest()?;
        let report = DigestReport { index, digest };
        if self.own_digests.len() == KEPT_CHECKS {
            self.own_digests.pop_front();
        }
        self.own_digests.push_back(report);
        if let Some(settlement) = self.settlement.filter(|settlement| settlement.index == index) {
            self.compare_with_own(settlement);
        }
        match node.leader()? {
            leader if leader == node.id() => self.reported(node, leader, report),
            leader => {
                self.outgoing.push((leader, report));
                None
            }
        }
    }

    /// Returns the settlement of the check at `index`, once a majority agrees.
    fn decide(&mut self, node: &Node, index: Index) -> Option<Action<'static>> {
        let reports = self.reports.get(&index)?;
        let voters: Vec<NodeId> = node.membership().voters().collect();
        let digests: Vec<u64> = voters.iter().filter_map(|id| reports.get(id).copied()).collect();
        let votes = |digest: u64| digests.iter().filter(|vote| **vote == digest).count();
        let agreed = digests.iter().find(|digest| votes(**digest) * 2 > voters.len()).copied();
        if agreed.is_none() && digests.len() < voters.len() {
            return None;
        }
        if agreed.is_none() {
            self.disagreements += 1;
            self.disagreed_index = index;
            tracing::error!(
                index,
                ?reports,
                "no majority of the servers holds the same data: back it up, check the machines' \
                 memory, and restore"
            );
        }
        self.settled = index;
        self.reports.retain(|check, _| *check > index);
        agreed.map(|digest| Action::Verdict { index, digest })
    }

    /// Compares a settlement with this replica's own digest, if that is available yet.
    fn compare_with_own(&mut self, DigestReport { index, digest: agreed }: DigestReport) {
        let noted = self.own_digests.iter().find(|noted| noted.index == index);
        let Some(DigestReport { digest: own, .. }) = noted.copied() else { return };
        if own == agreed {
            self.agreed_index = index;
            return;
        }
        tracing::error!(
            index,
            own = format!("{own:016x}"),
            agreed = format!("{agreed:016x}"),
            "this server's data differs from that of the other servers: check this \
                 machine's memory"
        );
        self.failures += 1;
        self.failure = Some(IntegrityFailure { index, own, agreed });
    }
}
