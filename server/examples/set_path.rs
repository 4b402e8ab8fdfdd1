//! The work of the processor for sets and gets in a cluster of three, without kernel and network.
//!
//! Three replicas run in one thread. They exchange the frames that they would send over their
//! links, and write their logs to memory. Everything else is the product's: a request is parsed,
//! proposed, encoded, decoded by the followers, framed and summed for the log, committed, applied
//! and answered. It prints the processor's time for one request in all three replicas together, so
//! the figures hardly depend on what else the machine does.
//!
//! ```console
//! $ cargo run --release -p store-server --example set_path -- set 50 16
//! ```
//!
//! The arguments: `set` or `get`, the number of connections, the requests that each sends at once,
//! the number of rounds, and the number of keys (100,000). `benches/instructions` counts the
//! instructions of a request with it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use common::cluster::control::{Incarnation, MemberInfo, ToLb};
use common::cluster::ids::{ClusterId, FolderId, ServerId};
use common::port::{Batch, Finish, Finished};
use common::protocol::Parsed;
use common::protocol::memcached::Parser;
use common::quic::{Lane, PathStats};
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::version::NEWEST;
use nix::time::{ClockId, clock_gettime};
use raft::{Config, Envelope, Fetch, Index, Membership, NodeId, Persist, Restored, SnapshotMeta};
use state::command::Payload;
use state::keystore::{Frozen, Keystore, KeystoreLimits};
use storage::log_file::{LogFile, LogOptions};
use store_server::config::{Arriving, Progress};
use store_server::control::network::wire;
use store_server::control::{
    BackupStore, CheckpointStore, ClientPort, Found, Input, Leader, Links, LoadBalancers, LogStore,
    Monitor, Peers, ProcessorUse, Replica, ServerFolder, Settings, SnapshotStore, Threads, Turn,
    Wrote,
};
use store_server::requests::{
    Driver, ForwardId, Forwarder, Node, Now, ProcessInfo, Task, info_bytes,
};

const SERVERS: u64 = 3;
const VALUE: [u8; 100] = [b'v'; 100];
/// The digits of a key.
const DIGITS: usize = 12;

/// As in a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [command, connections, pipeline, rounds, keys @ ..] = &words[..] else {
        return Err("usage: set_path set|get CONNECTIONS PIPELINE ROUNDS [KEYS]".into());
    };
    let (connections, pipeline, rounds) =
        (connections.parse()?, pipeline.parse()?, rounds.parse::<u64>()?);
    let count = keys.first().map_or(Ok(100_000), |keys| keys.parse())?;
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let mut cluster = Cluster::start(dir.path())?;
    let mut keys = Keys { last: 1, count };
    for _ in 0..3 * count / (connections * pipeline) {
        cluster.round("set", connections, pipeline, &mut keys);
    }
    let began = cpu_time()?;
    for _ in 0..rounds {
        cluster.round(command, connections, pipeline, &mut keys);
    }
    let count = rounds * connections * pipeline;
    let each = (cpu_time()? - began).as_nanos() / u128::from(count);
    println!("{command}, {connections} connections, pipeline {pipeline}: {each} ns each");
    Ok(())
}

/// The processor's time that this process has used.
fn cpu_time() -> nix::Result<Duration> {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from)
}

/// Keys in a fixed order that looks random.
struct Keys {
    last: u64,
    count: u64,
}

impl Keys {
    fn next(&mut self) -> u64 {
        self.last = self.last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.last >> 33) % self.count
    }
}

