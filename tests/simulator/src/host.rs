//! A simulated host with its disk, its clocks and, while it is running, its server process.
//!
//! The host replaces the server's I/O layer. It passes inputs to the production server loop, and
//! waits for the disk whenever that loop would.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::control::{MemberInfo, Party, Reached, Report, ToLb, Trouble};
use cluster::ids::{ClusterId, FolderId, ServerId};
use frontend::FinishedBatch;
use lb::cluster::registry::LinkId;
use model::version::NEWEST;
use raft::{Fetch, NodeId, SnapshotMeta, SnapshotTask};
use replica::control::membership::gate::LinkRefusal;
use replica::control::pending_member::PendingMember;
use replica::control::{self, ExitReason, LogStore as _, Replica, Turn, WriteOutcome, membership};
use replica::requests::{Driver, Now, ProcessInfo};
use state::keystore::FrozenKeystore;

use crate::clock::Clock;
use crate::control::address_of;
use crate::devices::VirtualDevices;
use crate::disk::Disk;
use crate::logs::Log;
use crate::network::Lane;
use crate::one_process::Handoff;
use crate::paths::Paths;
use crate::process::{Input, Process};
use crate::queue::Micros;
use crate::watch::Watch;

/// A host, running or not.
pub(crate) struct Host {
    pub(crate) number: usize,
    /// Counts the folders of this host. A host with a wiped disk is another server.
    pub(crate) folder: u64,
    pub(crate) disk: Disk,
    pub(crate) clock: Clock,
    pub(crate) process: Option<Process>,
    /// Counts starts and crashes. Events from before the last one are dropped.
    pub(crate) life: u32,
    pub(crate) paused: bool,
    /// When its process last ended as the only member.
    pub(crate) ended_alone_at: Option<Micros>,
    pub(crate) disk_mode: DiskMode,
    pub(crate) log: Log,
    /// The addresses of this folder, also in the encoding of the membership.
    info: (MemberInfo, Arc<[u8]>),
    /// If it is in no cluster, it starts at this time.
    pub(crate) fresh_from: Micros,
    /// The server while it is in no cluster.
    pub(crate) pending: PendingMember,
    /// The number of load balancers that it registers with.
    lbs: usize,
    /// Whether it reaches no load balancer any more.
    pub(crate) unlisted: bool,
    /// The disk at an earlier stop.
    pub(crate) earlier: Option<Disk>,
    /// Whether the disk was reset to that state, and no other server has reacted yet.
    pub(crate) put_back: bool,
    /// The newest version that its program speaks.
    pub(crate) newest: u32,
    /// Whether the current incarnation began before the server was a member.
    fresh_incarnation: bool,
}

/// How the disk handles syncs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskMode {
    Fine,
    Slow,
    /// The next sync fails.
    Failing,
    /// There is no room for the next batch.
    Full,
    /// The server has as many files open as it may have. So many more batches fit into the log's
    /// current segment.
    NoFiles {
        fit: u8,
    },
}

impl DiskMode {
    /// Whether a new file can be created.
    pub(crate) fn makes_files(self) -> bool {
        !matches!(self, DiskMode::Full | DiskMode::NoFiles { .. })
    }
}

/// The effects of a turn on the rest of the simulation.
pub(crate) struct Outgoing {
    pub(crate) frames: Vec<(NodeId, Lane, Bytes, u32)>,
    /// The memory for writing a frame.
    pub(crate) buffer: BytesMut,
    /// Tasks that take time.
    pub(crate) errands: Vec<Errand>,
    /// The servers that must not keep their links.
    pub(crate) turned_away: Vec<(NodeId, LinkRefusal)>,
    /// Finished batches of clients.
    pub(crate) answers: Vec<(u64, FinishedBatch)>,
    /// Answers to load balancers, with their links.
    pub(crate) routed: Vec<(LinkId, Bytes)>,
    /// Answers to the load balancer in the same process.
    pub(crate) handoffs: Vec<Handoff>,
    /// Messages to load balancers.
    pub(crate) to_lbs: Vec<(usize, ToLb)>,
    /// Whether all load balancers get a report.
    pub(crate) reports: bool,
    /// The server has ended.
    pub(crate) ended: Option<ExitReason>,
    /// Observes everything that the cores do.
    pub(crate) watch: Watch,
    pub(crate) paths: Paths,
    /// A planted bug: writes are acknowledged before they are synced.
    pub(crate) acks_before_sync: bool,
    /// Followers never wait for their disks on the loop, as in `store redis-server`.
    pub(crate) syncs_on_thread: bool,
}

