//! A running server, which executes the production server loop on a simulated machine.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::BytesMut;
use cluster::control::{HandOver, Party};
use cluster::forward::{self, ForwardReply, WriteIds};
use cluster::ids::ClusterId;
use frontend::{Batch, BatchOrigin, FinishedBatch};
use lb::cluster::registry::LinkId;
use model::request::Request;
use model::request::poll::KeysReply;
use raft::{NodeId, SnapshotMeta, SnapshotTask};
use replica::control::membership::gate::{Gate, LinkRefusal};
use replica::control::{self, Replica};
use replica::requests::{Driver, ForwardId, Forwarder, Now};

use crate::bounds::Bounds;
use crate::catch_up::CatchUp;
use crate::checkpoints::Reasons;
use crate::devices::VirtualDevices;
use crate::dials::Watching;
use crate::host::Outgoing;
use crate::network::Lane;
use crate::one_process::{Handoff, Sending};
use crate::queue::Micros;

/// A running server.
pub(crate) struct Process {
    pub(crate) id: NodeId,
    /// How it presents itself to others.
    pub(crate) party: Party,
    pub(crate) replica: Replica,
    pub(crate) inbox: Vec<Input>,
    /// Whether a turn waits for the disk.
    pub(crate) inline: bool,
    /// When each unsynced batch was written.
    pub(crate) wrote_at: std::collections::VecDeque<Micros>,
    /// Whether a bit has flipped in its memory.
    pub(crate) rotten: bool,
    /// Whether it has found a member of an old release while its own log was old.
    pub(crate) must_refuse: bool,
    /// The time of the next timer, and the earliest queued event for it.
    pub(crate) timer_at: Micros,
    pub(crate) queued_at: Micros,
    /// After it has stopped, it stays away for this long.
    pub(crate) stays_away: Micros,
    pub(crate) ports: Ports,
    pub(crate) bounds: Bounds,
}

/// The open resources of a server.
pub(crate) struct Ports {
    /// Decides who may open a link.
    pub(crate) gate: Gate,
    pub(crate) answers: Answers,
    receipts: Receipts,
    pub(crate) catch_up: CatchUp,
    /// Its watch on the leader, and how often that was replaced.
    pub(crate) watching: Option<Watching>,
    pub(crate) watches: u32,
    /// Whether it accepts no more clients.
    pub(crate) closed: bool,
    /// Checkpoints that are being sent, by receiver.
    pub(crate) sent: BTreeMap<NodeId, (SnapshotMeta, Vec<u8>)>,
    /// How far it has read each checkpoint for each receiver.
    pub(crate) read_through: BTreeMap<(NodeId, raft::Index), u64>,
    /// Chunks to read and write, in order.
    pub(crate) chunks: VecDeque<SnapshotTask>,
    /// Why it may write a checkpoint.
    pub(crate) reasons: Reasons,
}

/// An input of a process.
pub(crate) enum Input {
    /// An input of its loop. `chain` is the number of messages that led to it.
    Replica { input: control::Input, chain: u32 },
    /// Makes its core campaign.
    Campaign,
    /// Makes its core transfer leadership.
    Transfer,
    /// Makes its core change the membership.
    Change(raft::Change),
}

impl From<control::Input> for Input {
    fn from(input: control::Input) -> Self {
        Input::Replica { input, chain: 0 }
    }
}

impl Input {
    pub(crate) fn chain(&self) -> u32 {
        if let Input::Replica { chain, .. } = self { *chain } else { 0 }
    }

    /// Passes the input to the loop.
    pub(crate) fn put(self, replica: &mut Replica, now: Now, devices: &mut VirtualDevices<'_>) {
        match self {
            Input::Replica { input, .. } => replica.handle_input(now, input, devices),
            Input::Campaign => replica.driver_mut().node_mut().campaign(now.mono_us),
            Input::Transfer => {
                // A server that does not lead any more refuses.
                let _ = replica.driver_mut().local.transfer(now, None, HandOver::Operator);
            }
            Input::Change(change) => {
                // Refused while another change is under way, and then repeated.
                let _ = replica.driver_mut().node_mut().change(now.mono_us, change);
            }
        }
    }
}

/// The origin of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Client(u64),
    Forwarder(ForwardId),
    /// The router in this process, with its link and the number of its sending.
    Router(LinkId, u64),
}

/// The answers of a process that the world has not delivered yet.
pub(crate) type Answers = Arc<Mutex<Vec<(Origin, FinishedBatch)>>>;

struct Slip {
    origin: Origin,
    answers: Answers,
    receipts: Receipts,
}

/// The receipts that have not left for their forwarders yet.
type Receipts = Arc<Mutex<Vec<(Origin, KeysReply)>>>;

fn tell(forwarder: Forwarder, out: &mut Outgoing, write: impl FnOnce(&mut BytesMut)) {
    match forwarder {
        Forwarder::Peer(peer) => out.say(peer, Lane::Request, write),
        Forwarder::LoadBalancer(link) => {
            let mut frame = BytesMut::new();
            write(&mut frame);
            out.routed.push((LinkId(link), frame.freeze()));
        }
    }
}

