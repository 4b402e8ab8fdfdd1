//! Tests for a replica in a single-server cluster, on mock devices that only record calls. The
//! simulator covers the interaction of several replicas.

mod backups;

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc;

use bytes::BytesMut;
use cluster::control::{
    self, Incarnation, MemberInfo, OrderOutcome, ToLb, ToServer, Trouble, WrittenBackup,
};
use cluster::ids::{ClusterId, FolderId, ServerId};
use frontend::{Batch, BatchOrigin, FinishedBatch};
use model::version::NEWEST;
use protocol::Parsed;
use protocol::memcached::Parser;
use raft::{Config, Envelope, Fetch, Membership, Message, RestoredState};
use state::keystore::{Keystore, KeystoreLimits};
use storage::keystore_file::WriteError;
use transport::PathStats;

use super::disk::log::Log;
use super::membership::encode_raft_info;
use super::network::wire;
use super::*;
use crate::control::progress::{SnapshotProgress, StartupStep};
use crate::requests::{DumpState, ForwardId, Node, ProcessInfo};

const CLUSTER: ClusterId = ClusterId(7);
const SECOND: Time = 1_000_000;

/// Mock devices that record what the replica requested.
#[derive(Default)]
struct Notes {
    written: Vec<raft::DurableMark>,
    checkpoints: Vec<Index>,
    hurries: bool,
    placed: Vec<Index>,
    leftovers: usize,
    compacted: Vec<Index>,
    backups: usize,
    is_closed: bool,
    steps: Vec<StartupStep>,
}

impl Links for Notes {
    fn send(&mut self, _: &Envelope<Payload>) {}

    fn send_frame(&mut self, _: Forwarder, _: Lane, _: impl FnOnce(&mut BytesMut)) -> bool {
        false
    }

    fn reply_handle(&mut self, _: ForwardId) -> Option<Arc<dyn BatchOrigin>> {
        None
    }

    fn close_link(&mut self, _: Forwarder, _: &str) -> bool {
        false
    }

    fn path_stats(&self, _: NodeId) -> Option<PathStats> {
        None
    }
}

impl Peers for Notes {
    fn set_members(&mut self, _: &Driver) -> Vec<NodeId> {
        Vec::new()
    }

    fn prune_links(&mut self, _: &Driver) {}

    fn set_member_addresses(&mut self, _: &[(ServerId, SocketAddr)]) {}

    fn watch(&mut self, _: Option<Leader>) {}
}

impl LoadBalancers for Notes {
    fn send_to_lb(&mut self, _: SocketAddr, _: ToLb) {}

    fn report(&mut self, _: &Driver) {}
}

impl ClientPort for Notes {
    fn close_to_clients(&mut self) {
        self.is_closed = true;
    }
}

impl Monitor for Notes {
    fn cpu_usage(&self) -> CpuUsage {
        CpuUsage::default()
    }

    fn report_progress(&mut self, step: StartupStep) {
        self.steps.push(step);
    }
}

impl LogStore for Notes {
    fn write(&mut self, persist: Persist<Payload>, _: Index) {
        self.written.push(persist.mark);
    }

    fn record_commit(&mut self, _: Index) -> bool {
        true
    }

    fn fetch(&mut self, _: Fetch) {}

    fn compact(&mut self, first: Index) {
        self.compacted.push(first);
    }
}

impl CheckpointStore for Notes {
    fn write_checkpoint(&mut self, _: FrozenKeystore, meta: SnapshotMeta, _: Option<DumpState>) {
        self.checkpoints.push(meta.index);
    }

    fn hurry_checkpoint(&mut self) {
        self.hurries = true;
    }
}

impl SnapshotStore for Notes {
    fn read_chunk(&mut self, _: NodeId, _: Index, _: u64) {}

    fn forget_snapshot(&mut self, _: NodeId) {}

    fn write_chunk(&mut self, _: SnapshotMeta, _: u64, _: Vec<u8>, _: bool) {}

    fn snapshot_progress(&self) -> Option<SnapshotProgress> {
        None
    }

    fn place_snapshot(&mut self, meta: &SnapshotMeta) {
        self.placed.push(meta.index);
    }

