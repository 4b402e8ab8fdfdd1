//! Simulates clusters that run two releases. Servers restart with a program that supports one more
//! format version, or go back to the older program. A leader must never write in a version that a
//! member cannot read.
//!
//! A downgrade is impossible once anything has been written in the newer version. Servers therefore
//! go back only in runs in which host 0 keeps the older program and remains a member. In other
//! runs, servers that join after such a write get the newer program.
//!
//! In runs with transactions, only the newer program supports them, and clients are refused until
//! all servers have been upgraded. The same applies to the commands for lists and other collections
//! in runs with collections or queues.

use model::version::{COLLECTIONS, OLDEST, TRANSACTIONS};
use raft::{Member, NodeId};
use replica::control::membership::decode_raft_info;

use crate::faults::Fault;
use crate::plan::Plan;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// The host that keeps the older program, if one does.
const KEEPS: usize = 0;

impl Plan {
    /// The newest version of the older program. That of the later one is the next.
    pub(crate) fn older_version(&self) -> u32 {
        match (self.has_transactions(), self.has_collections() || self.has_jobs()) {
            (_, true) => COLLECTIONS - 1,
            (true, false) => TRANSACTIONS - 1,
            (false, false) => OLDEST,
        }
    }
}

impl World {
    /// Restarts a server with another program.
    pub(crate) fn change_program(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        let is_fixed = !self.plan.faults.iter().any(Fault::changes_members);
        // While a damaged host 0 is replaced, the others go on to the later version for good.
        let older = self.plan.older_version();
        let has_kept = self.hosts[KEEPS].newest == older;
        let one_keeps = is_fixed && has_kept && self.plan.seed.is_multiple_of(2);
        let at = &mut self.hosts[host];
        let gets_older = one_keeps && (host == KEEPS || at.newest > older);
        at.newest = if gets_older { older } else { older + 1 };
        let newest = at.newest;
        self.out.watch.trace.note(|| format!("h{host} is to speak versions up to {newest}"));
        match rng.chance(500) {
            true => self.ask_to_stop(host, length),
            false => self.crash(host, length),
        }
    }

    /// The newest version that the program of a server speaks. One that was admitted and does not
    /// know it yet may be on any host.
    pub(crate) fn newest_of(&self, id: NodeId) -> u32 {
        let of_all = || self.hosts.iter().map(|host| host.newest).min().unwrap_or(OLDEST);
        self.homes.get(&id).map_or_else(of_all, |host| self.hosts[*host].newest)
    }

    /// Like [`World::newest_of`], but finds a member that does not know its id yet by its address.
    fn newest_of_member(&self, id: NodeId, member: &Member) -> u32 {
        if self.homes.contains_key(&id) {
            return self.newest_of(id);
        }
        let peer = decode_raft_info(&member.info).map(|info| info.peer);
        let host = self.hosts.iter().find(|host| peer == Some(host.member_info().peer));
        host.map_or_else(|| self.newest_of(id), |host| host.newest)
    }

    /// Whether servers begin with the older program in this run.
    pub(crate) fn upgrades(&self) -> bool {
        self.allowed_ever.and(self.plan.faults).has(Fault::Upgrade)
    }

    /// Whether a new cluster still writes the oldest version, as no leader has met all its members.
    pub(crate) fn awaits_first_meeting(&self) -> bool {
        let mut drivers = self.hosts.iter().filter_map(|host| host.driver());
        drivers.any(|driver| driver.node().is_leader() && driver.local.version() == OLDEST)
    }

    /// Checks the version in which a leader writes.
    pub(crate) fn check_version(&mut self, host: usize) {
        if !self.upgrades() {
            return;
        }
        let Some(driver) = self.hosts[host].driver().filter(|driver| driver.node().is_leader())
        else {
            return;
        };
        let version = driver.local.version();
        let mut members = driver.node().membership().members.iter();
        if let Some((id, _)) = members.find(|(id, it)| self.newest_of_member(**id, it) < version) {
            let what = format!("h{host} writes version {version}, which {id} cannot read");
            self.fail("every member can read what the leader writes", what);
        } else if version > self.plan.older_version() {
            self.hosts.iter_mut().for_each(|host| host.newest = version);
        }
    }
}
