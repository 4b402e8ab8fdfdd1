//! Simulates the client port of a load balancer, using the production router with simulated links
//! and connections.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::forward::PendingBatch as _;
use frontend::{Batch, BatchOrigin, FinishedBatch};
use lb::cluster::registry::LinkId;
use lb::routing::{Job, Router, Wire, advance_jobs};
use model::request::{Request, WriteIds};
use transport::SendError;

use crate::one_process::Sending;
use crate::plan::Plan;
use crate::queue::Micros;

/// Most sendings of a batch between two ticks of the clock. A batch is sent again when links or
/// leaders change, not because time passes.
const MOST_SENDINGS: u64 = 20;

/// Requests and answers on a link. They have their own lane beside that of the messages.
#[derive(Default)]
pub(crate) struct Frames {
    pub(crate) to_host: VecDeque<Bytes>,
    pub(crate) to_lb: VecDeque<Bytes>,
    pub(crate) pipe: Rc<Pipe>,
}

impl Frames {
    /// Takes the oldest frame on its way to the host.
    pub(crate) fn next_to_host(&mut self) -> Option<Bytes> {
        let frame = self.to_host.pop_front()?;
        self.pipe.queued.set(self.pipe.queued.get() - 1);
        Some(frame)
    }

    /// Ends the load balancer's process. The first `kept` frames from it still arrive.
    pub(crate) fn lose_lb(&mut self, kept: usize) {
        self.to_lb.clear();
        self.to_host.truncate(kept);
    }

    /// Ends the host's process in the same way.
    pub(crate) fn lose_host(&mut self, kept: usize) {
        self.to_host.clear();
        self.to_lb.truncate(kept);
    }
}

/// The state of a link, as its end at the load balancer shows it.
#[derive(Default)]
pub(crate) struct Pipe {
    /// Number of frames on their way to the host.
    queued: Cell<usize>,
    /// Whether the end at the load balancer is closed. The balancer may not know it yet.
    pub(crate) closed: Cell<bool>,
}

/// The load balancer's end of a link.
pub(crate) struct LbEnd {
    link: LinkId,
    pipe: Rc<Pipe>,
    room: usize,
    frames: Rc<RefCell<Sent>>,
    /// Set if the server is in the same process.
    handed: Option<Rc<RefCell<Vec<Sending>>>>,
}

impl Wire for LbEnd {
    fn send_directly(&self, number: u64, ids: WriteIds, job: &Job) -> bool {
        let Some(handed) = self.handed.as_ref().filter(|_| !self.pipe.closed.get()) else {
            return false;
        };
        handed.borrow_mut().push(Sending {
            link: self.link,
            number,
            ids,
            requests: job.slice().to_vec(),
            bytes: job.bytes(),
            layout_version: job.layout_version(),
        });
        true
    }

    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError> {
        if self.pipe.closed.get() {
            return Err(SendError::Closed);
        }
        if self.pipe.queued.get() >= self.room {
            return Err(SendError::Full);
        }
        self.pipe.queued.set(self.pipe.queued.get() + 1);
        let mut frame = BytesMut::new();
        encode(&mut frame);
        self.frames.borrow_mut().push((self.link, frame.freeze()));
        Ok(())
    }
}

/// Frames with their links.
type Sent = Vec<(LinkId, Bytes)>;

type Answers = Arc<Mutex<Vec<(u64, FinishedBatch)>>>;

/// A client's connection.
pub(crate) struct Slip {
    batch: u64,
    /// The part of `held` that is this batch's.
    bytes: AtomicUsize,
    held: Arc<AtomicUsize>,
    answers: Answers,
}

