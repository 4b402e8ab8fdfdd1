//! Tracks whether a load balancer has been without a leader for longer than a failover takes.
//!
//! The load balancer cannot tell whether the servers are down or only unreachable from its own
//! host. In the second case its clients could be served elsewhere, but they only look for another
//! node once their connections close (see `handler/redis/outage.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::introspection::counters::Counters;

/// Whether a load balancer can reach a leader and, if not, whether its clients have an alternative.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reachability {
    /// A leader is reachable, or has been unreachable so briefly that clients should stay.
    Leader,
    /// No leader is reachable, and it is unknown whether clients can find another load balancer.
    Nothing,
    /// No leader is reachable, but clients can find other load balancers, which may reach one.
    OthersMay,
}

/// Publishes a port's [`Reachability`] to its connections. Clones share the same state.
#[derive(Clone, Default, Debug)]
pub struct Isolation(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    /// The number of transitions between having a leader and having none. Odd while there is no
    /// leader.
    changes: AtomicU64,
    has_others: AtomicBool,
    is_outage: AtomicBool,
}

impl Isolation {
    /// Sets the reach and returns whether it changed. A change wakes the connections of the port
    /// that owns `counters`. Only one task may call this method.
    pub fn set(&self, reach: Reachability, counters: &Counters) -> bool {
        let before = self.reach();
        if before == reach {
            return false;
        }
        self.0.has_others.store(reach == Reachability::OthersMay, Ordering::Relaxed);
        let is_change = before == Reachability::Leader || reach == Reachability::Leader;
        self.0.changes.fetch_add(is_change.into(), Ordering::Release);
        counters.wake_connections();
        true
    }

    #[inline]
    pub(crate) fn reach(&self) -> Reachability {
        match self.period() {
            None => Reachability::Leader,
            Some(_) if self.0.has_others.load(Ordering::Relaxed) => Reachability::OthersMay,
            Some(_) => Reachability::Nothing,
        }
    }

    /// Returns whether blocking commands have detected an outage. This becomes true when one has
    /// waited longer than a failover takes without a reply, and false when a later one hears from a
    /// leader.
    pub(crate) fn is_outage(&self) -> bool {
        self.0.is_outage.load(Ordering::Relaxed)
    }

    pub(crate) fn set_outage(&self, is_outage: bool) {
        self.0.is_outage.store(is_outage, Ordering::Relaxed);
    }

    /// Returns a number that identifies the current leaderless period, or `None` while there is a
    /// leader.
    #[inline]
    pub(crate) fn period(&self) -> Option<u64> {
        Some(self.0.changes.load(Ordering::Acquire)).filter(|changes| changes % 2 == 1)
    }
}
