//! Tests of clients that write an entire pipeline before they read.

use cluster::forward::Failure;
use model::limits::{MAX_BATCH_REQUESTS, REQUEST_DEADLINE};
use model::response::Refusal;
use model::transaction::Reply;
use protocol::Protocol;

use super::calls::returned;
use super::*;
use crate::connection::{Ending, Step, WriteProgress};
use crate::handler::{Delivery, Handler};

const TRY_AGAIN: &str = "-TRYAGAIN no leader, not executed\r\n";
const REFUSED: &str = "-ERR no leader, not executed\r\n";
const SECOND: Duration = Duration::from_secs(1);

/// Returns a 10 kB request for each protocol, with its reply of the same size.
fn echoes() -> [(String, String); 2] {
    let value = format!("10000\r\n{}\r\n", "v".repeat(10_000));
    [
        (format!("set k 0 0 {value}get k\r\n"), format!("STORED\r\nVALUE k 0 {value}END\r\n")),
        (format!("*2\r\n$4\r\nECHO\r\n${value}"), format!("${value}")),
    ]
}

#[tokio::test]
async fn pipeline_larger_than_socket_buffers_does_not_deadlock() {
    let running = start(Memory::default(), 10).await;
    for (request, reply) in echoes() {
        let mut client = running.connect().await;
        let requests = request.repeat(2000);
        let written = tokio::time::timeout(60 * SECOND, client.write_all(requests.as_bytes()));
        written.await.expect("no deadlock").expect("sent");
        for _ in 0..2000 {
            expect(&mut client, &reply).await;
        }
        running.until(|counters| counters.buffer_bytes() == 0).await;
    }
}

#[tokio::test]
async fn client_is_disconnected_above_connection_or_port_buffer_limit() {
    let configs = [
        PortConfig { max_pipeline_bytes: 1 << 20, ..PortConfig::default() },
        PortConfig { max_buffer_bytes: 1 << 20, ..PortConfig::default() },
    ];
    for (config, (request, _)) in configs.into_iter().zip(echoes()) {
        let running = start_with(Memory::default(), config).await;
        let mut client = running.connect().await;
        while client.write_all(request.as_bytes()).await.is_ok() {
            assert!(running.counters.buffer_bytes() < 2 << 20);
        }
        assert_eq!(running.counters.cut_off_connections(), 1);
        assert_eq!(running.counters.buffer_bytes(), 0);
    }
}

/// A handler that the test drives directly, without a socket.
pub(super) struct Driven {
    pub(super) handler: Handler,
    pub(super) now: Duration,
    pub(super) executed: usize,
}

impl Driven {
    /// Creates a handler for a port with `--answer-within`, which passes refusals on to the client.
    fn idle() -> Self {
        Driven::at(PortConfig { max_pause: None, ..PortConfig::default() })
    }

    pub(super) fn at(port: PortConfig) -> Self {
        let client = ClientAddress::Unix { uid: None, pid: None };
        let handler = Handler::new(Protocol::Resp, client, port);
        Driven { handler, now: Duration::ZERO, executed: 0 }
    }

    fn new(requests: &str) -> Self {
        let mut driven = Driven::idle();
        driven.send(requests);
        driven
    }

    pub(super) fn poll(&mut self) -> Step {
        self.handler.poll(self.now)
    }

    pub(super) fn send(&mut self, requests: &str) {
        self.poll();
        self.receive(requests);
    }

    /// Delivers `requests` without polling first, so they arrive before the handler sees the
    /// current time.
    fn receive(&mut self, requests: &str) {
        assert!(self.handler.wants_input());
        self.handler.connection_mut().input_buffer().extend_from_slice(requests.as_bytes());
        self.handler.handle_input(self.now, requests.len());
    }

    /// Answers the next batch after the delay `after`, refusing the requests at the positions in
    /// `refused`.
    pub(super) fn answer(&mut self, after: Duration, refused: std::ops::Range<usize>) {
        assert!(matches!(self.poll(), Step::Call(_)));
        let (origin, back) = return_channel();
        let mut batch = self.handler.take_batch(self.now, origin);
        for at in 0..batch.requests.len() {
            if refused.contains(&at) || batch.requests[at].kind() == RequestKind::Local {
                batch.fail(at..at + 1, Failure::not_executed(Refusal::NoLeader));
            } else {
                batch.responder(at).send(Response::Replied(&Reply::OK));
                self.executed += 1;
            }
        }
        batch.finish();
        self.now += after;
        let finished = returned(back);
        let has_refusals = Protocol::Resp.count_refusals(&finished.out) > 0;
        let delivery = if has_refusals { Delivery::HasRefusals } else { Delivery::Pending };
        self.handler.handle_finished(self.now, finished, delivery);
    }

