//! Tests the router with fake links that record the queued frames.

mod bounds;
mod fake_link;
mod parts;
mod polls;
mod pops;
mod progress;
mod reads;
mod stop;
mod unseen;

use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use cluster::forward::{ForwardFrame, Rejection, WriteIds, decode_forward, decode_requests};
use frontend::{Batch, BatchOrigin, FinishedBatch, Responder};
use model::limits::{LATE_BATCH_GRACE, REQUEST_DEADLINE};
use model::operation::{OpenSession, Operation};
use model::request::Request;
use model::response::Response;
use protocol::Parsed;
use protocol::memcached::Parser;

use super::*;
use fake_link::FakeLink;

/// A fake client, which stores the reply that it receives.
#[derive(Clone, Default)]
struct Client(Arc<Mutex<Option<(String, DeferredCount)>>>);

impl BatchOrigin for Client {
    fn finish(&self, finished: FinishedBatch) {
        let left = finished.left();
        let text = match finished.complete {
            true => String::from_utf8_lossy(&finished.out.into_text()).into_owned(),
            false => "dropped".to_owned(),
        };
        *self.0.lock().unwrap() = Some((text, left));
    }
}

impl Client {
    fn answer(&self) -> Option<String> {
        self.0.lock().unwrap().as_ref().map(|(text, _)| text.clone())
    }

    fn left(&self) -> DeferredCount {
        self.0.lock().unwrap().as_ref().map_or(DeferredCount::default(), |(_, left)| *left)
    }
}

struct World {
    router: Router<FakeLink>,
    links: Vec<FakeLink>,
    /// The last session that was requested.
    session: u64,
    now: Duration,
}

/// A request that a server has received.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Seen {
    number: u64,
    ids: WriteIds,
    count: usize,
}

const OPENED: ForwardReply =
    ForwardReply::Done(protocol::Relayed { bytes: Bytes::from_static(b"OK\r\n"), causes: None });
const NOT_LEADER: ForwardReply = ForwardReply::Refused(Rejection::NotLeader);
const SESSION_UNKNOWN: ForwardReply = ForwardReply::Refused(Rejection::SessionUnknown);
const LOST: ForwardReply = ForwardReply::Refused(Rejection::Lost);

/// If `frame` opens a session, returns the frame's number and the session id.
fn opens(frame: &ForwardFrame) -> Option<(u64, u64)> {
    let ForwardFrame::Requests { number, requests, .. } = frame else { return None };
    match decode_requests(requests.clone()).unwrap()[..] {
        [Request::Write { operation: Operation::OpenSession(OpenSession { session }), .. }] => {
            Some((*number, session))
        }
        _ => None,
    }
}

fn done(text: &'static str) -> ForwardReply {
    ForwardReply::Done(Bytes::from_static(text.as_bytes()).into())
}

impl World {
    /// Creates a router with three servers. The first is the leader and has opened a session.
    fn new(policy: Policy) -> World {
        let router = Router::new(policy, 77);
        let now = Duration::from_secs(1);
        let mut world = World { router, links: Vec::new(), session: 0, now };
        for id in 0..3 {
            let link = FakeLink::default();
            world.links.push(link.clone());
            world.router.handle_link_opened(LinkId(id), link);
        }
        world.leads(0);
        world.open(0, OPENED);
        world
    }

    fn leads(&mut self, leader: u64) {
        let up = |id: &LinkId| !self.links[id.0 as usize].closed.get();
        let servers = (0..3).map(LinkId).filter(up).collect();
        let routes = Routes { leader: Some(LinkId(leader)), servers, ..Routes::default() };
        self.router.handle_routes(self.now, routes);
    }

    fn nobody_leads(&mut self) {
        self.router.handle_routes(self.now, Routes::default());
    }

