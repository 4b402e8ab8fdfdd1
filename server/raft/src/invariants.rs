//! Executable checks of the invariants of a Raft cluster.
//!
//! A [`Checker`] observes the output of every node in a simulated cluster, and the data that each
//! node's disk has made durable. It keeps its own record of both, against which it checks the
//! nodes. The simulator calls it after each step:
//!
//! | when | call |
//! | --- | --- |
//! | `Node::new` has created a node | [`Checker::started`] |
//! | after each `take_output` | [`Checker::observe`], with this turn's output |
//! | before each `Node::synced` | [`Checker::synced`] |
//! | before `snapshot_written(.., Some(meta))` | [`Checker::installed`] |
//!
//! A [`Violation`] names the invariant that was broken. A node's *floor* is the position at which
//! its log ended before it lost durable entries. A *resignation* is the entry with which a leader
//! that lost its majority discards its uncommitted commands. The crate documentation explains both.
//!
//! **From figure 3 of the paper:** election safety, leader append-only, log matching, leader
//! completeness and state machine safety.
//!
//! **Additional invariants:**
//!
//! - The term, vote, commit index and applied index only move forward.
//! - At most one membership is uncommitted, and the size of a leader's uncommitted proposals is
//!   bounded.
//! - The term and vote are durable before a message reveals them.
//! - An acknowledged entry is on disk.
//! - A committed entry is on the disks of a majority.
//! - A leader counts replicas only for entries of its own term, and does not change the membership
//!   before such an entry is committed.
//! - A restart restores everything that was durable, or sets a floor that covers the loss.
//! - A node whose log ends below its floor does not campaign, and does not vote for a log that ends
//!   below the floor.
//! - `take_output` leaves no pending work behind.
//! - A resignation is never committed.
//! - Without a lease, a read waits until a majority has echoed its own round.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::interface::config::RestoredState;
use crate::interface::message::{Envelope, Message};
use crate::interface::output::{DurableMark, Event, Output, Persist};
use crate::interface::types::{
    Body, Entry, HardState, Index, Membership, NodeId, Payload, Position, SnapshotMeta, Term,
};
use crate::node::{Node, Role};
use crate::replication::progress::is_majority;

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The name of the invariant.
    pub rule: &'static str,
    /// A description of the node and the circumstances.
    pub detail: String,
}

impl core::fmt::Display for Violation {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}

impl core::error::Error for Violation {}

/// Returns a violation of `rule` unless `holds` is true.
fn ensure(
    holds: bool,
    rule: &'static str,
    detail: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { rule, detail: detail() }) }
}

/// Checks the invariants that hold for a single node at any moment, regardless of the messages it
/// receives.
///
/// # Errors
/// Returns the first violation found.
pub fn check_node<P: Payload>(node: &Node<P>) -> Result<(), Violation> {
    let id = node.id();
    node.log.check().map_err(|why| Violation {
        rule: "the log is sound",
        detail: format!("{id}: {why}: {:?}", node.status()),
    })?;
    let applied = node.applied;
    let commit = node.commit;
    let last = node.log.last().index;
    let ordered = applied <= commit && commit <= last && node.log.cache_first() <= applied + 1;
    ensure(ordered, "applied <= commit <= last", || format!("{id}: {:?}", node.status()))?;
    let voted = !node.is_leader() || node.ballot.durable.vote == Some(id);
    ensure(voted, "a leader's own vote is durable", || format!("{id}: {:?}", node.status()))?;
    ensure(node.log.last().term <= node.term(), "no entry is of a later term", || {
        format!("{id}: {:?}", node.status())
    })
}

/// Checks that `take_output` left no pending work, other than work that is waiting for the disk to
/// accept a batch. This matters because a driver may loop for as long as there is output.
fn check_no_pending_output<P: Payload>(
    node: &Node<P>,
    output: &Output<P>,
) -> Result<(), Violation> {
    let more = match output.persist.is_some() || output.holds_batch {
        true => node.has_output_except_batch(),
        false => node.has_output(),
    };
    ensure(!more, "a turn leaves nothing to be done", || format!("{:?}", node.status()))
}