    /// Executes all pending batches, and returns the replies that can be written by now.
    pub(super) fn replies(&mut self) -> String {
        let mut text = String::new();
        loop {
            if let Step::Call(_) = self.poll() {
                self.answer(Duration::ZERO, 0..0);
                continue;
            }
            let Some(out) = self.handler.output() else { return text };
            text += str::from_utf8(&std::mem::take(out).into_text()).expect("text");
            self.handler.connection_mut().handle_written(self.now, WriteProgress::All);
        }
    }
}

#[test]
fn tryagain_is_sent_only_if_the_entire_pipeline_had_no_effect() {
    for (requests, refused, replies) in [
        ("INCR a\nINCR b\n", 0..2, [TRY_AGAIN, TRY_AGAIN]),
        ("INCR a\nGET b\n", 0..1, [TRY_AGAIN, "+OK\r\n"]),
        ("GET a\nINCR b\n", 0..1, [REFUSED, "+OK\r\n"]),
        ("INCR a\nINCR b\n", 1..2, ["+OK\r\n", REFUSED]),
        ("INCR a\nINC", 0..1, [REFUSED, ""]),
        ("KEYS *\nINCR b\n", 0..1, [REFUSED, "+OK\r\n"]),
    ] {
        let mut driven = Driven::new("INCR earlier\n");
        assert_eq!(driven.replies(), "+OK\r\n");
        driven.send(requests);
        driven.answer(Duration::ZERO, refused);
        assert_eq!(driven.replies(), replies.concat(), "{requests}");
    }
}

#[test]
fn a_long_command_gets_tryagain_once_nothing_has_followed_it() {
    for follows in [false, true] {
        let mut driven = Driven::new(&format!("APPEND a {}\n", "v".repeat(2000)));
        driven.answer(Duration::ZERO, 0..1);
        assert_eq!(driven.replies(), "");
        if follows {
            driven.send("INCR b\n");
        }
        driven.now = driven.handler.connection().timeout().expect("it waits");
        let right = if follows { &format!("{REFUSED}+OK\r\n") } else { TRY_AGAIN };
        assert_eq!(driven.replies(), right);
    }
}

#[test]
fn rest_of_pipeline_is_refused_after_a_timeout() {
    let mut driven = Driven::new(&"INCR a\n".repeat(1000));
    driven.answer(REQUEST_DEADLINE, 0..MAX_BATCH_REQUESTS);
    assert_eq!(driven.replies(), "");
    driven.send(&"INCR a\n".repeat(2000));
    assert_eq!(driven.replies(), "");
    driven.now = driven.handler.connection().timeout().expect("it waits");
    assert!(driven.now < 3 * SECOND, "go-redis has given up");
    assert!(driven.replies() == REFUSED.repeat(3000) && driven.executed == 0);
    driven.send("INCR a\n");
    assert_eq!(driven.replies(), "+OK\r\n");
}

#[test]
fn a_port_that_stops_completes_a_pipeline_that_has_begun() {
    let mut driven = Driven::new("INCR a\nINC");
    assert_eq!(driven.replies(), "+OK\r\n");
    driven.handler.connection_mut().handle_stop(driven.now);
    driven.send("R b\n");
    assert_eq!(driven.replies(), "+OK\r\n");
    assert_eq!(driven.poll(), Step::Close(Ending::Orderly));
}

#[test]
fn writes_run_while_their_short_replies_are_unread() {
    let set = format!("SET a {}\n", "v".repeat(1000));
    let mut driven = Driven::new(&set);
    for _ in 0..1000 {
        driven.answer(Duration::ZERO, 0..0);
        driven.handler.connection_mut().handle_written(driven.now, WriteProgress::Blocked);
        driven.send(&set);
    }
    assert_eq!(driven.handler.connection().held_bytes(), 1000 * "+OK\r\n".len());
    assert!(driven.replies() == "+OK\r\n".repeat(1001));
}

#[test]
fn a_long_pipeline_waits_behind_a_blocked_read() {
    let mut driven = Driven::new("XREAD BLOCK 0 STREAMS changes:a $\n");
    (0..10).for_each(|_| driven.send(&"INCR a\n".repeat(5000)));
    assert_eq!(driven.poll(), Step::Watch);
}

#[test]
fn a_long_command_is_decoded_on_another_thread() {
    let mut driven =
        Driven::new(&format!("*1000001\r\n$3\r\nDEL\r\n{}", "$1\r\nk\r\n".repeat(1_000_000)));
    assert_eq!(driven.poll(), Step::Decode);
    driven.handler.decode();
    assert_eq!(driven.replies(), "+OK\r\n");
}

