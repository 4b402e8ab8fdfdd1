//! Tests with endpoints on loopback, using the virtual time of [`test_clock`]. Links over bad
//! network paths need real time, and are tested in `tests/faults/quic_paths.rs`.

mod authentication;
mod certificates;
mod datagrams;
mod links;
mod restart;
mod wire;

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Hello, Party};
use test_log::Warnings;
use tokio::sync::mpsc;

use super::{ClusterKey, Endpoint, Lane, Link, Receive};

/// A timeout that guards against hangs. No passing test should come close to it.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq)]
enum Event {
    Frame(Lane, Bytes),
    Closed(String),
}

/// A receiver that forwards all events to the test.
struct Recorder(mpsc::UnboundedSender<Event>);

impl Receive for Recorder {
    fn frame(&self, lane: Lane, frame: Bytes) {
        let _ = self.0.send(Event::Frame(lane, frame));
    }

    fn closed(&self, reason: String) {
        let _ = self.0.send(Event::Closed(reason));
    }
}

struct Events(mpsc::UnboundedReceiver<Event>);

impl Events {
    async fn next(&mut self) -> Event {
        let next = tokio::time::timeout(PATIENCE, self.0.recv()).await;
        next.expect("an event in time").expect("an event before the end")
    }

    async fn frame(&mut self) -> (Lane, Bytes) {
        match self.next().await {
            Event::Frame(lane, frame) => (lane, frame),
            Event::Closed(reason) => panic!("closed: {reason}"),
        }
    }

    /// Skips frames until the link closes, and returns the reason. Asserts that no event follows.
    async fn closed(&mut self) -> String {
        loop {
            if let Event::Closed(reason) = self.next().await {
                let after = tokio::time::timeout(PATIENCE, self.0.recv()).await;
                assert_eq!(after.expect("the receiver is let go"), None);
                return reason;
            }
        }
    }
}

fn start(link: &Link) -> Events {
    let (sender, events) = mpsc::unbounded_channel();
    link.start(Arc::new(Recorder(sender)));
    Events(events)
}

/// Runs `work`, and panics unless it completes within `limit` of virtual time.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(limit, work).await;
    done.unwrap_or_else(|_| panic!("it took more than {limit:?}"))
}

fn key() -> ClusterKey {
    ClusterKey::from_bytes([7; 32])
}

fn hello(name: &str) -> Hello {
    Hello::new(Party::Operator { name: name.into() })
}

/// Binds a loopback socket. The first call in a test starts the virtual clock.
fn socket() -> UdpSocket {
    test_clock::start();
    UdpSocket::bind(("127.0.0.1", 0)).expect("a free port")
}

fn endpoint(name: &str) -> Endpoint {
    Endpoint::new(socket(), &key(), hello(name)).expect("an endpoint")
}

fn address(endpoint: &Endpoint) -> SocketAddr {
    endpoint.local_addr().expect("a bound socket")
}

async fn accept(endpoint: &Endpoint) -> (Link, Hello) {
    let accepted = tokio::time::timeout(PATIENCE, endpoint.accept()).await;
    accepted.expect("a link in time").expect("an open endpoint")
}

/// Connects `a` to `b`, and returns their ends of the link in that order.
async fn pair(a: &Endpoint, b: &Endpoint) -> (Link, Link) {
    let (dialled, accepted) = tokio::join!(a.connect(address(b)), accept(b));
    (dialled.expect("a link").0, accepted.0)
}