impl Slip {
    /// Stops counting the batch among those that the load balancer holds.
    pub(crate) fn release(&self) {
        self.held.fetch_sub(self.bytes.swap(0, Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl BatchOrigin for Slip {
    fn finish(&self, finished: FinishedBatch) {
        self.release();
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        answers.push((self.batch, finished));
    }
}

/// The part of a running load balancer that serves clients.
pub(crate) struct ClientPort {
    pub(crate) router: Router<LbEnd>,
    frames: Rc<RefCell<Sent>>,
    answers: Answers,
    /// What the router has for the server in its process.
    pub(crate) handed: Rc<RefCell<Vec<Sending>>>,
    /// The batches whose clients wait.
    open: RefCell<BTreeSet<u64>>,
    /// Bytes of the batches without an answer.
    held: Arc<AtomicUsize>,
    /// Set while it stops: how long it will be away.
    pub(crate) stops: Option<Micros>,
    /// When the router's timer rings.
    pub(crate) rings_at: Option<Micros>,
    /// The numbers of sent frames and of pending batches since the last tick.
    sent: u64,
    there: u64,
}

impl ClientPort {
    pub(crate) fn new(plan: &Plan, lb: usize, life: u32) -> Self {
        // Each start of each load balancer gets another seed, and no host has the same.
        let session_seed = (1 << 16 | lb as u64) << 32 | u64::from(life);
        ClientPort::with_router(Router::new(plan.policies[lb], session_seed))
    }

    pub(crate) fn with_router(router: Router<LbEnd>) -> Self {
        ClientPort {
            router,
            frames: Rc::default(),
            answers: Arc::default(),
            handed: Rc::default(),
            open: RefCell::default(),
            held: Arc::default(),
            stops: None,
            rings_at: None,
            sent: 0,
            there: 0,
        }
    }

    /// The number of batches that wait for an answer, and for a leader.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        self.router.waiting()
    }

    /// The size of all batches that went to the router, and have no answer.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether the server in its process has finished batches.
    pub(crate) fn has_answers(&self) -> bool {
        !self.answers.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Whether it serves and no batch waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.stops.is_none() && self.waiting() == (0, 0)
    }

    /// A batch of requests, as read from a client. It is about `bytes` long.
    pub(crate) fn batch(
        &self,
        batch: u64,
        requests: Vec<Request>,
        bytes: usize,
    ) -> (Box<Batch>, Arc<Slip>) {
        self.open.borrow_mut().insert(batch);
        self.held.fetch_add(bytes, Ordering::Relaxed);
        let held = Arc::clone(&self.held);
        let answers = Arc::clone(&self.answers);
        let slip = Arc::new(Slip { batch, bytes: bytes.into(), held, answers });
        (Batch::new(requests, BytesMut::new(), bytes, slip.clone()), slip)
    }

    /// The load balancer's end of a link with this much room in its queue.
    pub(crate) fn end_of(
        &self,
        link: LinkId,
        pipe: Rc<Pipe>,
        room: usize,
        is_direct: bool,
    ) -> LbEnd {
        let handed = is_direct.then(|| Rc::clone(&self.handed));
        LbEnd { link, pipe, room, handed, frames: Rc::clone(&self.frames) }
    }

    /// Continues a batch, and all others that are answered. Returns the frames to send and the
    /// finished batches.
    pub(crate) fn proceed(
        &mut self,
        now: Duration,
        next: Option<Job>,
    ) -> (Sent, Vec<(u64, FinishedBatch)>) {
        let ClientPort { router, there, .. } = self;
        let exchange = |job: Option<Job>| {
            if let Some(job) = job {
                *there += 1;
                router.handle_job(now, job);
            }
            router.poll_answered()
        };
        // Answers that only a load balancer can give are left empty, because the simulated clients
        // could not check them.
        advance_jobs(next, |_| {}, exchange);
        let frames = std::mem::take(&mut *self.frames.borrow_mut());
        self.sent += (frames.len() + self.handed.borrow().len()) as u64;
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        for (batch, _) in answers.iter() {
            self.open.get_mut().remove(batch);
        }
        (frames, std::mem::take(&mut *answers))
    }

    /// Checks how often batches were sent since the last tick.
    pub(crate) fn count(&mut self) -> Result<(), String> {
        let sent = std::mem::take(&mut self.sent);
        let there = self.there;
        let (out, parked) = self.waiting();
        self.there = (out + parked) as u64;
        // One more for the session.
        match sent > (there + 1) * MOST_SENDINGS {
            true => Err(format!("sends {sent} frames for {there} batches")),
            false => Ok(()),
        }
    }

    /// Ends the load balancer. Returns the batches whose connections break.
    pub(crate) fn kill(self) -> Vec<u64> {
        Vec::from_iter(self.open.take())
    }
}
