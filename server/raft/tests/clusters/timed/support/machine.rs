//! One machine of the test cluster: a replica with its disk and state machine.

use std::collections::{BTreeMap, VecDeque};

use raft::{
    Body, Entry, Fetch, Index, Membership, Node, NodeId, Output, Persist, RestoredState,
    SnapshotMeta, SnapshotTask, Term,
};

use super::{Cmd, World};
use crate::disk::Disk;

/// A task that takes some time.
#[derive(Debug)]
pub(crate) enum Work {
    Sync,
    Fetch(Fetch),
    Snapshot(SnapshotTask),
}

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) node: Option<Node<Cmd>>,
    pub(crate) out: Output<Cmd>,
    /// The disk. A checkpoint contains the digest instead of the state.
    pub(crate) disk: Disk<Cmd, u64>,
    batches: VecDeque<Persist<Cmd>>,
    /// Counts restarts. Work from before the last restart is dropped.
    pub(crate) life: u64,
    pub(crate) applied: Index,
    pub(crate) digest: u64,
    pub(crate) applied_terms: BTreeMap<Index, Term>,
    /// The bytes of a snapshot that is being received.
    pub(crate) side_file: Vec<u8>,
    /// When all chunks of snapshots are written.
    side_file_done: u64,
}

const CHUNK_BYTES: usize = 8;

/// The bytes of a snapshot: the digest, and enough padding for several chunks.
fn snapshot_bytes(digest: u64, index: Index) -> Vec<u8> {
    let mut bytes = digest.to_le_bytes().to_vec();
    bytes.extend(std::iter::repeat_n(index as u8, 3 * CHUNK_BYTES));
    bytes
}

impl Machine {
    pub(crate) fn new(membership: Membership) -> Self {
        Machine {
            node: None,
            out: Output::default(),
            disk: Disk::new(membership),
            batches: VecDeque::new(),
            life: 0,
            applied: 0,
            digest: 0,
            applied_terms: BTreeMap::new(),
            side_file: Vec::new(),
            side_file_done: 0,
        }
    }

    pub(crate) fn crash(&mut self, survive: usize) {
        self.node = None;
        self.life += 1;
        self.out = Output::default();
        for _ in 0..survive {
            if let Some(batch) = self.batches.pop_front() {
                self.disk.write(batch);
            }
        }
        self.batches.clear();
        self.side_file.clear();
        self.side_file_done = 0;
    }

    pub(crate) fn restore(&mut self) -> RestoredState<Cmd> {
        self.applied = self.disk.checkpoint.index;
        self.digest = self.disk.state;
        self.disk.restore()
    }

    fn apply(&mut self, entry: &Entry<Cmd>) {
        assert_eq!(entry.index, self.applied + 1);
        self.applied = entry.index;
        let number = match &entry.body {
            Body::Command(Cmd(number, _)) => *number,
            _ => 1,
        };
        let mixed = (self.digest ^ number ^ entry.term).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.digest = mixed.rotate_left(17);
        self.applied_terms.insert(entry.index, entry.term);
    }
}

