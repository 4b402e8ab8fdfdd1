//! Checks that no repair of the membership lowers fault tolerance.
//!
//! - Unless `dead-after` is set, a leader removes one of three voters only to replace it with its
//!   successor.
//! - A server that has lost its disk does not become a voter alongside its former identity, even if
//!   it returns at a new address.

use std::collections::BTreeSet;

use model::settings::{DEAD_AFTER, Options};
use raft::{MAX_DISMISSED, Membership, NodeId};
use replica::control::membership::decode_raft_info;

use crate::faults::Fault;
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::world::World;

/// The removals that operators have allowed, beyond those that the membership records.
#[derive(Default)]
pub(crate) struct Repairs {
    is_dead_after_given: bool,
    /// The leaders that were told to remove themselves.
    pub(crate) leaving: BTreeSet<NodeId>,
}

impl Repairs {
    /// Checks a committed change of the membership.
    pub(crate) fn check(&self, before: &Membership, after: &Membership) -> Result<(), Violation> {
        let fail = |what| Err(Violation::new("no repair lowers fault tolerance", what));
        let name = |id| Some(decode_raft_info(&before.members.get(&id)?.info)?.name);
        let succeeds = |new: NodeId, old: NodeId| new > old && name(new) == name(old);
        let voters = before.voters().count();
        if let Some(new) = after.voters().find(|id| !before.is_voter(*id))
            && let Some(old) = before.voters().find(|old| succeeds(new, *old))
            && voters >= 3
        {
            return fail(format!("{new} votes beside its former self {old}"));
        }
        if let Some(old) = before.voters().find(|id| !after.members.contains_key(id))
            && voters == 3
            && !self.allows_removal(old, after)
            && !after.members.keys().any(|new| succeeds(*new, old))
        {
            return fail(format!("{old} was one of three voters, and has no successor"));
        }
        Ok(())
    }

    fn allows_removal(&self, id: NodeId, after: &Membership) -> bool {
        // A full list drops its lowest id, which may be this one.
        let may_be_dismissed =
            after.dismissed.contains_key(&id) || after.dismissed.len() == MAX_DISMISSED;
        self.is_dead_after_given || may_be_dismissed || self.leaving.contains(&id)
    }
}

impl World {
    /// In half of the runs that remove silent servers, these start with `--dead-after`.
    pub(crate) fn give_dead_after(&mut self, host: usize) {
        if self.removes_silent_servers() && Rng::new(self.plan.seed, 317).chance(500) {
            self.out.watch.repairs.is_dead_after_given = true;
            let option = (DEAD_AFTER.to_owned(), self.plan.dead_after.div_ceil(1_000).to_string());
            self.give_options(host, Options::from([option]));
        }
    }

    /// Lets some hosts that have lost their disks return at another address, as pods do.
    pub(crate) fn reschedule(&mut self, host: usize) {
        if self.removes_silent_servers() && Rng::new(self.plan.seed, self.now).chance(500) {
            self.out.watch.trace.note(|| format!("h{host} gets another address"));
            self.hosts[host].change_address();
        }
    }

    fn removes_silent_servers(&self) -> bool {
        self.allowed.has(Fault::DeadAfter) && self.plan.dead_after > 0
    }
}
