//! Drives the production connections and channel hub of one node, in place of the tasks that
//! normally run them. The simulated sockets have no latency and never fill up.
//!
//! As in production, a connection is woken only by an event or by its own timeout.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Wake;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use frontend::channels::{Channels, HubRequest};
use frontend::connection::{Ending, Step, WriteProgress};
use frontend::handler::{Delivery, Handler};
use frontend::{Acks, Batch, BatchOrigin, ClientAddress, FinishedBatch, LogPosition, PortConfig};
use model::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_FAILOVER_TIME};
use model::request::Request;
use model::request::poll::{ChangesPoll, KeysReply, Poll, QueueTicket};
use model::request::settlements::Settlements;
use model::request::waiter::BlockingCommand;
use model::settings::ClusterSettings;
use model::transaction::{Builder, ReplyEncoding, ReplyShape, Transaction};
use protocol::Protocol;

use super::DB;
use super::client::Sending;
use crate::connection::poll_checked;
use crate::oracle::Violation;
use crate::queue::Micros;

/// Says that a task has something to do.
#[derive(Default)]
struct Signal(AtomicBool);

impl Signal {
    fn take(&self) -> bool {
        self.0.load(Ordering::Relaxed) && self.0.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The place to which one batch returns.
struct Origin {
    finished: Mutex<Option<FinishedBatch>>,
    receipt: Mutex<Option<KeysReply>>,
    place: Mutex<Option<LogPosition>>,
    signal: Arc<Signal>,
}

impl Origin {
    fn new(signal: &Arc<Signal>) -> Arc<Origin> {
        Arc::new(Origin {
            finished: Mutex::default(),
            receipt: Mutex::default(),
            place: Mutex::default(),
            signal: Arc::clone(signal),
        })
    }

    fn take(&self) -> Option<FinishedBatch> {
        self.finished.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        *self.finished.lock().unwrap_or_else(PoisonError::into_inner) = Some(finished);
        self.signal.wake_by_ref();
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        *self.receipt.lock().unwrap_or_else(PoisonError::into_inner) = Some(receipt.clone());
        self.signal.wake_by_ref();
        true
    }

    fn take_position(&self, place: LogPosition) {
        *self.place.lock().unwrap_or_else(PoisonError::into_inner) = Some(place);
        self.signal.wake_by_ref();
    }
}

/// What a turn of a port leads to.
pub(crate) enum Output {
    Call(Box<Batch>),
    /// Bytes for this client.
    Written(usize, BytesMut),
    /// The outcome of this client's pop is unknown.
    Unknown(usize),
    /// The connection of this client has ended.
    Closed(usize, Ending),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Batch,
    /// A request of a waiter that only reads.
    Poll,
    Pop,
    Library,
}

struct Socket {
    /// `None` once it has hung up.
    client: Option<usize>,
    handler: Handler,
    signal: Arc<Signal>,
    input: BytesMut,
    /// A transaction that goes straight to the service.
    transaction: Option<Transaction>,
    /// The batch whose answer counts.
    out: Option<(Purpose, Arc<Origin>)>,
    /// The batches behind that, oldest first.
    follow_ups: VecDeque<Arc<Origin>>,
    /// That of the receipt for its current command.
    ticket: Option<QueueTicket>,
    /// Whether a blocked command follows its key to another shard, which issues a new ticket.
    follows_moves: bool,
    /// When it has read that its client has hung up.
    left_at: Option<Duration>,
    is_closed: bool,
    /// Bytes for a client that has hung up reset its connection, so the next write fails.
    is_reset: bool,
    /// It takes no reply before this time, like a connection on a busy thread.
    busy_until: Option<Duration>,
}

pub(crate) struct Port {
    /// That of its node.
    pub(super) life: u32,
    /// The time of the earliest event that is queued for its timeouts.
    pub(super) queued_at: Micros,
    config: PortConfig,
    /// The version of the settings that it was last given, and whether they were confirmed.
    settings: Option<(u64, bool)>,
    sockets: Vec<Socket>,
    hub_signal: Arc<Signal>,
    hub_requests: Vec<(HubRequest, Arc<Origin>)>,
    hub_timeout: Option<Duration>,
    /// The high half of its delivery tags.
    id: u64,
    acks_request: Option<Arc<Origin>>,
    tracker_request: Option<Arc<Origin>>,
    probe_request: Option<Arc<Origin>>,
    /// Its tracker has asked for the changes after this entry.
    pub(super) tracked_through: u64,
    /// When its node last stood still.
    pub(super) paused_at: Micros,
    /// One of its workers has waited for longer than a failover takes.
    pub(super) has_met_outage: bool,
    is_stopping: bool,
}

impl Port {
    pub(crate) fn new(id: u64, life: u32) -> Self {
        let hub_signal = Arc::<Signal>::default();
        let acks = Acks::new(id << 32);
        acks.set_waker(Arc::clone(&hub_signal).into());
        Port {
            life,
            queued_at: Micros::MAX,
            config: PortConfig { channels: Channels::new(id), acks, ..PortConfig::default() },
            settings: None,
            sockets: Vec::new(),
            hub_signal,
            hub_requests: Vec::new(),
            hub_timeout: None,
            id,
            acks_request: None,
            tracker_request: None,
            probe_request: None,
            tracked_through: 0,
            paused_at: 0,
            has_met_outage: false,
            is_stopping: false,
        }
    }

    pub(crate) fn accept(&mut self, client: usize) {
        self.add_socket(client, Protocol::Resp, false);
    }

    /// Accepts a client whose requests are forwarded between shards.
    pub(crate) fn accept_forwarded(&mut self, client: usize, protocol: Protocol) {
        self.add_socket(client, protocol, true);
    }

    fn add_socket(&mut self, client: usize, protocol: Protocol, follows_moves: bool) {
        let address = ClientAddress::Unix { uid: None, pid: None };
        let mut handler = Handler::new(protocol, address, self.config.clone());
        let signal = Arc::<Signal>::default();
        handler.set_waker(Arc::clone(&signal).into());
        self.sockets.push(Socket {
            client: Some(client),
            handler,
            signal,
            input: BytesMut::new(),
            transaction: None,
            out: None,
            follow_ups: VecDeque::new(),
            ticket: None,
            follows_moves,
            left_at: None,
            is_closed: false,
            is_reset: false,
            busy_until: None,
        });
    }

    /// Gives the port its cluster's settings. Clients wait while the settings are not confirmed.
    pub(crate) fn set_settings(&mut self, settings: &Arc<ClusterSettings>, are_confirmed: bool) {
        let state = (settings.version(), are_confirmed);
        if self.settings.replace(state) != Some(state) {
            self.config.access.set_settings(settings, are_confirmed);
            self.sockets.iter().for_each(|socket| socket.signal.wake_by_ref());
        }
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = usize> {
        self.sockets.iter().filter_map(|socket| socket.client)
    }

    /// Whether the blocking command of this client waits for an element.
    pub(super) fn waits(&self, client: usize) -> bool {
        self.sockets.iter().any(|it| it.client == Some(client) && it.handler.is_waiting())
    }

    /// Whether the invalidations of this client wait to leave in front of a reply.
    pub(super) fn is_fenced(&self, client: usize) -> bool {
        self.sockets
            .iter()
            .any(|it| it.client == Some(client) && it.handler.connection().is_fenced())
    }

    /// Whether this client is connected here, and all that it has sent was read.
    pub(super) fn has_read(&self, client: usize) -> bool {
        self.sockets.iter().any(|it| it.client == Some(client) && it.input.is_empty())
    }

    pub(crate) fn send(&mut self, client: usize, sending: Sending, form: ReplyEncoding) {
        let Some(socket) = self.wake(client) else { return };
        socket.ticket = None;
        match sending {
            Sending::Commands(commands) => {
                for words in commands {
                    socket.input.put(format!("*{}\r\n", words.len()).as_bytes());
                    for word in words {
                        socket.input.put(format!("${}\r\n", word.len()).as_bytes());
                        socket.input.put(word);
                        socket.input.put_slice(b"\r\n");
                    }
                }
            }
            Sending::Library(commands) => {
                let mut builder = Builder::default();
                commands.iter().for_each(|words| builder.then(words));
                let body = builder.body(ReplyShape::Branch, DB as u8);
                let transaction = Transaction::new(body, form, DEFAULT_MAX_VALUE_BYTES);
                socket.transaction = Some(transaction.expect("it keeps to the limits"));
            }
        }
    }

    /// Sends requests that are already encoded.
    pub(crate) fn send_bytes(&mut self, client: usize, bytes: &[u8]) {
        self.wake(client).into_iter().for_each(|socket| socket.input.put_slice(bytes));
    }

    pub(super) fn delay_reply(&mut self, client: usize, until: Micros) {
        if let Some(socket) = self.wake(client) {
            socket.busy_until = Some(Duration::from_micros(until));
        }
    }

    /// Closes the client's end of its connection. Returns whether a pop may have run without the
    /// client learning of it: either the pop is still in flight, or the node is stopping and may be
    /// withholding the reply.
    pub(crate) fn hang_up(&mut self, client: usize) -> bool {
        let is_stopping = self.is_stopping;
        let Some(socket) = self.wake(client) else { return false };
        socket.client = None;
        socket.input.clear();
        matches!(socket.out, Some((Purpose::Pop, _))) || (is_stopping && !socket.is_closed)
    }

    /// Takes over the settlements that the node's last process has left.
    pub(super) fn inherit(&self, unsent: Settlements) {
        self.config.acks.inherit(unsent);
    }

    /// Ends the port's process, and returns the unsent settlements that the next process inherits.
    /// A crash loses them, so the result is then empty.
    pub(super) fn end(self) -> Settlements {
        drop(self.sockets);
        if self.is_stopping { self.config.acks.unsent() } else { Settlements::default() }
    }

    /// Returns whether this port issued `tag`, and has no connections or unsent settlements left.
    pub(super) fn is_done_with(&self, tag: u64) -> bool {
        tag >> 32 == self.id && self.sockets.is_empty() && self.config.acks.unsent().is_empty()
    }

    pub(super) fn stop(&mut self, now: Duration, drains: bool) {
        if !std::mem::replace(&mut self.is_stopping, true) {
            for socket in &mut self.sockets {
                match drains {
                    true => socket.handler.connection_mut().handle_drain(now, false),
                    false => socket.handler.connection_mut().handle_stop(now),
                }
                socket.signal.wake_by_ref();
            }
        }
    }

    pub(super) fn timeout(&self) -> Option<Duration> {
        self.sockets
            .iter()
            .flat_map(|it| [it.handler.connection().timeout(), it.busy_until])
            .flatten()
            .chain(self.hub_timeout)
            .min()
    }

    /// Runs the tasks that are woken or due. Returns whether there were any.
    pub(crate) fn turn(&mut self, now: Duration, out: &mut Vec<Output>) -> Result<bool, Violation> {
        let is_due = |timeout: Option<Duration>| timeout.is_some_and(|at| at <= now);
        let mut has_work = self.hub_signal.take() || is_due(self.hub_timeout);
        for socket in &mut self.sockets {
            let is_free = socket.busy_until.take_if(|until| *until <= now).is_some();
            if socket.signal.take() || is_free || is_due(socket.handler.connection().timeout()) {
                // The waiter of a client that has hung up right behind its command goes on.
                self.has_met_outage |=
                    socket.left_at.is_some_and(|at| now >= at + MAX_FAILOVER_TIME * 3 / 4);
                socket.run(now, out)?;
                has_work = true;
            }
        }
        if has_work {
            self.sockets.retain(|socket| !socket.is_closed || socket.client.is_some());
            self.run_hub(now, out);
        }
        Ok(has_work)
    }

    fn wake(&mut self, client: usize) -> Option<&mut Socket> {
        let socket = self.sockets.iter_mut().find(|socket| socket.client == Some(client))?;
        socket.signal.wake_by_ref();
        Some(socket)
    }

    fn run_hub(&mut self, now: Duration, out: &mut Vec<Output>) {
        let hub = &self.config.channels;
        self.hub_requests.retain(|(request, origin)| {
            let Some(finished) = origin.take() else { return true };
            hub.handle_reply(now, *request, finished);
            false
        });
        while let Some((request, call)) = hub.poll(now) {
            let origin = Origin::new(&self.hub_signal);
            self.hub_requests.retain(|(earlier, _)| *earlier != request);
            self.hub_requests.push((request, Arc::clone(&origin)));
            out.push(Output::Call(call.into_batch(origin)));
        }
        let acks = &self.config.acks;
        if let Some(finished) = self.acks_request.as_ref().and_then(|origin| origin.take()) {
            acks.handle_reply(now, finished);
        }
        if let Some(call) = acks.poll(now) {
            let origin = Arc::clone(self.acks_request.insert(Origin::new(&self.hub_signal)));
            out.push(Output::Call(call.into_batch(origin)));
        }
        let tracker = &self.config.tracker;
        if let Some(finished) = self.tracker_request.as_ref().and_then(|origin| origin.take()) {
            tracker.handle_reply(now, finished);
        }
        if let Some(call) = tracker.poll(now) {
            let origin = Arc::clone(self.tracker_request.insert(Origin::new(&self.hub_signal)));
            let batch = call.into_batch(origin);
            let poll = batch.requests[0].poll();
            if let Some(Poll::Changes(ChangesPoll { after: Some(after) })) = poll {
                self.tracked_through = after.whole_revision();
            }
            out.push(Output::Call(batch));
        }
        if let Some(finished) = self.probe_request.as_ref().and_then(|origin| origin.take()) {
            tracker.handle_probed(finished);
        }
        if let Some(call) = tracker.poll_probe() {
            let origin = Arc::clone(self.probe_request.insert(Origin::new(&self.hub_signal)));
            out.push(Output::Call(call.into_batch(origin)));
        }
        self.hub_timeout =
            [hub.timeout(), acks.timeout(), tracker.timeout()].into_iter().flatten().min();
    }
}

impl Socket {
    fn run(&mut self, now: Duration, out: &mut Vec<Output>) -> Result<(), Violation> {
        if let Some(transaction) = self.transaction.take() {
            out.push(call_of(transaction, self.origin_for(Purpose::Library)));
        }
        // A close that has arrived comes before a timeout.
        self.read(now);
        while !self.is_closed {
            self.hear_place();
            match poll_checked(&mut self.handler, now)? {
                Step::Call(_) if self.handler.is_batch_in_flight() => {
                    let origin = Origin::new(&self.signal);
                    self.follow_ups.push_back(Arc::clone(&origin));
                    out.push(Output::Call(self.handler.take_batch(now, origin)));
                }
                Step::Call(_) => {
                    let origin = self.origin_for(Purpose::Batch);
                    out.push(Output::Call(self.handler.take_batch(now, origin)));
                }
                Step::Ask => out.push(self.ask()?),
                Step::Close(ending) => self.close(ending, out),
                Step::Wait if self.write(now, out) || self.read(now) => {}
                Step::Wait if self.hear_receipt()? || self.hear(now, out) => {}
                Step::Wait => break,
                step => unreachable!("these clients do not lead to {step:?}"),
            }
        }
        Ok(())
    }

    fn origin_for(&mut self, purpose: Purpose) -> Arc<Origin> {
        Arc::clone(&self.out.insert((purpose, Origin::new(&self.signal))).1)
    }

    fn close(&mut self, ending: Ending, out: &mut Vec<Output>) {
        self.is_closed = true;
        out.extend(self.client.map(|client| Output::Closed(client, ending)));
    }

    fn ask(&mut self) -> Result<Output, Violation> {
        let call = self.handler.take_call().expect("the step says so");
        let wants_answer = call.wants_reply();
        let origin = Origin::new(&self.signal);
        let batch = call.into_batch(origin.clone());
        let pops = batch.requests.iter().any(Request::is_write);
        if let Some(Poll::Keys(poll)) = batch.requests[0].poll() {
            self.check_ticket(poll.ticket)?;
        }
        if pops && !can_be_undone(&batch) && self.client.is_none() {
            return Err(Violation::new(
                "no pop that cannot be undone begins after a close",
                format!("{batch:?}"),
            ));
        }
        if wants_answer {
            self.out = Some((if pops { Purpose::Pop } else { Purpose::Poll }, origin));
        }
        Ok(Output::Call(batch))
    }

    fn write(&mut self, now: Duration, out: &mut Vec<Output>) -> bool {
        let Some(replies) = self.handler.output() else { return false };
        if self.is_reset {
            self.handler.handle_broken();
            return true;
        }
        let mut text = BytesMut::new();
        text.put(replies);
        self.is_reset |= self.client.is_none();
        out.extend(self.client.map(|client| Output::Written(client, text)));
        self.handler.connection_mut().handle_written(now, WriteProgress::All);
        true
    }

    fn read(&mut self, now: Duration) -> bool {
        let bytes = self.input.len();
        let reads = (bytes > 0 || self.client.is_none()) && self.handler.wants_input();
        if reads {
            self.handler.connection_mut().input_buffer().put(self.input.split());
            self.handler.handle_input(now, bytes);
            self.left_at = (bytes == 0).then_some(now);
        }
        reads
    }

    /// Tells the handler of a logged batch, and of input that could follow that.
    fn hear_place(&mut self) {
        let Some((Purpose::Batch, oldest)) = &self.out else { return };
        for origin in std::iter::once(oldest).chain(&self.follow_ups) {
            let place = origin.place.lock().unwrap_or_else(PoisonError::into_inner).take();
            place.into_iter().for_each(|place| self.handler.handle_place(place));
        }
        if !self.input.is_empty() {
            self.handler.connection_mut().handle_readable();
        }
    }

    fn hear_receipt(&mut self) -> Result<bool, Violation> {
        let Some((_, origin)) = &self.out else { return Ok(false) };
        let receipt = origin.receipt.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(receipt) = receipt else { return Ok(false) };
        self.check_ticket(Some(receipt.ticket))?;
        self.ticket = Some(receipt.ticket);
        self.handler.handle_receipt(&receipt);
        Ok(true)
    }

    fn check_ticket(&self, next: Option<QueueTicket>) -> Result<(), Violation> {
        let is_lost = |it: &QueueTicket| Some(*it) != next && !self.follows_moves;
        let Some(first) = self.ticket.filter(is_lost) else { return Ok(()) };
        Err(Violation::new("a waiter keeps its ticket", format!("{first:?} becomes {next:?}")))
    }

    fn hear(&mut self, now: Duration, out: &mut Vec<Output>) -> bool {
        if self.busy_until.is_some() {
            return false;
        }
        let Some((purpose, origin)) = &self.out else { return false };
        let Some(finished) = origin.take() else { return false };
        let is_unknown = !finished.complete || finished.out.text.starts_with(b"-UNKNOWN");
        out.extend(
            self.client.filter(|_| *purpose == Purpose::Pop && is_unknown).map(Output::Unknown),
        );
        let protocol = match self.handler {
            Handler::Memcached(_) => Protocol::Memcached,
            Handler::Redis(_) => Protocol::Resp,
        };
        match purpose {
            Purpose::Poll | Purpose::Pop => self.handler.handle_call_reply(now, finished),
            Purpose::Batch if protocol.count_refusals(&finished.out) > 0 => {
                self.handler.handle_finished(now, finished, Delivery::HasRefusals);
            }
            Purpose::Batch => self.handler.handle_finished(now, finished, Delivery::Pending),
            // The handler of the library's connection would send it again.
            Purpose::Library if finished.is_given_back() => {
                self.transaction = finished.rest.requests[0].transaction().cloned();
                self.signal.wake_by_ref();
            }
            Purpose::Library if finished.complete => {
                out.extend(self.client.map(|it| Output::Written(it, finished.out.into_text())));
            }
            Purpose::Library => self.close(Ending::Orderly, out),
        }
        self.out = self.follow_ups.pop_front().map(|origin| (Purpose::Batch, origin));
        true
    }
}

/// Whether it is a pop that a requeue takes back.
pub(super) fn can_be_undone(batch: &Batch) -> bool {
    batch.requests.first().and_then(Request::transaction).is_some_and(|it| {
        it.delivery_tag != 0
            && matches!(BlockingCommand::from_transaction(it), Some(Ok(pop)) if pop.needs_ack())
    })
}

fn call_of(transaction: Transaction, origin: Arc<Origin>) -> Output {
    let bytes = transaction.body().len();
    let requests = vec![Request::Transaction(transaction)];
    Output::Call(Batch::new(requests, BytesMut::new(), bytes, origin))
}
