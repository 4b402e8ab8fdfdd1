//! Simulates the clients of load balancers, whose requests pass through the production router and
//! over simulated links.
//!
//! Events are delivered in the same order as in production. The router learns of a lost link before
//! the balancer does, and learns of new routes before the balancer's outputs are executed. Replies
//! go directly to the router.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::forward::{self, ForwardFrame, Rejection};
use frontend::FinishedBatch;
use lb::cluster::registry::LinkId;
use lb::config::Policy;
use lb::routing::{Job, Router};
use model::request::Request;
use replica::control::{Input, pending_member};

use crate::client_port::{ClientPort, LbEnd};
use crate::clients::Answer;
use crate::control::{AGAIN, micros};
use crate::event::Event;
use crate::network::lb_node;
use crate::one_process::Handoff;
use crate::plan::Plan;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::traffic::REQUEST_BYTES;
use crate::world::World;

/// Batches in a thousand of such a client that go to a load balancer.
const THERE_PERMILLE: u64 = 900;

/// Batches in a thousand that contain a request which only a load balancer can answer, if there is
/// room for it.
const SPLIT_PERMILLE: u64 = 100;

/// A load balancer that stops closes its connections after this time, like the product's port.
const DRAIN: Micros = 1_000_000;

/// The length of a load balancer's turn, whose reads share a question.
const TURN: Micros = 50;

/// An event on the way of requests through load balancers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Way {
    /// A batch reaches a load balancer.
    Request { lb: usize, batch: u64 },
    /// Delivers the oldest frame to a host.
    ToHost(LinkId),
    /// Delivers the oldest frame to a load balancer.
    ToLb(LinkId),
    /// Tells the balancer that a link is gone.
    LbLost { lb: usize, life: u32, link: LinkId },
    /// A lone server has finished direct batches of this load balancer.
    Answered(usize),
    /// Rings the timer of a load balancer's router.
    Timer(usize),
    /// Ends a load balancer that was asked to stop.
    Stopped { lb: usize, life: u32 },
}

/// The clients that use load balancers.
pub(crate) struct Customers(Vec<Option<Rng>>);

impl Customers {
    pub(crate) fn new(plan: &Plan) -> Self {
        let share = if plan.lbs > 0 { plan.routed_permille } else { 0 };
        let customer = |client| {
            let mut rng = Rng::new(plan.seed, 300 + client);
            rng.chance(share).then_some(rng)
        };
        Customers((0..plan.work.clients as u64).map(customer).collect())
    }

    /// Chooses the load balancer for the next batch of `client`. `None` for a server.
    pub(crate) fn choose(&mut self, client: usize, lbs: usize) -> Option<usize> {
        let rng = self.0.get_mut(client)?.as_mut()?;
        rng.chance(THERE_PERMILLE).then(|| rng.below(lbs as u64) as usize)
    }

    /// Where `client` inserts another request, if it does.
    fn splits(&mut self, client: usize, requests: &[Request]) -> Option<usize> {
        let rng = self.0.get_mut(client)?.as_mut()?;
        if requests.len() < 2 || !rng.chance(SPLIT_PERMILLE) {
            return None;
        }
        let at = rng.between(1, requests.len() as u64 - 1) as usize;
        Some(at)
    }
}

/// Chooses the policies of the load balancers.
pub(crate) fn draw_policies<const N: usize>(rng: &mut Rng) -> [Policy; N] {
    [(); N].map(|()| *rng.pick(&[Policy::Leader, Policy::RoundRobin, Policy::LeastLoaded]))
}

impl World {
    pub(crate) fn on_the_way(&mut self, way: Way) {
        match way {
            Way::Request { lb, batch } => self.request_lb(lb, batch),
            Way::ToHost(link) => self.frame_reaches_host(link),
            Way::Answered(lb) => self.proceed(lb, None),
            Way::Timer(lb) => self.ring_router(lb),
            Way::ToLb(link) => self.frame_reaches_lb(link),
            Way::LbLost { lb, life, link } if self.lbs[lb].life == life => {
                let reason = "lost".to_owned();
                self.balance(lb, lb::balancer::Input::Closed { link, reason });
            }
            Way::Stopped { lb, life } if self.lbs[lb].life == life => self.lb_has_stopped(lb),
            Way::LbLost { .. } | Way::Stopped { .. } => {}
        }
    }