    fn remove_partial(&mut self) {
        self.leftovers += 1;
    }

    fn drop_in_background(&mut self, _: Keystore) {}
}

impl crate::control::Threads for Notes {
    fn run(&mut self, task: crate::requests::Task) {
        unreachable!("{task:?}: no transaction is long here");
    }
}

impl BackupStore for Notes {
    fn back_up(&mut self) {
        self.backups += 1;
    }
}

impl DataDirMetadata for Notes {
    fn incarnations(&self) -> Vec<Incarnation> {
        Vec::new()
    }

    fn confirm_incarnation(&mut self, _: Incarnation) {}

    fn request_refetch(&mut self, _: &str) -> bool {
        true
    }
}

struct Alone {
    replica: Replica,
    notes: Notes,
    now: Now,
}

impl Alone {
    fn start(found: StartupFiles) -> Alone {
        Alone::start_as(NodeId(1), found)
    }

    fn start_as(id: NodeId, found: StartupFiles) -> Alone {
        let info = MemberInfo {
            folder: FolderId(1),
            name: "srv-1".to_owned(),
            peer: ([127, 0, 0, 1], 6001).into(),
            client: ([127, 0, 0, 1], 7001).into(),
            incarnation: None,
            standby: false,
        };
        let now = Now { mono_us: SECOND, wall_ms: 1_700_000_000_000 };
        let membership = Membership::from_voters([(id, encode_raft_info(&info))]);
        let snapshot = SnapshotMeta { index: 0, term: 0, membership };
        let (hard_state, spans, memberships) = Default::default();
        let (entries, commit, floor) = Default::default();
        let restored =
            RestoredState { hard_state, snapshot, spans, memberships, entries, commit, floor };
        let node = Node::new(now.mono_us, Config::new(id, 1), restored);
        let facts = ProcessInfo {
            info,
            cluster: CLUSTER,
            pid: 1,
            counters: Arc::default(),
            started_ms: now.wall_ms,
            session_seed: 1,
            newest: NEWEST,
        };
        let driver = Driver::new(node, Keystore::new(KeystoreLimits::default()), facts);
        let settings = Settings {
            dead_after: Duration::ZERO,
            checkpoint_after_bytes: 1 << 20,
            lbs: 1,
            is_fixed: false,
        };
        let replica = Replica::new(now, driver, settings, found);
        Alone { replica, notes: Notes::default(), now }
    }

    /// Returns a replica that is the leader and has applied its first entry.
    fn leading(found: StartupFiles) -> Alone {
        Alone::start(found).elected()
    }

    fn elected(mut self) -> Alone {
        while self.replica.driver().keystore().applied() == 0 {
            assert!(self.now.mono_us < 5 * SECOND, "it elects itself");
            self.pass(SECOND / 20);
        }
        self
    }

    fn input(&mut self, input: Input) {
        self.replica.handle_input(self.now, input, &mut self.notes);
    }

    fn snapshot_at(&self, index: Index) -> SnapshotMeta {
        let membership = self.replica.driver().node().membership().clone();
        SnapshotMeta { index, term: 1, membership }
    }

    /// Delivers a single-chunk snapshot from a new leader. Returns the input that reports that the
    /// snapshot was loaded.
    fn receive_snapshot(&mut self, index: Index) -> Input {
        let from = NodeId(2);
        let to = NodeId(1);
        let term = 99;
        let meta = self.snapshot_at(index);
        let data = vec![1];
        let done = true;
        let message = Message::SnapshotChunk { meta: meta.clone(), offset: 0, data, done };
        let mut frame = BytesMut::new();
        wire::encode(&Envelope { from, to, term, message }, &mut frame);
        self.input(Input::Frame { from, lane: Lane::Snapshot, frame: frame.freeze() });
        self.pass(0);
        whole_snapshot(meta)
    }

