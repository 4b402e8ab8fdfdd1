//! One client connection.

use std::future::{Future, poll_fn};
use std::io;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use model::limits::{MAX_BATCH_BYTES, MAX_BATCH_REQUESTS};
use model::refusal::Refusal;
use model::request::{Kind, Request, WriteIds};
use tokio::net::tcp::OwnedWriteHalf;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::access::{Gate, LoginResult, TlsSession};
use super::batch::{Batch, Finish, Finished};
use super::framed::Framed;
use super::large_requests::LargeRequests;
use super::reply_side::ReplySide;
use super::request_side::RequestSide;
use super::watch::{self, LookedAt, Watcher};
use super::{ClientAddress, KEEP_BYTES, PortConfig, Service, workers};
use crate::protocol::{BatchEnd, Codec, Login, Notice, Parsed, Protocol};
use crate::telemetry::{audit, log_levels};

/// The pause before the answer to a wrong password. It keeps clients from trying many over one
/// connection.
const FAILED_LOGIN_PAUSE: Duration = Duration::from_millis(500);

/// The connection's half of the loop that the page of [`crate::port`] describes.
pub(super) struct Connection<C> {
    client: RequestSide,
    link: Arc<ReplySide<C>>,
    service: Arc<dyn Service>,
    config: PortConfig,
    large: Arc<LargeRequests>,
    gate: Gate,
    protocol: Protocol,
    codec: C,
    requests: Vec<Request>,
    /// The ids of the requests, if their client has assigned them; session 0 if not.
    ids: WriteIds,
    /// A request that was parsed already, and begins the next batch.
    held: Option<Held>,
    out: BytesMut,
    /// The client has sent a `shutdown`, and may do that.
    ends_process: bool,
    /// The cluster's settings are known to admit this client.
    is_confirmed: bool,
    /// The batch refuses a password only because these settings, with their users, are not known.
    awaits_users: bool,
    is_on_worker: bool,
    looked_at: LookedAt,
}

/// A request that does not belong to the batch before it.
struct Held {
    request: Request,
    ids: Option<WriteIds>,
    bytes: usize,
}

/// The next step after the current requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Read: all complete requests were taken.
    Read,
    /// Parse again: the batch is full, and the input may contain more.
    Parse,
    /// Close: the client said quit.
    Close,
    /// Close: nothing after this can be understood.
    CloseOnError,
}

impl<C: Codec> Connection<C> {
    /// A connection in `protocol`, whose codec is `C`.
    pub(super) fn new(
        protocol: Protocol,
        (client, write, address): (RequestSide, OwnedWriteHalf, ClientAddress),
        (session, gate): (Option<Arc<TlsSession>>, Gate),
        config: PortConfig,
        large: Arc<LargeRequests>,
        service: Arc<dyn Service>,
    ) -> Self {
        let mut codec = C::before_login();
        codec.set_address(&address);
        if !gate.is_closed() {
            codec.admit(config.value_limit());
        }
        Connection {
            client,
            link: Arc::new(ReplySide::new(write, address, session, config.counters.clone())),
            service,
            gate,
            protocol,
            codec,
            config,
            large,
            requests: Vec::new(),
            ids: WriteIds::default(),
            held: None,
            out: BytesMut::new(),
            ends_process: false,
            is_confirmed: false,
            awaits_users: false,
            is_on_worker: workers::is_worker(),
            looked_at: None,
        }
    }

    /// Serves until the client leaves, an error closes the connection, or the port is shut
    /// down. It always waits for a batch that the service still has. Returns whether this process
    /// must end, because the client wants it.
    pub(super) async fn serve(mut self, shutdown: CancellationToken) -> bool {
        self.serve_until_end(shutdown).await;
        let (link, ends_process) = (Arc::clone(&self.link), self.ends_process);
        drop(self);
        link.say_goodbye().await;
        ends_process
    }

