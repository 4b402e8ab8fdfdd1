//! Tracks the memberships in the log and applies membership changes.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::interface::error::ChangeError;
use crate::interface::types::{Change, Index, MAX_DISMISSED, Member, Membership, NodeId, Suffrage};

/// The memberships in the log, starting with that of the newest checkpoint. The last one takes
/// effect as soon as it is appended, whether or not it is committed (dissertation, section 4.1). If
/// it is truncated, the previous one takes effect again.
#[derive(Clone, Debug)]
pub(crate) struct Memberships(Vec<(Index, Arc<Membership>)>);

impl Memberships {
    pub(crate) fn new(index: Index, membership: Membership) -> Self {
        let mut all = Vec::with_capacity(2);
        all.push((index, Arc::new(membership)));
        Memberships(all)
    }

    pub(crate) fn push(&mut self, index: Index, membership: Membership) {
        self.0.push((index, Arc::new(membership)));
    }

    pub(crate) fn current(&self) -> &Membership {
        &self.0[self.0.len() - 1].1
    }

    /// Returns a shared handle to the current membership.
    pub(crate) fn shared(&self) -> Arc<Membership> {
        Arc::clone(&self.0[self.0.len() - 1].1)
    }

    /// Returns the index of the entry that holds the current membership.
    pub(crate) fn index(&self) -> Index {
        self.0[self.0.len() - 1].0
    }

    /// Returns the membership in effect at `index`.
    pub(crate) fn at(&self, index: Index) -> Option<&Membership> {
        self.0.iter().rev().find(|(at, _)| *at <= index).map(|(_, membership)| &**membership)
    }

    /// Returns whether `id` is a voter in the committed membership or in any later one. A server
    /// whose removal is not committed yet may still be needed as leader, because it may have the
    /// only sufficiently long log (dissertation, section 4.2.2 and figure 4.6).
    pub(crate) fn may_be_voter(&self, id: NodeId, commit: Index) -> bool {
        // Search from the newest membership back to the latest committed one, inclusive.
        let mut passed_committed = false;
        let mut possible = self.0.iter().rev();
        possible.any(|(index, membership)| {
            let is_relevant = !passed_committed;
            passed_committed |= *index <= commit;
            is_relevant && membership.is_voter(id)
        })
    }

    /// Returns the number of uncommitted memberships.
    #[cfg(any(test, feature = "invariants"))]
    pub(crate) fn uncommitted(&self, commit: Index) -> usize {
        self.0.iter().skip(1).filter(|(at, _)| *at > commit).count()
    }

    /// Removes the memberships at or after index `from`, following a log truncation. Returns
    /// whether the current membership changed.
    pub(crate) fn truncate(&mut self, from: Index) -> bool {
        let before = self.0.len();
        while self.0.len() > 1 && self.index() >= from {
            self.0.pop();
        }
        self.0.len() < before
    }

    /// Drops the memberships that were superseded at or before `index`.
    pub(crate) fn forget_before(&mut self, index: Index) {
        let keep_from = self.0.partition_point(|(at, _)| *at <= index).saturating_sub(1);
        self.0.drain(..keep_from);
    }
}

impl Membership {
    /// Returns the membership that results from applying `change`.
    pub(crate) fn with_change(&self, change: Change) -> Result<Membership, ChangeError> {
        let mut next = self.clone();
        match change {
            Change::AddLearner { info } => {
                let member = Member { suffrage: Suffrage::Learner, info };
                next.members.insert(NodeId(next.next_id), member);
                next.next_id += 1;
            }
            Change::Promote(id) => {
                let member = next.members.get_mut(&id).ok_or(ChangeError::Unknown(id))?;
                if member.suffrage == Suffrage::Voter {
                    return Err(ChangeError::AlreadyVoter(id));
                }
                member.suffrage = Suffrage::Voter;
            }
            Change::Assign { id, member } => {
                next.members.insert(id, member).ok_or(ChangeError::Unknown(id))?;
                next.voters().next().ok_or(ChangeError::LastVoter(id))?;
                // A demotion uses up an id, so that the same membership never occurs twice.
                next.next_id += u64::from(self.is_voter(id) && !next.is_voter(id));
            }
            Change::Remove(id) => next.drop_member(id)?,
            Change::Dismiss { id, info } => {
                next.drop_member(id)?;
                next.dismissed.insert(id, info);
                while next.dismissed.len() > MAX_DISMISSED {
                    next.dismissed.pop_first();
                }
            }
            Change::Update { id, info } => {
                let member = next.members.get_mut(&id).ok_or(ChangeError::Unknown(id))?;
                member.info = info;
            }
        }
        Ok(next)
    }

    fn drop_member(&mut self, id: NodeId) -> Result<(), ChangeError> {
        self.members.remove(&id).ok_or(ChangeError::Unknown(id))?;
        match self.voters().next() {
            Some(_) => Ok(()),
            None => Err(ChangeError::LastVoter(id)),
        }
    }

    /// Returns whether this membership is well-formed. Used to validate memberships received from
    /// peers.
    pub(crate) fn is_valid(&self) -> bool {
        self.voters().next().is_some()
            && self.members.keys().next().is_some_and(|id| id.0 > 0)
            && self.members.keys().next_back().is_some_and(|id| id.0 < self.next_id)
            && self.next_id < u64::MAX / 2
            && self.dismissed.len() <= MAX_DISMISSED
            && self.dismissed.keys().all(|id| id.0 < self.next_id && !self.members.contains_key(id))
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.voters().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assign_keeps_the_last_voter_and_never_repeats_a_membership() {
        let info = || Arc::<[u8]>::from([]);
        let assign = |id, suffrage| Change::Assign {
            id: NodeId(id),
            member: Member { suffrage, info: info() },
        };
        let two = Membership::from_voters([1, 2].map(|id| (NodeId(id), info())));
        let one = two.with_change(assign(2, Suffrage::Learner)).unwrap();
        assert!(one.voters().eq([NodeId(1)]));
        assert_eq!(
            one.with_change(assign(1, Suffrage::Learner)),
            Err(ChangeError::LastVoter(NodeId(1)))
        );
        assert_eq!(
            one.with_change(assign(3, Suffrage::Voter)),
            Err(ChangeError::Unknown(NodeId(3)))
        );
        let again = one.with_change(assign(2, Suffrage::Voter)).unwrap();
        assert_eq!(again.members, two.members);
        assert_ne!(again, two);
    }
}
