//! Detects that the leader's process has exited.
//!
//! Over UDP, a killed process is indistinguishable from a slow one. Each follower therefore keeps
//! an idle TCP connection to the leader's client address, which the kernel closes as soon as the
//! process exits for any reason. A network device may also close the connection, so the follower
//! immediately dials again:
//!
//! | Result of the new dial | Conclusion |
//! | --- | --- |
//! | connection refused | the host is up but nothing is listening, so the leader's process is gone |
//! | anything else | none; the election timeout decides |
//!
//! If the address is unreachable, there is no watch, and only the election timeout applies.

use std::time::Duration;

use raft::{NodeId, Term};

use crate::control::{Leader, Links};
use crate::requests::{Driver, Forwarder, Now};

/// The timeout of a dial. A dial that times out proves nothing about the leader.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that lasted this long counts as a working watch. A shorter connection has one of
/// three causes. The leader refused it, a network device cut it, or the leader's process is exiting
/// and has not closed its listener yet.
pub const STEADY_AFTER: Duration = Duration::from_millis(500);

/// The number of consecutive short connections that are redialed quickly, with a delay that doubles
/// from 1 ms to 64 ms. An exiting process closes its listener within that time.
pub const QUICK_DIALS: u32 = 7;

/// The initial delay before redialing when no watch could be established. It doubles each time.
pub const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(15);

/// The outcome of a dial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DialOutcome {
    /// The connection was established, and closed after this time.
    Closed(Duration),
    /// Nothing listens at the address.
    Refused,
    /// The connection was reset: the listener closed while the connection was in its backlog.
    Reset,
    /// Another error occurred, or there was no response within [`DIAL_TIMEOUT`].
    Failed,
}

/// The state of a follower's watch on one leader. The caller starts the watch by dialing.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// Whether the address was reached, and nothing has failed since.
    has_reached: bool,
    /// The number of consecutive short connections.
    short_connections: u32,
    /// The most recent long backoff delay.
    pause: Duration,
}

impl Watch {
    /// Records the outcome of a dial and returns the delay before the next one, or `None` if the
    /// leader's process is gone.
    pub fn next_delay(&mut self, dialled: DialOutcome) -> Option<Duration> {
        let may_hurry = self.short_connections < QUICK_DIALS;
        match dialled {
            // A refusal proves an exit only if the address was reachable before.
            DialOutcome::Refused if self.has_reached => return None,
            DialOutcome::Closed(lasted) if lasted >= STEADY_AFTER => {
                *self = Watch { has_reached: true, ..Watch::default() };
                return Some(Duration::ZERO);
            }
            DialOutcome::Closed(_) | DialOutcome::Reset if may_hurry => {
                self.has_reached |= dialled != DialOutcome::Reset;
                self.short_connections += 1;
                return Some(Duration::from_millis(1 << (self.short_connections - 1)));
            }
            DialOutcome::Closed(_) => self.has_reached = true,
            DialOutcome::Refused | DialOutcome::Reset | DialOutcome::Failed => {
                self.has_reached = false;
            }
        }
        self.pause = (2 * self.pause).clamp(MIN_BACKOFF, MAX_BACKOFF);
        Some(self.pause)
    }
}

/// Returns the leader to watch, or `None` unless another server leads and its client address is not
/// a wildcard.
pub(crate) fn leader_to_watch(driver: &Driver) -> Option<Leader> {
    let id = driver.local.other_leader()?;
    let client = driver.roster().member_info(id)?.client;
    let is_specific = !client.ip().is_unspecified();
    is_specific.then_some(Leader { id, term: driver.node().term(), client })
}

/// Tells Raft that the process of the leader of `term` has exited, and closes the link to it.
pub(crate) fn leader_gone(
    now: Now,
    leader: NodeId,
    term: Term,
    driver: &mut Driver,
    devices: &mut impl Links,
) {
    if !driver.node_mut().leader_gone(now.mono_us, leader, term) {
        return;
    }
    tracing::warn!(leader = leader.0, term, "the leader's process is gone");
    // Requests sent over this link will never get a reply, and its queued messages predate the
    // exit. A process that replaces the old one gets a new link.
    let why = "the process at the other end is gone";
    if devices.close_link(Forwarder::Peer(leader), why) {
        driver.handle_link_lost(now, leader);
    }
}