/// Checks that the leader's newest proposal was accepted within the limit on uncommitted bytes.
fn check_uncommitted_limit<P: Payload>(node: &Node<P>) -> Result<(), Violation> {
    let is_proposal = |entry: &&Entry<P>| matches!(entry.body, Body::Command(_));
    let Some(newest) = node.log.newest().filter(is_proposal) else { return Ok(()) };
    let uncommitted = node.log.bytes_from(node.commit + 1);
    let limit = node.config.max_uncommitted_bytes + node.log.bytes_from(newest.index);
    ensure(uncommitted < limit, "a leader takes no more than it has room for", || {
        format!("{} has {uncommitted} uncommitted bytes, the limit is {limit}", node.id())
    })
}

/// Returns the index and term of the entry that holds the current membership. Comparing these after
/// each turn is cheaper than comparing the membership itself.
fn membership_entry<P: Payload>(node: &Node<P>) -> (Index, Option<Term>) {
    let index = node.memberships.index();
    (index, node.log.term_at(index))
}

/// Observes the nodes of a simulated cluster and checks Raft's invariants.
#[derive(Clone, Debug)]
pub struct Checker<P> {
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// Every entry ever written, keyed by index and term, with the term of its predecessor.
    written: BTreeMap<(Index, Term), (Term, Body<P>)>,
    /// For each index returned to be applied, the term of the entry and the term in which it was
    /// first returned.
    committed: BTreeMap<Index, (Term, Term)>,
    /// The end of each candidate's log.
    candidates: BTreeMap<(Term, NodeId), Position>,
    nodes: BTreeMap<NodeId, ObservedNode>,
}

impl<P> Default for Checker<P> {
    fn default() -> Self {
        Checker {
            leaders: BTreeMap::new(),
            written: BTreeMap::new(),
            committed: BTreeMap::new(),
            candidates: BTreeMap::new(),
            nodes: BTreeMap::new(),
        }
    }
}

impl<P: Payload + PartialEq> Checker<P> {
    /// Creates a checker for a cluster with no history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that `node` was created from `restored`, either for the first time or after a crash.
    ///
    /// # Errors
    /// Fails if durable data is missing and no floor covers the loss.
    pub fn started(
        &mut self,
        node: &Node<P>,
        restored: &RestoredState<P>,
    ) -> Result<(), Violation> {
        const RULE: &str = "a restart brings back all that was durable";
        let id = node.id();
        let mut disk = Disk {
            hard: restored.hard_state,
            base: restored.snapshot.index,
            base_term: restored.snapshot.term,
            ..Disk::default()
        };
        disk.terms.extend(restored.entries.iter().map(|entry| entry.term));
        let mut lost = None;

        // After a restart, the term and vote must have survived, and a floor must cover any lost
        // entries.
        if let Some(before) = self.nodes.get(&id) {
            let had = &before.disk;
            let same_term = disk.hard.term == had.hard.term;
            let kept = disk.hard.term > had.hard.term
                || disk.hard == had.hard
                || (same_term && had.hard.vote.is_none());
            ensure(kept, RULE, || format!("{id}: {:?} became {:?}", had.hard, disk.hard))?;
            lost = before.loss_after_restart(&disk);
            if let Some(DataLoss { floor, .. }) = lost {
                let is_covered = disk.last().covers(floor)
                    || restored.floor.is_some_and(|told| told.covers(floor));
                ensure(is_covered, RULE, || {
                    let last = disk.last();
                    let told = restored.floor;
                    format!("{id}: it ended at {floor:?}, now at {last:?} with the floor {told:?}")
                })?;
            }
        }
        let seen = ObservedNode {
            hard: node.ballot.current,
            commit: node.commit,
            applied: node.applied,
            leads: None,
            membership: node.memberships.current().clone(),
            membership_entry: membership_entry(node),
            disk,
            lost,
            open_round: None,
        };
        self.nodes.insert(id, seen);
        self.check_node(node)
    }

    /// Records that the disk of node `id` is durable up to `mark`.
    pub fn synced(&mut self, id: NodeId, mark: &DurableMark) {
        let Some(disk) = self.nodes.get_mut(&id).map(|node| &mut node.disk) else { return };
        let Some(at) = disk.batches.iter().position(|batch| batch.mark == *mark) else { return };
        let written: Vec<Batch> = disk.batches.drain(..=at).collect();
        for batch in &written {
            disk.write(batch);
        }
        self.forget_lost(id);
    }

    /// Clears a recorded data loss once the node's disk has reached the floor again.
    fn forget_lost(&mut self, id: NodeId) {
        let Some(seen) = self.nodes.get_mut(&id) else { return };
        seen.lost.take_if(|lost| seen.disk.last().covers(lost.floor));
    }