    /// Advances the clock by `time` and runs a turn, with disk writes completing immediately.
    fn pass(&mut self, time: Time) -> Option<ExitReason> {
        self.now.mono_us += time;
        let took = Duration::ZERO;
        self.replica.handle_timeout(self.now, &mut self.notes);
        let mut turn = self.replica.poll_turn(self.now, &mut self.notes);
        loop {
            turn = match turn {
                Turn::Ended(ending) => return Some(ending),
                Turn::Sync(persist, _) => {
                    let wrote = WriteOutcome::Synced { mark: persist.mark, took };
                    self.replica.handle_write_outcome(self.now, wrote, &mut self.notes);
                    self.replica.poll_turn(self.now, &mut self.notes)
                }
                Turn::Send => self.replica.poll_turn(self.now, &mut self.notes),
                Turn::Idle => {
                    let mark = self.notes.written.pop()?;
                    self.input(Input::Synced { mark, took });
                    self.replica.handle_timeout(self.now, &mut self.notes);
                    self.replica.poll_turn(self.now, &mut self.notes)
                }
            }
        }
    }
}

fn whole_snapshot(meta: SnapshotMeta) -> Input {
    let keystore = Keystore::new(KeystoreLimits::default());
    Input::SnapshotReceived(Box::new(ReceivedSnapshot { meta, next_offset: 100, keystore }))
}

fn lost_checkpoint() -> StartupFiles {
    StartupFiles { checkpoint_lost: true, ..StartupFiles::default() }
}

#[test]
fn switchover_record_is_kept_unless_inherited_from_another_cluster() {
    use model::settings::{Change, SWITCHOVER, Source};

    let mut alone = Alone::leading(StartupFiles::default());
    for (cluster, reported) in [(CLUSTER, Some("srv-1 far")), (ClusterId(CLUSTER.0 + 1), None)] {
        let change =
            Change::of(Source::Membership, SWITCHOVER, Some(format!("srv-1 far in {cluster}")));
        alone.replica.driver_mut().local.configure(alone.now, &change).unwrap();
        for _ in 0..5 {
            alone.pass(SECOND);
        }
        assert_eq!(alone.replica.driver().published().settings.switchover.as_deref(), reported);
    }
}

#[test]
fn a_new_leader_is_in_sync_only_once_it_has_committed_an_entry() {
    let mut alone = Alone::start(StartupFiles::default());
    let Alone { replica, notes, now } = &mut alone;
    // Make the server's vote durable, but not its first entry.
    for _ in 0..20 {
        now.mono_us += SECOND / 20;
        replica.handle_timeout(*now, notes);
        while let Turn::Sync(persist, _) = replica.poll_turn(*now, notes) {
            notes.written.push(persist.mark);
            replica.handle_write_outcome(*now, WriteOutcome::Pending, notes);
        }
        if !replica.driver().node().is_leader()
            && let Some(mark) = notes.written.pop()
        {
            replica.handle_input(*now, Input::Synced { mark, took: Duration::ZERO }, notes);
        }
    }
    let is_in_sync =
        |notes: &Notes| notes.steps.iter().any(|it| matches!(it, StartupStep::Voter { .. }));
    assert!(replica.driver().node().is_leader() && !is_in_sync(notes));
    alone.pass(0);
    alone.pass(SECOND);
    assert!(is_in_sync(&alone.notes));
}

#[test]
fn slowly_loading_snapshot_is_not_removed_as_leftover() {
    let mut alone = Alone::leading(lost_checkpoint());
    alone.pass(SECOND);
    assert_eq!(alone.notes.checkpoints, [1]);
    let arrived = alone.receive_snapshot(50);
    alone.pass(60 * SECOND);
    alone.input(Input::Checkpointed(Ok(1)));
    assert_eq!(alone.notes.leftovers, 0);
    alone.input(arrived);
    alone.pass(SECOND);
    assert_eq!(alone.notes.placed, [50]);
}

#[test]
fn old_state_is_released_before_loading_snapshot() {
    let mut alone = Alone::leading(StartupFiles::default());
    let arrived = alone.receive_snapshot(50);
    let (sender, old) = mpsc::channel();
    alone.input(Input::ReleaseState(sender));
    assert_eq!(old.recv().unwrap().applied(), 1);
    assert!(alone.pass(SECOND).is_none() && alone.replica.driver().local.awaits_snapshot);
    alone.input(arrived);
    alone.pass(SECOND);
    alone.input(Input::SnapshotPlaced);
    assert!(alone.pass(SECOND).is_none() && !alone.replica.driver().local.awaits_snapshot);
    assert!(alone.replica.driver().keystore().applied() > 50, "and it goes on");
}

