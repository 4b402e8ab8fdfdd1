//! Checks while the cluster runs that all replicas hold the same data.
//!
//! 1. Under load, the leader regularly proposes a *check*. This entry changes nothing. Each replica
//!    that applies it notes the digest of its keystore at that entry.
//! 2. The followers report their digests to the leader. The leader does not wait for them, and a
//!    lost report does no harm.
//! 3. When a majority of the voters has the same digest, the leader proposes it as the *settlement* on
//!    that check. A replica whose own digest differs knows that its data are wrong: an
//!    [`IntegrityFailure`]. If it leads, it hands leadership over. The loop stops serving and
//!    fetches the data again.
//! 4. If all voters have reported and no majority agrees, nobody can know which data are right. The
//!    leader logs and counts that, and all replicas continue to serve.
//!
//! Checks and settlements are in the log. Digests, reports and counts are only in memory: after a
//! restart, later checks replace them.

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

/// The least time between two checks, however many commands are applied.
const LEAST_INTERVAL_US: Time = 1_000_000;

/// The intervals between integrity checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntegrityOptions {
    /// Time until the next check, in microseconds, if there are commands without a settlement.
    pub interval_us: Time,
    /// Number of commands until the next check, if that comes sooner.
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

/// This replica's data differ from those of the majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IntegrityFailure {
    /// Index of the check's entry.
    pub index: Index,
    /// The digest here.
    pub own: u64,
    /// The digest that a majority agreed on.
    pub agreed: u64,
}

#[derive(Default)]
pub(crate) struct Integrity {
    pub(crate) options: IntegrityOptions,
    /// This replica's digests, oldest first.
    noted: VecDeque<DigestReport>,
    /// Number of applied commands that no settlement covers yet.
    commands: u64,
    /// The newest check, and the number of those commands that it covers.
    newest: (Index, u64),
    /// The time of this server's last proposal of a check.
    proposed_us: Time,
    /// Reports by check, while this server leads.
    reports: BTreeMap<Index, BTreeMap<NodeId, u64>>,
    /// The newest check that this server has decided or given up as leader.
    settled: Index,
    /// The last settlement: it may be there before this replica has its own digest.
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
    /// Whether a check has found no majority, and no later one has.
    pub(crate) fn is_disputed(&self) -> bool {
        self.disagreed_index > self.settlement.map_or(0, |settlement| settlement.index)
    }

    /// Forgets the digests, because the keystore was replaced.
    pub(crate) fn restart(&mut self) {
        self.noted.clear();
        self.failure = None;
    }

    /// Whether this replica's data were found to be wrong, and the loop does not know yet.
    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.outgoing.is_empty() || self.failure.is_some()
    }

    /// Moves the reports for the leader to `digests`. Returns a failure once.
    pub(crate) fn flush(
        &mut self,
        digests: &mut Vec<(NodeId, DigestReport)>,
    ) -> Option<IntegrityFailure> {
        digests.append(&mut self.outgoing);
        self.failure.take()
    }

    /// The check to propose now, if one is due.
    pub(crate) fn tick(&mut self, now: Now, node: &Node) -> Option<Action<'static>> {
        let Integrity { options, commands, proposed_us, .. } = *self;
        let since = now.mono_us.saturating_sub(proposed_us);
        let due = since >= options.interval_us || commands >= options.commands;
        let alone = node.membership().voters().nth(1).is_none();
        if !due
            || commands == 0
            || since < LEAST_INTERVAL_US.min(options.interval_us)
            || alone
            || !node.is_leader()
        {
            return None;
        }
        self.proposed_us = now.mono_us;
        Some(Action::Check { algorithm: ALGORITHM })
    }

    /// Takes a voter's digest from a check. Returns the settlement to propose, if there is one now.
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

    /// Notes the command that was just applied. Returns the settlement to propose, if there is one
    /// now.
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
                return self.note(node, keystore);
            }
            Action::Check { .. }
            | Action::Clock
            | Action::Resign { .. }
            | Action::Configure { .. } => {}
            Action::Verdict { index, digest } => {
                if self.newest.0 == index {
                    // If a settlement is lost, that on a later check covers these commands.
                    self.commands -= std::mem::take(&mut self.newest.1);
                }
                let settlement = DigestReport { index, digest };
                self.settlement = Some(settlement);
                self.judge(settlement);
            }
            Action::Write(_)
            | Action::Format0(_)
            | Action::Effects(_)
            | Action::Bundle(_)
            | Action::Part(_)
            | Action::Evict { .. } => {
                self.commands += 1;
            }
        }
        None
    }

    /// Reports the digest of the last check once the keystore has it: at once, unless there are
    /// items to be swept whose prefix was deleted. The settlement that is to be proposed, if there is
    /// one.
    pub(crate) fn note(&mut self, node: &Node, keystore: &mut Keystore) -> Option<Action<'static>> {
        let (index, digest) = keystore.take_digest()?;
        let report = DigestReport { index, digest };
        if self.noted.len() == KEPT_CHECKS {
            self.noted.pop_front();
        }
        self.noted.push_back(report);
        if let Some(settlement) = self.settlement.filter(|settlement| settlement.index == index) {
            self.judge(settlement);
        }
        match node.leader()? {
            leader if leader == node.id() => self.reported(node, leader, report),
            leader => {
                self.outgoing.push((leader, report));
                None
            }
        }
    }

    /// The settlement on the check at `index`, once the reports suffice.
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

    /// Compares a settlement with this replica's digest, if that is there already.
    fn judge(&mut self, DigestReport { index, digest: agreed }: DigestReport) {
        let noted = self.noted.iter().find(|noted| noted.index == index);
        let Some(DigestReport { digest: own, .. }) = noted.copied() else { return };
        if own == agreed {
            self.agreed_index = index;
            return;
        }
        tracing::error!(
            index,
            own = format!("{own:016x}"),
            agreed = format!("{agreed:016x}"),
            "the data of this server is not that of the others: check this machine's memory"
        );
        self.failures += 1;
        self.failure = Some(IntegrityFailure { index, own, agreed });
    }
}