/// A task that a server gives to its machine.
pub(crate) enum Errand {
    /// Begins the watch on the leader.
    Dial,
    /// Sync the written batch.
    Sync,
    Fetch(Fetch),
    Run(Box<replica::requests::Task>),
    Checkpoint(Box<(FrozenKeystore, SnapshotMeta)>),
    /// Read or write a chunk of a snapshot.
    Chunk(SnapshotTask),
    /// Begin a new log after an installed snapshot.
    Place(SnapshotMeta),
    CloseLink(NodeId),
}

/// The addresses of a host's folder, also in the encoding of the membership.
fn info_of(host: usize, folder: u64) -> (MemberInfo, Arc<[u8]>) {
    let number = host as u8 + 1;
    let info = MemberInfo {
        folder: FolderId(u128::from(number) << 64 | u128::from(folder)),
        name: format!("srv-{number}"),
        peer: ([10, 0, 0, number], 6001).into(),
        client: ([10, 0, 0, number], 7001).into(),
        incarnation: None,
        standby: false,
    };
    let bytes = membership::encode_raft_info(&info);
    (info, bytes)
}

impl Outgoing {
    /// Sends a frame, which `write` appends to a buffer.
    pub(crate) fn say(&mut self, to: NodeId, lane: Lane, write: impl FnOnce(&mut BytesMut)) {
        self.buffer.clear();
        write(&mut self.buffer);
        let frame = Bytes::copy_from_slice(&self.buffer);
        self.frames.push((to, lane, frame, self.watch.silence.next()));
    }
}

impl Host {
    pub(crate) fn new(number: usize, origin: u64, disk: Disk, lbs: usize) -> Self {
        let info = info_of(number, 0);
        let mut host = Host {
            number,
            folder: 0,
            disk,
            clock: Clock::new(origin),
            process: None,
            life: 0,
            paused: false,
            ended_alone_at: None,
            disk_mode: DiskMode::Fine,
            log: Log::new(),
            pending: PendingMember::new(Report::fresh(info.0.clone(), 0)),
            info,
            fresh_from: 0,
            lbs,
            unlisted: false,
            earlier: None,
            put_back: false,
            newest: NEWEST,
            fresh_incarnation: false,
        };
        host.begin_fresh_incarnation();
        host
    }

    /// Gives a fresh host the option `--standby`.
    pub(crate) fn make_standby(&mut self) {
        self.info.0.standby = true;
        self.begin_fresh_incarnation();
    }

    /// Gives a fresh host an address that none of its earlier folders had.
    pub(crate) fn change_address(&mut self) {
        self.info.0.peer.set_port(10_000 + self.folder as u16);
        self.begin_fresh_incarnation();
    }

    /// Starts over with an empty folder.
    pub(crate) fn begin_anew(&mut self, disk: Disk) {
        self.disk = disk;
        self.folder += 1;
        let standby = self.info.0.standby;
        self.info = info_of(self.number, self.folder);
        self.info.0.standby = standby;
        self.unlisted = false;
        self.earlier = None;
        self.put_back = false;
        self.begin_fresh_incarnation();
    }

    /// Begins an incarnation of a process that is not a member yet.
    pub(crate) fn begin_fresh_incarnation(&mut self) {
        self.fresh_incarnation = false;
        self.begin_incarnation();
        self.fresh_incarnation = true;
        self.pending = PendingMember::new(Report {
            unheard: (1..self.lbs).map(address_of).collect(),
            incarnations: self.disk.incarnations.chain(),
            ..Report::fresh(self.info.0.clone(), 0)
        });
    }

