//! Hands leadership over (dissertation, section 3.10).

use super::candidate::Call;
use crate::interface::error::TransferError;
use crate::interface::message::Message;
use crate::interface::types::{NodeId, Payload, Time};
use crate::node::{Node, Role};

/// A transfer that works takes milliseconds. Clients wait while it fails, so it never takes longer
/// than this, whatever the election timeout.
const LONGEST_TRANSFER_US: Time = 500_000;

/// A transfer under way.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// From then on, proposals are accepted again if this replica still leads.
    pub(crate) deadline: Time,
    /// Whether the target was told to campaign since the last heartbeat.
    pub(crate) told: bool,
}

impl<P: Payload> Node<P> {
    /// Hands leadership to `to`, or to the voter that is furthest along. The leader brings the
    /// target up to date and then tells it to campaign. Meanwhile it refuses proposals. If no new
    /// leader has appeared after one election timeout, or half a second, it accepts them again.
    ///
    /// # Errors
    /// When this replica does not lead, or no voter can take over.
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
        let longest = self.config.election_timeout_max_us.min(LONGEST_TRANSFER_US);
        let deadline = self.now.saturating_add(longest);
        if let Role::Leader(leader) = &mut self.role {
            leader.transfer = Some(Transfer { to, deadline, told: false });
            leader.peers.iter_mut().for_each(|peer| peer.deferred_until = 0);
        }
        Ok(())
    }

    /// The voter that is furthest along, among those that were heard lately.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else { return None };
        let recent = self.shortest_timeout();
        let heard = |at: Time| self.now.saturating_sub(at) <= recent;
        let voters = leader.peers.iter().filter(|peer| peer.voter && heard(peer.last_contact));
        voters.max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }

    /// Whether the target of a transfer has all entries, and must be told to campaign. They must be
    /// committed, too: as a follower with a stuck disk, this replica could not answer their clients.
    pub(crate) fn transfer_due(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.transfer.as_ref().is_some_and(|transfer| {
            let mut peers = leader.peers.iter();
            let complete = |index| index == self.log.last().index;
            !transfer.told
                && self.has_committed_own_term()
                && complete(self.commit)
                && peers.any(|peer| peer.id == transfer.to && complete(peer.matched))
        })
    }

    /// Tells the target of a transfer to campaign once it has all entries. This is repeated with
    /// each heartbeat, since the message may be lost.
    pub(crate) fn tell_successor(&mut self) {
        if !self.transfer_due() {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        transfer.told = true;
        leader.gave_up_lease = true;
        self.out.say(&self.ballot, transfer.to, Message::TimeoutNow);
    }

    /// The leader wants this replica to take over.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) {
        if self.leader != Some(from) || !matches!(self.role, Role::Follower(_)) {
            self.out.reject(from, "is not the leader and cannot hand leadership over");
        } else if self.may_campaign() {
            self.start_election(Call::Leader);
        }
    }
}
