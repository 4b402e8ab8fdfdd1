//! Models a host's disk as recovery sees it: a write-ahead stream of batches and the latest
//! checkpoint.
//!
//! # Crashes
//!
//! A disk may write the sectors of unsynced records in any order, so any subset of those records
//! may survive a crash, and some may be torn. Recovery reads the log from the start and truncates
//! it at the first missing or torn record. What remains is therefore always a prefix of the
//! unsynced records, and [`Disk::crash`] chooses such a prefix. When syncs overlap, the prefix may
//! end in any of several batches. Synced records are lost only through the `bit-rot` fault.
//!
//! The tests of the log file verify with real bytes that recovery truncates the log in this way.

use std::collections::VecDeque;
use std::path::Path;

use cluster::ids::ClusterId;
use cluster::incarnations::Incarnations;
use raft::{Body, Entry, HardState, Index, Membership, NodeId, Persist, Position, SnapshotMeta};
use state::command::Payload;
use state::keystore::{FrozenKeystore, Keystore, KeystoreLimits};
use storage::keystore_file::{self, WriteError};

use crate::lost_writes::LastBatch;
use crate::rng::Rng;
use crate::rot::Rot;

/// The name of a checkpoint in errors.
pub(crate) const CHECKPOINT: &str = "keystore-file";

/// The content of a disk, durable or not.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The server that the folder belongs to. `None` on a fresh host.
    pub(crate) id: Option<NodeId>,
    /// The cluster of that server.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) hard_state: HardState,
    /// Entries that are durable; the first has index `base + 1`.
    pub(crate) base: Index,
    pub(crate) entries: Vec<Entry<Payload>>,
    pub(crate) commit: Index,
    /// The last entry that was removed because a checkpoint contains it.
    pub(crate) dropped: Position,
    /// The end of the log before it was damaged, until the log is as long again.
    pub(crate) floor: Option<Position>,
    /// Written, but not synced yet.
    waiting: VecDeque<(Persist<Payload>, Index)>,
    pub(crate) meta: SnapshotMeta,
    /// The bytes of the keystore-file. If empty, the checkpoint has only the first membership.
    pub(crate) checkpoint: Vec<u8>,
    /// A snapshot that is being received, with the part that has arrived.
    pub(crate) arriving: Option<(SnapshotMeta, Vec<u8>)>,
    /// Set if the data differ from those of the others, so that the next start fetches them again.
    pub(crate) wants_refetch: bool,
    /// The unreadable parts.
    pub(crate) rot: Rot,
    /// The number of records in the stream, and the number that is recorded in a second place.
    pub(crate) records: u64,
    pub(crate) high_water: u64,
    /// The newest batch of entries, if nothing was written after it.
    pub(crate) last_batch: Option<LastBatch>,
    /// The incarnations of the folder. They are durable before the process sends any message.
    pub(crate) incarnations: Incarnations,
    /// A planted bug: term and vote are not synced with the rest.
    forgets_votes: bool,
}

impl Disk {
    /// An empty folder.
    pub(crate) fn empty(forgets_votes: bool) -> Self {
        Disk {
            forgets_votes,
            id: None,
            cluster: None,
            hard_state: HardState::default(),
            base: 0,
            entries: Vec::new(),
            commit: 0,
            dropped: Position::default(),
            waiting: VecDeque::new(),
            meta: SnapshotMeta::default(),
            checkpoint: Vec::new(),
            arriving: None,
            wants_refetch: false,
            floor: None,
            rot: Rot::default(),
            records: 0,
            high_water: 0,
            last_batch: None,
            incarnations: Incarnations::default(),
        }
    }

    /// The durable part of an undamaged disk.
    pub(crate) fn saved(&self) -> Disk {
        let Disk { id, cluster, hard_state, base, commit, dropped, floor, .. } = *self;
        let Disk { records, high_water, .. } = *self;
        Disk {
            records,
            high_water,
            entries: self.entries.clone(),
            meta: self.meta.clone(),
            checkpoint: self.checkpoint.clone(),
            incarnations: self.incarnations.clone(),
            id,
            cluster,
            hard_state,
            base,
            commit,
            dropped,
            floor,
            ..Disk::empty(self.forgets_votes)
        }
    }

    /// The membership, according to the durable data.
    pub(crate) fn membership(&self) -> &Membership {
        let memberships = self.entries.iter().rev().filter_map(|entry| match &entry.body {
            Body::Membership(membership) => Some(membership),
            _ => None,
        });
        let newest = { memberships }.next();
        newest.unwrap_or(&self.meta.membership)
    }

    /// Makes this the folder of a member.
    pub(crate) fn adopt(&mut self, cluster: ClusterId, id: NodeId, membership: Membership) {
        self.cluster = Some(cluster);
        self.id = Some(id);
        self.meta.membership = membership;
    }

    /// Begins another incarnation. It continues the stream with a start record, which is also noted
    /// in the second place.
    pub(crate) fn begin_incarnation(&mut self) {
        self.records += 1;
        self.high_water = self.records;
        self.last_batch = None;
    }

    /// The reason why the log-file would refuse this batch, if there is one.
    pub(crate) fn refuses(&self, persist: &Persist<Payload>) -> Option<String> {
        let index = persist.entries.first()?.index;
        let written = self.waiting.iter().rev().find_map(|(batch, _)| batch.entries.last());
        let last = written.map_or(self.base + self.entries.len() as u64, |entry| entry.index);
        let commit = self.waiting.iter().map(|(_, commit)| *commit).fold(self.commit, Index::max);
        (index <= commit || index > last + 1).then(|| {
            format!("entry {index} does not fit behind entry {last}, with {commit} committed")
        })
    }