    /// Records that a snapshot replaced the state machine and the log of node `id`.
    ///
    /// # Errors
    /// Fails if the node had newer state, or if the snapshot discards entries that may be
    /// committed.
    pub fn installed(&mut self, id: NodeId, meta: &SnapshotMeta) -> Result<(), Violation> {
        const RULE: &str = "a snapshot replaces nothing newer";
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let index = meta.index;
        let applied = node.applied;
        ensure(index > applied, RULE, || format!("{id}: {index} replaces {applied}"))?;
        // A node that has the snapshot's last entry does not need the snapshot, and may have
        // acknowledged later entries.
        let held = index > node.disk.base && node.disk.holds(index, meta.term);
        ensure(!held, RULE, || format!("{id} had all up to {index}, and perhaps more"))?;
        node.disk.base = index;
        node.disk.base_term = meta.term;
        node.disk.terms.clear();
        node.applied = index;
        for batch in &mut node.disk.batches {
            batch.terms.clear();
            batch.first = index + 1;
        }
        self.forget_lost(id);
        Ok(())
    }

    /// Checks the `output` that `node` produced in this turn.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn observe(&mut self, node: &Node<P>, output: &Output<P>) -> Result<(), Violation> {
        self.check_node(node)?;
        check_no_pending_output(node, output)?;
        self.check_progress(node, output)?;
        if let Some(persist) = &output.persist {
            self.check_written(node, persist)?;
        }
        self.check_committed(node, &output.committed)?;
        for envelope in &output.send {
            if let Message::Vote { last_index: index, last_term: term, .. } = envelope.message {
                let last = Position { index, term };
                self.candidates.insert((envelope.term, envelope.from), last);
            }
            self.check_message(node, envelope)?;
        }
        Ok(())
    }

    fn check_node(&self, node: &Node<P>) -> Result<(), Violation> {
        check_node(node)?;
        if !node.is_leader() {
            return Ok(());
        }
        // After a restart, a node does not know yet what is committed.
        let known = self.committed.keys().next_back().copied().unwrap_or(0);
        let in_flight = node.memberships.uncommitted(node.commit.max(known));
        ensure(in_flight <= 1, "one membership in flight", || {
            format!("leader {} has {in_flight} uncommitted memberships", node.id())
        })
    }

    /// Checks the invariants that relate a node's current state to its previously observed state.
    fn check_progress(&mut self, node: &Node<P>, output: &Output<P>) -> Result<(), Violation> {
        let id = node.id();
        let term = node.term();
        let last = node.log.last().index;
        let Some(seen) = self.nodes.get_mut(&id) else {
            return Err(Violation { rule: "known nodes", detail: format!("{id} was not started") });
        };

        // The term and the commit index never decrease, and a vote never changes within its term.
        let hard = node.ballot.current;
        let forward = hard.term > seen.hard.term
            || (hard.term == seen.hard.term && (seen.hard.vote.is_none() || hard == seen.hard));
        ensure(forward, "term and vote only move on", || {
            format!("{id}: {:?} became {hard:?}", seen.hard)
        })?;
        ensure(node.commit >= seen.commit, "the commit index only moves on", || {
            format!("{id}: {} became {}", seen.commit, node.commit)
        })?;

        // A node that is still the leader of the same term may only have appended to its log.
        if let Some((led, before)) = seen.leads
            && led == term
            && node.is_leader()
        {
            let cut = output.events.iter().any(|event| matches!(event, Event::Truncated { .. }));
            ensure(last >= before && !cut, "leader append-only", || {
                format!("leader {id} of term {term} went from {before} to {last}")
            })?;
            if last > before {
                check_uncommitted_limit(node)?;
            }
        }

        // An established leader advances its commit index only to an entry of its own term.
        let moved = node.commit > seen.commit;
        let just_elected = node.is_leader() && seen.leads.is_none_or(|(led, _)| led != term);
        let own = node.log.term_at(node.commit) == Some(term);
        ensure(
            own || just_elected || !moved || !node.is_leader(),
            "a leader counts its own term",
            || format!("leader {id} of term {term} committed {}, of an earlier term", node.commit),
        )?;

        // A node that has lost entries stays a follower until its log reaches the floor.
        if let Some(lost) = &mut seen.lost {
            lost.reached |= node.log.last().covers(lost.floor);
            let follows = matches!(node.role, Role::Follower(_));
            ensure(lost.reached || follows, "nobody campaigns below its floor", || {
                format!("{id} at {:?}, floor {:?}", node.log.last(), lost.floor)
            })?;
        }

        // Check the read round that was open in the previous turn, and record the new state.
        let open_round = core::mem::replace(&mut seen.open_round, OpenRound::from_node(node));
        open_round.map_or(Ok(()), |round| round.check(node))?;
        seen.hard = hard;
        seen.commit = node.commit;
        seen.leads = node.is_leader().then_some((term, last));

        if just_elected {
            self.check_new_leader(node)?;
        }
        if let Role::Leader(_) = node.role
            && moved
        {
            self.check_majority(node)?;
        }

        // Record the membership last, because `check_majority` needs the previous one.
        if let Some(seen) = self.nodes.get_mut(&id)
            && seen.membership_entry != membership_entry(node)
        {
            seen.membership_entry = membership_entry(node);
            seen.membership.clone_from(node.memberships.current());
        }
        Ok(())
    }

    /// Checks that a newly elected leader is the only one of its term, and that it has every entry
    /// that was committed in an earlier term.
    fn check_new_leader(&mut self, node: &Node<P>) -> Result<(), Violation> {
        let id = node.id();
        let term = node.term();
        let first = *self.leaders.entry(term).or_insert(id);
        ensure(first == id, "election safety", || {
            format!("{first} and {id} both lead in term {term}")
        })?;
        for (&index, &(entry_term, commit_term)) in self.committed.iter().rev() {
            if index <= node.log.base().index {
                break;
            }
            let has = node.log.term_at(index) == Some(entry_term);
            ensure(has || commit_term >= term, "leader completeness", || {
                format!(
                    "{id} leads in term {term} without entry {index} of term {entry_term}, \
                     committed in term {commit_term}"
                )
            })?;
        }
        Ok(())
    }

    /// Checks that the entries that a leader considers committed are on the disks of a majority. If
    /// the membership also changed in this turn, a majority of the previous membership is accepted
    /// as well.
    fn check_majority(&self, node: &Node<P>) -> Result<(), Violation> {
        let index = node.commit;
        let now = node.memberships.current();
        let term = node.log.term_at(index).unwrap_or(0);
        let holds =
            |id: &NodeId| self.nodes.get(id).is_some_and(|node| node.has_or_had_entry(index, term));
        let suffices = |membership: &Membership| {
            is_majority(membership.voters().filter(holds).count(), membership.voter_count())
        };
        let before = self.nodes.get(&node.id()).map(|seen| &seen.membership);
        let rule = "a committed entry is on the disks of a majority";
        ensure(suffices(now) || before.is_some_and(suffices), rule, || {
            let holders: Vec<NodeId> = now.members.keys().copied().filter(|id| holds(id)).collect();
            let voters: Vec<NodeId> = now.voters().collect();
            let id = node.id();
            format!(
                "{id} committed {index} of term {term}, on {holders:?} of the voters {voters:?}"
            )
        })
    }

    /// Records a batch that `node` has handed to its disk, and checks log matching: entries with
    /// the same index and term have the same body and the same predecessor on all nodes.
    fn check_written(&mut self, node: &Node<P>, persist: &Persist<P>) -> Result<(), Violation> {
        let id = node.id();
        let Some(seen) = self.nodes.get_mut(&id) else { return Ok(()) };
        if seen.disk.batches.back().is_some_and(|batch| batch.mark == persist.mark) {
            return Ok(());
        }
        let first = persist.entries.first().map_or(persist.mark.index + 1, |entry| entry.index);
        let terms = persist.entries.iter().map(|entry| entry.term).collect();
        seen.disk.batches.push_back(Batch { mark: persist.mark, first, terms });
        // The very first entry carries the first membership.
        let changes = persist.entries.iter().any(|entry| {
            entry.index > 1
                && entry.term == node.term()
                && matches!(entry.body, Body::Membership(_))
        });
        let own = node.log.term_at(node.commit) == Some(node.term());
        ensure(own || !changes || !node.is_leader(), "no change before an own commit", || {
            format!("leader {id} of term {} changed the membership", node.term())
        })?;
        let mut before = node.log.term_at(first - 1).unwrap_or(0);
        for Entry { index, term, body } in &persist.entries {
            let (known_before, known_body) =
                self.written.entry((*index, *term)).or_insert_with(|| (before, body.clone()));
            ensure(*known_before == before && known_body == body, "log matching", || {
                format!("{id}: entry {index} of term {term} differs from what another node has")
            })?;
            before = *term;
        }
        Ok(())
    }

    /// Checks the entries that `node` has returned to be applied.
    fn check_committed(&mut self, node: &Node<P>, committed: &[Entry<P>]) -> Result<(), Violation> {
        let id = node.id();
        let Some(seen) = self.nodes.get_mut(&id) else { return Ok(()) };
        for entry in committed {
            let index = entry.index;
            let term = entry.term;
            ensure(index == seen.applied + 1, "each entry is applied once, in order", || {
                format!("{id} applies {index} after {}", seen.applied)
            })?;
            seen.applied = index;
            let resigns =
                matches!(&entry.body, Body::Command(it) if it.resignation_keeps().is_some());
            ensure(!resigns, "what a leader has given up is dropped", || {
                format!("{id} applies the resignation at {index}")
            })?;
            let applicable = node.is_leader() || seen.disk.holds(index, term);
            ensure(applicable, "only a leader is ahead of its disk", || {
                format!("{id} applies {index} of term {term}")
            })?;
            let (known, _) = *self.committed.entry(index).or_insert((term, node.term()));
            ensure(known == term, "state machine safety", || {
                format!("{id} applies {index} of term {term}, another node of term {known}")
            })?;
        }
        Ok(())
    }

    /// Checks that an outgoing message promises nothing that is not yet on the sender's disk, and
    /// that a granted vote respects the sender's floor.
    fn check_message(&self, node: &Node<P>, envelope: &Envelope<P>) -> Result<(), Violation> {
        let Some(ObservedNode { disk, lost, .. }) = self.nodes.get(&node.id()) else {
            return Ok(());
        };
        let Envelope { from, to, term, message } = envelope;
        let is_vote_durable = |vote: NodeId| {
            disk.hard.term > *term || disk.hard == HardState { term: *term, vote: Some(vote) }
        };
        let durable = match message {
            Message::PreVote { .. } | Message::PreVoteReply { .. } => true,
            Message::Vote { .. } => is_vote_durable(*from),
            Message::VoteReply { granted: true, .. } => is_vote_durable(*to),
            _ => disk.hard.term >= *term,
        };
        ensure(durable, "term and vote are durable before told", || {
            format!("{from} told {to} in term {term} while its disk has {:?}", disk.hard)
        })?;
        if let Message::VoteReply { granted: true, .. } = message
            && let Some(DataLoss { floor, reached: false, .. }) = lost
            && let Some(last) = self.candidates.get(&(*term, *to))
        {
            ensure(last.covers(*floor), "no vote for a log that ends below the floor", || {
                format!("{from} votes for {to} at {last:?}, its floor is {floor:?}")
            })?;
        }
        if let Message::AppendReply { match_index, .. } = message {
            let known = node.log.term_at(*match_index);
            let held = known.is_none_or(|known| disk.holds(*match_index, known));
            ensure(held, "an acknowledged entry is on the disk", || {
                format!("{from} acknowledged {match_index} of term {known:?}")
            })?;
        }
        Ok(())
    }
}

