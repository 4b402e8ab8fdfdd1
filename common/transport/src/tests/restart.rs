use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::pin::pin;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::task::JoinHandle;
use tokio::time::{self, Instant};

use super::{Endpoint, Events, Lane, accept, address, endpoint, hello, key, socket, start, within};
use crate::{ConnectError, KEEP_ALIVE_INTERVAL, LINK_IDLE_TIMEOUT, Link};

/// The product's guarantee: communication with a peer that restarts immediately resumes within 200
/// ms.
const PROMISE: Duration = Duration::from_millis(200);

const RESTARTED: &str = "the peer no longer knows the link: it was restarted";

/// An endpoint that can be killed without notifying its peers. It shares the test's runtime and
/// therefore its clock.
struct Process {
    addr: SocketAddr,
    socket: Socket,
    task: JoinHandle<()>,
}

impl Process {
    /// Starts a process that accepts links and echoes frames. If `dial` is set, it first connects
    /// to that address.
    fn start(dial: Option<SocketAddr>) -> Self {
        let socket = super::socket();
        Self::reached_at(socket.local_addr().unwrap(), socket.into(), dial)
    }

    fn reached_at(addr: SocketAddr, socket: Socket, dial: Option<SocketAddr>) -> Self {
        let copy = UdpSocket::from(socket.try_clone().unwrap());
        let endpoint =
            Endpoint::with_advertised_addr(addr, copy, &key(), hello("process")).unwrap();
        let task = tokio::spawn(async move { run(&endpoint, dial).await });
        Self { addr, socket, task }
    }

    /// Stops the socket from sending or receiving any more packets. It stays bound, so that no
    /// other test takes the port.
    fn kill(&self) {
        assert!(!self.task.is_finished(), "it runs");
        self.socket.connect(&self.addr.into()).unwrap();
        self.socket.shutdown(Shutdown::Write).unwrap();
        self.task.abort();
    }

    /// Starts the successor of a killed process, which peers reach at the same address.
    fn restart(&self, listens_on: SocketAddr) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        self.socket.set_reuse_address(true).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&listens_on.into()).unwrap();
        Self::reached_at(self.addr, socket, None)
    }
}

async fn run(endpoint: &Endpoint, dial: Option<SocketAddr>) {
    let mut links = Vec::new();
    if let Some(peer) = dial {
        let link = endpoint.connect(peer).await.expect("the peer runs").0;
        echo(&link);
        links.push(link);
    }
    while let Some((link, _)) = endpoint.accept().await {
        echo(&link);
        links.push(link);
    }
}

fn echo(link: &Link) {
    struct Echo(Link);
    impl super::Receive for Echo {
        fn frame(&self, lane: Lane, frame: bytes::Bytes) {
            let _ = self.0.send(lane, &frame);
        }

        fn closed(&self, _: String) {}
    }
    link.start(std::sync::Arc::new(Echo(link.clone())));
}

async fn exchange(link: &Link, events: &mut Events) {
    link.send(Lane::Urgent, b"ping").unwrap();
    assert_eq!(events.frame().await, (Lane::Urgent, "ping".into()));
}

/// Asserts that the survivor's old link ends and a new one works, all within `PROMISE`.
async fn survive(survivor: &Endpoint, old: &Link, mut events: Events, peer: SocketAddr) {
    within(PROMISE, async {
        old.send(Lane::Urgent, b"are you there?").unwrap();
        assert_eq!(events.closed().await, RESTARTED);
        let (link, _) = survivor.connect(peer).await.expect("the new process answers");
        let mut events = start(&link);
        exchange(&link, &mut events).await;
    })
    .await;
}

/// Connects to a process, kills it, restarts it with a socket bound to `ip`, and checks that the
/// survivor reconnects.
async fn dial_and_survive(ip: [u8; 4]) {
    let survivor = endpoint("survivor");
    let process = Process::start(None);
    let addr = process.addr;
    let (link, _) = survivor.connect(addr).await.unwrap();
    let mut events = start(&link);
    exchange(&link, &mut events).await;
    process.kill();
    let process = process.restart((ip, addr.port()).into());
    survive(&survivor, &link, events, addr).await;
    process.kill();
}

#[tokio::test]
async fn a_restarted_peer_that_was_dialled_is_noticed_at_the_next_send() {
    dial_and_survive([127, 0, 0, 1]).await;
}

#[tokio::test]
async fn a_restarted_peer_that_had_dialled_is_noticed_at_the_next_send() {
    let survivor = endpoint("survivor");
    let process = Process::start(Some(address(&survivor)));
    let addr = process.addr;
    let (link, _) = accept(&survivor).await;
    let mut events = start(&link);
    exchange(&link, &mut events).await;
    process.kill();
    let process = process.restart(addr);
    survive(&survivor, &link, events, addr).await;
    process.kill();
}

#[tokio::test]
async fn a_restarted_peer_is_noticed_although_it_listens_on_other_addresses() {
    dial_and_survive([0, 0, 0, 0]).await;
}

