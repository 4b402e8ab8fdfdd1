//! Simulates a rolling upgrade from the previous release, and checks the formats of all entries.
//!
//! In a run with an upgrade, all servers begin with the previous release, whose newest format is
//! [`OLDEST_PEER`]. An operator restarts them one by one with the current release, in addition to
//! the restarts of the fault `upgrade`. The previous release is played by the current code, limited
//! to that format.
//!
//! A rollback is impossible once anything has been written in the newest format. Servers therefore
//! go back only in runs in which host 0 keeps the previous release and remains a member. After a
//! few seconds, the operator completes the upgrade, with host 0 as the last server.
//!
//! These rules hold in all runs:
//!
//! - A leader never writes a format that a member cannot read.
//! - No new entry has a format before [`OLDEST_PEER`].
//! - After the recovery, the leader writes the newest format.

use model::version::{NEWEST, OLDEST_PEER};
use raft::{Body, Index, Member, NodeId};
use replica::control::membership::decode_raft_info;
use state::command::Command;

use crate::event::Event;
use crate::faults::Fault;
use crate::oracle::Rules;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;

/// The stream of the seed's random numbers.
const STREAM: u64 = 0x0b_96ad;

/// The host that keeps the previous release while others may go back to it.
const KEEPS: usize = 0;

/// The progress of a run's upgrade, and the formats that its log has had.
pub(crate) struct Versions {
    rng: Rng,
    /// The time from which no server goes back, and the operator upgrades the remaining ones.
    completes_from: Micros,
    /// The number of restarts that have replaced the current release with the previous one.
    pub(crate) rollbacks: u32,
    /// The number of committed entries whose format has been checked.
    checked: usize,
}

impl Versions {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, STREAM);
        let completes_from = rng.between(1_500, 5_000) * MS;
        Versions { rng, completes_from, rollbacks: 0, checked: 0 }
    }
}

impl World {
    /// Gives all hosts the previous release, if the run has an upgrade.
    pub(crate) fn begin_upgrade(&mut self) {
        if self.allowed.has(Fault::Upgrade) {
            self.hosts.iter_mut().for_each(|host| host.newest = OLDEST_PEER);
            self.versions.completes_from += self.now;
            self.queue.push(self.now + self.versions.rng.between(300, 1_000) * MS, Event::Upgrade);
        }
    }

    /// Lets the operator restart the next server, and schedules the step after that.
    pub(crate) fn continue_upgrade(&mut self) {
        let rng = &mut Rng::new(self.versions.rng.next(), STREAM);
        let (host, pause) = match self.last_host_to_upgrade() {
            None => return,
            Some(host) if self.now >= self.versions.completes_from => (host, 150 * MS),
            Some(_) => (rng.below(self.hosts.len() as u64) as usize, 500 * MS),
        };
        self.steady.begin_anew(self.now);
        self.change_program(host, rng.between(10, 150) * MS, rng);
        self.queue.push(self.now + rng.between(pause / 2, pause), Event::Upgrade);
    }

    /// Upgrades all remaining servers at once, because the faults are about to end.
    pub(crate) fn finish_upgrade(&mut self) {
        for host in 0..self.hosts.len() {
            let at = &mut self.hosts[host];
            // A server that was about to be removed may have got the release without a restart.
            let running = at.driver().map_or(at.newest, |driver| driver.process().newest);
            at.newest = NEWEST;
            if running < NEWEST {
                self.crash(host, 1);
            }
        }
    }

    fn last_host_to_upgrade(&self) -> Option<usize> {
        self.hosts.iter().rposition(|host| host.newest < NEWEST)
    }

    /// Restarts a server with the other release, or with the same one if it may not change.
    pub(crate) fn change_program(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        let is_fixed = !self.plan.faults.iter().any(Fault::changes_members);
        // While a damaged host 0 is replaced, the others move to the newest format permanently.
        let one_keeps = is_fixed && self.hosts[KEEPS].newest < NEWEST;
        let has_others = self.last_host_to_upgrade().is_some_and(|last| last != KEEPS);
        let is_upgraded = self.hosts[host].newest == NEWEST;
        let gets_previous = one_keeps
            && match self.now < self.versions.completes_from {
                true => host == KEEPS || is_upgraded,
                // A leader may not know yet that another server has gone back.
                false => host == KEEPS && has_others,
            };
        self.versions.rollbacks += u32::from(gets_previous && is_upgraded);
        let newest = if gets_previous { OLDEST_PEER } else { NEWEST };
        self.hosts[host].newest = newest;
        self.out.watch.trace.note(|| format!("h{host} is to speak versions up to {newest}"));
        match rng.chance(500) {
            true => self.ask_to_stop(host, length),
            false => self.crash(host, length),
        }
    }

    /// The newest version that the program of a server speaks. One that was admitted and does not
    /// know it yet may be on any host.
    pub(crate) fn newest_of(&self, id: NodeId) -> u32 {
        let of_all = || self.hosts.iter().map(|host| host.newest).fold(NEWEST, u32::min);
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

    /// Checks the formats of newly committed entries, and the format in which `host` writes if it
    /// leads.
    pub(crate) fn check_version(&mut self, host: usize) {
        self.check_committed_formats();
        if self.last_host_to_upgrade().is_none() {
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
        } else if version == NEWEST {
            // Servers that join from now on need the current release.
            self.hosts.iter_mut().for_each(|host| host.newest = NEWEST);
        }
    }

    fn check_committed_formats(&mut self) {
        while let Some(entry) = self.out.watch.log.get(self.versions.checked) {
            self.versions.checked += 1;
            let index = self.versions.checked as Index;
            let Body::Command(payload) = &entry.body else { continue };
            // The oracle reports entries that cannot be decoded.
            let Ok(stamp) = Command::decode_stamp(&payload.0) else { continue };
            if Rules::of(stamp.version).always_keeps_values {
                self.clients.history.watched.begins_without_values = false;
            }
            if stamp.version >= OLDEST_PEER {
                self.old_log.note_current_entry(index);
            } else if !self.old_log.has(index, entry.term) {
                let what = format!("entry {index} has format {}", stamp.version);
                self.fail("no leader writes an old format", what);
            }
        }
    }

    /// Returns whether there is a leader, and it writes the newest format.
    pub(crate) fn writes_newest_format(&self) -> bool {
        let leader = self.leader().and_then(|host| self.hosts[host].driver());
        leader.is_some_and(|driver| driver.local.version() == NEWEST)
    }
}