/// The checker's record of one node.
#[derive(Clone, Debug)]
struct ObservedNode {
    hard: HardState,
    commit: Index,
    applied: Index,
    /// The node's term and last index, if it was the leader when last observed.
    leads: Option<(Term, Index)>,
    /// The node's membership when last observed.
    membership: Membership,
    /// The index and term of the entry that holds `membership`.
    membership_entry: (Index, Option<Term>),
    disk: Disk,
    /// The durable data that the node has lost. Cleared once its disk reaches the floor again.
    lost: Option<DataLoss>,
    open_round: Option<OpenRound>,
}

/// Durable data that a node has lost.
#[derive(Clone, Debug)]
struct DataLoss {
    /// The position at which the node's log ended before the loss.
    floor: Position,
    /// Whether the node's log has reached the floor again since the node started.
    reached: bool,
    /// The disk contents before each loss, on which the node's earlier acknowledgements were based.
    disks: Vec<Disk>,
}

/// A model of a node's disk, built from the batches that have been synced.
#[derive(Clone, Debug, Default)]
struct Disk {
    hard: HardState,
    /// Entries up to this index are in a snapshot, or older.
    base: Index,
    /// The term of the entry at `base`.
    base_term: Term,
    /// The terms of the entries after `base`.
    terms: Vec<Term>,
    /// The batches that have been handed to the disk but are not synced yet, oldest first.
    batches: VecDeque<Batch>,
}