#[tokio::test]
async fn all_peers_of_a_restarted_process_notice() {
    let survivors: Vec<_> = (0..4).map(|_| endpoint("survivor")).collect();
    let process = Process::start(None);
    let addr = process.addr;
    let mut links = Vec::new();
    for survivor in &survivors {
        let (link, _) = survivor.connect(addr).await.unwrap();
        let mut events = start(&link);
        exchange(&link, &mut events).await;
        links.push((link, events));
    }
    process.kill();
    let process = process.restart(addr);
    within(PROMISE, async {
        for (link, _) in &links {
            link.send(Lane::Urgent, b"are you there?").unwrap();
        }
        for (_, events) in &mut links {
            assert_eq!(events.closed().await, RESTARTED);
        }
    })
    .await;
    process.kill();
}

#[tokio::test]
async fn a_peer_that_was_down_for_long_is_reached_once_it_is_up() {
    let survivor = endpoint("survivor");
    let process = Process::start(None);
    let addr = process.addr;
    process.kill();
    let mut dialling = pin!(async {
        let mut failures = 0;
        loop {
            match survivor.connect_with_timeout(addr, Duration::from_millis(600)).await {
                Ok(_) => return failures,
                Err(error) => {
                    assert!(matches!(error, ConnectError::Timeout { .. }), "{error}");
                    assert_eq!(error.retry_after(), Duration::ZERO);
                    failures += 1;
                }
            }
        }
    });
    // Keep the peer down for longer than one connect attempt lasts.
    time::timeout(Duration::from_millis(1300), &mut dialling).await.expect_err("it is down");
    let process = process.restart(addr);
    assert!(within(PROMISE, dialling).await > 0, "a connect has timed out");
    process.kill();
}

#[tokio::test]
async fn queued_handshake_attempts_produce_only_one_link() {
    let warnings = super::Warnings::default();
    let _guard = warnings.collect();
    let dialler = endpoint("dialler");
    let socket = super::socket();
    let addr = socket.local_addr().unwrap();
    let mut dialling = pin!(dialler.connect(addr));
    // The handshake attempts made during this time queue up in the socket.
    assert!(time::timeout(Duration::from_millis(450), &mut dialling).await.is_err());
    let late = Endpoint::new(socket, &key(), hello("late")).unwrap();
    let both = async { tokio::join!(dialling, accept(&late)) };
    let (dialled, accepted) = within(PROMISE, both).await;
    let (link, _) = dialled.unwrap();
    let mut here = start(&link);
    let _there = start(&accepted.0);
    accepted.0.send(Lane::Control, b"welcome").unwrap();
    assert_eq!(here.frame().await.1, "welcome");
    let more = time::timeout(LINK_IDLE_TIMEOUT, late.accept()).await;
    assert!(more.is_err(), "one link");
    assert!(!link.is_closed());
    assert_eq!(warnings.take(), [""; 0]);
}

#[tokio::test]
async fn a_peer_that_vanishes_is_noticed_by_silence() {
    let survivor = endpoint("survivor");
    let process = Process::start(None);
    let (link, _) = survivor.connect(process.addr).await.unwrap();
    let mut events = start(&link);
    exchange(&link, &mut events).await;
    process.kill();
    let begin = Instant::now();
    assert_eq!(events.closed().await, "nothing heard for 1000 ms or more");
    let noticed = begin.elapsed();
    let slack = Duration::from_millis(50);
    assert!(noticed <= LINK_IDLE_TIMEOUT + KEEP_ALIVE_INTERVAL + slack, "after {noticed:?}");
}

#[tokio::test]
async fn tolerate_pauses_extends_the_idle_timeout() {
    let operator = endpoint("operator");
    operator.use_long_idle_timeout();
    let process = Process::start(None);
    let (link, _) = operator.connect(process.addr).await.unwrap();
    let mut events = start(&link);
    exchange(&link, &mut events).await;
    process.kill();
    let begin = Instant::now();
    // Only timers remain, so the clock can be advanced faster.
    tokio::spawn(async {
        loop {
            time::advance(Duration::from_millis(10)).await;
        }
    });
    link.closed().await;
    assert!((5..=11).contains(&begin.elapsed().as_secs()), "after {:?}", begin.elapsed());
}

#[tokio::test]
async fn an_idle_link_stays_open() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (dialled, accepted) = super::pair(&a, &b).await;
    time::sleep(LINK_IDLE_TIMEOUT * 3 / 2).await;
    let mut events = start(&accepted);
    dialled.send(Lane::Request, b"good morning").unwrap();
    assert_eq!(events.frame().await.1, "good morning");
}

#[tokio::test]
async fn an_absent_peer_gets_few_packets_and_is_reached_when_it_returns() {
    test_clock::start();
    let dialler = endpoint("dialler");
    let absent = socket();
    absent.set_nonblocking(true).unwrap();
    let at = absent.local_addr().unwrap();
    let absent_for = Duration::from_secs(8);
    let packets = || std::iter::from_fn(|| absent.recv(&mut [0; 2048]).ok()).count();
    assert!(dialler.reconnect(at, absent_for).await.is_err());
    let sent = packets();
    assert!((3..=10).contains(&sent), "{sent} packets in a second");

    let returns = async {
        // The longest gap between two packets starts here.
        tokio::time::sleep(Duration::from_millis(450)).await;
        packets();
        Endpoint::new(absent.try_clone().unwrap(), &key(), hello("peer")).unwrap()
    };
    let dials = async { while dialler.reconnect(at, absent_for).await.is_err() {} };
    within(Duration::from_millis(1400), async { tokio::join!(dials, returns) }).await;
}
