//! Simulates disks that are rolled back to an earlier state, and checks that the cluster detects
//! them.
//!
//! A server cannot tell that its own disk was rolled back. The other servers must recognize this
//! from the *incarnation* of its data directory, which they have recorded. If the first server that
//! it contacts accepts it, the server starts, which immediately violates the disk invariants.
//! Otherwise it is rejected and its directory is removed.
//!
//! The simulator rolls back a disk only when the recorded incarnation can protect the cluster. All
//! other servers must be running, agree on the membership and have the record on disk in a
//! committed entry. Without these conditions, data held only by the lost state and one other server
//! could be lost.

use cluster::control::Reached;
use raft::{Body, NodeId};
use replica::control::membership::decode_raft_info;

use crate::event::Event;
use crate::queue::Micros;
use crate::world::World;

/// The pause between attempts of a server that reaches no other.
const RETRY: Micros = 300_000;

impl World {
    /// A new link: one end learns the incarnation of the other.
    pub(crate) fn tell_incarnations(&mut self, at: usize, of: usize) {
        let incarnation = self.hosts[of].member_info().incarnation;
        let Some(peer) = self.hosts[of].process.as_ref().map(|process| process.id) else { return };
        let life = self.hosts[at].life;
        self.queue.push(self.now, Event::Linked { host: at, life, peer, incarnation });
    }

    /// After a process has ended, keeps a copy of its disk if needed.
    pub(crate) fn keep_for_later(&mut self, host: usize) {
        let at = &mut self.hosts[host];
        let is_older = |kept: &crate::disk::Disk| kept.id == at.disk.id;
        if at.disk.is_damaged() || at.put_back || at.earlier.as_ref().is_some_and(is_older) {
            return;
        }
        at.earlier = Some(at.disk.saved());
    }

    /// Resets the disk of `host`, or of the next allowed one. If none is allowed, stops `host`, so
    /// that there is an earlier state of it.
    pub(crate) fn put_one_back(&mut self, host: usize, length: Micros) {
        let count = self.hosts.len();
        let mut hosts = (0..count).map(|more| (host + more) % count);
        match hosts.find(|host| self.may_put_back(*host)) {
            Some(host) => self.put_back(host, length),
            None => self.crash(host, length),
        }
    }

    /// Whether a disk may be reset to its kept state.
    fn may_put_back(&self, host: usize) -> bool {
        let at = &self.hosts[host];
        let Some(kept) = &at.earlier else { return false };
        let folder = at.member_info().folder;
        let tells = |other: &crate::host::Host| {
            let member = at.disk.id.and_then(|id| other.disk.membership().members.get(&id));
            let noted = member.and_then(|member| decode_raft_info(&member.info));
            noted.is_some_and(|noted| {
                noted.folder == folder
                    && noted.incarnation.map(|incarnation| incarnation.count)
                        > kept.incarnations.last().map(|incarnation| incarnation.count)
            })
        };
        let is_member = |other: &&crate::host::Host| {
            other.number != host && other.disk.id.is_some_and(|id| self.is_member(id))
        };
        kept.id == at.disk.id
            && !at.unlisted
            && self.can_spare(host)
            && self.hosts.iter().filter(is_member).all(|it| tells(it) && self.keeps_membership(it))
    }

    /// Whether the membership on a host's disk is committed, so that no leader replaces its entry.
    fn keeps_membership(&self, host: &crate::host::Host) -> bool {
        let entry = host.disk.entries.iter().rfind(|it| matches!(it.body, Body::Membership(_)));
        entry.is_none_or(|entry| {
            self.out.watch.log.get(entry.index as usize - 1).is_some_and(|it| it.term == entry.term)
        })
    }

    /// Whether a disk was reset, and its server was not turned away yet. Until then, no server may
    /// lose the note about it.
    pub(crate) fn one_is_put_back(&self) -> bool {
        self.hosts.iter().any(|host| host.put_back)
    }

    /// Resets a disk to its state at an earlier stop.
    fn put_back(&mut self, host: usize, length: Micros) {
        self.crash(host, length);
        let at = &mut self.hosts[host];
        let Some(kept) = at.earlier.take() else { return };
        at.disk = kept;
        at.put_back = true;
        let incarnations = at.disk.incarnations.last();
        self.out.watch.trace.note(|| format!("h{host} has its disk of run {incarnations:?} again"));
    }

    /// Whether another server accepts one whose disk was reset.
    pub(crate) fn is_taken(&mut self, host: usize, id: NodeId) -> bool {
        let at = &self.hosts[host];
        let last = at.disk.last();
        let term = at.disk.hard_state.term.max(last.term);
        let party = at.party(Some(Reached { term, log_term: last.term, index: last.index }));
        let mut turned_away = false;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            let is_cut = self.network.is_cut(host, other) || self.network.is_cut(other, host);
            // A removed server that does not know of its removal elects no leader.
            let counts = !is_cut && self.hosts[other].disk.id.is_some_and(|id| self.is_member(id));
            let process = self.hosts[other].process.as_ref().filter(|_| counts);
            // A server takes links only between its turns. Within one, its gate may lag behind its
            // log.
            let Some(process) = process.filter(|process| !process.inline) else { continue };
            // A new member that does not know of its own admission elects no leader, either. Nor
            // does one that does not know the returning server.
            let knows = |id| process.driver().roster().member_info(id).is_some();
            if !knows(process.id) || !knows(id) {
                continue;
            }
            let acknowledged = process.replica.acknowledged(id);
            if process.ports.gate.check(&party, acknowledged, None).is_ok() {
                self.hosts[host].put_back = false;
                self.out
                    .watch
                    .trace
                    .note(|| format!("h{host} is taken for who it was by h{other}"));
                return true;
            }
            turned_away = true;
        }
        if turned_away || !self.is_member(id) {
            self.out.watch.trace.note(|| format!("h{host} is turned away"));
            self.wipe(host);
        } else {
            let life = self.hosts[host].life;
            self.queue.push(self.now + RETRY, Event::Start { host, life });
        }
        false
    }
}