#[test]
fn time_behind_other_batches_counts_only_if_those_fail() {
    for (refused, waited) in [(0..0, Duration::ZERO), (0..MAX_BATCH_REQUESTS, SECOND)] {
        let mut driven = Driven::new(&"INCR a\n".repeat(2 * MAX_BATCH_REQUESTS));
        driven.answer(SECOND, refused);
        driven.handler.connection_mut().handle_written(driven.now, WriteProgress::All);
        assert!(matches!(driven.poll(), Step::Call(_)));
        assert_eq!(driven.handler.take_batch(driven.now, return_channel().0).waited, waited);
    }
}

/// Drains a connection whose client sends input at the given milliseconds. Returns the time and
/// number of replies of each write, and the time at which the connection closes.
fn drain(sent: &[(u64, &str)]) -> (Vec<(u64, usize)>, u64) {
    let mut driven = Driven::idle();
    driven.handler.connection_mut().handle_drain(Duration::ZERO, false);
    let mut written = Vec::new();
    for ms in 0..10_000 {
        driven.now = Duration::from_millis(ms);
        sent.iter().filter(|(at, _)| *at == ms).for_each(|(_, text)| driven.receive(text));
        let replies = driven.replies().lines().count();
        written.extend((replies > 0).then_some((ms, replies)));
        if let Step::Close(_) = driven.poll() {
            return (written, ms);
        }
    }
    panic!("it stays open");
}

#[test]
fn a_drain_closes_between_pipelines_and_after_all_replies() {
    assert_eq!(drain(&[]), (vec![], 250));
    let piece = &*"INCR n\r\n".repeat(100);
    assert_eq!(drain(&[0, 200, 400, 600].map(|at| (at, piece))), (vec![(850, 400)], 850));
    assert_eq!(drain(&[0, 200, 400, 500].map(|at| (at, "INCR n\r\n"))), (vec![(500, 4)], 500));
    assert_eq!(drain(&[(0, "MULTI\r\n"), (900, "EXEC\r\n")]), (vec![(0, 1), (900, 1)], 900));
    assert_eq!(drain(&[(0, "INCR n\r\nINC")]), (vec![(2000, 1)], 2000));
}

#[test]
fn only_requests_that_name_its_channel_wait_for_an_earlier_subscription() {
    let port = PortConfig::default();
    let client = |requests: &str| {
        let mut client = Driven::at(port.clone());
        client.send(requests);
        client.poll();
        client
    };
    let mut subscriber = client("SUBSCRIBE first\r\n");
    assert_eq!(client("GET first\r\n").poll(), Step::Wait);
    subscriber.answer(Duration::ZERO, 0..0);
    // These commands wait undecoded until the first change takes effect.
    subscriber.send("UNSUBSCRIBE first\r\n*2\r\n$9\r\nSUBSCRIBE\r\n$4\r\nnext\r\n");
    assert_eq!(subscriber.poll(), Step::Wait);
    assert!(matches!(client("GET other\r\n").poll(), Step::Call(_)));

    let mut waiting = ["PUBLISH first x\r\n", "GET next\r\n", "MGET other next\r\n"].map(client);
    assert!(waiting.iter_mut().all(|it| it.poll() == Step::Wait));
    let mut publisher = client("PUBLISH first x\r\n");
    publisher.now = publisher.handler.connection().timeout().unwrap();
    publisher.answer(Duration::ZERO, 0..0);
    assert_eq!(publisher.executed, 0, "its time is up, and it must not overtake");

    let later = client("SUBSCRIBE next\r\n");
    drop(subscriber);
    assert!(waiting.iter_mut().all(|it| matches!(it.poll(), Step::Call(_))));
    drop(later);
    assert_eq!(port.pending_subscriptions.newest(), 0);
}

#[test]
fn whatever_may_publish_to_a_pending_subscription_waits_for_it() {
    let multi = "MULTI\r\nPUBLISH news x\r\nEXEC";
    let script = "EVAL source 0";
    for (subscription, waiting, others) in [
        ("SUBSCRIBE news", &[multi, script][..], &["PUBLISH other x", "SET k v"][..]),
        ("PSUBSCRIBE n*", &["PUBLISH news x", multi, script], &["SET k v", "GET news"]),
        ("SSUBSCRIBE news", &["SPUBLISH news x", script], &["SPUBLISH other x"]),
        ("SUBSCRIBE __keyevent@0__:set", &["SET k v"], &["GET k"]),
        ("SUBSCRIBE news", &["PUBLISH news x\r\nSUBSCRIBE replies"], &[]),
    ] {
        let port = PortConfig::default();
        let client = |requests: &str| {
            let mut client = Driven::at(port.clone());
            client.send(&format!("{requests}\r\n"));
            (client.poll(), client)
        };
        let _subscriber = client(subscription);
        for request in waiting {
            assert_eq!(client(request).0, Step::Wait, "{request} after {subscription}");
        }
        for request in others {
            assert_ne!(client(request).0, Step::Wait, "{request} after {subscription}");
        }
    }
}
