//! Tests of what a Redis client sees while its node has no leader.

use cluster::forward::Failure;
use model::limits::{MAX_BATCH_REQUESTS, REQUEST_DEADLINE};
use model::response::Refusal;
use model::transaction::Reply;

use super::calls::{finish, returned};
use super::pipelines::Driven;
use super::*;
use crate::connection::{Step, WriteProgress};
use crate::handler::Delivery;

const LOADING: &str = "-LOADING no leader, not executed\r\n";
const SECOND: Duration = Duration::from_secs(1);
const ALL: std::ops::Range<usize> = 0..MAX_BATCH_REQUESTS;

fn client_at(port: &PortConfig, requests: &str) -> Driven {
    let mut driven = Driven::at(port.clone());
    driven.send(requests);
    driven
}

fn client(requests: &str) -> Driven {
    client_at(&PortConfig::default(), requests)
}

impl Driven {
    /// Simulates an outage by refusing each request at its deadline, until the connection has
    /// output, closes, or `time` has passed.
    fn outage(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            match self.poll() {
                Step::Close(_) => return,
                _ if self.handler.output().is_some_and(|out| !out.is_empty()) => return,
                _ if self.handler.output().is_some() => {
                    self.handler.connection_mut().handle_written(self.now, WriteProgress::All);
                }
                Step::Call(_) => self.answer(REQUEST_DEADLINE, ALL),
                Step::Ask => {
                    let call = self.handler.take_call().unwrap();
                    self.now += REQUEST_DEADLINE;
                    self.handler.handle_call_reply(self.now, finish(call, Err(Refusal::NoLeader)));
                }
                _ => self.now = self.handler.connection().timeout().unwrap_or(until).min(until),
            }
        }
    }

    fn take(&mut self) -> (Box<Batch>, FinishedFuture) {
        assert!(matches!(self.poll(), Step::Call(_)));
        let (origin, back) = return_channel();
        (self.handler.take_batch(self.now, origin), back)
    }

    fn fail(&mut self, (mut batch, back): (Box<Batch>, FinishedFuture), failure: Failure) {
        batch.fail(0..batch.requests.len(), failure);
        batch.finish();
        self.handler.handle_finished(self.now, returned(back), Delivery::HasRefusals);
    }

    fn refuse(&mut self, why: Refusal) {
        let batch = self.take();
        self.fail(batch, Failure::not_executed(why));
    }

    fn is_closed(&mut self) -> bool {
        matches!(self.poll(), Step::Close(_))
    }
}

#[test]
fn an_outage_is_a_pause_after_which_each_request_has_run_once() {
    let port = PortConfig::default();
    for (requests, replies, executed) in [
        ("INCR a\n".repeat(1000), "+OK\r\n".repeat(1000), 1000),
        ("MULTI\nINCR a\nEXEC\nPING\n".into(), "+OK\r\n+QUEUED\r\n+OK\r\n+PONG\r\n".into(), 1),
    ] {
        let mut driven = client_at(&port, &requests);
        driven.outage(45 * SECOND);
        assert_eq!((driven.replies(), driven.executed), (replies, executed));
    }
    assert_eq!(port.counters.errors(), 0);
}

#[test]
fn only_unexecuted_requests_are_retried_after_a_delay() {
    let mut driven = client("INCR a\nPING\nINCR b\n");
    driven.answer(Duration::ZERO, 2..3);
    assert_eq!(driven.replies(), "+OK\r\n");
    for why in [Refusal::Busy, Refusal::DataDiffer, Refusal::ShuttingDown] {
        driven.now = driven.handler.connection().timeout().unwrap();
        driven.refuse(why);
        assert_eq!(driven.replies(), "");
    }
    driven.now += SECOND;
    assert_eq!((&*driven.replies(), driven.executed), ("+PONG\r\n+OK\r\n", 2));
}

#[test]
fn pipeline_without_effect_gets_loading_after_max_pause() {
    let aborted = "-EXECABORT Transaction discarded because of: no leader, not executed\r\n";
    for (requests, replies, closes) in [
        ("INCR a\nGET b\n".into(), LOADING.repeat(2), false),
        ("XREAD BLOCK 2000 STREAMS s 0\n".into(), LOADING.into(), false),
        (
            "MULTI\nINCR a\nGET b\nEXEC\n".into(),
            ["+OK\r\n", LOADING, LOADING, aborted].concat(),
            false,
        ),
        // More requests of these pipelines may still be in transit, so the connection closes.
        (format!("SET a {}\n", "v".repeat(1000)), LOADING.into(), true),
        ("INCR a\n".repeat(1000), LOADING.repeat(1000), true),
    ] {
        let mut driven = client(&requests);
        driven.outage(2 * MAX_PAUSE);
        assert!((MAX_PAUSE..MAX_PAUSE + 3 * SECOND).contains(&driven.now), "{:?}", driven.now);
        assert_eq!(driven.replies(), replies);
        assert_eq!((driven.is_closed(), driven.executed), (closes, 0), "{requests:.20}");
    }
}

