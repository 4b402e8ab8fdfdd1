//! Runs the replicas on one thread, with the first as the leader.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bytes::Bytes;
use cluster::control::MemberInfo;
use cluster::ids::{ClusterId, FolderId};
use model::version::NEWEST;
use raft::{Config, Membership, NodeId, RestoredState, SnapshotMeta};
use replica::control::{Input, Replica, Settings, StartupFiles, Turn, WriteOutcome};
use replica::requests::{Driver, Node, Now, ProcessInfo, encode_raft_info};
use state::keystore::{HistoryPolicy, Keystore, KeystoreLimits};
use storage::log_file::{LogFile, LogOptions};

use crate::devices::{Memory, Sent};

/// The virtual time of a request. It covers a small script, which would otherwise be throttled.
const US_PER_REQUEST: u64 = 20;

pub(crate) struct Cluster {
    replicas: Vec<(Replica, Memory)>,
    now: Now,
    /// The frames for the load balancer.
    pub(crate) to_lb: Receiver<Bytes>,
}

impl Cluster {
    pub(crate) fn start(dir: &Path, servers: u64) -> anyhow::Result<Self> {
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let (sender, to_lb) = channel();
        let mut replicas = Vec::new();
        for id in 1..=servers {
            let (log, _) = LogFile::open(&dir.join(id.to_string()), LogOptions::default(), 0)?;
            replicas.push((replica(now, NodeId(id), servers), Memory::new(log, sender.clone())));
        }
        let mut cluster = Cluster { replicas, now, to_lb };
        for (id, (replica, devices)) in (1..).zip(&mut cluster.replicas) {
            for peer in (1..=servers).filter(|peer| *peer != id) {
                let peer = NodeId(peer);
                let incarnation = None;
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

    pub(crate) fn now(&self) -> Duration {
        Duration::from_micros(self.now.mono_us)
    }

    pub(crate) fn tell_leader(&mut self, input: Input) {
        let (replica, devices) = &mut self.replicas[0];
        replica.handle_input(self.now, input, devices);
    }

    /// Lets the time pass that `requests` requests take.
    pub(crate) fn pass_time(&mut self, requests: usize) {
        self.now.mono_us += US_PER_REQUEST * requests as u64;
    }

    /// Lets the servers do all that they can.
    pub(crate) fn run(&mut self) {
        self.turn(0);
        self.deliver();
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
            let mut reached = vec![false; self.replicas.len()];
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
        let now = self.now;
        let (replica, devices) = &mut self.replicas[at];
        loop {
            replica.handle_timeout(now, devices);
            let mut turn = replica.poll_turn(now, devices);
            loop {
                turn = match turn {
                    Turn::Sync(persist, commit) => {
                        let wrote = devices.log(&persist, commit);
                        replica.handle_write_outcome(now, wrote, devices);
                        replica.poll_turn(now, devices)
                    }
                    Turn::Send => replica.poll_turn(now, devices),
                    Turn::Idle if replica.poll_timeout() == 0 => {
                        replica.handle_timeout(now, devices);
                        replica.poll_turn(now, devices)
                    }
                    Turn::Idle => break,
                    Turn::Ended(ending) => panic!("a replica ends: {ending:?}"),
                };
            }
            if let Some(task) = devices.tasks.pop() {
                replica.handle_input(now, Input::TaskFinished(task.run()), devices);
                continue;
            }
            let Some((persist, commit)) = devices.batch.take() else { return };
            if let WriteOutcome::Synced { mark, took } = devices.log(&persist, commit) {
                replica.handle_input(now, Input::Synced { mark, took }, devices);
            }
        }
    }
}

/// A replica of the cluster, before its first entry.
fn replica(now: Now, id: NodeId, servers: u64) -> Replica {
    let at = |port: u64| SocketAddr::from(([127, 0, 0, 1], port as u16));
    let info = |id: NodeId| MemberInfo {
        folder: FolderId(id.0.into()),
        name: format!("srv-{}", id.0),
        peer: at(6000 + id.0),
        client: at(7000 + id.0),
        incarnation: None,
        standby: false,
    };
    let voters = (1..=servers).map(|id| (NodeId(id), encode_raft_info(&info(NodeId(id)))));
    let membership = Membership::from_voters(voters);
    let (hard_state, spans, memberships) = Default::default();
    let (entries, commit, floor) = Default::default();
    let snapshot = SnapshotMeta { index: 0, term: 0, membership };
    let restored =
        RestoredState { hard_state, snapshot, spans, memberships, entries, commit, floor };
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
    let mut keystore = Keystore::new(KeystoreLimits::default());
    keystore.set_history_policy(HistoryPolicy {
        has_explicit_size: false,
        records_watches_since: NEWEST,
    });
    let mut driver = Driver::new(node, keystore, facts);
    // Under valgrind, scripts would be throttled for their running time.
    driver.limit_scripts_by_steps();
    let settings = Settings {
        dead_after: Duration::ZERO,
        checkpoint_after_bytes: u64::MAX,
        lbs: 0,
        is_fixed: true,
    };
    Replica::new(now, driver, settings, StartupFiles::default())
}