impl World {
    /// Passes batches to the disk, up to the limit for parallel ones.
    pub(super) fn persist(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).unwrap();
        if machine.batches.len() < self.weather.batches
            && let Some(batch) = machine.out.persist.take()
        {
            machine.batches.push_back(batch);
            if machine.batches.len() == 1 {
                self.begin_sync(node);
            }
        }
    }

    fn begin_sync(&mut self, node: NodeId) {
        let (low, high) = self.weather.sync_us;
        let delay = self.dice.between(low, high);
        self.schedule(delay, node, Work::Sync);
    }

    pub(super) fn work(&mut self, node: NodeId, work: Work) {
        match work {
            Work::Sync => self.finish_sync(node),
            Work::Fetch(fetch) => self.finish_fetch(node, fetch),
            Work::Snapshot(task) => self.finish_snapshot(node, task),
        }
    }

    /// One sync may cover several batches. Then only the last mark is reported.
    fn finish_sync(&mut self, node: NodeId) {
        if self.stuck_disks.contains(&node) {
            self.schedule(10_000, node, Work::Sync);
            return;
        }
        let now = self.now;
        let merge = self.dice.chance(500);
        let machine = self.machines.get_mut(&node).unwrap();
        let count = if merge { machine.batches.len() } else { 1 };
        let mut mark = None;
        for batch in machine.batches.drain(..count) {
            mark = Some(batch.mark);
            machine.disk.write(batch);
        }
        if let Some(mark) = mark {
            self.checker.synced(node, &mark);
            machine.node.as_mut().unwrap().synced(now, mark);
        }
        if !machine.batches.is_empty() {
            self.begin_sync(node);
        }
    }

    pub(super) fn apply(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).unwrap();
        for entry in std::mem::take(&mut machine.out.committed) {
            machine.apply(&entry);
        }
    }

    pub(super) fn start_tasks(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).unwrap();
        let fetches = std::mem::take(&mut machine.out.fetch);
        let snapshots = std::mem::take(&mut machine.out.snapshots);
        for fetch in fetches {
            let delay = self.dice.between(100, 3000);
            self.schedule(delay, node, Work::Fetch(fetch));
        }
        for task in snapshots {
            let (low, high) = self.weather.chunk_us;
            let delay = match task {
                SnapshotTask::Read { .. } => 300,
                SnapshotTask::Write { .. } => {
                    // Writes stay in order.
                    let machine = self.machines.get_mut(&node).unwrap();
                    let done = self.now.max(machine.side_file_done) + self.dice.between(low, high);
                    machine.side_file_done = done;
                    done - self.now
                }
            };
            self.schedule(delay, node, Work::Snapshot(task));
        }
    }

    fn finish_fetch(&mut self, node: NodeId, fetch: Fetch) {
        let now = self.now;
        let count = self.dice.between(1, 40) as usize;
        let machine = self.machines.get_mut(&node).unwrap();
        let entries = machine.disk.read(fetch.from, fetch.to).take(count).cloned().collect();
        machine.node.as_mut().unwrap().fetched(now, fetch.peer, entries);
    }

    fn finish_snapshot(&mut self, node: NodeId, task: SnapshotTask) {
        match task {
            SnapshotTask::Read { peer, index, offset } => {
                self.read_chunk(node, peer, index, offset);
            }
            SnapshotTask::Write { done: true, .. } if !self.machines[&node].batches.is_empty() => {
                // Earlier writes come first.
                self.schedule(100, node, Work::Snapshot(task));
            }
            SnapshotTask::Write { meta, offset, data, done } => {
                self.write_chunk(node, meta, offset, &data, done);
            }
        }
    }

    fn read_chunk(&mut self, node: NodeId, peer: NodeId, index: Index, offset: u64) {
        let now = self.now;
        let machine = self.machines.get_mut(&node).unwrap();
        let meta = machine.disk.checkpoint.clone();
        let bytes = snapshot_bytes(machine.disk.state, meta.index);
        let offset = if index == meta.index { offset } else { 0 };
        let end = (offset as usize + CHUNK_BYTES).min(bytes.len());
        let data = bytes[offset as usize..end].to_vec();
        let done = end == bytes.len();
        let core = machine.node.as_mut().unwrap();
        core.snapshot_chunk(now, peer, meta, offset, data, done);
    }

    fn write_chunk(
        &mut self,
        node: NodeId,
        meta: SnapshotMeta,
        offset: u64,
        data: &[u8],
        done: bool,
    ) {
        let now = self.now;
        let give_up = (self.dice.chance(20) && self.weather.loss_permille > 0)
            || (done && self.full_disks.contains(&node));
        let machine = self.machines.get_mut(&node).unwrap();
        if offset == 0 {
            machine.side_file.clear();
        }
        let index = meta.index;
        let core = machine.node.as_mut().unwrap();
        let length = machine.side_file.len() as u64;
        if length < offset {
            return core.snapshot_written(now, index, length, None);
        }
        machine.side_file.truncate(offset as usize);
        machine.side_file.extend_from_slice(data);
        if give_up {
            core.snapshot_written(now, index, 0, None);
        } else if done {
            let mut digest = [0; 8];
            digest.copy_from_slice(&machine.side_file[..8]);
            let digest = u64::from_le_bytes(digest);
            assert_eq!(machine.side_file, snapshot_bytes(digest, index), "chunks were mixed");
            machine.disk.install(meta.clone(), digest);
            machine.applied = index;
            machine.digest = digest;
            self.checker.installed(node, &meta).unwrap();
            core.snapshot_written(now, index, offset + data.len() as u64, Some(meta));
        } else {
            core.snapshot_written(now, index, offset + data.len() as u64, None);
        }
    }

    /// Takes a checkpoint, and drops the log up to `tail` entries before it.
    pub(crate) fn checkpoint(&mut self, node: u64, tail: u64) {
        let machine = self.machines.get_mut(&NodeId(node)).unwrap();
        let Some(core) = &mut machine.node else { return };
        let Some(meta) = core.snapshot_meta(machine.applied) else { return };
        let index = meta.index;
        let first_kept = (index + 1).saturating_sub(tail);
        machine.disk.save(meta, machine.digest, first_kept);
        core.checkpointed(index);
        core.compact(first_kept);
    }
}