/// Returns how many milliseconds into an outage `request` gets `LOADING`.
fn lapse_ms(port: &PortConfig, request: &str) -> u128 {
    let mut driven = client_at(port, request);
    assert!(matches!(driven.poll(), Step::Ask));
    let call = driven.handler.take_call().unwrap();
    let (origin, back) = return_channel();
    let mut batch = call.into_batch(origin);
    driven.now = batch.leader_wait_deadline(driven.now);
    batch.fail(0..1, Failure::not_executed(Refusal::NoLeader));
    batch.finish();
    driven.handler.handle_call_reply(driven.now, returned(back));
    driven.outage(MAX_PAUSE);
    assert_eq!(driven.replies(), LOADING);
    assert_eq!((driven.is_closed(), driven.executed), (false, 0));
    driven.now.as_millis()
}

#[test]
fn blocking_pop_lapses_after_its_timeout_but_not_during_a_failover() {
    for (request, after_ms) in [
        ("BRPOP q 3\n", 3250),
        ("BRPOP q 0.1\n", 2300),
        ("BLMOVE a b LEFT LEFT 1\n", 2300),
        ("XREADGROUP GROUP g c BLOCK 1000 STREAMS s >\n", 2300),
    ] {
        assert_eq!(lapse_ms(&PortConfig::default(), request), after_ms, "{request}");
    }
}

#[test]
fn a_port_remembers_an_outage_until_a_waiter_hears_a_leader() {
    let port = PortConfig::default();
    assert_eq!([(); 3].map(|()| lapse_ms(&port, "BRPOP q 1\n")), [2300, 1250, 1250]);

    let mut driven = client_at(&port, "BRPOP q 1\n");
    for _ in 0..2 {
        assert!(matches!(driven.poll(), Step::Ask));
        let call = driven.handler.take_call().unwrap();
        driven.handler.handle_call_reply(driven.now, finish(call, Ok(Reply::NilArray)));
    }
    assert_eq!(lapse_ms(&port, "BRPOP q 1\n"), 2300);
}

#[test]
fn a_pipeline_that_may_have_had_an_effect_is_closed() {
    let mut driven = client("INCR a\nINCR b\n");
    driven.answer(Duration::ZERO, 1..2);
    assert_eq!(driven.replies(), "+OK\r\n");
    driven.outage(2 * MAX_PAUSE);
    assert!(driven.replies().is_empty() && driven.is_closed());

    let mut driven = client("GET a\nINCR b\n");
    let batch = driven.take();
    assert_eq!(batch.0.overtime(), Some(MAX_PAUSE));
    driven.fail(batch, Failure::UNKNOWN);
    assert!(driven.replies().is_empty() && driven.is_closed());
}

#[test]
fn a_single_error_for_exec_is_followed_by_a_close() {
    let mut driven = client("MULTI\nINCR a\n");
    assert_eq!(driven.replies(), "+OK\r\n+QUEUED\r\n");
    driven.send("EXEC\n");
    let batch = driven.take();
    driven.handler.connection_mut().handle_stop(driven.now);
    driven.fail(batch, Failure::not_executed(Refusal::ShuttingDown));
    assert_eq!(driven.replies(), "-LOADING shutting down, not executed\r\n");
    assert!(driven.is_closed());
}

#[test]
fn full_disk_is_reported_immediately() {
    let mut driven = client(&"INCR a\n".repeat(100));
    driven.refuse(Refusal::DiskFull);
    assert_eq!(driven.replies(), "-MISCONF disk full, not executed\r\n".repeat(100));
    assert!(!driven.is_closed());
}

#[test]
fn retries_stop_after_a_disconnect_but_not_after_a_half_close() {
    for (closes_after, has_left) in [(Duration::ZERO, false), (SECOND, true)] {
        let mut driven = client("INCR a\n");
        let batch = driven.take();
        driven.now += closes_after;
        driven.handler.connection_mut().handle_readable();
        driven.poll();
        // The outcome must not depend on how late the connection reads the EOF.
        driven.now += SECOND;
        driven.send("");
        assert_eq!(batch.0.is_abandoned(), has_left);
        driven.fail(batch, Failure::not_executed(Refusal::NoLeader));
        driven.outage(10 * SECOND);
        assert_eq!(driven.replies(), if has_left { "" } else { "+OK\r\n" });
        assert!(driven.is_closed() && driven.executed == usize::from(!has_left));
    }
}

