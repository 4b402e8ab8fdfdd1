//! Simulates lost writes, in which a disk reports a batch as synced but has not stored it, or has
//! stored it over other data.
//!
//! **If the log continues after the batch,** the later records reveal the gap. The next reader
//! detects damage, as it does after `bit-rot`.
//!
//! **If the batch is the last one,** the loss looks like a torn write, which startup does not
//! report. Only the leader that received the acknowledgement can detect the loss, and it must
//! reject the server. Nobody can detect the loss while that leader is down. The simulator therefore
//! decides what was lost when the server starts: it hides all traces of the batch only if that
//! leader still leads and is the first server that the starting server contacts.

use raft::{Entry, HardState, Index, Persist, Position};
use replica::control::membership::startup_position;
use replica::requests::Driver;
use state::command::Payload;

use crate::disk::Disk;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// A batch of entries at the end of the stream, and the state before it.
#[derive(Debug)]
pub(crate) struct LastBatch {
    first: Index,
    replaced: Vec<Entry<Payload>>,
    commit: Index,
    floor: Option<Position>,
    records: u64,
    /// Its last entry, if the disk has not stored it.
    lost_up_to: Option<Index>,
}

impl LastBatch {
    /// Remembers a disk on which the first `records` records of a batch are to be stored. `None` if
    /// these are not only entries: a lost vote shows, because its place is noted elsewhere, too.
    pub(crate) fn before(disk: &Disk, persist: &Persist<Payload>, records: usize) -> Option<Self> {
        let first = persist.entries.first().filter(|_| records > 1)?.index;
        let at = (first - disk.base - 1) as usize;
        persist.hard_state.is_none().then(|| LastBatch {
            first,
            replaced: disk.entries[at..].to_vec(),
            commit: disk.commit,
            floor: disk.floor,
            records: disk.records,
            lost_up_to: None,
        })
    }
}

impl Disk {
    /// Loses the last batch, if the log ends with one and its files are there. Returns the batch's
    /// first entry.
    fn lose_batch(&mut self) -> Option<Index> {
        if self.rot.has_lost_files() {
            return None;
        }
        let last = self.last().index;
        let batch = self.last_batch.as_mut().filter(|batch| batch.lost_up_to.is_none())?;
        batch.lost_up_to = Some(last);
        let first = batch.first;
        self.rot.lose_entries(first, last);
        Some(first)
    }

    /// The state without the lost batch, in which nothing shows that it ever existed.
    fn forget_batch(&mut self, batch: LastBatch) {
        let LastBatch { first, replaced, commit, floor, records, .. } = batch;
        self.entries.truncate((first - self.base - 1) as usize);
        self.entries.extend(replaced);
        (self.commit, self.floor, self.records) = (commit, floor, records);
        self.rot.written(false, Some(first));
    }
}

impl World {
    /// Loses the last write to the log of a host. Sometimes it has destroyed something else.
    pub(crate) fn lose_write(&mut self, host: usize, length: Micros, rng: &mut Rng) {
        let disk = &mut self.hosts[host].disk;
        let Some(first) = disk.lose_batch() else { return };
        let hit = if rng.chance(300) { disk.damage(rng) } else { None };
        self.out.watch.trace.note(|| {
            let hit = hit.map_or_default(|what| format!(", and {what}"));
            format!("h{host} has not stored what it has written from entry {first} on{hit}")
        });
        if rng.chance(700) {
            self.crash(host, length);
        }
    }

    /// Before a start: if only the leader can notice that the last batch is lost, removes all
    /// traces of the batch, and returns the host of that leader.
    pub(crate) fn hide_lost_batch(&mut self, host: usize) -> Option<usize> {
        let knows = self.knows_last_batch(host);
        let disk = &mut self.hosts[host].disk;
        // From now on, the log goes on.
        let batch =
            disk.last_batch.take().filter(|batch| batch.lost_up_to.is_some() && knows.is_some())?;
        disk.forget_batch(batch);
        self.out.watch.trace.note(|| format!("nothing shows what h{host} has not stored"));
        knows
    }

    /// The host of the leader to which this host has acknowledged its whole log.
    fn knows_last_batch(&self, host: usize) -> Option<usize> {
        let disk = &self.hosts[host].disk;
        let HardState { term, .. } = disk.hard_state;
        let lost_up_to = disk.last_batch.as_ref()?.lost_up_to?;
        let leader = self.leader().filter(|_| !self.healed)?;
        let is_cut = self.network.is_cut(host, leader) || self.network.is_cut(leader, host);
        let status = self.hosts[leader].driver()?.node().status();
        let peer = status.peers.iter().find(|peer| Some(peer.id) == disk.id)?;
        // A leader does not know the terms of earlier leaders' entries that have left its log.
        let tells_term = disk.last().term == term || status.first_index <= lost_up_to;
        let knows = status.term == term && peer.matched >= lost_up_to && tells_term;
        let notices = knows && self.hosts[leader].is_awake() && !is_cut;
        (notices && self.may_rot(host) && !self.rots_anywhere()).then_some(leader)
    }

    /// Whether the leader on host `at` turns away the server that is about to start on `host`,
    /// because its disk lacks what it has acknowledged.
    pub(crate) fn turns_away(&mut self, at: usize, host: usize, starts: &Driver) -> bool {
        let Some(process) = &self.hosts[at].process else { return false };
        let id = starts.node().id();
        let acknowledged = process.replica.acknowledged(id);
        let disk = startup_position(starts);
        self.out
            .watch
            .trace
            .note(|| format!("{id} has acknowledged {acknowledged:?} to h{at}, and has {disk:?}"));
        let caller = self.hosts[host].party(Some(disk));
        process.ports.gate.check(&caller, acknowledged, None).is_err()
    }
}
