//! Reads that wait for their read index. The Raft core confirms one index for all reads of a turn.
//! Once this server has applied up to that index, its data is current enough to answer them.
//!
//! Reads under a *mandate* (the leader's term and voters) get their index immediately, because
//! their load balancer confirms the leadership itself.

pub(super) mod answer;
pub(super) mod expiry;
mod held;
pub(super) mod lists;
mod retained;
pub(super) mod saves;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster::forward::Mandate;
use protocol::Replies;
use raft::{Index, Membership, Time};

use super::job::{ForwardId, Job, Jobs, Step, take_matching};
use super::local::cluster::records;
use super::local::{LocalState, Node, Now};
use super::transactions::Executor;
use super::transactions::task::TaskResult;
use expiry::Unapplied;
use held::HeldReads;
use lists::Lists;
use retained::RetainedReads;
use saves::PendingSaves;

/// A follower that is still behind the read index after this time forwards the reads to the leader.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(250);

/// The request ID of a group under a mandate, which makes no request to the core. Real IDs start
/// at 1.
const NO_REQUEST: u64 = 0;

/// Batches without writes, in groups that share a read index.
#[derive(Default)]
pub(super) struct Reads {
    /// The reads of this turn.
    arrived: Jobs,
    /// The groups, in the order of their requests to the core. Groups under a mandate make no
    /// request, and are placed before all groups that wait for a heartbeat round.
    groups: VecDeque<Group>,
    last_request: u64,
    first_index: FirstIndex,
    pub(super) mandates: Mandates,
    pub(super) held: HeldReads,
    /// Listings, which are answered over several turns.
    pub(super) lists: Lists,
    pub(super) long: LongReads,
    pub(super) recalled: RetainedReads,
    pub(super) saves: PendingSaves,
    /// When the keystore's time for reads was last updated.
    timed_at: Time,
}

/// The state of the first read index that a server requests after it starts.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum FirstIndex {
    #[default]
    Unknown,
    Asked(u64),
    Confirmed(Index),
}

struct Group {
    request: u64,
    asked_at: Duration,
    /// The read index, once the core has confirmed it. The group is served when this index is
    /// applied.
    index: Option<Index>,
    /// Whether `take_overtaking` has already checked which of the group's reads can be answered
    /// before their read index is applied.
    checked_for_overtaking: bool,
    jobs: Jobs,
}

impl Reads {
    /// Adds a batch to the group of this turn.
    pub(super) fn push(&mut self, job: Box<Job>) {
        self.arrived.push_back(job);
    }

    /// Adds a batch under a mandate, or returns it for a retry if the mandate is not this server's.
    pub(super) fn push_mandated(&mut self, now: Now, node: &Node, job: Box<Job>) -> Step {
        let index = job.mandate.and_then(|mandate| self.mandates.read_index(node, mandate));
        if index.is_none() {
            return Step::Retry(job);
        }

        // Insert the batch after the confirmed groups, so that it waits for no heartbeat round.
        // Join the last of them if it has the same read index.
        let place = self.groups.iter().take_while(|group| group.index.is_some()).count();
        match self.groups.range_mut(..place).next_back() {
            Some(last) if last.index == index && !last.checked_for_overtaking => {
                last.jobs.push_back(job);
            }
            _ => {
                let asked_at = now.mono();
                let jobs = Jobs::from([job]);
                let group = Group {
                    request: NO_REQUEST,
                    asked_at,
                    index,
                    checked_for_overtaking: false,
                    jobs,
                };
                self.groups.insert(place, group);
            }
        }
        Step::Done
    }

    /// Handles a load balancer's question whether `mandate` holds. A leader checks with a majority
    /// before confirming.
    pub(super) fn handle_mandate_query(
        &mut self,
        now: Now,
        node: &mut Node,
        id: ForwardId,
        mandate: Mandate,
    ) {
        if !node.is_leader() {
            if self.mandates.follower_can_confirm(node, mandate) {
                self.mandates.confirmed.push(id);
            }
        } else if node.term() == mandate.term {
            self.last_request += 1;
            self.mandates.asked.insert(self.last_request, id);
            node.read(now.mono_us, self.last_request);
        }
    }

    /// Asks the core for a read index for all reads of this turn.
    pub(super) fn request_read_index(&mut self, now: Now, node: &mut Node) {
        if !self.arrived.is_empty() {
            self.last_request += 1;
            let request = self.last_request;
            let jobs = std::mem::take(&mut self.arrived);
            self.groups.push_back(Group {
                request,
                asked_at: now.mono(),
                index: None,
                checked_for_overtaking: false,
                jobs,
            });
            node.read(now.mono_us, request);
        }
    }

