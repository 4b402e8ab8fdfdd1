//! The task that drives a [`Handler`] on a socket. It makes no decisions about the client. It only
//! performs IO, runs timers, and yields to other connections.
//!
//! Each client connection has one [`Task`]. It polls the handler, a state machine without IO, and
//! performs the [`Step`] that the handler returns. Usually that means passing a *batch* of decoded
//! requests to the [`Service`], which executes or forwards them. A *waiter* is the part of the
//! handler that runs a blocking command such as `BLPOP`. A *drain* is a graceful shutdown, which
//! lets requests in flight finish first.

mod arrival;
mod large_requests;
mod publish_order;
mod reply_side;
mod request_side;
mod return_queue;
mod stop;
mod workers;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base::os::handover;
use base::telemetry::commands::Tally;
use model::limits::MAX_SMALL_BATCH_BYTES;
use model::transaction::Transaction;
use protocol::Replies;
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use crate::access::LINGER;
use crate::batch::{BatchOrigin as _, FinishedFuture, Service, return_channel_via};
use crate::config::SMALL_BUFFER_BYTES;
use crate::connection::{Ending, Step};
use crate::handler::{Handler, RedisHandler};
use crate::introspection::Load;
use crate::polls::{LastRead, PendingCall, Watcher};
use large_requests::Permit;
use publish_order::PublishOrder;
use stop::StopSignal;

pub(crate) use arrival::NewClient;
pub(crate) use large_requests::LargeRequests;
pub(crate) use publish_order::Reader;
pub(crate) use reply_side::ReplySide;
pub(crate) use request_side::{LINGER_IDLE_TIMEOUT, RequestSide};
pub(crate) use workers::Workers;

/// The number of reads, writes and batches after which a connection yields to other tasks.
const STEPS_PER_TURN: usize = 16;

/// A future that a task rarely needs. It is allocated only while it is pending.
struct LazyFuture<T>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T> LazyFuture<T> {
    /// Polls the future, first creating it with `start` if there is none.
    fn poll<F>(&mut self, cx: &mut Context<'_>, start: impl FnOnce() -> F) -> Poll<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        self.0.get_or_insert_with(|| Box::pin(start()));
        self.resume(cx)
    }

