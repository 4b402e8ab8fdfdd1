//! Tests QUIC links over bad network paths, simulated by a relay that runs in real time. On an idle
//! machine, each test needs only a fraction of its time limit.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Hello, Party};
use netpath::{Bottleneck, Path, Relay};
use tokio::sync::mpsc;
use tokio::time::timeout;
use transport::{ClusterKey, Endpoint, Lane, Link, Receive};

/// The time for a handshake, and for each frame.
const PATIENCE: Duration = Duration::from_secs(10);

const MS: Duration = Duration::from_millis(1);
const MEBIBYTE: usize = 1024 * 1024;

/// A frame, or the reason for the end of its link.
type Event = Result<(Lane, Bytes), String>;

/// A receiver that hands everything to the test.
struct Recorder(mpsc::UnboundedSender<Event>);

impl Receive for Recorder {
    fn frame(&self, lane: Lane, frame: Bytes) {
        let _ = self.0.send(Ok((lane, frame)));
    }

    fn closed(&self, reason: String) {
        let _ = self.0.send(Err(reason));
    }
}

fn endpoint(name: &str) -> Endpoint {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let hello = Hello::new(Party::Operator { name: name.into() });
    Endpoint::new(socket, &ClusterKey::from_bytes([7; 32]), hello).expect("an endpoint")
}

/// Two linked endpoints with a path between them, and whatever keeps them alive.
struct Far {
    near: Link,
    events: mpsc::UnboundedReceiver<Event>,
    relay: Relay,
    _endpoints: [Endpoint; 2],
}

impl Far {
    async fn connect(path: Path) -> Far {
        let a = endpoint("a");
        let b = endpoint("b");
        let relay = Relay::start(b.local_addr().unwrap(), path, 1).expect("a relay");
        let dial = a.connect_with_timeout(relay.address(), PATIENCE);
        let (dialled, accepted) = tokio::join!(dial, timeout(PATIENCE, b.accept()));
        let (far, _) = accepted.expect("a link in time").expect("an open endpoint");
        let (sender, events) = mpsc::unbounded_channel();
        far.start(Arc::new(Recorder(sender)));
        Far { near: dialled.expect("a link").0, events, relay, _endpoints: [a, b] }
    }

    /// The next frame that arrives at the far end.
    async fn frame(&mut self) -> (Lane, Bytes) {
        let event = timeout(PATIENCE, self.events.recv()).await.expect("a frame in time");
        event.expect("an event before the end").expect("an open link")
    }

    /// Sends a frame and waits until it is there.
    async fn carry(&mut self, bytes: usize) {
        let frame = vec![7; bytes];
        self.near.send(Lane::Bulk, &frame).unwrap();
        assert_eq!(self.frame().await, (Lane::Bulk, frame.into()));
    }
}

#[tokio::test]
async fn frames_arrive_despite_packet_reordering() {
    let _place = support::places::beside_another();
    let path = Path { delay: 5 * MS, jitter: 45 * MS, ..Path::CLEAR };
    let mut far = Far::connect(path).await;
    // As many packets as where Ethernet limits them.
    far.relay.set(Path { mtu: 1500, ..path });
    for bytes in [100_000, MEBIBYTE] {
        far.carry(bytes).await;
    }
}

#[tokio::test]
async fn frames_arrive_in_order_despite_delay_duplication_and_loss() {
    let _place = support::places::beside_another();
    let path =
        Path { jitter: 4 * MS, lost_permille: 30, doubled_permille: 200, mtu: 1500, ..Path::CLEAR };
    let mut far = Far::connect(path).await;
    for number in 0..300_u32 {
        far.near.send(Lane::Request, &[number as u8; 1000]).unwrap();
    }
    for number in 0..300_u32 {
        let frame = vec![number as u8; 1000];
        assert_eq!(far.frame().await, (Lane::Request, frame.into()));
    }
}

#[tokio::test]
async fn frames_arrive_after_the_path_mtu_shrinks() {
    let _place = support::places::beside_another();
    let clear = Path { delay: MS, ..Path::CLEAR };
    let mut far = Far::connect(clear).await;
    far.carry(4 * MEBIBYTE).await;
    far.relay.set(Path { mtu: 1280, ..clear });
    far.carry(100_000).await;
    far.carry(MEBIBYTE).await;
}

#[tokio::test]
async fn heartbeats_overtake_bulk_data_on_a_saturated_path() {
    let _place = support::places::beside_another();
    let link = Bottleneck { bits_per_second: 10_000_000, queue_bytes: 60_000 };
    let path = Path { delay: 2 * MS, bottleneck: Some(link), mtu: 1500, ..Path::CLEAR };
    let mut far = Far::connect(path).await;
    let part = vec![1; 64 * 1024];
    for _ in 0..16 {
        far.near.send(Lane::Bulk, &part).unwrap();
    }
    assert_eq!(far.frame().await.0, Lane::Bulk);
    far.near.send(Lane::Urgent, b"heartbeat").unwrap();
    let mut before = 1;
    while far.frame().await.0 == Lane::Bulk {
        before += 1;
    }
    assert!(before < 8, "{before} of 16 parts came before the heartbeat");
    for _ in before..16 {
        far.frame().await;
    }
}