/// The checkpoint needs the old state until it is written, so loading the snapshot earlier would
/// require memory for both states.
#[test]
fn the_old_state_stays_until_its_checkpoint_is_written() {
    let mut alone = Alone::leading(lost_checkpoint());
    alone.pass(SECOND);
    assert_eq!(alone.notes.checkpoints, [1]);
    alone.receive_snapshot(50);
    let (sender, old) = mpsc::channel();
    alone.input(Input::ReleaseState(sender));
    alone.pass(SECOND);
    assert!(alone.notes.hurries && !alone.replica.driver().local.awaits_snapshot);
    alone.input(Input::Checkpointed(Ok(1)));
    assert_eq!(old.recv().unwrap().applied(), 2);
}

/// No entries may be applied to the empty state that remains after the old state was released.
#[test]
fn server_restarts_if_snapshot_fails_after_state_release() {
    let mut alone = Alone::leading(StartupFiles::default());
    alone.receive_snapshot(50);
    alone.input(Input::ReleaseState(mpsc::channel().0));
    alone.input(Input::ChunkWritten { index: 50, next_offset: 0 });
    assert!(matches!(alone.pass(SECOND), Some(ExitReason::Restart(_))));
}

#[test]
fn unexpected_snapshot_is_not_installed() {
    let mut alone = Alone::leading(StartupFiles::default());
    let (sender, old) = mpsc::channel();
    alone.input(Input::ReleaseState(sender));
    assert!(old.recv().is_err(), "the state stays");
    alone.input(whole_snapshot(alone.snapshot_at(50)));
    alone.pass(SECOND);
    assert!(alone.notes.placed.is_empty());
}

#[test]
fn snapshot_waiting_for_checkpoint_is_not_removed_as_leftover() {
    let mut alone = Alone::leading(lost_checkpoint());
    alone.pass(SECOND);
    assert_eq!(alone.notes.checkpoints, [1]);
    let arrived = alone.receive_snapshot(50);
    alone.input(arrived);
    alone.pass(60 * SECOND);
    assert!(alone.notes.placed.is_empty(), "the checkpoint would take its name");
    alone.input(Input::Checkpointed(Ok(1)));
    alone.pass(SECOND);
    assert_eq!((&alone.notes.placed[..], alone.notes.leftovers), (&[50][..], 0));
}

#[test]
fn a_checkpoint_hurries_if_the_log_grows_or_a_snapshot_waits_for_it() {
    let mut alone = Alone::leading(lost_checkpoint());
    alone.pass(SECOND);
    assert_eq!(alone.notes.checkpoints, [1]);
    assert!(!alone.notes.hurries);
    let grown = StartupFiles { replayed_bytes: 1 << 19, ..StartupFiles::default() };
    alone.replica.files.log = Log::new(1..=1, &grown, 1);
    alone.pass(SECOND);
    assert!(std::mem::take(&mut alone.notes.hurries), "half of what makes the next one due");

    alone.replica.files.log = Log::new(1..=1, &StartupFiles::default(), 1);
    alone.pass(SECOND);
    assert!(!alone.notes.hurries);
    let arrived = alone.receive_snapshot(50);
    alone.input(arrived);
    alone.pass(SECOND);
    assert!(alone.notes.hurries);
}

#[test]
fn checkpoints_are_staggered_by_node_id() {
    let begins = |id, sixths: u64| {
        let grown = StartupFiles { replayed_bytes: (sixths << 20) / 6, ..StartupFiles::default() };
        let mut alone = Alone::start_as(NodeId(id), grown).elected();
        alone.pass(SECOND);
        !alone.notes.checkpoints.is_empty()
    };
    let first = |id| [5, 7, 9, 11].into_iter().find(|sixths| begins(id, *sixths));
    assert_eq!([1, 2, 3, 4].map(first), [7, 9, 11, 7].map(Some));
}

