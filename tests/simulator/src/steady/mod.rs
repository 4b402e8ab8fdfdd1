//! Checks that a load balancer keeps serving when only its own link to the leader is cut.
//!
//! If a load balancer can reach a follower of a leader that has held a majority for a while, it
//! must not reply "no leader" or "outcome unknown", even if it cannot reach the leader directly.

mod pauses;

use std::collections::BTreeMap;

use model::response::Refusal;
use raft::{NodeId, RoleKind};

use crate::answers::is_refusal;
use crate::faults::Fault;
use crate::host::DiskMode;
use crate::network::lb_node;
use crate::plan::MAX_LBS;
use crate::queue::Micros;
use crate::world::World;
use pauses::Pauses;

/// Conditions that have held for this time are steady. A cut link is given up after a second, and
/// then all must learn of it.
const STEADY_AFTER: Micros = 2_500_000;

/// The conditions for a load balancer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Conditions {
    leader: usize,
    term: u64,
    /// Whether it can reach the leader itself.
    reaches_leader: bool,
    life: u32,
}

/// The times since which the conditions hold.
#[derive(Default)]
pub(crate) struct Steady {
    lbs: [Option<(Conditions, Micros)>; MAX_LBS],
    /// Batches that must be answered if the conditions stay, with the time since which they hold.
    due: BTreeMap<u64, Micros>,
    pub(crate) pauses: Pauses,
}

impl Steady {
    /// Begins again after another fault.
    pub(crate) fn begin_anew(&mut self, now: Micros) {
        for (_, since) in self.lbs.iter_mut().flatten() {
            *since = now;
        }
    }

    /// Notes that nobody waits for the answer to a batch any more. Its client may send the writes
    /// again and forget their ids, so a late answer to the first sending can be anything.
    pub(crate) fn hung_up(&mut self, batch: u64) {
        self.due.remove(&batch);
    }
}

impl World {
    /// Notes changed conditions.
    pub(crate) fn mind_steadiness(&mut self) {
        for lb in 0..self.lbs.len() {
            self.mind_steadiness_of(lb);
        }
    }

    /// The time since which a load balancer has good conditions, if it has.
    fn mind_steadiness_of(&mut self, lb: usize) -> Option<Micros> {
        let conditions = self.conditions(lb);
        let known = &mut self.steady.lbs[lb];
        if known.map(|(known, _)| known) != conditions {
            *known = conditions.map(|conditions| (conditions, self.now));
        }
        known.map(|(_, since)| since)
    }

    fn conditions(&self, lb: usize) -> Option<Conditions> {
        let troubled = [Fault::Loss, Fault::Delay].iter().any(|fault| self.allowed.has(*fault));
        let serves = self.lbs[lb].port.as_ref().is_some_and(|port| port.stops.is_none());
        // A server with a slow disk may be too far behind for a read.
        let disks_are_fine = self.hosts.iter().all(|host| host.disk_mode == DiskMode::Fine);
        if !serves || troubled || !disks_are_fine {
            return None;
        }
        let leader = self.leader().filter(|leader| self.is_well(*leader))?;
        let driver = self.hosts[leader].driver()?;
        let id = driver.node().id();
        let term = driver.node().term();
        let membership = driver.node().membership();
        let follow: Vec<usize> = (0..self.hosts.len())
            .filter(|host| *host != leader && self.follows(*host, id, term))
            .filter(|host| self.reach_each_other(leader, *host))
            .collect();
        let votes =
            |host: &&usize| self.hosts[**host].disk.id.is_some_and(|id| membership.is_voter(id));
        // A follower that has yet to catch up, maybe by a snapshot, helps to commit nothing.
        let is_current = |host: &&usize| {
            self.hosts[**host]
                .driver()
                .is_some_and(|it| it.node().last_index() >= driver.node().commit())
        };
        let is_majority = 2 * (1 + follow.iter().filter(votes).filter(is_current).count())
            > membership.voters().count();
        let is_linked = |host: usize| {
            self.control.is_linked(host, lb) && self.reach_each_other(host, lb_node(lb))
        };
        let reaches_leader = is_linked(leader);
        let reaches = reaches_leader || follow.iter().any(|host| is_linked(*host));
        let life = self.lbs[lb].life;
        (is_majority && reaches).then_some(Conditions { leader, term, reaches_leader, life })
    }

    fn is_well(&self, host: usize) -> bool {
        let at = &self.hosts[host];
        let serves = at.process.as_ref().is_some_and(|process| !process.ports.closed);
        serves && !at.paused && at.disk_mode == DiskMode::Fine
    }

    fn follows(&self, host: usize, leader: NodeId, term: u64) -> bool {
        self.is_well(host)
            && self.hosts[host].driver().is_some_and(|driver| {
                let node = driver.node();
                node.role() == RoleKind::Follower
                    && node.membership().is_voter(node.id())
                    && (node.leader(), node.term()) == (Some(leader), term)
            })
    }

    fn reach_each_other(&self, one: usize, other: usize) -> bool {
        !self.network.is_cut(one, other) && !self.network.is_cut(other, one)
    }

    /// Notes that a load balancer must answer this batch.
    pub(crate) fn expect_answer(&mut self, lb: usize, batch: u64) {
        // Some repeated requests must be refused: see `replica::requests`, "What is certain".
        // So must a first sending whose client has hung up before it arrives, and has repeated it.
        if self.clients.ids(batch).is_retry || self.clients.is_given_up(batch) {
            return;
        }
        if let Some(since) = self.mind_steadiness_of(lb)
            && self.now >= since + STEADY_AFTER
        {
            self.steady.due.insert(batch, since);
        }
    }

    /// Checks the answer of a load balancer.
    pub(crate) fn check_steady_answer(&mut self, lb: usize, batch: u64, answer: &[u8]) {
        let Some(since) = self.steady.due.remove(&batch) else { return };
        if self.mind_steadiness_of(lb) != Some(since) {
            return;
        }
        let lines = || answer.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        let refusals = [Refusal::NoLeader, Refusal::OutcomeUnknown];
        if let Some(why) = refusals.into_iter().find(|why| lines().any(|it| is_refusal(it, *why))) {
            let conditions = self.steady.lbs[lb];
            let what = format!("lb-{} says of batch {batch} {why:?}, under {conditions:?}", lb + 1);
            self.fail("load balancers serve while their servers do", what);
        }
    }
}