/// Writes a number with leading zeros. It takes a tenth of the steps of `format!`, so that little of
/// what is measured is the making of requests.
fn write_number(mut number: u64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Three replicas in one thread; the first one leads.
struct Cluster {
    replicas: Vec<(Replica, Memory)>,
    now: Now,
    answered: Arc<Answered>,
    input: BytesMut,
}

impl Cluster {
    fn start(dir: &Path) -> Result<Self, Box<dyn std::error::Error>> {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let mut replicas = Vec::new();
        for id in 1..=SERVERS {
            let (log, _) = LogFile::open(&dir.join(id.to_string()), LogOptions::default(), 0)?;
            replicas.push((replica(now, NodeId(id)), Memory::new(log)));
        }
        let (answered, input) = (Arc::default(), BytesMut::new());
        let mut cluster = Cluster { replicas, now, answered, input };
        for (id, (replica, devices)) in (1..).zip(&mut cluster.replicas) {
            for peer in (1..=SERVERS).filter(|peer| *peer != id) {
                let (peer, incarnation) = (NodeId(peer), None);
                let link = Input::LinkUp { peer, incarnation, newest: NEWEST, replaces: false };
                replica.handle_input(now, link, devices);
            }
        }
        while !cluster.replicas[0].0.driver().node().is_leader() {
            cluster.now.mono_us += 10_000;
            // The others stand still until the first one campaigns.
            cluster.turn(0);
            cluster.deliver();
        }
        Ok(cluster)
    }

    /// Each connection sends its requests, and gets all answers.
    fn round(&mut self, command: &str, connections: u64, pipeline: u64, keys: &mut Keys) {
        self.now.mono_us += 100;
        let mut parser = Parser::new(DEFAULT_MAX_VALUE_BYTES);
        let mut request = format!("{command} key-{:0DIGITS$}", 0).into_bytes();
        let digits = request.len() - DIGITS..request.len();
        if command == "set" {
            request.extend_from_slice(format!(" 0 0 {}\r\n", VALUE.len()).as_bytes());
            request.extend_from_slice(&VALUE);
        }
        request.extend_from_slice(b"\r\n");
        for _ in 0..connections {
            for _ in 0..pipeline {
                write_number(keys.next(), &mut request[digits.clone()]);
                self.input.extend_from_slice(&request);
            }
            let (mut requests, mut out) = self.answered.buffers();
            while let Parsed::Request(request) = parser.next(&mut self.input) {
                requests.push(request);
            }
            out.clear();
            let bytes = requests.len() * VALUE.len();
            let batch = Batch::new(requests, out, bytes, Arc::clone(&self.answered) as _);
            let (replica, devices) = &mut self.replicas[0];
            replica.handle_input(self.now, Input::Client(batch), devices);
        }
        self.turn(0);
        self.deliver();
        let answered = std::mem::take(&mut *self.answered.count.lock().expect("no panic"));
        assert_eq!(answered, connections * pipeline, "each request has its answer");
    }

    /// Delivers all frames until there are none.
    fn deliver(&mut self) {
        loop {
            let mut frames = Vec::new();
            for (id, (_, devices)) in (1..).zip(&mut self.replicas) {
                frames.extend(devices.sent.drain(..).map(|sent| (NodeId(id), sent)));
            }
            if frames.is_empty() {
                return;
            }
            let mut reached = [false; SERVERS as usize];
            for (from, Sent { to, lane, frame }) in frames {
                let at = to.0 as usize - 1;
                let (replica, devices) = &mut self.replicas[at];
                replica.handle_input(self.now, Input::Frame { from, lane, frame }, devices);
                reached[at] = true;
            }
            for at in (0..reached.len()).filter(|at| reached[*at]) {
                self.turn(at);
            }
        }
    }

    fn turn(&mut self, at: usize) {
        let (now, (replica, devices)) = (self.now, &mut self.replicas[at]);
        loop {
            replica.handle_timeout(now, devices);
            let mut turn = replica.poll_turn(now, devices);
            loop {
                turn = match turn {
                    Turn::Sync(persist, commit) => {
                        let wrote = devices.log(&persist, commit);
                        replica.handle_wrote(now, wrote, devices);
                        replica.poll_turn(now, devices)
                    }
                    Turn::Send => replica.poll_turn(now, devices),
                    Turn::Rest if replica.poll_timeout() == 0 => {
                        replica.handle_timeout(now, devices);
                        replica.poll_turn(now, devices)
                    }
                    Turn::Rest => break,
                    Turn::Ended(ending) => panic!("a replica ends: {ending:?}"),
                };
            }
            let Some((persist, commit)) = devices.batch.take() else { return };
            if let Wrote::Synced { mark, took } = devices.log(&persist, commit) {
                replica.handle_input(now, Input::Synced { mark, took }, devices);
            }
        }
    }
}

/// A replica of the cluster, before its first entry.
fn replica(now: Now, id: NodeId) -> Replica {
    let at = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
    let info = |id: NodeId| MemberInfo {
        folder: FolderId(id.0.into()),
        name: format!("srv-{}", id.0),
        peer: at(6000 + id.0),
        client: at(7000 + id.0),
        incarnation: None,
    };
    let voters = (1..=SERVERS).map(|id| (NodeId(id), info_bytes(&info(NodeId(id)))));
    let membership = Membership::of_voters(voters);
    let (hard_state, spans, memberships) = Default::default();
    let (entries, commit, floor) = Default::default();
    let snapshot = SnapshotMeta { index: 0, term: 0, membership };
    let restored = Restored { hard_state, snapshot, spans, memberships, entries, commit, floor };
    let facts = ProcessInfo {
        info: info(id),
        cluster: ClusterId(7),
        pid: 1,
        counters: Arc::default(),
        started_ms: now.wall_ms,
        session_seed: id.0,
        newest: NEWEST,
    };
    let node = Node::new(now.mono_us, Config::new(id, id.0), restored);
    let driver = Driver::new(node, Keystore::new(KeystoreLimits::default()), facts);
    let settings = Settings {
        dead_after: Duration::ZERO,
        checkpoint_after_bytes: u64::MAX,
        lbs: 0,
        is_fixed: true,
    };
    Replica::new(now, driver, settings, Found::default())
}

/// Counts answers, and keeps the buffers of the batches for the next ones.
#[derive(Default)]
struct Answered {
    count: Mutex<u64>,
    buffers: Mutex<Vec<(Vec<Request>, BytesMut)>>,
}

impl Answered {
    fn buffers(&self) -> (Vec<Request>, BytesMut) {
        self.buffers.lock().expect("no panic").pop().unwrap_or_default()
    }
}

impl Finish for Answered {
    fn finish(&self, finished: Finished) {
        let Finished { mut requests, out, complete, .. } = finished;
        assert!(complete, "no batch is dropped");
        *self.count.lock().expect("no panic") += requests.len() as u64;
        requests.clear();
        self.buffers.lock().expect("no panic").push((requests, out.text));
    }
}

/// A frame on its way.
struct Sent {
    to: NodeId,
    lane: Lane,
    frame: Bytes,
}

/// Devices that keep frames until they are delivered, and write the log to a file in memory.
/// Most of them have nothing to do while all is well, nobody joins, and the log is short.
struct Memory {
    log: LogFile,
    batch: Option<(Persist<Payload>, Index)>,
    sent: VecDeque<Sent>,
}

impl Memory {
    fn new(log: LogFile) -> Self {
        Memory { log, batch: None, sent: VecDeque::new() }
    }

    fn log(&mut self, persist: &Persist<Payload>, commit: Index) -> Wrote {
        let written = self.log.append(persist.hard_state, &persist.entries, commit);
        match written.and_then(|()| self.log.sync()) {
            Ok(()) => Wrote::Synced { mark: persist.mark, took: Duration::ZERO },
            Err(error) => Wrote::Failed(error.to_string()),
        }
    }
}

impl Links for Memory {
    fn send(&mut self, envelope: &Envelope<Payload>) {
        let mut frame = BytesMut::with_capacity(wire::size_hint(&envelope.message));
        wire::encode(envelope, &mut frame);
        let (to, lane) = (envelope.to, wire::lane_of(&envelope.message));
        self.sent.push_back(Sent { to, lane, frame: frame.freeze() });
    }
    fn say(&mut self, to: Forwarder, lane: Lane, write: impl FnOnce(&mut BytesMut)) -> bool {
        let Forwarder::Peer(to) = to else { return false };
        let mut frame = BytesMut::new();
        write(&mut frame);
        self.sent.push_back(Sent { to, lane, frame: frame.freeze() });
        true
    }
    fn way_back(&mut self, _: ForwardId) -> Option<Arc<dyn Finish>> {
        None
    }
    fn close_link(&mut self, _: Forwarder, why: &str) -> bool {
        unreachable!("{why}")
    }
    fn path(&self, _: NodeId) -> Option<PathStats> {
        None
    }
}

impl Peers for Memory {
    fn set_members(&mut self, _: &Driver) -> Vec<NodeId> {
        Vec::new()
    }
    fn mind_links(&mut self, _: &Driver) {}
    fn set_whereabouts(&mut self, _: &[(ServerId, SocketAddr)]) {}
    fn watch(&mut self, _: Option<Leader>) {}
}

impl LoadBalancers for Memory {
    fn tell_lb(&mut self, _: SocketAddr, _: ToLb) {}
    fn report(&mut self, _: &Driver) {}
}

impl ClientPort for Memory {
    fn close_to_clients(&mut self) {}
}

impl Monitor for Memory {
    fn processor(&self) -> ProcessorUse {
        ProcessorUse::default()
    }
    fn tell(&mut self, _: Progress) {}
}

impl LogStore for Memory {
    fn write(&mut self, persist: Persist<Payload>, commit: Index) {
        self.batch = Some((persist, commit));
    }
    fn note_commit(&mut self, commit: Index) -> bool {
        self.log.note_commit(commit).is_ok()
    }
    fn fetch(&mut self, _: Fetch) {}
    fn compact(&mut self, _: Index) {}
}

impl CheckpointStore for Memory {
    fn write_checkpoint(&mut self, _: Frozen, _: SnapshotMeta) {}
    fn hurry_checkpoint(&mut self) {}
}

impl SnapshotStore for Memory {
    fn read_chunk(&mut self, _: NodeId, _: Index, _: u64) {}
    fn forget_snapshot(&mut self, _: NodeId) {}
    fn write_chunk(&mut self, _: SnapshotMeta, _: u64, _: Vec<u8>, _: bool) {}
    fn arriving(&self) -> Option<Arriving> {
        None
    }
    fn place_snapshot(&mut self, _: &SnapshotMeta) {}
    fn remove_leftover(&mut self) {}
    fn let_go(&mut self, _: Keystore) {}
}

impl Threads for Memory {
    fn run(&mut self, task: Task) {
        unreachable!("{task:?}: no transaction is long here");
    }
}

impl BackupStore for Memory {}

impl ServerFolder for Memory {
    fn incarnations(&self) -> Vec<Incarnation> {
        Vec::new()
    }
    fn confirm_incarnation(&mut self, _: Incarnation) {}
    fn want_refetch(&mut self, _: &str) -> bool {
        false
    }
}