    async fn serve_until_end(&mut self, ends: CancellationToken) {
        let mut shutdown = pin!(ends.cancelled());
        let mut stopped = false;
        self.client.complete_first_read(&self.codec);
        loop {
            self.is_confirmed &= self.config.access.is_confirmed();
            let (next, bytes) = self.parse();
            if !self.requests.is_empty() {
                if self.gate.has_news() {
                    self.note_login().await;
                    stopped |= ends.is_cancelled();
                }
                if !self.is_confirmed && self.await_settings(&ends).await.is_break() {
                    return;
                }
                let is_watch = |only: &Request| only.transaction().is_some_and(|it| it.is_watch());
                let answered = match &self.requests[..] {
                    // Few connections watch, so the others do not have the memory for it.
                    [only] if is_watch(only) && self.is_confirmed => {
                        Box::pin(self.watch(shutdown.as_mut())).await
                    }
                    _ => self.exchange(next, bytes, shutdown.as_mut(), &mut stopped).await,
                };
                match answered {
                    Ok(true) => {}
                    Ok(false) | Err(_) => return,
                }
            }
            match next {
                _ if stopped => return,
                Next::Parse => {}
                Next::Read => match self.client.read(&self.codec, shutdown.as_mut()).await {
                    Ok(0) | Err(_) => return,
                    Ok(bytes) => self.config.counters.read(bytes),
                },
                Next::Close => return,
                Next::CloseOnError => {
                    self.link.say_goodbye().await;
                    return self.client.linger().await;
                }
            }
        }
    }

    /// Parses complete requests, up to the size of a batch. Also returns their size in bytes.
    fn parse(&mut self) -> (Next, usize) {
        let mut bytes = 0;
        if !self.codec.awaits_login() {
            self.codec.admit(self.config.value_limit());
        }
        if let Some(held) = self.held.take() {
            bytes = held.bytes;
            if let Some(next) = self.add(held.request, held.ids) {
                return (next, bytes);
            }
        }
        let mut left = self.client.input.len();
        let next = loop {
            if self.requests.len() >= MAX_BATCH_REQUESTS || bytes >= MAX_BATCH_BYTES {
                break Next::Parse;
            }
            let parsed = self.codec.decode(&mut self.client.input);
            let taken = left - self.client.input.len();
            left = self.client.input.len();
            let request = match parsed {
                Parsed::Incomplete => break Next::Read,
                Parsed::Broken => break Next::Close,
                Parsed::Request(request) if self.gate.is_open() => request,
                Parsed::Request(request) => self.gate.pass(&mut self.codec, request),
                Parsed::Login(login) => self.log_in(&login),
                Parsed::Shutdown { understood } => self.shut_down(understood),
            };
            let (ids, taken) = (self.codec.ids(), taken.max(made_bytes(&request)));
            if !self.goes_on(&request, ids.as_ref()) {
                self.held = Some(Held { request, ids, bytes: taken });
                break Next::Parse;
            }
            bytes += taken;
            if let Some(next) = self.add(request, ids) {
                break next;
            }
            match self.codec.ends_batch() {
                Some(BatchEnd::Closes) => break Next::CloseOnError,
                Some(BatchEnd::AwaitsReply) => break Next::Parse,
                None if self.gate.has_news() => break Next::Parse,
                None => {}
            }
        };
        (next, bytes)
    }

    /// Handles a step of a login. Redis clients give up when their password is refused. So that
    /// waits for the cluster's settings, as a request for data does.
    fn log_in(&mut self, login: &Login) -> Request {
        self.awaits_users |= !self.is_confirmed
            && self.gate.is_open()
            && self.protocol == Protocol::Resp
            && matches!(login, Login::Password { .. });
        self.gate.log_in(&mut self.codec, login)
    }

    /// Handles a `shutdown`. It takes effect at the end of the connection, after the requests before
    /// it were answered.
    fn shut_down(&mut self, understood: bool) -> Request {
        let refusal = match understood {
            _ if !self.config.allow_shutdown => Notice::NoShutdown,
            false => Notice::BadShutdown,
            true if self.gate.allows_all() => {
                self.ends_process = true;
                return Request::Quit;
            }
            true => Notice::NotPermitted,
        };
        let request = self.codec.answer(refusal, false);
        self.gate.pass(&mut self.codec, request)
    }

    /// Handles a `verbosity` of a client that may do everything.
    fn set_verbosity(&self, level: u8) {
        if log_levels::set_verbosity(level) {
            let client = self.link.client();
            audit::note("client", client, &format!("verbosity {}", log_levels::verbosity()));
        }
    }

    /// Handles the login that the last request of the batch has tried.
    async fn note_login(&mut self) {
        // The pause also hides whether there was a hash to check.
        let pause = tokio::time::sleep(FAILED_LOGIN_PAUSE);
        if let Some(answer) = self.gate.hash_password(&mut self.codec).await
            && let Some(refusal) =
                self.held.as_mut().map(|held| &mut held.request).or(self.requests.last_mut())
        {
            *refusal = answer;
        }
        let succeeded = self.gate.take_news() == Some(LoginResult::Succeeded);
        self.config.counters.logged_in(succeeded);
        let Some((name, scope)) = self.gate.user().filter(|_| succeeded) else {
            return pause.await;
        };
        self.codec.set_user(name, scope);
        self.codec.admit(self.config.value_limit());
    }