/// A write to the log: the terms of consecutive entries, starting at index `first`.
#[derive(Clone, Debug)]
struct Batch {
    mark: DurableMark,
    first: Index,
    terms: Vec<Term>,
}

impl Disk {
    fn holds(&self, index: Index, term: Term) -> bool {
        index <= self.base
            || self.terms.get((index - self.base - 1) as usize).is_some_and(|&at| at == term)
    }

    fn last(&self) -> Position {
        let index = self.base + self.terms.len() as u64;
        Position { index, term: self.terms.last().copied().unwrap_or(self.base_term) }
    }

    /// Returns the end of the log, excluding entries that unsynced batches may have replaced.
    fn stable_end(&self) -> Position {
        let replaced = self.batches.iter().map(|batch| batch.first).min();
        let kept = replaced.unwrap_or(Index::MAX).saturating_sub(self.base + 1);
        match self.terms.get(..kept as usize) {
            Some(terms) => Position {
                index: self.base + kept,
                term: terms.last().copied().unwrap_or(self.base_term),
            },
            None => self.last(),
        }
    }

    fn write(&mut self, batch: &Batch) {
        self.hard = batch.mark.hard_state;
        if let Some(keep) = batch.first.checked_sub(self.base + 1)
            && !batch.terms.is_empty()
        {
            self.terms.truncate(keep as usize);
            self.terms.extend_from_slice(&batch.terms);
        }
    }
}

