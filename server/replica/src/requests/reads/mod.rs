//! Reads that wait for their read index. The core confirms one index for all reads of a turn. Once
//! this server has applied up to it, its data are current enough to answer them.
//!
//! Reads under a mandate have their index at once, as their load balancer confirms it.

pub(super) mod answer;
pub(super) mod expiry;
mod lists;
mod long;
mod mandates;
mod overtaking;
mod recalled;
pub(super) mod saves;

use std::collections::VecDeque;
use std::time::Duration;

use cluster::forward::Mandate;
use raft::{Index, Time};

use super::job::{ForwardId, Job, Jobs, Step, take_matching};
use super::local::{LocalState, Node, Now};
use lists::Lists;
use long::LongReads;
use mandates::Mandates;
use overtaking::Unapplied;
use recalled::Recalled;

/// A follower that is still behind its read index after this time leaves the reads to the leader.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(250);

/// The request of a group under a mandate. Those to the core count from 1.
const NO_REQUEST: u64 = 0;

/// Batches without writes, in groups that share a read index.
#[derive(Default)]
pub(super) struct Reads {
    /// The reads of this turn.
    arrived: Jobs,
    /// Groups in the order of their requests to the core. Those under a mandate have made none, and
    /// stand before all that wait for a round.
    groups: VecDeque<Group>,
    last_request: u64,
    pub(super) mandates: Mandates,
    /// Reads that are answered in pieces.
    pub(super) lists: Lists,
    pub(super) long: LongReads,
    pub(super) recalled: Recalled,
    /// When the keystore was last told the time for reads.
    timed_at: Time,
}

struct Group {
    request: u64,
    asked_at: Duration,
    /// The read index, once the core has confirmed it. The group is served when this index is
    /// applied.
    index: Option<Index>,
    /// Whether its reads had their chance to overtake a mass expiry.
    is_sifted: bool,
    jobs: Jobs,
}

impl Reads {
    /// Adds a batch to the group of this turn.
    pub(super) fn push(&mut self, job: Box<Job>) {
        self.arrived.push_back(job);
    }

    /// Adds a batch under a mandate, or gives it back if that is not this server's.
    pub(super) fn push_mandated(&mut self, now: Now, node: &Node, job: Box<Job>) -> Step {
        let index = job.mandate.and_then(|mandate| self.mandates.read_index(node, mandate));
        if index.is_none() {
            return Step::Retry(job);
        }
        let place = self.groups.iter().take_while(|group| group.index.is_some()).count();
        match self.groups.range_mut(..place).next_back() {
            Some(last) if last.index == index && !last.is_sifted => last.jobs.push_back(job),
            _ => {
                let asked_at = now.mono();
                let jobs = Jobs::from([job]);
                let group = Group { request: NO_REQUEST, asked_at, index, is_sifted: false, jobs };
                self.groups.insert(place, group);
            }
        }
        Step::Done
    }

    /// Takes a load balancer's question. A leader asks a majority before it confirms.
    pub(super) fn take_question(
        &mut self,
        now: Now,
        node: &mut Node,
        id: ForwardId,
        mandate: Mandate,
    ) {
        if !node.is_leader() {
            if self.mandates.follows(node, mandate) {
                self.mandates.confirmed.push(id);
            }
        } else if node.term() == mandate.term {
            self.last_request += 1;
            self.mandates.asked.insert(self.last_request, id);
            node.read(now.mono_us, self.last_request);
        }
    }

    /// Asks the core for a read index for all reads of this turn.
    pub(super) fn ask(&mut self, now: Now, node: &mut Node) {
        if !self.arrived.is_empty() {
            self.last_request += 1;
            let (request, jobs) = (self.last_request, std::mem::take(&mut self.arrived));
            self.groups.push_back(Group {
                request,
                asked_at: now.mono(),
                index: None,
                is_sifted: false,
                jobs,
            });
            node.read(now.mono_us, request);
        }
    }

    /// Notes the read index that the core has confirmed for `request`.
    pub(super) fn confirmed(&mut self, request: u64, index: Index) {
        if let Some(group) = self.groups.iter_mut().find(|group| group.request == request) {
            group.index = Some(index);
        } else if let Some(question) = self.mandates.asked.remove(&request) {
            self.mandates.confirmed.push(question);
        }
    }

    /// Takes the reads of a request that the core could not confirm.
    pub(super) fn failed(&mut self, request: u64) -> Jobs {
        self.mandates.asked.remove(&request);
        let place = self.groups.iter().position(|group| group.request == request);
        let group = place.and_then(|place| self.groups.remove(place));
        group.map_or(Jobs::new(), |group| group.jobs)
    }

    /// Takes the next group that can be answered when everything up to `applied` is applied.
    pub(super) fn take_confirmed(&mut self, applied: Index) -> Option<Jobs> {
        self.groups.front()?.index.filter(|index| *index <= applied)?;
        self.groups.pop_front().map(|group| group.jobs)
    }

    /// Takes the confirmed reads that the entries up to their index do not concern.
    #[cold]
    pub(super) fn take_overtaking(&mut self, local: &LocalState) -> Jobs {
        let mut taken = Jobs::new();
        let mut unapplied = None;
        for group in self.groups.iter_mut().filter(|group| !group.is_sifted) {
            let Some(index) = group.index else { continue };
            let unapplied = unapplied.get_or_insert_with(|| Unapplied::of(local));
            if index <= unapplied.through {
                group.is_sifted = true;
                take_matching(
                    &mut group.jobs,
                    |job| unapplied.spares(&local.keystore, job),
                    &mut taken,
                );
            }
        }
        self.groups.retain(|group| !group.jobs.is_empty());
        taken
    }

    /// The number of batches in the next group, if that is confirmed.
    pub(super) fn next_confirmed(&self) -> usize {
        self.groups
            .front()
            .filter(|group| group.index.is_some())
            .map_or(0, |group| group.jobs.len())
    }

    /// Takes out reads that have long waited for this server to catch up, if another server can answer
    /// them. A batch that was cut to fit into this server's answer stays.
    pub(super) fn take_behind(&mut self, now: Duration, applied: Index) -> Jobs {
        let is_behind = |group: &Group| {
            group.index.is_some_and(|index| index > applied)
                && group.asked_at + CATCH_UP_WITHIN <= now
        };
        self.take_from(is_behind, |job| !job.is_about_this_server() && !job.batch.has_rest())
    }

    pub(super) fn take_if(&mut self, matches: impl Fn(&Job) -> bool) -> Jobs {
        self.take_from(|_| true, matches)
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

    /// Whether nobody waits for a read.
    pub(super) fn is_idle(&self) -> bool {
        self.groups.is_empty() && self.lists.is_idle() && !self.long.is_running()
    }

    /// The number of waiting groups.
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    /// Tells the keystore the time, once per turn. Replies have the milliseconds that items have left.
    #[inline]
    pub(super) fn refresh_time(&mut self, now: Now, local: &mut LocalState) {
        if std::mem::replace(&mut self.timed_at, now.mono_us) != now.mono_us {
            let (clock, context) = local.clock();
            let time_ms = clock.estimate_ms(now, context);
            local.keystore.see_time(time_ms);
        }
    }
}
