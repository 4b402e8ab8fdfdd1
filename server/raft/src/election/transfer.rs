//! Leadership transfer (dissertation, section 3.10).

use super::candidate::ElectionCause;
use crate::interface::error::TransferError;
use crate::interface::message::Message;
use crate::interface::types::{NodeId, Payload, Time};
use crate::node::{Node, Role};

/// The maximum duration of a transfer, regardless of the election timeout. A successful transfer
/// takes milliseconds, and clients are blocked until a failing one is abandoned.
const MAX_TRANSFER_US: Time = 500_000;

/// A leadership transfer in progress.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// The time at which the transfer is abandoned and proposals are accepted again.
    pub(crate) deadline: Time,
    /// Whether `TimeoutNow` has been sent to the target since the last heartbeat.
    pub(crate) timeout_now_sent: bool,
}

impl<P: Payload> Node<P> {
    /// Transfers leadership to `to`, or to the most up-to-date voter if `to` is `None`.
    ///
    /// The leader brings the target up to date and then tells it to campaign. Proposals are refused
    /// during the transfer. If no new leader appears within the maximum election timeout or half a
    /// second, whichever is shorter, proposals are accepted again.
    ///
    /// # Errors
    /// Fails if this replica is not the leader, another transfer is in progress, or no voter can
    /// take over.
    pub fn transfer(&mut self, now: Time, to: Option<NodeId>) -> Result<(), TransferError> {
        self.advance(now);
        let Role::Leader(leader) = &self.role else {
            return Err(TransferError::NotLeader { leader: self.leader });
        };
        if let Some(transfer) = &leader.transfer {
            return Err(TransferError::InProgress { to: transfer.to });
        }
        let to = match to {
            Some(to) if to == self.config.id => return Ok(()),
            Some(to) if !self.memberships.current().is_voter(to) => {
                return Err(TransferError::NotVoter(to));
            }
            Some(to) => to,
            None => self.best_successor().ok_or(TransferError::NoCandidate)?,
        };
        let longest = self.config.election_timeout_max_us.min(MAX_TRANSFER_US);
        let deadline = self.now.saturating_add(longest);
        if let Role::Leader(leader) = &mut self.role {
            leader.transfer = Some(Transfer { to, deadline, timeout_now_sent: false });
            leader.peers.iter_mut().for_each(|peer| peer.deferred_until = 0);
        }
        Ok(())
    }

    /// Returns the most up-to-date voter among those that replied recently.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        let recent = self.min_election_timeout();
        let heard = |at: Time| self.now.saturating_sub(at) <= recent;
        let voters = leader.peers.iter().filter(|peer| peer.voter && heard(peer.last_contact));
        voters.max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }

    /// Returns whether the transfer target has the whole log and should now be told to campaign.
    ///
    /// The log must also be fully committed. After the transfer, this replica is a follower, which
    /// applies entries only once they are on its own disk. If that disk is stalled, it could not
    /// reply to the clients that still wait for entries.
    pub(crate) fn transfer_due(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.transfer.as_ref().is_some_and(|transfer| {
            let mut peers = leader.peers.iter();
            let complete = |index| index == self.log.last().index;
            !transfer.timeout_now_sent
                && self.has_committed_own_term()
                && complete(self.commit)
                && peers.any(|peer| peer.id == transfer.to && complete(peer.matched))
        })
    }

    /// Sends `TimeoutNow` to the transfer target once it has the whole log. The message may be
    /// lost, so it is resent after each heartbeat.
    pub(crate) fn send_timeout_now(&mut self) {
        if !self.transfer_due() {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        transfer.timeout_now_sent = true;
        leader.gave_up_lease = true;
        self.out.send_when_durable(&self.ballot, transfer.to, Message::TimeoutNow);
    }

    /// Handles the leader's request that this replica start an election immediately.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) {
        if self.leader != Some(from) || !matches!(self.role, Role::Follower(_)) {
            self.out.reject(from, "is not the leader and cannot hand leadership over");
        } else if self.may_campaign() {
            self.start_election(ElectionCause::Transfer);
        }
    }
}
