//! Leases: a leader that a majority has heard lately serves reads without asking anyone.
//!
//! ```text
//! old leader  heartbeat ----------- reads without a round -----| 160 ms
//! a voter              hears it --- votes for another: "a lease may run for 120 ms more"
//! new leader                              elected --- commits nothing ---| 200 ms after the voter
//! ```
//!
//! **Nobody else commits during a lease.** Suppose that a majority has answered a heartbeat. Every
//! later leader needs the vote of one of these replicas. That replica says how long the lease may
//! still run, and the new leader commits nothing before. So until then, no write is acknowledged
//! that the old leader does not know.
//!
//! Elections are as quick as without leases, and hints and transfers work as usual, because only
//! commits wait. After the usual election timeout the lease is over, and nothing waits at all.
//!
//! | what happens | why reads stay correct |
//! | --- | --- |
//! | an answer takes long | the lease counts from the moment when the heartbeat left |
//! | a voter restarts, and forgets whom it has heard | it speaks of a lease until `lease_us` after its start |
//! | the leader hands over | it has no lease from then on, so its successor need not wait |
//! | replicas have different settings | only the leader's `lease_reads` matters; all others obey |
//! | the leader turns leases on | only heartbeats from then on count |
//! | the membership changes | one change at a time: majorities overlap, as for elections |
//!
//! **Clocks.** This is the only feature whose correctness depends on them. They need not agree on
//! the time, but on how long `lease_us` is: see [`LEASE_PERMILLE`]. And the leader's clock must run
//! on while the leader stands still.

use crate::election::candidate::Call;
use crate::interface::types::{Payload, Time};
use crate::node::{Node, Role};

/// A lease lasts for this part of `lease_us`, in thousandths. That is enough if all clocks run at
/// 90 to 110 % of the true rate. Linux lets no time service change the rate by more (`adjtimex`).
const LEASE_PERMILLE: u64 = 800;

impl<P: Payload> Node<P> {
    /// Changes [`Config::lease_reads`](crate::Config::lease_reads).
    pub fn set_lease_reads(&mut self, lease_reads: bool) {
        if !self.config.lease_reads {
            self.unleased_until = lease_reads.then_some(self.now);
        }
        self.config.lease_reads = lease_reads;
    }

    /// Whether this leader's heartbeats ask for a lease.
    pub fn uses_leases(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.config.lease_reads && !leader.gave_up_lease
    }

    /// Whether no other leader can have committed anything yet.
    pub(crate) fn has_lease(&mut self) -> bool {
        if !self.uses_leases() {
            return false;
        }
        let length = self.config.lease_us / 1000 * LEASE_PERMILLE;
        let own = self.own_vote(Time::MAX);
        // Only the echo of a heartbeat that has asked for a lease promises one.
        let unleased = self.unleased_until;
        let granted = |heard: Option<Time>| heard.filter(|heard| Some(*heard) > unleased);
        let Role::Leader(leader) = &mut self.role else { return false };
        let ends = leader.majority(own, |peer| {
            granted(peer.alive_at).map_or(0, |heard| heard.saturating_add(length))
        });
        ends.is_some_and(|end| self.now < end)
    }

    /// The time before which this winner of an election must not commit anything.
    pub(crate) fn end_of_leases(&self) -> Option<Time> {
        let Role::Candidate(candidate) = &self.role else { return None };
        let end = candidate.leased_until.max(self.leased_until);
        (candidate.call != Call::Leader && end > self.now).then_some(end)
    }
}