    /// Replies to the request to open a session at `server`, and checks that each request uses a
    /// new session id.
    fn open(&mut self, server: u64, reply: ForwardReply) {
        let asked = self.links[server as usize].frames.borrow_mut().remove(0);
        let Some((number, session)) = opens(&asked) else { panic!("{asked:?}") };
        assert_ne!(session, std::mem::replace(&mut self.session, session));
        self.reply(server, number, reply);
    }

    fn lose(&mut self, server: u64) {
        self.links[server as usize].closed.set(true);
        self.router.handle_link_closed(self.now, LinkId(server));
        self.settle();
    }

    fn ask(&mut self, text: &str) -> Client {
        self.ask_after(Duration::ZERO, text)
    }

    /// Sends a batch that has already waited behind others.
    fn ask_after(&mut self, waited: Duration, text: &str) -> Client {
        let mut input = BytesMut::from(text);
        let mut parser = Parser::new(1024);
        let mut requests = Vec::new();
        let mut ids = None;
        while let Parsed::Request(request) = parser.next(&mut input) {
            ids = ids.or(Some(parser.ids().unwrap_or_default()));
            requests.push(request);
        }
        let client = Client::default();
        let batch = Batch::new(requests, BytesMut::new(), text.len(), Arc::new(client.clone()))
            .with_write_ids(ids.unwrap_or_default())
            .with_waited(waited);
        let deadline = self.now + batch.time_left();
        self.proceed(Some(Job::new(batch, deadline)));
        client
    }

    fn proceed(&mut self, job: Option<Job>) {
        // This reply stands in for any reply that a load balancer generates itself.
        let own = |to: &mut Responder<'_>| to.send(Response::Servers(&[]));
        advance_jobs(job, own, |job| {
            if let Some(job) = job {
                self.router.handle_job(self.now, job);
            }
            self.router.poll_answered()
        });
    }

    fn settle(&mut self) {
        let ready = self.router.poll_answered();
        self.proceed(ready);
    }

    fn reply(&mut self, server: u64, number: u64, reply: ForwardReply) {
        self.router.handle_reply(self.now, LinkId(server), number, reply);
        self.settle();
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.router.handle_tick(self.now);
        self.settle();
    }

    /// Takes the requests that `server` has received.
    fn seen(&self, server: u64) -> Vec<Seen> {
        let frames = std::mem::take(&mut *self.links[server as usize].frames.borrow_mut());
        let frames = frames.into_iter().filter(|frame| opens(frame).is_none());
        let seen = frames.map(|frame| match frame {
            ForwardFrame::Requests { number, ids, requests } => {
                Seen { number, ids, count: decode_requests(requests).unwrap().len() }
            }
            other => panic!("{other:?} to a server"),
        });
        seen.collect()
    }

    /// Takes the requests that `server` has received, and asserts that there is exactly one.
    fn only(&self, server: u64) -> Seen {
        let seen = self.seen(server);
        assert_eq!(seen.len(), 1, "{seen:?}");
        seen[0].clone()
    }

    /// Checks that nothing is left in the router.
    fn assert_empty(&self) {
        assert_eq!(self.router.waiting(), (0, 0));
        assert_eq!(self.router.bytes, 0);
    }
}

const SET: &str = "set k 0 0 1\r\nv\r\n";
const UNKNOWN_LINE: &str = "SERVER_ERROR timeout, outcome unknown\r\n";
const NO_LEADER_LINE: &str = "SERVER_ERROR no leader, not executed\r\n";

#[test]
fn a_batch_is_one_frame_and_its_answer_comes_back() {
    let mut world = World::new(Policy::RoundRobin);
    let client = world.ask("get a\r\nset k 0 0 1\r\nv\r\nversion\r\nget b\r\nquit\r\n");
    let seen = world.only(0);
    assert_eq!(seen.count, 4, "all but the quit at the end");
    assert_eq!(client.answer(), None);
    world.reply(1, seen.number, done("of another server"));
    assert_eq!(client.answer(), None, "only the one that was asked has an answer");
    world.reply(0, seen.number, done("END\r\nSTORED\r\n"));
    assert_eq!(client.answer().unwrap(), "END\r\nSTORED\r\n");
    world.assert_empty();
}