    /// Returns an index that covers all commits from before this server started. Requests one from
    /// the core if none is known yet.
    pub(super) fn first_index(&mut self, now: Now, node: &mut Node) -> Option<Index> {
        match self.first_index {
            FirstIndex::Confirmed(index) => return Some(index),
            FirstIndex::Asked(_) => {}
            FirstIndex::Unknown => {
                self.last_request += 1;
                self.first_index = FirstIndex::Asked(self.last_request);
                node.read(now.mono_us, self.last_request);
            }
        }
        None
    }

    /// Records the read index that the core has confirmed for `request`.
    pub(super) fn confirmed(&mut self, request: u64, index: Index) {
        if let Some(group) = self.groups.iter_mut().find(|group| group.request == request) {
            group.index = Some(index);
        } else if let Some(question) = self.mandates.asked.remove(&request) {
            self.mandates.confirmed.push(question);
        } else if self.first_index == FirstIndex::Asked(request) {
            self.first_index = FirstIndex::Confirmed(index);
        }
    }

    /// Removes and returns the reads of a request that the core could not confirm.
    pub(super) fn failed(&mut self, request: u64) -> Jobs {
        self.mandates.asked.remove(&request);
        if self.first_index == FirstIndex::Asked(request) {
            self.first_index = FirstIndex::Unknown;
        }
        let place = self.groups.iter().position(|group| group.request == request);
        let group = place.and_then(|place| self.groups.remove(place));
        group.map_or(Jobs::new(), |group| group.jobs)
    }

    /// Removes and returns the next group if its read index is at most `applied`.
    pub(super) fn take_confirmed(&mut self, applied: Index) -> Option<Jobs> {
        self.groups.front()?.index.filter(|index| *index <= applied)?;
        self.groups.pop_front().map(|group| group.jobs)
    }

    /// Removes and returns the confirmed reads that can be answered early. A read qualifies if none
    /// of the unapplied entries up to its read index affects its keys. This lets reads proceed
    /// while an entry that expires many items is being applied.
    #[cold]
    pub(super) fn take_overtaking(&mut self, local: &LocalState) -> Jobs {
        let mut taken = Jobs::new();
        let mut unapplied = None;
        for group in self.groups.iter_mut().filter(|group| !group.checked_for_overtaking) {
            let Some(index) = group.index else { continue };
            let unapplied = unapplied.get_or_insert_with(|| Unapplied::of(local));
            if index <= unapplied.through {
                group.checked_for_overtaking = true;
                take_matching(
                    &mut group.jobs,
                    |job| unapplied.does_not_affect(&local.keystore, job),
                    &mut taken,
                );
            }
        }
        self.groups.retain(|group| !group.jobs.is_empty());
        taken
    }

    /// Returns the number of batches in the next group, or 0 if that group is unconfirmed.
    pub(super) fn next_confirmed(&self) -> usize {
        self.groups
            .front()
            .filter(|group| group.index.is_some())
            .map_or(0, |group| group.jobs.len())
    }

    /// Removes and returns the reads that have waited too long for this server to catch up, if
    /// another server can answer them. A batch that was split to fit into this server's reply is
    /// kept.
    pub(super) fn take_lagging(&mut self, now: Duration, applied: Index) -> Jobs {
        let is_behind = |group: &Group| {
            group.index.is_some_and(|index| index > applied)
                && group.asked_at + CATCH_UP_WITHIN <= now
        };
        self.take_from(is_behind, |job| !job.is_about_this_server() && !job.batch.has_deferred())
    }

    pub(super) fn take_if(&mut self, matches: impl Fn(&Job) -> bool) -> Jobs {
        let mut taken = self.held.take_if(&matches);
        taken.append(&mut self.take_from(|_| true, matches));
        taken
    }

    fn take_from(
        &mut self,
        is_chosen: impl Fn(&Group) -> bool,
        matches: impl Fn(&Job) -> bool,
    ) -> Jobs {
        let mut taken = Jobs::new();
        for group in self.groups.iter_mut().filter(|group| is_chosen(group)) {
            take_matching(&mut group.jobs, &matches, &mut taken);
        }
        self.groups.retain(|group| !group.jobs.is_empty());
        taken
    }

    /// Returns whether no read is waiting or running.
    pub(super) fn is_idle(&self) -> bool {
        self.groups.is_empty()
            && self.held.is_empty()
            && self.lists.is_idle()
            && !self.long.is_running()
    }