    pub(crate) fn lb_time(&self, lb: usize) -> Duration {
        Duration::from_micros(self.now - self.lbs[lb].started_at)
    }

    /// Sends a batch to a load balancer.
    pub(crate) fn send_to_lb(&mut self, lb: usize, batch: u64, requests: Vec<Request>) {
        self.out.watch.trace.note(|| format!("batch {batch} to lb-{}: {requests:?}", lb + 1));
        self.requests.insert(batch, requests);
        let at = self.now + self.network.client_latency();
        self.queue.push(at, Event::Routing(Way::Request { lb, batch }));
    }

    fn request_lb(&mut self, lb: usize, batch: u64) {
        self.fingerprint(10, lb);
        let listens = self.lbs[lb].port.as_ref().is_some_and(|port| port.stops.is_none());
        if !listens {
            let at = self.now + self.network.client_latency();
            return self.queue.push(at, Event::Answer { batch, answer: Answer::Refused });
        }
        let Some(mut requests) = self.requests.get(&batch).cloned() else { return };
        let ids = self.clients.ids(batch);
        if let Some(client) = self.clients.sender(batch)
            && let Some(at) = self.customers.splits(client, &requests)
            && ids.session == 0
        {
            self.out.watch.trace.note(|| format!("batch {batch} is split at {at}"));
            requests.insert(at, Request::Discover { elasticache: false });
        }
        self.expect_answer(lb, batch);
        self.expect_pause(batch);
        let Some(port) = &self.lbs[lb].port else { return };
        let bytes = requests.len() * REQUEST_BYTES;
        let (batch, slip) = port.batch(batch, requests, bytes);
        self.call_lb(lb, batch.with_write_ids(ids), Some(&slip));
    }

    /// Calls the router of a load balancer, and delivers the resulting answers.
    pub(crate) fn with_router(
        &mut self,
        lb: usize,
        act: impl FnOnce(Duration, &mut Router<LbEnd>),
    ) {
        let now = self.lb_time(lb);
        let Some(port) = &mut self.lbs[lb].port else { return };
        act(now, &mut port.router);
        let ready = port.router.poll_answered();
        self.proceed(lb, ready);
    }

    pub(crate) fn proceed(&mut self, lb: usize, next: Option<Job>) {
        let now = self.lb_time(lb);
        let Some(port) = &mut self.lbs[lb].port else { return };
        let (frames, answers) = port.proceed(now, next);
        for sending in port.handed.take() {
            self.queue.push(self.now, Event::Handoff(lb, Handoff::Requests(sending).into()));
        }
        if let Some(due) = port.router.poll_timeout()
            && let at = self.now + micros(due.saturating_sub(now)).max(TURN)
            && port.rings_at.is_none_or(|set| at < set)
        {
            port.rings_at = Some(at);
            self.queue.push(at, Event::Routing(Way::Timer(lb)));
        }
        for (link, frame) in frames {
            self.note_frame(lb, link, &frame, "asks");
            self.note_mandate(link, &frame);
            self.frame_to_host(link, frame);
        }
        for (batch, finished) in answers {
            self.lb_returns(lb, batch, finished);
        }
        self.check_routed(lb);
    }

    fn ring_router(&mut self, lb: usize) {
        let Some(port) = &mut self.lbs[lb].port else { return };
        if port.rings_at.take_if(|at| *at <= self.now).is_some() {
            self.with_router(lb, |now, router| router.handle_timeout(now));
        }
    }