    /// Lets requests for data wait until the node knows the cluster's settings, or their time is up.
    /// Breaks if these settings do not admit the client, or if a login has waited in vain.
    async fn await_settings(&mut self, ends: &CancellationToken) -> ControlFlow<()> {
        let (access, awaits_users) = (&self.config.access, std::mem::take(&mut self.awaits_users));
        if !access.is_confirmed() && (awaits_users || needs_data(&self.requests)) {
            let left = self.config.answer_within.saturating_sub(self.client.waited(true));
            ends.run_until_cancelled(tokio::time::timeout(left, access.confirmed())).await;
        }
        // In this order: the settings close connections before they count as confirmed.
        self.is_confirmed = access.is_confirmed();
        let has_ended = ends.is_cancelled() || (awaits_users && !self.is_confirmed);
        if has_ended { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Whether a request with these ids belongs to the current batch. Either all requests of a
    /// batch are writes with consecutive ids, or none has an id. A long request has a batch of its
    /// own.
    fn goes_on(&self, request: &Request, ids: Option<&WriteIds>) -> bool {
        match ids {
            _ if self.requests.is_empty() => true,
            _ if request.is_long() => false,
            None => self.ids.session == 0,
            Some(ids) => {
                let sequence = self.ids.first_sequence + self.requests.len() as u64;
                (ids.session, ids.first_sequence, ids.again)
                    == (self.ids.session, sequence, self.ids.again)
            }
        }
    }

    /// Adds a request to the batch. Returns the next step if this must be the batch's last request.
    fn add(&mut self, request: Request, ids: Option<WriteIds>) -> Option<Next> {
        if let Some(ids) = ids {
            if self.requests.is_empty() {
                self.ids = ids;
            }
            self.ids.done_below = self.ids.done_below.max(ids.done_below);
        }
        let next = match &request {
            Request::Quit => Some(Next::Close),
            Request::Verbosity { level: Some(level), .. } if self.gate.allows_all() => {
                self.set_verbosity(*level);
                None
            }
            Request::Answered { close, .. } => close.then_some(Next::CloseOnError),
            Request::List(_)
            | Request::Get { .. }
            | Request::Write { .. }
            | Request::Transaction(_)
                if request.is_long() =>
            {
                Some(Next::Parse)
            }
            Request::List(_)
            | Request::Get { .. }
            | Request::MetaGet { .. }
            | Request::Write { .. }
            | Request::Transaction(_)
            | Request::Replied(_)
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. } => None,
        };
        self.requests.push(request);
        next
    }

    /// Gives the batch to the service until all of it is answered. Returns false if it was dropped
    /// unanswered.
    async fn exchange(
        &mut self,
        next: Next,
        bytes: usize,
        mut shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
        stopped: &mut bool,
    ) -> io::Result<bool> {
        if self.client.input.is_empty() && bytes.max(self.client.input.capacity()) > KEEP_BYTES {
            // The requests own the large buffer now, and keep it.
            self.client.input = BytesMut::new();
        }
        let mut ids = std::mem::take(&mut self.ids);
        let (framing, mut earlier) = (self.codec.take_framing().map(Arc::new), 0);
        let mut requests = std::mem::take(&mut self.requests);
        let (mut waited, mut is_second_half) = (self.client.waited(next == Next::Parse), false);
        loop {
            let (permit, took) = tokio::select! {
                biased;
                permit = self.large.permit(bytes) => permit,
                () = shutdown.as_mut() => return Ok(false),
            };
            waited += took;
            let count = requests.len();
            // An error behind the first values would look like a value.
            let breaks = is_second_half || C::hides_errors(framing.as_deref(), earlier, &requests);
            let origin = self.origin(framing.as_ref(), earlier);
            let batch = Batch::new(requests, std::mem::take(&mut self.out), bytes, origin);
            self.link.begins(count, Instant::now());
            let replaced = self.config.counters.replaced_bytes();
            let batch = batch.named(ids).after(waited).within(self.config.answer_within);
            let batch = batch.with_items(self.config.items_in_an_answer());
            let mut batch = batch.breaking_on_error(breaks);
            batch.protocol = self.protocol;
            if !self.is_confirmed {
                refuse_data(&mut self.codec, &mut batch);
            }
            match self.is_on_worker {
                true => Box::pin(batch.finish_here(|batch| self.service.call(batch))).await,
                false => self.service.call(batch),
            }

            // A place must be free as soon as the answer is written, and idle time counts from then on.
            let wanted =
                next != Next::Read || permit.is_some() || self.config.idle_timeout.is_some();
            let mut finished = self.take_back(wanted, shutdown.as_mut(), stopped).await;
            // However slowly the client reads the answer, others may go on.
            drop((permit, self.client.answered(&self.codec)));
            if finished.complete {
                self.link.write_all(&mut finished.out, replaced, &self.large).await?;
            }
            let Finished { requests: done, out, rest, complete, .. } = finished;
            if out.text.capacity() <= KEEP_BYTES {
                self.out = out.text;
            }
            if !complete || *stopped || rest.requests.is_empty() {
                self.requests = done;
                return Ok(complete);
            }
            let answered = count.saturating_sub(rest.requests.len());
            ids.first_sequence += answered as u64;
            earlier += answered;
            // Each part has the whole time of a request.
            self.client.read_at = None;
            (requests, is_second_half, waited) = (rest.requests, rest.is_halved, Duration::ZERO);
        }
    }

    /// Answers the only request of the batch, a step of a watch. Returns false if the client has
    /// left meanwhile, or the port is shut down.
    async fn watch(
        &mut self,
        shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> io::Result<bool> {
        let Some(Request::Transaction(transaction)) = self.requests.pop() else { return Ok(true) };
        drop(self.client.answered(&self.codec));
        let (service, answer_within) = (&*self.service, self.config.answer_within);
        let watcher = Watcher { service, answer_within, looked_at: &mut self.looked_at };
        let mut out = tokio::select! {
            biased;
            out = watcher.answer(&transaction) => out,
            has_left = self.client.read_on(&self.codec, shutdown), if watch::may_wait(&transaction) => {
                if has_left {
                    return Ok(false);
                }
                watch::encode(&transaction, &Err(Refusal::Busy))
            }
        };
        self.client.read_at = None;
        self.config.counters.failed(C::count_refusals(&out));
        self.link.write_all(&mut out, self.config.counters.replaced_bytes(), &self.large).await?;
        Ok(true)
    }

    /// The one who gets the next part of a batch back, after `earlier` requests were answered.
    fn origin(&self, framing: Option<&Arc<C::Framing>>, earlier: usize) -> Arc<dyn Finish> {
        let link = Arc::clone(&self.link);
        match framing {
            None => link,
            Some(framing) => Arc::new(Framed { link, framing: Arc::clone(framing), earlier }),
        }
    }

    /// Waits until the service has finished the batch.
    ///
    /// If the batch is not `wanted`, the only next step is to read. Then the next bytes may wake this
    /// task, and the batch need not. But if bytes arrive while the service still has the batch, they
    /// must not be read yet. From then on, the batch must wake the task.
    async fn take_back(
        &mut self,
        mut wanted: bool,
        mut shutdown: Pin<&mut WaitForCancellationFuture<'_>>,
        stopped: &mut bool,
    ) -> Finished {
        poll_fn(|cx| {
            if let Poll::Ready(finished) = self.link.poll_back(cx, wanted) {
                return Poll::Ready(finished);
            }
            if wanted {
                return Poll::Pending;
            }
            *stopped |= shutdown.as_mut().poll(cx).is_ready();
            if *stopped || self.client.poll_ready(cx).is_ready() {
                wanted = true;
                return self.link.poll_back(cx, wanted);
            }
            Poll::Pending
        })
        .await
    }
}

/// The bytes that a codec has made for a request. For `EXEC`, they are many more than were read.
#[inline]
fn made_bytes(request: &Request) -> usize {
    if let Request::Replied(reply) = request {
        return reply.len();
    }
    request.transaction().map_or(0, |transaction| transaction.body().len())
}

fn needs_data(requests: &[Request]) -> bool {
    requests.iter().any(|request| matches!(request.kind(), Kind::Read | Kind::Write))
}

/// Answers the requests for data at a node that has not heard from a leader yet.
fn refuse_data(codec: &mut impl Codec, batch: &mut Batch) {
    let why = if batch.ids.again { Refusal::OutcomeUnknown } else { Refusal::NoLeader };
    for request in &mut batch.requests {
        if needs_data(std::slice::from_ref(request)) {
            *request = codec.answer(Notice::Refused(why), request.noreply());
        }
    }
    // The refusal of a first half answers the whole request.
    if batch.rest.is_halved {
        batch.rest.drop_second_half();
    }
}