    /// Begins an incarnation, unless the process began it before it became a member.
    pub(crate) fn begin_incarnation(&mut self) {
        if !std::mem::take(&mut self.fresh_incarnation) {
            let nonce = (self.number as u64) << 48 ^ self.folder << 32 ^ u64::from(self.life);
            self.info.0.incarnation = Some(self.disk.incarnations.begin(nonce));
        }
    }

    /// Whether a server without a cluster runs here.
    pub(crate) fn is_fresh_and_up(&self, now: Micros) -> bool {
        self.disk.id.is_none() && now >= self.fresh_from
    }

    /// The driver's information about its own server.
    pub(crate) fn process_info(&self, started_ms: u64, session_seed: u64) -> ProcessInfo {
        ProcessInfo {
            info: self.info.0.clone(),
            cluster: self.disk.cluster.unwrap_or(ClusterId(0)),
            pid: 0,
            counters: Arc::default(),
            started_ms,
            session_seed,
            newest: self.newest,
        }
    }

    /// How a process of this folder presents itself, if its disk has reached `disk`.
    pub(crate) fn party(&self, disk: Option<Reached>) -> Party {
        Party::Member {
            cluster: self.disk.cluster.unwrap_or(ClusterId(0)),
            id: ServerId(self.disk.id.map_or(0, |id| id.0)),
            folder: self.info.0.folder,
            peer: self.info.0.peer,
            incarnations: self.disk.incarnations.chain(),
            disk,
        }
    }

    /// The addresses of this folder.
    pub(crate) fn member_info(&self) -> &MemberInfo {
        &self.info.0
    }

    /// The same in the encoding of the membership.
    pub(crate) fn info(&self) -> Arc<[u8]> {
        Arc::clone(&self.info.1)
    }