#[test]
fn local_replies_keep_their_order_in_a_batch() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask("get-servers\r\nget a\r\nstats\r\nget b\r\nversion\r\n");
    let first = world.only(0);
    world.reply(0, first.number, done("A\r\n"));
    let second = world.only(0);
    assert_eq!((first.count, second.count), (1, 1));
    world.reply(0, second.number, done("B\r\n"));
    let answer = client.answer().unwrap();
    assert!(answer.starts_with("end\r\nA\r\nend\r\nB\r\nVERSION"), "{answer}");
    assert_eq!(world.ask("get-servers\r\n").answer().unwrap(), "end\r\n");
    world.assert_empty();
}

#[test]
fn reads_go_by_the_policy_and_writes_to_the_leader() {
    let mut world = World::new(Policy::RoundRobin);
    for _ in 0..6 {
        world.ask("get a\r\n");
        world.ask(SET);
    }
    let counts: Vec<_> = (0..3).map(|server| world.seen(server).len()).collect();
    assert_eq!(counts, [8, 2, 2]);
}

#[test]
fn reads_are_retried_on_another_server() {
    let mut world = World::new(Policy::RoundRobin);
    let client = world.ask("get a\r\n");
    let seen = world.only(1);
    world.lose(1);
    let again = world.only(0);
    assert_ne!(seen.number, again.number);
    world.reply(0, again.number, done("END\r\n"));
    assert_eq!(client.answer().unwrap(), "END\r\n");

    // The server has lost its leader, so the leader itself is asked.
    let client = world.ask("get a\r\n");
    let seen = world.only(2);
    world.reply(2, seen.number, NOT_LEADER);
    let last = world.only(0);
    world.reply(0, last.number, done("END\r\n"));
    assert_eq!(client.answer().unwrap(), "END\r\n");

    // A server without a leader gets no more requests.
    world.ask("get a\r\n");
    let client = world.ask("get a\r\n");
    world.only(0);
    let seen = world.only(2);
    let routes = Routes { servers: vec![LinkId(0)], ..world.router.routes.clone() };
    world.router.handle_routes(world.now, routes);
    let last = world.only(0);
    assert_ne!(seen.number, last.number);
    world.reply(0, last.number, done("END\r\n"));
    assert_eq!(client.answer().unwrap(), "END\r\n");
}

#[test]
fn refused_session_is_retried_after_a_pause() {
    let mut world = World::new(Policy::Leader);
    world.router.session = Session::new(78);
    let client = world.ask(SET);
    let open = world.links[0].frames.borrow_mut().pop().unwrap();
    let (number, _) = opens(&open).unwrap();
    world.reply(0, number, NOT_LEADER);
    assert!(world.links[0].frames.borrow().is_empty(), "not at once");
    world.pass(Duration::from_millis(50));
    world.lose(0);
    world.leads(1);
    world.open(1, SESSION_UNKNOWN);
    world.pass(Duration::from_millis(50));
    world.open(1, OPENED);
    let seen = world.only(1);
    assert!(!seen.ids.is_retry);
    world.reply(1, seen.number, done("STORED\r\n"));
    assert_eq!(client.answer().unwrap(), "STORED\r\n");
    world.assert_empty();
}