    /// Returns the number of waiting groups.
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    /// Updates the keystore's time once per turn, because replies may contain an item's remaining
    /// lifetime in milliseconds.
    #[inline]
    pub(super) fn refresh_time(&mut self, now: Now, local: &mut LocalState) {
        if std::mem::replace(&mut self.timed_at, now.mono_us) != now.mono_us {
            let (clock, context) = local.clock();
            let time_ms = clock.estimate_ms(now, context);
            local.keystore.set_estimated_time(time_ms);
        }
    }
}

// This server's part in reads for which a load balancer checks the leadership itself. The load
// balancer names a *mandate*, the leader's term and voters, and asks servers whether it still
// holds. `common/cluster/src/forward/mandate.rs` explains why these rules make such reads
// linearizable.

/// Checks mandates against the core's state, and tracks the load balancers' questions about them.
#[derive(Default)]
pub(crate) struct Mandates {
    /// The membership that was last compared, with its digest if all its records can be decoded.
    known: Option<(Arc<Membership>, Option<u64>)>,
    /// The questions to this leader that wait for a heartbeat round, keyed by read request ID.
    asked: BTreeMap<u64, ForwardId>,
    /// The questions whose confirmations are ready to send.
    pub(crate) confirmed: Vec<ForwardId>,
}

impl Mandates {
    /// Returns the read index for reads under `mandate`, if it is this leader's mandate.
    fn read_index(&mut self, node: &Node, mandate: Mandate) -> Option<Index> {
        node.unconfirmed_read_index().filter(|_| self.holds(node, mandate))
    }

    /// Returns whether this follower can confirm `mandate`.
    fn follower_can_confirm(&mut self, node: &Node, mandate: Mandate) -> bool {
        node.leader().is_some() && self.holds(node, mandate)
    }

    /// Returns whether `mandate` names this server's term and voters, and this server is a voter.
    fn holds(&mut self, node: &Node, mandate: Mandate) -> bool {
        node.term() == mandate.term && self.voters_digest(node) == Some(mandate.voters)
    }

    /// Returns the digest of the voters, if this server is one of them.
    fn voters_digest(&mut self, node: &Node) -> Option<u64> {
        let membership = node.membership();
        self.known.take_if(|(known, _)| !std::ptr::eq(&**known, membership));
        let (_, digest) = self.known.get_or_insert_with(|| {
            let records = records(membership);
            let is_complete = records.len() == membership.members.len();
            (node.shared_membership(), is_complete.then(|| Mandate::voter_digest(&records)))
        });
        digest.filter(|_| membership.is_voter(node.id()))
    }
}

/// Runs long reads on a thread, one at a time. Further long reads wait in arrival order.
#[derive(Default)]
pub(crate) struct LongReads {
    /// The number of the running task, and its batch unless that was aborted.
    running: Option<(u64, Option<Box<Job>>)>,
    waiting: Jobs,
}

impl LongReads {
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether `ran` is the result of the running read.
    pub(crate) fn awaits(&self, ran: &TaskResult) -> bool {
        self.running.as_ref().is_some_and(|(number, _)| *number == ran.number)
    }

    /// Starts the transaction at the cursor of a confirmed batch on the committed state, or queues
    /// it if another is running.
    pub(crate) fn begin(&mut self, local: &mut LocalState, executor: &mut Executor, job: Box<Job>) {
        if self.is_running() {
            return self.waiting.push_back(job);
        }
        local.keystore.rewind();
        let task = executor.task(local, &job, job.cursor, local.keystore.now_stamp());
        self.running = Some((task.number, Some(job)));
        executor.spawn(task);
    }

    /// Answers the running read. The queued batches move to `deferred` to be rechecked like other
    /// confirmed reads, because their items may have expired in the meantime.
    pub(crate) fn finish(&mut self, reply: Replies, deferred: &mut Jobs) -> Step {
        deferred.append(&mut self.waiting);
        let Some((_, Some(mut job))) = self.running.take() else { return Step::Done };
        job.answer_encoded(reply);
        if !job.remaining().is_empty() {
            return Step::Route(job);
        }
        job.finish();
        Step::Done
    }

    /// Moves the matching batches to `taken`.
    pub(crate) fn take_if(&mut self, matches: impl Fn(&Job) -> bool, taken: &mut Jobs) {
        taken.extend(self.running.as_mut().and_then(|(_, job)| job.take_if(|job| matches(job))));
        take_matching(&mut self.waiting, matches, taken);
    }
}
