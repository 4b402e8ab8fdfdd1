//! Simulates one server: the production driver, and the disk from which it restarts after a power
//! cut.

use std::sync::Arc;

use cluster::control::MemberInfo;
use cluster::ids::{ClusterId, FolderId};
use model::version::NEWEST;
use raft::{
    Config, DurableMark, Entry, Fetch, HardState, Index, Membership, NodeId, Persist,
    RestoredState, SnapshotMeta, Term,
};
use replica::requests::{Actions, Driver, Node, Now, ProcessInfo, Thresholds, encode_raft_info};
use state::command::Payload;
use state::keystore::{Keystore, KeystoreLimits};

use crate::disk::{decode_keystore, encode_keystore};
use crate::rng::Rng;

pub(super) const SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

pub(super) struct Server {
    pub(super) driver: Driver,
    pub(super) actions: Actions,
    pub(super) has_input: bool,
    pub(super) disk: Disk,
}

/// The state from which all servers of a cluster start.
#[derive(Clone, Default)]
pub(super) struct Checkpoint {
    /// The encoded keystore-file, or `None` for an empty keystore.
    file: Option<Arc<Vec<u8>>>,
    /// The size of the messages in which slots move, if it is not the default.
    pub(super) message_bytes: Option<usize>,
}

impl Checkpoint {
    /// Takes a checkpoint as `store backup` and `store restore` would, if `is_backup` is set.
    pub(super) fn of(keystore: &Keystore, term: Term, is_backup: bool) -> Checkpoint {
        let meta = SnapshotMeta { index: keystore.applied(), term, membership: membership() };
        let frozen = if is_backup { keystore.freeze().for_restore() } else { keystore.freeze() };
        let file = encode_keystore(&frozen, &meta).expect("no memory error has occurred");
        Checkpoint { file: Some(Arc::new(file)), message_bytes: None }
    }

    fn load(&self, rng: &mut Rng) -> (Keystore, SnapshotMeta) {
        match &self.file {
            Some(file) => decode_keystore(file).expect("the checkpoint is intact"),
            None => {
                (Keystore::seeded(KeystoreLimits::default(), rng.next()), SnapshotMeta::default())
            }
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) checkpoint: Checkpoint,
    hard_state: Option<HardState>,
    commit: Index,
    entries: Vec<Entry<Payload>>,
    /// The batch that is being synced.
    pub(super) unsynced: Option<Persist<Payload>>,
}

impl Disk {
    pub(super) fn with(checkpoint: Checkpoint) -> Disk {
        Disk { checkpoint, ..Disk::default() }
    }

    /// Makes the batch durable that is being synced.
    pub(super) fn sync(&mut self) -> Option<DurableMark> {
        let Persist { hard_state, entries, commit, mark } = self.unsynced.take()?;
        if let Some(first) = entries.first() {
            self.entries.truncate(self.entries.partition_point(|entry| entry.index < first.index));
        }
        self.entries.extend(entries);
        self.hard_state = hard_state.or(self.hard_state);
        self.commit = self.commit.max(commit);
        Some(mark)
    }

    pub(super) fn read(&self, fetch: &Fetch) -> Vec<Entry<Payload>> {
        let wanted = self.entries.iter().filter(|it| (fetch.from..=fetch.to).contains(&it.index));
        wanted.take(64).cloned().collect()
    }
}

impl Server {
    pub(super) fn start(cluster: usize, id: NodeId, now: Now, rng: &mut Rng, disk: Disk) -> Self {
        let (mut keystore, meta) = disk.checkpoint.load(rng);
        keystore.set_default_history_limit(1024 * 1024);
        let runs = disk.entries.chunk_by(|one, next| one.term == next.term);
        let last_index = disk.entries.last().map_or(meta.index, |entry| entry.index);
        let restored = RestoredState {
            hard_state: disk.hard_state.unwrap_or(HardState { term: meta.term, vote: None }),
            commit: disk.commit.clamp(meta.index, last_index),
            snapshot: SnapshotMeta { membership: membership(), ..meta },
            spans: runs.map(|run| (run[0].index, run[0].term)).collect(),
            memberships: Vec::new(),
            entries: disk.entries.clone(),
            floor: None,
        };
        let process = ProcessInfo {
            info: member_info(id),
            cluster: ClusterId(cluster as u128 + 1),
            pid: 1,
            counters: Arc::default(),
            started_ms: now.wall_ms,
            session_seed: rng.next(),
            newest: NEWEST,
        };
        let node = Node::new(now.mono_us, Config::new(id, rng.next()), restored);
        let mut driver = Driver::new(node, keystore, process);
        driver.limit_scripts_by_steps();
        for peer in SERVERS.into_iter().filter(|peer| *peer != id) {
            driver.handle_link_up(peer, NEWEST);
        }
        if let Some(part_bytes) = disk.checkpoint.message_bytes {
            driver.set_thresholds(Thresholds { part_bytes, ..Thresholds::default() });
        }
        Server { driver, actions: Actions::default(), has_input: true, disk }
    }
}

fn member_info(id: NodeId) -> MemberInfo {
    MemberInfo {
        folder: FolderId(u128::from(id.0)),
        name: format!("srv-{}", id.0),
        peer: ([127, 0, 0, 1], 7000 + id.0 as u16).into(),
        client: ([127, 0, 0, 1], 11000 + id.0 as u16).into(),
        incarnation: None,
        standby: false,
    }
}

fn membership() -> Membership {
    Membership::from_voters(SERVERS.map(|id| (id, encode_raft_info(&member_info(id)))))
}