#[test]
fn under_a_session_a_write_goes_to_the_new_leader_with_the_same_ids() {
    let mut world = World::new(Policy::Leader);
    let clients = [world.ask("incr n 1\r\nget n\r\nincr n 1\r\n"), world.ask(SET)];
    let first = world.seen(0);
    let session = world.session;
    let ids = |first_sequence, done_below, is_retry| WriteIds {
        session,
        first_sequence,
        done_below,
        is_retry,
    };
    assert_eq!((first[0].ids, first[1].ids), (ids(1, 1, false), ids(4, 1, false)));
    world.lose(0);
    assert!(clients.iter().all(|client| client.answer().is_none()));
    world.leads(1);
    let second = world.seen(1);
    assert_eq!((second[0].ids, second[1].ids), (ids(1, 1, true), ids(4, 1, true)));
    world.reply(1, second[0].number, done("1\r\nEND\r\n2\r\n"));
    // The intermediate leader is deposed before it replies. It follows the next leader and reports
    // the write as lost.
    world.leads(2);
    assert!(world.seen(2).is_empty());
    world.reply(1, second[1].number, LOST);
    let third = world.only(2);
    assert_eq!(third.ids, ids(4, 4, true), "what was answered need not be kept");
    world.reply(2, third.number, done("STORED\r\n"));
    assert_eq!(clients[0].answer().unwrap(), "1\r\nEND\r\n2\r\n");
    assert_eq!(clients[1].answer().unwrap(), "STORED\r\n");
    world.ask(SET);
    assert_eq!(world.only(2).ids, ids(5, 5, false));
}

#[test]
fn lost_batch_is_retried_after_a_pause() {
    let mut world = World::new(Policy::Leader);
    let client = world.ask("incr n 1\r\nincr n 1\r\n");
    let first = world.only(0);
    world.reply(0, first.number, LOST);
    assert!(world.seen(0).is_empty(), "not at once: it may lead on, and lose it again");
    world.pass(Duration::from_millis(50));
    let second = world.only(0);
    assert_eq!(second.ids, WriteIds { is_retry: true, ..first.ids });
    world.reply(0, second.number, LOST);
    world.leads(1);
    let third = world.only(1);
    assert_eq!(third.ids, second.ids, "another one at once");
    world.reply(1, third.number, done("1\r\n2\r\n"));
    assert_eq!(client.answer().unwrap(), "1\r\n2\r\n");
    world.assert_empty();
}

#[test]
fn write_of_an_expired_session_is_resent_only_if_safe() {
    let mut world = World::new(Policy::Leader);
    let once = world.ask(SET);
    let seen = world.only(0);
    world.reply(0, seen.number, SESSION_UNKNOWN);
    assert_eq!(once.answer(), None);
    world.open(0, OPENED);
    let again = world.only(0);
    assert_eq!(again.ids.first_sequence, 1);
    world.reply(0, again.number, done("STORED\r\n"));
    assert_eq!(once.answer().unwrap(), "STORED\r\n");

    // A server that replies `NotLeader` has not executed the write, so the write can still be
    // resent in a new session.
    let refused = world.ask(SET);
    let seen = world.only(0);
    world.reply(0, seen.number, NOT_LEADER);
    world.pass(Duration::from_millis(50));
    let seen = world.only(0);
    world.reply(0, seen.number, SESSION_UNKNOWN);
    world.open(0, OPENED);
    let seen = world.only(0);
    world.reply(0, seen.number, done("STORED\r\n"));
    assert_eq!(refused.answer().unwrap(), "STORED\r\n");

    // The first attempt may have been executed.
    let twice = world.ask(SET);
    world.lose(0);
    world.leads(1);
    let seen = world.only(1);
    world.reply(1, seen.number, SESSION_UNKNOWN);
    assert_eq!(twice.answer().unwrap(), UNKNOWN_LINE);
    world.assert_empty();
}