    /// The driver, if the process runs.
    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.process.as_ref().map(Process::driver)
    }

    /// Whether the process runs and does not stand still.
    pub(crate) fn is_awake(&self) -> bool {
        !self.paused && self.process.as_ref().is_some_and(|process| !process.inline)
    }

    /// Whether a turn has anything to do.
    pub(crate) fn has_work(&self, at: Micros) -> bool {
        self.process.as_ref().is_some_and(|process| {
            !process.inbox.is_empty()
                || self.clock.now(at).mono_us >= process.replica.poll_timeout()
        })
    }

    /// Runs `act` in the server's loop, if that exists.
    fn play(
        &mut self,
        at: Micros,
        out: &mut Outgoing,
        step: impl FnOnce(Now, &mut Replica, &mut VirtualDevices<'_>) -> Turn,
    ) {
        let now = self.clock.now(at);
        let Host { number, process: Some(process), disk, disk_mode, .. } = self else { return };
        let Process { replica, ports, inline, .. } = process;
        let mut devices = VirtualDevices { host: *number, disk, disk_mode: *disk_mode, ports, out };
        let mut turn = step(now, replica, &mut devices);
        loop {
            turn = match turn {
                Turn::Sync(persist, commit) if devices.out.syncs_on_thread => {
                    devices.write(persist, commit);
                    replica.handle_write_outcome(now, WriteOutcome::Pending, &mut devices);
                    replica.poll_turn(now, &mut devices)
                }
                Turn::Sync(persist, commit) => {
                    let wrote = WriteOutcome::Synced { mark: persist.mark, took: Duration::ZERO };
                    devices.write(persist, commit);
                    if !devices.out.acks_before_sync {
                        *inline = true;
                        break;
                    }
                    replica.handle_write_outcome(now, wrote, &mut devices);
                    replica.poll_turn(now, &mut devices)
                }
                Turn::Send => replica.poll_turn(now, &mut devices),
                Turn::Ended(ending) => {
                    devices.out.ended = Some(ending);
                    break;
                }
                Turn::Idle => break,
            };
        }
        ports.collect_answers(out);
        process.timer_at = match process.inline {
            true => Micros::MAX,
            false => self.clock.when(process.replica.poll_timeout()).max(at + 1),
        };
    }

    /// A turn of the server's loop: first the inputs, then the timer.
    pub(crate) fn turn(&mut self, at: Micros, out: &mut Outgoing) {
        let Some(process) = &mut self.process else { return };
        let mut inputs = std::mem::take(&mut process.inbox);
        out.watch.silence.begin(inputs.iter().map(Input::chain).max().unwrap_or(0));
        self.play(at, out, |now, replica, devices| {
            for input in inputs.drain(..) {
                input.put(replica, now, devices);
            }
            replica.handle_timeout(now, devices);
            replica.poll_turn(now, devices)
        });
        if let Some(process) = &mut self.process {
            // The next turn uses its memory again.
            process.inbox = inputs;
        }
    }

    /// The disk has synced the oldest batch.
    pub(crate) fn synced(&mut self, at: Micros, out: &mut Outgoing) {
        let Some(mark) = self.disk.synced() else { return };
        let Some(process) = &mut self.process else { return };
        let wrote_at = process.wrote_at.pop_front().unwrap_or(at);
        out.watch.synced(process.id, &mark);
        if !out.acks_before_sync {
            let took = Duration::from_micros(at.saturating_sub(wrote_at));
            let input = control::Input::Synced { mark, took };
            self.wrote(at, WriteOutcome::Synced { mark, took }, input, out);
        }
    }

    /// A sync has failed, so the content of the disk is uncertain.
    pub(crate) fn sync_failed(&mut self, at: Micros, out: &mut Outgoing) {
        let error = || "input/output error".to_owned();
        self.wrote(at, WriteOutcome::Failed(error()), control::Input::LogFailed(error()), out);
    }

    /// The batch cannot be written for now. It waits, and the server continues.
    pub(crate) fn cannot_write(&mut self, at: Micros, trouble: Trouble, out: &mut Outgoing) {
        let Some(process) = &mut self.process else { return };
        let waits = std::mem::take(&mut process.inline);
        let error = trouble.name().to_owned();
        out.watch.silence.begin(0);
        self.play(at, out, |now, replica, devices| {
            // The writing thread gets the batch first, and reports this.
            let turn = match waits {
                true => {
                    replica.handle_write_outcome(now, WriteOutcome::Pending, devices);
                    replica.poll_turn(now, devices)
                }
                false => Turn::Idle,
            };
            replica.handle_input(now, control::Input::LogUnwritable { trouble, error }, devices);
            turn
        });
    }

    /// Reports the result of a batch to the turn that waits for it, or else to the loop as `input`.
    fn wrote(
        &mut self,
        at: Micros,
        wrote: WriteOutcome,
        input: control::Input,
        out: &mut Outgoing,
    ) {
        let Some(process) = &mut self.process else { return };
        let waits = std::mem::take(&mut process.inline);
        out.watch.silence.begin(0);
        self.play(at, out, |now, replica, devices| {
            if waits {
                replica.handle_write_outcome(now, wrote, devices);
                return replica.poll_turn(now, devices);
            }
            replica.handle_input(now, input, devices);
            replica.handle_timeout(now, devices);
            replica.poll_turn(now, devices)
        });
    }

    /// The server ends regularly. Returns the keystore for the last checkpoint, if one is needed.
    pub(crate) fn close(&mut self, out: &mut Outgoing) -> Option<(FrozenKeystore, SnapshotMeta)> {
        let Host { number, process: Some(process), disk, disk_mode, .. } = self else {
            return None;
        };
        let Process { replica, ports, .. } = process;
        replica.close(&mut VirtualDevices {
            host: *number,
            disk,
            disk_mode: *disk_mode,
            ports,
            out,
        })
    }

    /// The server returns under another id, so requests that others have forwarded to it must get
    /// an answer.
    pub(crate) fn abandon(&mut self, at: Micros, out: &mut Outgoing) {
        self.play(at, out, |now, replica, devices| {
            replica.abandon(now, devices);
            Turn::Idle
        });
    }
}