    #[inline]
    fn resume(&mut self, cx: &mut Context<'_>) -> Poll<T> {
        let Some(future) = &mut self.0 else { return Poll::Pending };
        let result = ready!(future.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(result)
    }
}

/// The reason why the task's poll loop returned.
enum Break {
    /// Yield to other tasks. The write permit is held until they have run.
    Yield(Option<Permit>),
    /// Decode the input on a blocking thread.
    Decode,
    Close(Ending),
}

/// A batch that was sent while an earlier batch of the connection was still in flight. The other
/// fields are passed to the [`ReplySide`] once this batch becomes the oldest.
struct FollowUp {
    finished: FinishedFuture,
    requests: usize,
    tally: Tally,
    began: Duration,
    permit: Option<Permit>,
}

/// A handler together with its socket, service and timer.
pub(crate) struct Task {
    handler: Handler,
    request_side: RequestSide,
    /// `None` for a protocol without Pub/Sub.
    order: Option<PublishOrder>,
    reply_side: Arc<ReplySide>,
    service: Arc<dyn Service>,
    large: Arc<LargeRequests>,
    /// The permit of a large request, held from its first bytes until its reply. `call_permit` is
    /// held from its submission until its reply.
    read_permit: Option<Permit>,
    call_permit: Option<Permit>,
    read_permit_wait: LazyFuture<Option<Permit>>,
    call_permit_wait: LazyFuture<Option<Permit>>,
    write_permit_wait: LazyFuture<Option<Permit>>,
    /// Awaits the oldest batch if it is a follow-up.
    batch: LazyFuture<()>,
    /// The batches in flight after the oldest one, in order.
    follow_ups: VecDeque<FollowUp>,
    /// Awaits the hashing of a password.
    hash: LazyFuture<()>,
    watch: LazyFuture<(Replies, LastRead)>,
    /// The request that `watch` is running. The handler may since have refused it or changed its
    /// permissions.
    watched: Option<Transaction>,
    last_read: LastRead,
    /// The waiter's last call, while its reply is pending.
    pending_call: Option<PendingCall>,
    /// Set while a restart must wait for this connection's reply.
    awaited_reply: Option<Weak<()>>,
    has_short_keepalive: bool,
    /// The load last published to the client list, unless it is the default.
    load: Option<Load>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Task {
    pub(crate) fn new(
        (request_side, reader): (RequestSide, Option<Reader>),
        link: ReplySide,
        handler: Handler,
        large: Arc<LargeRequests>,
        service: Arc<dyn Service>,
    ) -> Self {
        Task {
            handler,
            request_side,
            order: reader.map(PublishOrder::new),
            reply_side: Arc::new(link),
            service,
            large,
            read_permit: None,
            call_permit: None,
            read_permit_wait: LazyFuture(None),
            call_permit_wait: LazyFuture(None),
            write_permit_wait: LazyFuture(None),
            batch: LazyFuture(None),
            follow_ups: VecDeque::new(),
            hash: LazyFuture(None),
            watch: LazyFuture(None),
            watched: None,
            last_read: None,
            pending_call: None,
            awaited_reply: None,
            has_short_keepalive: false,
            load: None,
            timer: None,
        }
    }

    /// Serves the client until the connection ends. Returns whether the client asked to shut down
    /// this process.
    pub(crate) async fn serve(mut self: Box<Self>, shutdown: CancellationToken) -> bool {
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        self.handler.set_waker(waker.clone());
        self.order.iter().for_each(|order| order.reader.set_waker(&waker));
        self.reply_side
            .client()
            .set_task(Arc::<ReplySide>::downgrade(&self.reply_side), waker.clone());
        let stop = StopSignal::new(waker.clone());
        let _subscription = self.handler.connection().config.access.subscribe(waker);
        let mut stopped = pin!(shutdown.cancelled());
        let ending = loop {
            let turn = poll_fn(|cx| {
                let now = self.reply_side.now();
                self.order.iter_mut().for_each(|order| order.reader.begin_reading());
                if stop.is_set(stopped.as_mut()) {
                    match self.reply_side.client().is_killed() {
                        true => self.handler.connection_mut().handle_kill(now),
                        false if self.handler.connection().config.drains => self.drain(cx, now),
                        false => self.handler.connection_mut().handle_stop(now),
                    }
                }
                let turn = self.turn(cx, now);
                if self.handler.connection().draining.is_some() {
                    self.update_awaited_reply();
                }
                self.order
                    .iter()
                    .filter(|_| turn.is_pending())
                    .for_each(|it| it.reader.end_reading());
                turn
            });
            match turn.await {
                Break::Yield(_permit) => tokio::task::yield_now().await,
                Break::Decode => {
                    let decoded = tokio::task::spawn_blocking(move || {
                        self.handler.decode();
                        self
                    });
                    let Ok(back) = decoded.await else { return false };
                    self = back;
                }
                Break::Close(ending) => break ending,
            }
        };
        // Box the future so that it uses no memory while the connection is open.
        Box::pin(self.close(ending)).await
    }

    /// Closes the connection or hands it over. The return value is that of [`Task::serve`].
    async fn close(mut self: Box<Self>, ending: Ending) -> bool {
        self.log(ending);
        let ends_process = self.handler.ends_process();
        let moved = self.handler.take_moved();
        let was_busy = self.handler.connection().was_busy_in_drain();
        let (mut client, link) = self.into_socket();

        // The client sent `SHUTDOWN`. Its socket is passed on to the process's shutdown code.
        if let Some(&save) = link.client().shutdown.get().filter(|_| ending != Ending::Revoked) {
            let has_tls = client.has_tls();
            let socket = client.into_socket().reunite(link.into_socket().await).ok();
            let connection = socket.and_then(|it| it.into_std().ok());
            let request = base::os::shutdown::Request { save, connection, has_tls };
            base::os::shutdown::record_request(request);
            return true;
        }

        // The connection moves to the node's next process, along with its unexecuted input.
        if let Some((resumed, input)) = moved {
            let known =
                NewClient { id: Some(link.client().id), ..NewClient::new(link.client().origin()) };
            if let Ok(socket) = client.into_socket().reunite(link.into_socket().await) {
                NewClient { resumed: Some(Box::new(resumed)), input, ..known }.hand_over(socket);
            }
            return false;
        }
        link.send_close_notify().await;
        // Closing with unread requests resets the connection, which discards replies still in the
        // socket buffer. When a limit was exceeded, those may contain a popped job.
        if matches!(ending, Ending::Lingering | Ending::OverLimit(_)) {
            client.linger(LINGER).await;
        } else if was_busy {
            client.linger(LINGER_IDLE_TIMEOUT).await;
        }
        ends_process
    }

    #[cold]
    fn drain(&mut self, cx: &mut Context<'_>, now: Duration) {
        self.handler
            .connection_mut()
            .handle_drain(now, handover::has_successor() && !self.request_side.has_tls());
        // A drain treats a silent client as idle. Read first, because the client may have sent
        // bytes that are still in the socket.
        let _ = self.read(cx, now);
    }

    /// Tells the listener whether the service still has a request of this client.
    #[cold]
    fn update_awaited_reply(&mut self) {
        let connection = self.handler.connection();
        let waits = (self.handler.is_batch_in_flight() || self.pending_call.is_some())
            && connection.ending.is_none();
        self.awaited_reply = waits.then(|| Arc::downgrade(&connection.config.awaited_replies));
    }

    /// Drops the handler and all permits, and returns the two halves of the socket.
    fn into_socket(self) -> (RequestSide, Arc<ReplySide>) {
        (self.request_side, self.reply_side)
    }

    /// Polls the handler and performs its steps, along with any reads and writes, until the task
    /// must sleep, yield, decode on another thread or close.
    fn turn(&mut self, cx: &mut Context<'_>, now: Duration) -> Poll<Break> {
        let mut has_called = false;
        for round in 0..STEPS_PER_TURN {
            while self.handler.is_batch_in_flight() && self.collect_finished_batch(cx, now) {}

            // An ordinary request needs only one poll. Read it before the first poll, and sleep
            // without another one once its batch has been sent.
            let is_in_flight = self.handler.is_batch_in_flight();
            if round == 0 && !is_in_flight && self.is_quiet() {
                let _ = self.read(cx, now);
            } else if has_called && is_in_flight && self.is_quiet() {
                return Poll::Pending;
            }
            if self.read_permit.is_some() {
                self.handler.connection_mut().handle_permit(self.large.has_waiting_readers());
            }

            // Get the next step. If the client is unblocked or more input is read here, that step
            // may be out of date, so poll again.
            let step = self.handler.poll(now);
            if (self.handler.connection().has_load() || self.load.is_some())
                && self.publish_load(now)
            {
                continue;
            }
            if self.order.as_ref().is_some_and(PublishOrder::is_awaited) && self.read_now(cx, now) {
                continue;
            }
            self.cancel_all_but(step);

            // A blocked or subscribed client may send nothing for a long time, so only keepalive
            // probes reveal that its host is gone.
            if (step == Step::Ask || self.handler.redis().is_some_and(RedisHandler::is_subscribed))
                && !self.has_short_keepalive
            {
                self.has_short_keepalive = true;
                self.request_side.shorten_keepalive();
            }
            has_called = matches!(step, Step::Call(_));
            let done = match step {
                Step::Wait => Poll::Pending,
                Step::Call(bytes) => self.call(cx, now, bytes),
                Step::Watch => self.watch(cx, now),
                Step::Ask => self.submit_waiter_call(now),
                Step::Hash => self.hash(cx),
                Step::Decode => return Poll::Ready(Break::Decode),
                Step::Close(ending) => return Poll::Ready(Break::Close(ending)),
            };

            // Write pending replies. Yield after a write that needed a permit, so that a large
            // reply does not delay other clients.
            match self.write(cx, now) {
                Poll::Ready(None) => continue,
                Poll::Ready(permit) => return Poll::Ready(Break::Yield(permit)),
                Poll::Pending if done.is_ready() => continue,
                Poll::Pending => {}
            }
            // Read before taking a waiter's reply, so that no pop starts for a client whose close
            // has already arrived.
            if self.read(cx, now).is_pending() && self.poll_waiter_reply(cx, now).is_pending() {
                let Some(at) = self.handler.connection().timeout() else { return Poll::Pending };
                ready!(self.sleep_until(cx, at));
                break;
            }
        }
        Poll::Ready(Break::Yield(None))
    }

    /// Returns whether the handler [is quiet](Handler::is_quiet), and the task has no work of its
    /// own either.
    #[inline]
    fn is_quiet(&self) -> bool {
        self.load.is_none()
            && self.read_permit.is_none()
            && self.pending_call.is_none()
            && !self.order.as_ref().is_some_and(PublishOrder::is_awaited)
            && self.handler.is_quiet()
    }

    /// Publishes the connection's load to the client list. Returns true if another client has
    /// unblocked this one.
    #[inline(never)]
    fn publish_load(&mut self, now: Duration) -> bool {
        let load = self.handler.connection().load(self.handler.is_waiting());
        if load != self.load.unwrap_or_default() {
            self.reply_side.client().set_load(load);
            self.load = Some(load).filter(|load| *load != Load::default());
        }
        let order = if load.is_blocked { self.reply_side.client().take_unblock() } else { None };
        let Some(as_error) = order else { return false };
        self.watch.0 = None;
        self.load = Some(Load { is_blocked: false, ..load });
        if let Some(redis) = self.handler.redis_mut() {
            redis.handle_unblock(now, as_error);
        }
        true
    }

    /// Reads from the socket early, because other connections are waiting to publish until they
    /// know that it holds no `SUBSCRIBE`. Returns whether anything was read.
    #[cold]
    fn read_now(&mut self, cx: &mut Context<'_>, now: Duration) -> bool {
        let reads_soon = self.handler.redis().is_some_and(RedisHandler::reads_soon);
        let has_read = reads_soon && self.read(cx, now).is_ready();
        if has_read {
            self.handler.poll(now);
        }
        self.order.iter_mut().for_each(|order| order.release(reads_soon && !has_read));
        has_read
    }

    /// Cancels any wait for a call permit or a password hash that `step` no longer needs. An
    /// abandoned wait would keep its position in the shared queue and block other clients.
    #[inline]
    fn cancel_all_but(&mut self, step: Step) {
        self.call_permit_wait
            .0
            .take_if(|_| !matches!(step, Step::Call(bytes) if bytes > MAX_SMALL_BATCH_BYTES));
        self.hash.0.take_if(|_| step != Step::Hash);
    }

    /// Passes the handler's next batch, of size `bytes`, to the service. The batch may first have
    /// to wait for other connections (see [`PublishOrder`]) or, if it is large, for a permit.
    #[inline]
    fn call(&mut self, cx: &mut Context<'_>, now: Duration, bytes: usize) -> Poll<()> {
        if let Some(order) = self.order.as_mut().filter(|it| it.must_wait(&self.handler)) {
            return order.await_others(cx, &mut self.handler);
        }
        let permit = match bytes {
            0..=MAX_SMALL_BATCH_BYTES => None,
            _ => ready!(self.call_permit_wait.poll(cx, || self.large.acquire_call(bytes))),
        };
        self.watch.0 = None;
        self.order.iter_mut().for_each(PublishOrder::handle_sent);
        if self.handler.is_batch_in_flight() {
            self.follow_up(now, permit);
            return Poll::Ready(());
        }
        self.call_permit = permit;
        let is_counted = self.handler.redis().is_some_and(RedisHandler::is_retrying);
        let batch = self.handler.take_batch(now, self.reply_side.clone());
        let requests =
            if is_counted { 0 } else { batch.requests.len() + batch.rest.requests.len() };
        let may_write = self.handler.may_write_directly();
        self.reply_side.start_batch(
            requests,
            self.handler.redis_mut().map(RedisHandler::tally),
            now,
            may_write,
        );
        self.service.call(batch);
        Poll::Ready(())
    }

    /// Sends the next batch while an earlier one is in flight. Its result waits in `follow_ups`,
    /// which keeps the replies in order.
    #[inline(never)]
    fn follow_up(&mut self, now: Duration, permit: Option<Permit>) {
        let (origin, finished) = return_channel_via(Some(self.reply_side.clone()));
        let batch = self.handler.take_batch(now, origin);
        let mut tally = Tally::default();
        self.handler.redis_mut().into_iter().for_each(|it| it.tally().move_to(&mut tally));
        let requests = batch.requests.len();
        self.follow_ups.push_back(FollowUp { finished, requests, tally, began: now, permit });
        self.service.call(batch);
    }

    /// Makes a follow-up the oldest batch in flight. From now on, its result goes to the
    /// `ReplySide`, which can write the replies directly to the socket.
    #[inline(never)]
    fn await_follow_up(&mut self, follow_up: FollowUp) {
        let FollowUp { finished, requests, mut tally, began, permit } = follow_up;
        self.call_permit = permit;
        self.reply_side.start_batch(
            requests,
            Some(&mut tally),
            began,
            self.handler.may_write_directly(),
        );
        let link = Arc::clone(&self.reply_side);
        self.batch.0 = Some(Box::pin(async move { link.finish(finished.await) }));
    }

    /// Passes the oldest batch to the handler if it has finished, and returns whether it has. A
    /// batch usually writes its own replies without waking this task. The task then collects it
    /// here when the client's next request arrives.
    #[inline]
    fn collect_finished_batch(&mut self, cx: &mut Context<'_>, now: Duration) -> bool {
        let _ = self.batch.resume(cx);
        let Task { handler, reply_side, request_side, call_permit, read_permit, .. } = self;
        let mut place = None;
        let back = reply_side.poll_finished(cx, &mut place, |cx| {
            if request_side.poll_ready(cx).is_ready() {
                handler.connection_mut().handle_readable();
            }
            handler.awaits_batch() || call_permit.is_some() || read_permit.is_some()
        });
        place.into_iter().for_each(|place| handler.handle_place(place));
        let Poll::Ready((finished, delivery)) = back else { return false };
        // Release the permits now, so that a client that reads slowly does not delay others.
        self.call_permit = None;
        self.read_permit = None;
        self.handler.handle_finished(now, finished, delivery);
        // The batch may have contained a `CLIENT KILL` of this same client.
        if self.reply_side.client().is_killed() {
            self.handler.connection_mut().handle_kill(now);
        }
        if let Some(next) = self.follow_ups.pop_front() {
            self.await_follow_up(next);
        }
        true
    }

    /// Runs the handler's watch request, such as an `XREAD`, and passes the reply to the handler.
    #[cold]
    fn watch(&mut self, cx: &mut Context<'_>, now: Duration) -> Poll<()> {
        self.reply_side
            .start_blocking_command(self.handler.redis_mut().map(RedisHandler::tally), now);
        let transaction = self.handler.watch().expect("`Step::Watch` implies a watch request");

        // Discard the state of the previous request if it does not apply to this one.
        if let Some(last) = self.watched.replace(transaction.clone()) {
            let has_other_keys = last.scope.prefix != transaction.scope.prefix;
            self.last_read.take_if(|_| has_other_keys);
            self.watch.0.take_if(|_| has_other_keys || last.body() != transaction.body());
        }
        self.read_permit = None;
        let (out, last_read) = ready!(self.watch.poll(cx, || {
            Watcher::new(
                self.service.clone(),
                (
                    self.handler.connection().config.answer_within,
                    self.handler.redis().and_then(RedisHandler::max_pause),
                ),
                self.last_read.take(),
            )
            .answer(transaction.clone())
        }));
        self.last_read = last_read;
        self.handler.handle_watched(now, out);
        Poll::Ready(())
    }

    /// Submits the waiter's next call to the service, without waiting for the reply.
    fn submit_waiter_call(&mut self, now: Duration) -> Poll<()> {
        self.reply_side
            .start_blocking_command(self.handler.redis_mut().map(RedisHandler::tally), now);
        self.read_permit = None;
        let call = self.handler.take_call().expect("`Step::Ask` implies a call to submit");
        let wants_answer = call.wants_reply();
        let answer = PendingCall::submit(
            call,
            &*self.service,
            self.handler.connection().config.answer_within,
        );
        if wants_answer {
            self.pending_call = Some(answer);
        }
        Poll::Ready(())
    }

    /// Passes the receipt or the reply of the waiter's pending call to the handler, once either
    /// has arrived.
    #[inline]
    fn poll_waiter_reply(&mut self, cx: &mut Context<'_>, now: Duration) -> Poll<()> {
        let Some(asked) = &mut self.pending_call else { return Poll::Pending };
        if let Some(receipt) = asked.poll_receipt(cx) {
            self.handler.handle_receipt(&receipt);
            return Poll::Ready(());
        }
        let finished = ready!(Pin::new(&mut asked.reply).poll(cx));
        self.pending_call = None;
        self.handler.handle_call_reply(now, finished);
        Poll::Ready(())
    }

    #[cold]
    fn hash(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(check) = self.handler.password_check() else { return Poll::Ready(()) };
        self.hash.poll(cx, || check.run_rate_limited())
    }

    /// Writes one quantum of output. Returns the permit that was needed if the output is large.
    #[inline]
    fn write(&mut self, cx: &mut Context<'_>, now: Duration) -> Poll<Option<Permit>> {
        let is_blocked = self.handler.connection().is_blocked();
        let Some(out) = self.handler.output() else {
            self.write_permit_wait.0 = None;
            return Poll::Pending;
        };
        if is_blocked {
            // If the socket has failed, the write below reports it.
            let _ = ready!(self.reply_side.poll_writable(cx));
        }
        // A small remainder needs no permit, so that the client's next request is not delayed.
        let permit = match out.len() + self.reply_side.sealed_bytes() {
            0..=MAX_SMALL_BATCH_BYTES => None,
            _ => ready!(self.write_permit_wait.poll(cx, || self.large.acquire_write())),
        };
        match self.reply_side.write_quantum(out) {
            Ok(how) => self.handler.connection_mut().handle_written(now, how),
            Err(_) => self.handler.handle_broken(),
        }
        Poll::Ready(permit)
    }

    /// Reads once if the handler wants input. A large value first waits for a permit.
    #[inline]
    fn read(&mut self, cx: &mut Context<'_>, now: Duration) -> Poll<()> {
        if !self.handler.wants_input() {
            self.read_permit_wait.0 = None;
            return Poll::Pending;
        }
        let missing = self.handler.missing_bytes();
        let is_trusted = self.handler.connection().is_trusted;
        let buffer = self.handler.connection_mut().input_buffer();
        if let Some(missing) =
            missing.filter(|it| *it > SMALL_BUFFER_BYTES && self.read_permit.is_none())
        {
            let bytes = buffer.len() + missing;
            self.read_permit =
                ready!(self.read_permit_wait.poll(cx, || self.large.acquire_read(bytes)));
            return Poll::Ready(());
        }
        match ready!(self.request_side.poll_read(cx, buffer, missing != Some(0), is_trusted)) {
            Ok(bytes) => self.handler.handle_input(now, bytes),
            Err(_) => self.handler.handle_broken(),
        }
        Poll::Ready(())
    }

    fn sleep_until(&mut self, cx: &mut Context<'_>, at: Duration) -> Poll<()> {
        let Some(at) = self.reply_side.opened().checked_add(at) else { return Poll::Pending };
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
        timer.as_mut().reset(at);
        timer.as_mut().poll(cx)
    }

    fn log(&self, ending: Ending) {
        let client = self.reply_side.client().origin();
        match ending {
            Ending::Orderly | Ending::Lingering => {}
            Ending::Revoked => {
                tracing::info!(%client, "closed a connection that is no longer admitted");
            }
            Ending::Dismissed(why) => {
                tracing::warn!(%client, "closed the connection of a subscriber, because {why}");
            }
            Ending::OverLimit(limit) => tracing::warn!(
                %client,
                "closed a connection whose buffers exceed {}. Raise that limit, or have the client \
                 read sooner and use smaller requests and replies",
                limit.directive()
            ),
            Ending::OverItsBound => tracing::warn!(
                %client,
                "closed a connection whose client does not read: its waiting requests and replies \
                 exceed {} MiB. Send shorter pipelines, or read while sending",
                self.handler.connection().config.max_pipeline_bytes >> 20
            ),
            Ending::OverPortsBound => tracing::warn!(
                %client,
                held_bytes = self.handler.connection().held_bytes(),
                "closed the connection of a slow client: unread replies and waiting requests of all \
                 clients exceed {} MiB. Raise --client-buffers if there is memory for more",
                self.handler.connection().config.max_buffer_bytes >> 20
            ),
        }
    }
}