    /// Takes back a batch from a load balancer. What that has left for later comes again.
    fn lb_returns(&mut self, lb: usize, batch: u64, finished: FinishedBatch) {
        self.check_mandate(lb, batch, &finished.out.text);
        if !finished.complete {
            let what = format!("batch {batch} at lb-{}", lb + 1);
            self.fail("a load balancer answers what it takes", what);
        }
        if finished.rest.requests.is_empty() {
            self.check_direct(lb, batch, &finished.out.text);
            self.check_pause(lb, batch, &finished.out.text);
            self.check_steady_answer(lb, batch, &finished.out.text);
            return self.take_back(batch, finished);
        }
        if let Some(ids) = self.ids_of_rest(batch, &finished)
            && let Some(port) = &self.lbs[lb].port
        {
            let bytes = finished.rest.requests.len() * REQUEST_BYTES;
            let (mut rest, slip) = port.batch(batch, finished.rest.requests, bytes);
            rest.out = finished.out;
            self.call_lb(lb, rest.with_write_ids(ids), Some(&slip));
        }
    }

    /// The balancer has heard something, and this is what it makes of it.
    pub(crate) fn follow_balancer(&mut self, lb: usize) {
        let Some(balancer) = &self.lbs[lb].balancer else { return };
        let routes = balancer.routes();
        self.with_router(lb, |now, router| router.handle_routes(now, routes));
    }

    pub(crate) fn router_gains(&mut self, lb: usize, link: LinkId) {
        let Some(at) = self.control.link(link).filter(|at| at.lb_end) else { return };
        let pipe = Rc::clone(&at.frames.pipe);
        let is_direct = at.host == lb && self.shares_process(lb);
        let room = self.plan.link_room;
        let Some(port) = &self.lbs[lb].port else { return };
        let end = port.end_of(link, pipe, room, is_direct);
        self.with_router(lb, |_, router| router.handle_link_opened(link, end));
    }

    pub(crate) fn router_loses(&mut self, lb: usize, link: LinkId) {
        self.with_router(lb, |now, router| router.handle_link_closed(now, link));
    }

    /// A load balancer looks at the clock.
    pub(crate) fn tick_router(&mut self, lb: usize) {
        let Some(port) = &mut self.lbs[lb].port else { return };
        if let Err(what) = port.count() {
            self.fail("nothing is repeated at full speed", format!("lb-{} {what}", lb + 1));
        }
        self.with_router(lb, |now, router| router.handle_tick(now));
        let done = |port: &ClientPort| port.stops.is_some() && port.waiting() == (0, 0);
        if self.lbs[lb].port.as_ref().is_some_and(done) {
            self.lb_has_stopped(lb);
        }
    }

    /// Asks a load balancer to stop. It will be away for `length`.
    pub(crate) fn stop_lb(&mut self, lb: usize, length: Micros) {
        let Some(port) = self.lbs[lb].port.as_mut().filter(|port| port.stops.is_none()) else {
            return;
        };
        port.stops = Some(length);
        self.out.watch.trace.note(|| format!("lb-{} is to stop", lb + 1));
        self.with_router(lb, |now, router| router.handle_stop(now));
        let life = self.lbs[lb].life;
        self.queue.push(self.now + DRAIN, Event::Routing(Way::Stopped { lb, life }));
    }

    /// Its port has closed its connections.
    fn lb_has_stopped(&mut self, lb: usize) {
        let Some(port) = &self.lbs[lb].port else { return };
        let Some(length) = port.stops else { return };
        let waiting = port.waiting();
        if waiting != (0, 0) {
            let what = format!("lb-{} has {waiting:?} batches left", lb + 1);
            self.fail("a load balancer that stops answers what it has", what);
        }
        // Once all faults have ended, it returns as soon as possible.
        let length = if self.healed { 0 } else { length };
        self.lose_lb(lb, length, false);
    }

    /// Whether every load balancer has answered everything.
    pub(crate) fn routers_are_idle(&self) -> bool {
        self.lbs.iter().all(|lb| lb.port.as_ref().is_some_and(ClientPort::is_idle))
    }

    fn note_frame(&mut self, lb: usize, link: LinkId, frame: &Bytes, verb: &str) {
        if !self.out.watch.trace.is_on() {
            return;
        }
        let host = self.control.link(link).map_or(0, |link| link.host);
        let what = forward::decode_forward(frame);
        self.out.watch.trace.note(|| format!("lb-{} {verb} h{host}: {what:?}", lb + 1));
    }