impl BatchOrigin for Slip {
    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        if matches!(self.origin, Origin::Client(_)) {
            return false;
        }
        self.receipts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((self.origin, receipt.clone()));
        true
    }

    fn finish(&self, finished: FinishedBatch) {
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        answers.push((self.origin, finished));
    }
}

impl Ports {
    fn new(cluster: ClusterId, id: NodeId, reasons: Reasons) -> Self {
        Ports {
            gate: Gate::new(cluster, id),
            reasons,
            answers: Answers::default(),
            receipts: Receipts::default(),
            catch_up: CatchUp::default(),
            watching: None,
            watches: 0,
            closed: false,
            sent: BTreeMap::new(),
            read_through: BTreeMap::new(),
            chunks: VecDeque::new(),
        }
    }

    /// Takes the membership. Returns the servers that must not keep their links.
    pub(crate) fn set_members(&mut self, driver: &Driver) -> Vec<(NodeId, LinkRefusal)> {
        self.gate.set_committed(&driver.roster().committed());
        self.gate.set_members(&driver.roster().linked(), driver.node().membership().next_id)
    }

    fn slip(&self, origin: Origin) -> Arc<dyn BatchOrigin> {
        Arc::new(Slip {
            origin,
            answers: Arc::clone(&self.answers),
            receipts: Arc::clone(&self.receipts),
        })
    }

    /// Receives the replies to a forwarder.
    pub(crate) fn way_back(&self, id: ForwardId) -> Arc<dyn BatchOrigin> {
        self.slip(Origin::Forwarder(id))
    }

    /// A batch of a client, which is about `bytes` long.
    pub(crate) fn batch(
        &self,
        number: u64,
        ids: WriteIds,
        requests: Vec<Request>,
        bytes: usize,
    ) -> Box<Batch> {
        Batch::new(requests, BytesMut::new(), bytes, self.slip(Origin::Client(number)))
            .with_write_ids(ids)
    }

    /// A batch of the router in this process.
    pub(crate) fn handed_batch(&self, sending: Sending) -> Box<Batch> {
        let origin = self.slip(Origin::Router(sending.link, sending.number));
        let mut batch = Batch::new(sending.requests, BytesMut::new(), sending.bytes, origin);
        batch.layout_version = sending.layout_version;
        batch
    }

    /// Sends the finished answers.
    pub(crate) fn collect_answers(&mut self, out: &mut Outgoing) {
        let mut receipts = self.receipts.lock().unwrap_or_else(PoisonError::into_inner);
        for (origin, receipt) in receipts.drain(..) {
            match origin {
                Origin::Forwarder(ForwardId { from, number }) => {
                    tell(from, out, |frame| forward::encode_receipt(number, &receipt, frame));
                }
                Origin::Router(link, number) => {
                    out.handoffs.push(Handoff::Receipt(
                        link,
                        number,
                        ForwardReply::Receipt(receipt.into()),
                    ));
                }
                Origin::Client(_) => {}
            }
        }
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        for (origin, finished) in answers.drain(..) {
            match origin {
                Origin::Client(number) => out.answers.push((number, finished)),
                // A dropped batch was refused, and the forwarder knows it.
                Origin::Forwarder(_) | Origin::Router(..) if !finished.complete => {}
                Origin::Router(link, number) => {
                    out.handoffs.push(Handoff::Answer(link, number, finished.into_forward_reply()));
                }
                Origin::Forwarder(ForwardId { from, number }) => {
                    tell(from, out, |frame| {
                        finished.into_forward_reply().encode(number, frame);
                    });
                }
            }
        }
    }
}

impl Process {
    pub(crate) fn new(id: NodeId, party: Party, replica: Replica, reasons: Reasons) -> Self {
        let mut ports = Ports::new(replica.driver().process().cluster, id, reasons);
        ports.set_members(replica.driver());
        Process {
            id,
            party,
            replica,
            inbox: Vec::new(),
            inline: false,
            wrote_at: Default::default(),
            rotten: false,
            must_refuse: false,
            bounds: Bounds::default(),
            timer_at: 0,
            queued_at: Micros::MAX,
            stays_away: 0,
            ports,
        }
    }

    pub(crate) fn driver(&self) -> &Driver {
        self.replica.driver()
    }

    /// Ends the process. Returns the batches whose connections break.
    pub(crate) fn kill(self) -> Vec<u64> {
        let answers = Arc::clone(&self.ports.answers);
        drop(self);
        broken(&answers)
    }
}

/// The batches of clients that ended without a process to answer them.
pub(crate) fn broken(answers: &Answers) -> Vec<u64> {
    let mut answers = answers.lock().unwrap_or_else(PoisonError::into_inner);
    let broken = answers.drain(..).filter_map(|(origin, _)| match origin {
        Origin::Client(number) => Some(number),
        Origin::Forwarder(_) | Origin::Router(..) => None,
    });
    broken.collect()
}