    /// Writes a batch; [`Disk::synced`] makes it durable.
    pub(crate) fn write(&mut self, persist: Persist<Payload>, commit: Index) {
        self.waiting.push_back((persist, commit));
    }

    /// The mark of the newest batch that is not synced.
    pub(crate) fn unsynced(&self) -> Option<raft::DurableMark> {
        self.waiting.back().map(|(batch, _)| batch.mark)
    }

    /// Syncs the oldest waiting batch, and returns its mark.
    pub(crate) fn synced(&mut self) -> Option<raft::DurableMark> {
        let (persist, commit) = self.waiting.pop_front()?;
        let records = persist.entries.len() + 1;
        self.store(&persist, records);
        self.commit = self.commit.max(commit);
        Some(persist.mark)
    }

    /// Makes the first `records` records of a batch durable. The first one is the hard state.
    fn store(&mut self, persist: &Persist<Payload>, records: usize) {
        if records == 0 {
            return;
        }
        self.last_batch = LastBatch::before(self, persist, records);
        if let Some(hard_state) = persist.hard_state
            && !self.forgets_votes
        {
            self.hard_state = hard_state;
        }
        for entry in persist.entries.iter().take(records.saturating_sub(1)) {
            let at = (entry.index - self.base - 1) as usize;
            self.entries.truncate(at);
            self.entries.push(entry.clone());
            self.note_floor();
        }
        let first = persist.entries.first().filter(|_| records > 1);
        let hard_state = persist.hard_state.is_some();
        self.records += records as u64;
        if hard_state {
            self.high_water = self.records;
        }
        self.rot.written(hard_state, first.map(|entry| entry.index));
    }

    /// Crashes the host. A random prefix of the unsynced batches survives: see the top of this
    /// file.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> usize {
        let lost = self.waiting.len();
        if lost > 1 {
            (0..rng.below(lost as u64)).for_each(|_| _ = self.synced());
        }
        if let Some((persist, _)) = self.waiting.pop_front() {
            let records = rng.below(persist.entries.len() as u64 + 2) as usize;
            self.store(&persist, records);
        }
        self.waiting.clear();
        if let Some((_, bytes)) = &mut self.arriving {
            bytes.truncate(rng.below(bytes.len() as u64 + 1) as usize);
        }
        lost
    }

    /// Stores a new checkpoint.
    pub(crate) fn put_checkpoint(&mut self, meta: SnapshotMeta, bytes: Vec<u8>) {
        self.meta = meta;
        self.checkpoint = bytes;
        self.rot.new_checkpoint();
    }

    /// Installs a snapshot. A new log begins after it.
    pub(crate) fn restart_log(&mut self) {
        self.base = self.meta.index;
        self.entries.clear();
        self.commit = self.commit.max(self.meta.index);
        self.rot = Rot::default();
        self.last_batch = None;
        self.note_floor();
    }

    fn note_floor(&mut self) {
        let last = self.last();
        self.floor.take_if(|floor| last.covers(*floor));
    }

    /// Removes entries before `first_kept`.
    pub(crate) fn compact(&mut self, first_kept: Index) {
        let count = first_kept.saturating_sub(self.base + 1).min(self.entries.len() as u64);
        if let Some(entry) = self.entries.drain(..count as usize).next_back() {
            self.dropped = Position { index: entry.index, term: entry.term };
        }
        self.base += count;
        if count > 0 {
            self.last_batch = None;
        }
        self.rot.dropped_before(self.base + 1);
    }

    pub(crate) fn checkpoint(&self) -> (&SnapshotMeta, &[u8]) {
        (&self.meta, &self.checkpoint)
    }

    /// Reads entries for a slow peer: at least one, if there are any and they are readable.
    pub(crate) fn read(&self, from: Index, to: Index, max_bytes: usize) -> Vec<Entry<Payload>> {
        let Some(at) = from.checked_sub(self.base + 1) else { return Vec::new() };
        let mut bytes = 0;
        let entries = self.entries.iter().skip(at as usize).take((to + 1 - from) as usize);
        entries
            .take_while(|entry| {
                if !self.is_readable(entry.index) {
                    return false;
                }
                let first = bytes == 0;
                bytes += entry_bytes(entry).max(1);
                first || bytes <= max_bytes
            })
            .cloned()
            .collect()
    }

    /// The keystore from the checkpoint.
    pub(crate) fn keystore(&self) -> Keystore {
        if self.checkpoint.is_empty() {
            // The hash seed determines the length of the next checkpoint.
            let seed = self.id.map_or(0, |id| id.0);
            return Keystore::seeded(KeystoreLimits::default(), seed);
        }
        decode_keystore(&self.checkpoint).expect("the simulated disk keeps whole checkpoints").0
    }
}

/// Reads a keystore-file from bytes.
pub(crate) fn decode_keystore(bytes: &[u8]) -> Option<(Keystore, SnapshotMeta)> {
    keystore_file::read_from(Path::new(CHECKPOINT), bytes, bytes.len() as u64).ok()
}

/// Writes a keystore-file. Fails if a memory error has changed the items.
pub(crate) fn encode_keystore(
    state: &FrozenKeystore,
    meta: &SnapshotMeta,
) -> Result<Vec<u8>, WriteError> {
    match keystore_file::write_to(Vec::new(), state, meta) {
        Ok((bytes, _)) => Ok(bytes),
        Err(error @ WriteError::Contents { .. }) => Err(error),
        Err(error) => panic!("writing to memory, at the keystore's own index: {error}"),
    }
}

pub(crate) fn entry_bytes(entry: &Entry<Payload>) -> usize {
    match &entry.body {
        Body::Command(payload) => payload.0.len(),
        Body::Noop | Body::Membership(_) => 0,
    }
}
