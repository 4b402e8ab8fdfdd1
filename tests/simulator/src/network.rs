//! Simulates the network between hosts, deciding which hosts can reach each other and when messages
//! arrive.

use crate::faults::{Fault, FaultSet};
use crate::plan::{MAX_HOSTS, MAX_LBS, NetworkPlan};
use crate::queue::Micros;
use crate::rng::Rng;

/// The lanes of a link. Each keeps its own order, as on a real link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lane {
    /// Votes, heartbeats, acknowledgements.
    Urgent,
    /// Appends and snapshots.
    Bulk,
    /// Forwarded requests and their replies. While the link exists, the transport neither loses nor
    /// duplicates them.
    Request,
    /// Orders that servers relay, and the answers. They are as reliable as requests.
    Control,
}

impl Lane {
    /// The lane of a real link.
    pub(crate) fn of_link(self) -> transport::Lane {
        match self {
            Lane::Urgent => transport::Lane::Urgent,
            Lane::Bulk => transport::Lane::Bulk,
            Lane::Request => transport::Lane::Request,
            Lane::Control => transport::Lane::Control,
        }
    }

    /// Whether the transport repeats lost frames on this lane.
    fn is_safe(self) -> bool {
        matches!(self, Lane::Request | Lane::Control)
    }
}

/// Hosts and load balancers.
const MAX_NODES: usize = MAX_HOSTS + MAX_LBS;

/// The number of a load balancer in cuts. Lower numbers are hosts.
pub(crate) fn lb_node(lb: usize) -> usize {
    MAX_HOSTS + lb
}

/// Directed pairs of nodes that cannot communicate, from one fault.
#[derive(Clone, Default, Debug)]
pub(crate) struct Cut(pub(crate) Vec<(usize, usize)>);

pub(crate) struct Network {
    plan: NetworkPlan,
    /// The active faults of the plan; none at the end of a run.
    faults: FaultSet,
    /// How many cuts block `[from][to]`.
    cuts: [[u8; MAX_NODES]; MAX_NODES],
    last_arrival: [[[Micros; MAX_HOSTS]; MAX_HOSTS]; 4],
    rng: Rng,
}

impl Network {
    pub(crate) fn new(seed: u64, plan: NetworkPlan, faults: FaultSet) -> Self {
        Network {
            plan,
            faults,
            cuts: [[0; MAX_NODES]; MAX_NODES],
            last_arrival: [[[0; MAX_HOSTS]; MAX_HOSTS]; 4],
            rng: Rng::new(seed, 2),
        }
    }

    /// The arrival time of a frame that is sent now, on a path that is slower than usual by `late`.
    /// Two times if it is duplicated.
    pub(crate) fn send(
        &mut self,
        now: Micros,
        (from, to): (usize, usize),
        lane: Lane,
        late: Micros,
    ) -> [Option<Micros>; 2] {
        // These are always drawn, so that switching a fault off does not change the others.
        let [loss, duplicate, delay] = [(); 3].map(|()| self.rng.below(1000));
        let jitter = self.rng.around(self.plan.jitter);
        let extra = self.rng.below(self.plan.delay);
        if self.is_cut(from, to) {
            return [None, None];
        }
        let lost = self.faults.has(Fault::Loss) && loss < self.plan.loss_permille;
        if lost && !lane.is_safe() {
            return [None, None];
        }
        let mut at = now + self.plan.latency + jitter + late;
        let is_late = self.faults.has(Fault::Delay) && delay < self.plan.delay_permille;
        if is_late && !lane.is_safe() {
            // This does not count as the last arrival, so the others do not wait for it.
            return [Some(at + extra), None];
        }
        if lost {
            at += 4 * self.plan.latency;
        }
        if !self.faults.has(Fault::Reorder) || lane.is_safe() {
            let last = &mut self.last_arrival[lane as usize][from][to];
            at = at.max(*last + 1);
            *last = at;
        }
        let twice = self.faults.has(Fault::Duplicate)
            && duplicate < self.plan.duplicate_permille
            && !lane.is_safe();
        [Some(at), twice.then_some(at + extra)]
    }

    /// The latency between a host and a client or load balancer.
    pub(crate) fn client_latency(&mut self) -> Micros {
        self.plan.latency + self.rng.around(self.plan.jitter)
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts[from][to] > 0
    }

    pub(crate) fn cut(&mut self, cut: &Cut) {
        for &(from, to) in &cut.0 {
            self.cuts[from][to] += 1;
        }
    }

    pub(crate) fn mend(&mut self, cut: &Cut) {
        for &(from, to) in &cut.0 {
            self.cuts[from][to] = self.cuts[from][to].saturating_sub(1);
        }
    }

    /// Changes the behaviour of the network from now on.
    pub(crate) fn change(&mut self, plan: NetworkPlan, faults: FaultSet) {
        self.plan = plan;
        self.faults = faults;
    }

    /// Removes all cuts and faults.
    pub(crate) fn heal(&mut self) {
        self.cuts = [[0; MAX_NODES]; MAX_NODES];
        self.faults = FaultSet::NONE;
    }
}

impl Cut {
    /// Separates `a` and `b`, in both directions or only from `a` to `b`.
    pub(crate) fn between(a: &[usize], b: &[usize], both_ways: bool) -> Self {
        let mut pairs = Vec::new();
        for &from in a {
            for &to in b {
                pairs.push((from, to));
                if both_ways {
                    pairs.push((to, from));
                }
            }
        }
        Cut(pairs)
    }
}