#[test]
fn a_client_pauses_whatever_its_library() {
    let mut driven = client("CLIENT SETINFO LIB-NAME go-redis(,go1.24)\n");
    assert_eq!(driven.replies(), "+OK\r\n");
    driven.send("INCR a\n");
    driven.outage(10 * SECOND);
    assert_eq!((&*driven.replies(), driven.executed), ("+OK\r\n", 1));
}

#[test]
fn the_error_of_a_script_reaches_its_client_as_it_is() {
    for max_pause in [None, Some(MAX_PAUSE)] {
        for text in [
            "TRYAGAIN rate limited, not executed",
            "TRYAGAIN no leader, not executed",
            "UNKNOWN user",
            "UNKNOWN timeout, outcome unknown",
        ] {
            let port = PortConfig { max_pause, ..PortConfig::default() };
            let mut driven = client_at(&port, "INCR a\nEVAL script 0\nINCR b\n");
            let (mut batch, back) = driven.take();
            batch.responder(0).send(Response::Replied(&Reply::Integer(1)));
            batch.responder(1).send(Response::Replied(&Reply::error(text)));
            assert_eq!(batch.out.count_causes(), 0);
            batch.responder(2).send(Response::Replied(&Reply::error("OOM full")));
            batch.finish();
            driven.handler.handle_finished(driven.now, returned(back), Delivery::HasRefusals);
            assert_eq!(driven.replies(), format!(":1\r\n-{text}\r\n-OOM full\r\n"));
        }
    }
}

#[test]
fn requests_and_logins_wait_for_the_settings() {
    for (request, reply) in [("INCR a\n", LOADING), ("AUTH a b\n", "")] {
        let port = PortConfig::default();
        port.access.set_settings(&Arc::default(), false);
        let [mut early, mut late] = [(); 2].map(|()| client_at(&port, request));
        late.outage(2 * MAX_PAUSE);
        assert_eq!(late.now, MAX_PAUSE);
        assert!(late.replies() == reply && late.is_closed() == reply.is_empty());
        early.now += 45 * SECOND;
        assert_eq!(early.poll(), Step::Wait);
        port.access.set_settings(&Arc::default(), true);
        early.poll();
        early.now += SECOND;
        assert!(!early.replies().is_empty() && !early.is_closed());
    }
}

#[test]
fn a_paused_command_moves_to_the_next_process() {
    let mut driven = client("INCR a\n");
    let batch = driven.take();
    driven.handler.connection_mut().handle_drain(driven.now, true);
    driven.fail(batch, Failure::not_executed(Refusal::ShuttingDown));
    assert!(driven.replies().is_empty() && driven.is_closed());
    assert_eq!(driven.handler.take_moved().unwrap().1, "*2\r\n$4\r\nINCR\r\n$1\r\na\r\n");
}

#[test]
fn isolated_port_disconnects_clients_that_could_be_served_elsewhere() {
    for reach in [Reachability::Nothing, Reachability::OthersMay] {
        let port = PortConfig::default();
        let clients = || {
            ["BRPOP q 0\n", "SUBSCRIBE c\n", "INCR a\n"].map(|request| client_at(&port, request))
        };
        let are_closed = |clients: &mut [Driven; 3]| {
            clients.each_mut().map(|it| {
                it.outage(5 * SECOND);
                it.is_closed()
            })
        };
        let mut earlier = clients();
        assert_eq!(are_closed(&mut earlier), [false; 3]);
        port.isolation.set(reach, &port.counters);
        let has_others = reach == Reachability::OthersMay;
        assert_eq!(are_closed(&mut earlier), [true, true, has_others]);
        assert_eq!(are_closed(&mut clients()), [has_others; 3], "those that have come back");
        assert_eq!(client_at(&port, "PING\n").replies(), "+PONG\r\n");
    }
}

#[tokio::test]
async fn isolation_wakes_a_connection_whose_batch_is_away_and_info_is_answered() {
    let config = PortConfig::default();
    let running = start_with(Memory::holding(), config.clone()).await;
    let mut client = running.connect().await;
    exchange(&mut client, "INCR a\r\n", "").await;
    let mut batch = running.service.take().await;
    config.isolation.set(Reachability::OthersMay, &config.counters);
    running.until(|_| batch.is_abandoned()).await;
    batch.fail(0..1, Failure::not_executed(Refusal::NoLeader));
    batch.finish();
    expect_end(&mut client).await;

    let info = "$26\r\n# Persistence\r\nloading:1\r\n\r\n";
    exchange(&mut running.connect().await, "INFO persistence\r\n", info).await;
}