impl ObservedNode {
    /// Returns whether the node has the entry, or votes as if it did because it acknowledged the
    /// entry and then lost it.
    fn has_or_had_entry(&self, index: Index, term: Term) -> bool {
        let had = self.lost.iter().flat_map(|lost| &lost.disks);
        self.disk.holds(index, term) || had.into_iter().any(|disk| disk.holds(index, term))
    }

    /// Returns the data that the node has lost if it restarts with `disk`.
    fn loss_after_restart(&self, disk: &Disk) -> Option<DataLoss> {
        let had = &self.disk;
        let settled = had.stable_end();
        let held =
            |(index, &term): (Index, &Term)| index > settled.index || disk.holds(index, term);
        let mut lost = self.lost.clone();
        if had.base > disk.last().index || !(had.base + 1..).zip(&had.terms).all(held) {
            let lost = lost.get_or_insert(DataLoss {
                floor: Position::default(),
                reached: false,
                disks: Vec::new(),
            });
            lost.floor = lost.floor.furthest(settled);
            lost.disks.push(Disk { batches: VecDeque::new(), ..had.clone() });
        }
        lost.map(|lost| DataLoss { reached: disk.last().covers(lost.floor), ..lost })
    }
}

/// A leader's newest read round that is still unconfirmed.
#[derive(Clone, Copy, Debug)]
struct OpenRound {
    number: u64,
    term: Term,
    membership: Index,
}

impl OpenRound {
    fn from_node<P: Payload>(node: &Node<P>) -> Option<OpenRound> {
        let Role::Leader(leader) = &node.role else { return None };
        let number = leader.reads.newest_open()?;
        Some(OpenRound { number, term: node.term(), membership: node.memberships.index() })
    }

    /// Given the same node one turn later, checks that this round was not served before a majority
    /// echoed it.
    fn check<P: Payload>(self, node: &Node<P>) -> Result<(), Violation> {
        let Role::Leader(leader) = &node.role else { return Ok(()) };
        let is_same = self.term == node.term() && self.membership == node.memberships.index();
        if !is_same || node.config.lease_reads || leader.reads.newest_open().is_some() {
            return Ok(());
        }
        let echoes = leader.peers.iter().filter(|peer| peer.voter && peer.echoed >= self.number);
        let echoes = echoes.count() + node.if_voter(1).unwrap_or(0);
        let is_confirmed = is_majority(echoes, node.membership().voter_count());
        ensure(is_confirmed, "a read waits for its own round", || {
            format!("{} has served round {} after {echoes} echoes", node.id(), self.number)
        })
    }
}