#[test]
fn a_checkpoint_that_fails_is_tried_again_after_a_while() {
    let mut alone = Alone::leading(lost_checkpoint());
    alone.pass(SECOND);
    let error = io::Error::from(io::ErrorKind::StorageFull);
    alone.input(Input::Checkpointed(Err(WriteError::Io(error))));
    assert_eq!(alone.replica.driver().report(0).trouble, Some(Trouble::NoCheckpoint));
    alone.pass(9 * SECOND);
    assert_eq!(alone.notes.checkpoints.len(), 1);
    alone.pass(SECOND);
    assert_eq!(alone.notes.checkpoints.len(), 2);
    assert!(alone.notes.compacted.is_empty(), "the log keeps everything");
    alone.input(Input::Checkpointed(Ok(1)));
    assert_eq!(alone.replica.driver().report(0).trouble, None);
}

#[test]
fn idle_sole_leader_stops_immediately_with_final_checkpoint() {
    let mut alone = Alone::leading(StartupFiles::default());
    alone.pass(SECOND);
    assert!(matches!(alone.notes.steps[0], StartupStep::Member { .. }));
    alone.input(Input::Stop);
    assert!(alone.notes.is_closed, "nobody else could lead");
    assert!(matches!(alone.pass(0), Some(ExitReason::Stopped)));
    let (_, meta) = alone.replica.close(&mut alone.notes).expect("the first entries are new");
    assert_eq!(meta.index, 2);
}

struct Nobody;

impl BatchOrigin for Nobody {
    fn finish(&self, _: FinishedBatch) {}
}

#[test]
fn stop_skips_final_checkpoint_for_large_data() {
    const BYTES: usize = 1 << 20;
    let mut alone = Alone::leading(StartupFiles::default());
    for number in 0..20 {
        let value = "x".repeat(if number < 19 { BYTES } else { 1 });
        let set = format!("set {number} 0 0 {}\r\n{value}\r\n", value.len());
        let parsed = Parser::new(BYTES).next(&mut BytesMut::from(set.as_bytes()));
        let Parsed::Request(request) = parsed else { panic!("a whole request") };
        let batch = Batch::new(vec![request], BytesMut::new(), BYTES, Arc::new(Nobody));
        alone.input(Input::Client(batch));
        alone.pass(SECOND);
        if let Some(index) = alone.notes.checkpoints.pop() {
            alone.input(Input::Checkpointed(Ok(index)));
        }
    }
    assert_eq!(alone.replica.driver().keystore().len(), 20);
    assert!(!alone.replica.files.checkpoints.is_writing());
    alone.input(Input::Stop);
    assert!(matches!(alone.pass(0), Some(ExitReason::Stopped)));
    assert!(
        alone.replica.close(&mut alone.notes).is_none(),
        "the next start reads it from the log"
    );
}

#[test]
fn stopping_server_does_not_rejoin() {
    let place = || ToServer::Adopt {
        cluster: CLUSTER,
        id: ServerId(5),
        voters: Vec::new(),
        campaign: false,
        formats: Vec::new(),
    };
    let lb = SocketAddr::from(([127, 0, 0, 1], 5001));
    let mut alone = Alone::start(StartupFiles::default());
    alone.input(Input::FromLb { lb, message: place() });
    assert!(matches!(alone.pass(0), Some(ExitReason::Rejoins(ServerId(5)))));
    let mut alone = Alone::start(StartupFiles::default());
    alone.input(Input::FromLb { lb, message: place() });
    alone.input(Input::Stop);
    alone.input(Input::FromLb { lb, message: place() });
    assert!(matches!(alone.pass(0), Some(ExitReason::Stopped)));
    let mut alone = Alone::start(StartupFiles::default());
    alone.input(Input::LogFailed("input/output error".to_owned()));
    alone.input(Input::FromLb { lb, message: place() });
    assert!(matches!(alone.pass(0), Some(ExitReason::Restart(_))), "its disk counts more");
}

#[test]
fn the_settings_are_reported_as_pending_until_a_leader_confirms_them() {
    let is_pending = |alone: &Alone| alone.replica.driver().published().settings.is_pending;
    let alone = Alone::start(StartupFiles::default());
    assert!(is_pending(&alone));
    let mut alone = alone.elected();
    for _ in 0..20 {
        alone.pass(SECOND / 10);
    }
    assert!(!is_pending(&alone));
}