    fn frame_to_host(&mut self, link: LinkId, frame: Bytes) {
        let Some(at) = self.control.link(link) else { return };
        at.frames.to_host.push_back(frame);
        let at = self.now + self.network.client_latency();
        self.queue.push(at, Event::Routing(Way::ToHost(link)));
    }

    /// Sends a server's answer to a load balancer, over the link of the request.
    pub(crate) fn frame_to_lb(&mut self, link: LinkId, frame: Bytes) {
        let Some(at) = self.control.link(link).filter(|at| at.host_end) else { return };
        at.frames.to_lb.push_back(frame);
        let at = self.now + self.network.client_latency();
        self.queue.push(at, Event::Routing(Way::ToLb(link)));
    }

    fn frame_reaches_host(&mut self, number: LinkId) {
        let Some(link) = self.control.link(number).filter(|link| link.host_end) else { return };
        let host = link.host;
        let lb = link.lb;
        let at = &self.hosts[host];
        // The server returns under another id, and the frame waits for that.
        let begins_anew = at.process.is_none() && at.disk.id.is_some();
        if begins_anew || self.network.is_cut(lb_node(lb), host) {
            return self.queue.push(self.now + AGAIN, Event::Routing(Way::ToHost(number)));
        }
        let Some(frame) = link.frames.next_to_host() else { return };
        self.fingerprint(11, host);
        if self.hosts[host].is_fresh_and_up(self.now)
            && let Some((batch, why)) = pending_member::rejection_for(&frame)
        {
            return self.reject(number, batch, why);
        }
        self.give(host, Input::Routed { link: number.0, frame });
    }

    /// Tells a load balancer that its sending `number` was not executed.
    pub(crate) fn reject(&mut self, link: LinkId, number: u64, why: Rejection) {
        let mut frame = BytesMut::new();
        forward::encode_rejection(number, why, &mut frame);
        self.frame_to_lb(link, frame.freeze());
    }

    fn frame_reaches_lb(&mut self, number: LinkId) {
        let Some(link) = self.control.link(number).filter(|link| link.lb_end) else { return };
        let lb = link.lb;
        if self.network.is_cut(link.host, lb_node(lb)) {
            return self.queue.push(self.now + AGAIN, Event::Routing(Way::ToLb(number)));
        }
        let Some(frame) = link.frames.to_lb.pop_front() else { return };
        self.fingerprint(12, lb);
        self.note_frame(lb, number, &frame, "hears from");
        match forward::decode_forward(&frame) {
            Ok(ForwardFrame::Reply { number: answers, mut reply }) => {
                self.mark_outdated(number, answers, &mut reply);
                if matches!(reply, forward::ForwardReply::Refused(Rejection::SessionUnknown)) {
                    self.steady.pauses.session_ended_at[lb] = self.now;
                }
                self.with_router(lb, |now, router| {
                    router.handle_reply(now, number, answers, reply);
                });
            }
            Ok(ForwardFrame::Confirmation(answer)) => {
                self.with_router(lb, |now, router| router.handle_confirmation(now, number, answer));
            }
            Ok(ForwardFrame::Progress) => {
                self.with_router(lb, |now, router| router.handle_progress(now, number));
            }
            Ok(ForwardFrame::Syncing) => {
                self.with_router(lb, |now, router| router.handle_syncing(now, number));
            }
            other => self.fail("servers only answer load balancers", format!("{other:?}")),
        }
    }

    /// Tells the router that a link is gone. The balancer may learn that a little later.
    pub(crate) fn lb_notices(&mut self, lb: usize, link: LinkId) {
        let life = self.lbs[lb].life;
        let late = self.disk_rng.chance(300);
        let at = self.now + if late { self.disk_rng.below(3_000) } else { 0 };
        self.queue.push(at, Event::Routing(Way::LbLost { lb, life, link }));
    }
}