#[test]
fn client_assigned_write_ids_are_preserved() {
    let mut world = World::new(Policy::Leader);
    world.router.session = Session::new(78);
    let client = world.ask("incr n 1 @5.7.6\r\nset k 0 0 1 @5.8.6\r\nv\r\n");
    let ids = WriteIds { session: 5, first_sequence: 7, done_below: 6, is_retry: false };
    let seen = world.only(0);
    assert_eq!((seen.ids, seen.count), (ids, 2), "without a session of the load balancer");
    world.lose(0);
    world.leads(1);
    let again = world.seen(1);
    assert_eq!(again[0].ids, WriteIds { is_retry: true, ..ids });
    world.reply(1, again[0].number, done("1\r\nSTORED\r\n"));
    assert_eq!(client.answer().unwrap(), "1\r\nSTORED\r\n");

    // The load balancer cannot move these writes to a new session, because the client assigned
    // their ids and may have sent them before.
    const UNKNOWN_SESSION: &str = "SERVER_ERROR session unknown, not executed\r\n";
    const OVER: &str = "SERVER_ERROR session unknown, outcome unknown\r\n";
    for (text, answer) in [("incr n 1 @5.9.9\r\n", UNKNOWN_SESSION), ("incr n 1 @5.9.9!\r\n", OVER)]
    {
        let client = world.ask(text);
        let seen = world.only(1);
        world.reply(1, seen.number, SESSION_UNKNOWN);
        assert_eq!(client.answer().unwrap(), answer);
    }
    world.nobody_leads();
    let new = world.ask("incr n 1 @5.9.9\r\n");
    let old = world.ask("incr n 1 @5.9.9!\r\n");
    world.pass(REQUEST_DEADLINE);
    assert_eq!(new.answer().unwrap(), NO_LEADER_LINE);
    assert_eq!(old.answer().unwrap(), UNKNOWN_LINE);
    world.assert_empty();
}

#[test]
fn requests_without_a_leader_fail_at_their_deadline() {
    let mut world = World::new(Policy::RoundRobin);
    let sent = world.ask(SET);
    world.nobody_leads();
    world.lose(0);
    let write = world.ask(SET);
    let read = world.ask("get k\r\n");
    let quiet = world.ask("set k 0 0 1 noreply\r\nv\r\n");
    assert_eq!(world.router.waiting(), (0, 4));
    world.pass(REQUEST_DEADLINE - Duration::from_millis(1));
    assert_eq!(write.answer(), None);
    world.pass(Duration::from_millis(1));
    assert_eq!(sent.answer().unwrap(), UNKNOWN_LINE, "it may have been executed before");
    assert_eq!(write.answer().unwrap(), NO_LEADER_LINE);
    assert_eq!(read.answer().unwrap(), NO_LEADER_LINE);
    assert_eq!(quiet.answer().unwrap(), "");
    world.assert_empty();
}

#[test]
fn queueing_time_counts_toward_the_deadline() {
    let mut world = World::new(Policy::Leader);
    let executed = world.ask_after(Duration::from_secs(60), SET);
    let seen = world.only(0);
    world.pass(LATE_BATCH_GRACE - Duration::from_millis(1));
    world.reply(0, seen.number, done("STORED\r\n"));
    assert_eq!(executed.answer().unwrap(), "STORED\r\n", "as somebody leads");

    world.nobody_leads();
    let overdue = world.ask_after(REQUEST_DEADLINE, SET);
    assert_eq!(overdue.answer().unwrap(), NO_LEADER_LINE);
    let late = world.ask_after(REQUEST_DEADLINE - Duration::from_millis(10), "get k\r\n");
    world.pass(Duration::from_millis(9));
    assert_eq!(late.answer(), None);
    world.pass(Duration::from_millis(1));
    assert_eq!(late.answer().unwrap(), NO_LEADER_LINE);
    world.assert_empty();
}

#[test]
fn unanswered_requests_time_out() {
    let mut world = World::new(Policy::Leader);
    let clients = [world.ask(SET), world.ask("get k\r\n")];
    let seen = world.seen(0);
    world.pass(REQUEST_DEADLINE);
    assert_eq!(clients[0].answer().unwrap(), UNKNOWN_LINE);
    assert_eq!(clients[1].answer().unwrap(), NO_LEADER_LINE);
    world.reply(0, seen[0].number, done("STORED\r\n"));
    world.assert_empty();
}
