//! How links do beside TCP (CUBIC, Linux's default) over the same bad paths: two hosts in network
//! namespaces, all of whose packets a [`Switch`] carries. It takes root.
//!
//! ```text
//! cargo run --release -p store-common --example udp_paths [-- SECONDS [PATH...]]
//! ```
//!
//! For each path, and both protocols: how long a value of 100 kB and one of 1 MiB take to get there
//! and be acknowledged, on an idle connection (median and longest), and the rate of many in a row.
//! `PATH` is a part of a path's name.
//!
//! Medians in ms, in runs of 1.5 s on a busy machine, so they are rough:
//!
//! | path, one way | 100 kB: QUIC | TCP | 1 MiB: QUIC | TCP |
//! | --- | ---: | ---: | ---: | ---: |
//! | clear | 1.4 | 4.3 | 30 | 19 |
//! | 0 to 2 ms, packets overtake each other | 7 | 26 | 79 | 59 |
//! | 5 to 50 ms, packets overtake each other | 140 | 915 | 949 | 3,317 |
//! | 30 ms | 175 | 90 | 124 | 125 |
//! | 100 ms | 393 | 431 | 966 | 311 |
//! | 10 ms, 1% lost | 171 | 61 | 2,013 | 1,890 |
//! | 1 ms, 5% lost | 50 | 95 | 476 | 2,143 |
//! | 1 to 3 ms, 20% come twice | 11 | 7 | 58 | 59 |
//! | 2 ms, 10 Mbit/s | 91 | 91 | 1,138 | 880 |
//! | 5 to 25 ms, 10 Mbit/s | 130 | 124 | 999 | 920 |
//!
//! QUIC's thresholds for loss are raised here, as packets that overtake each other are not lost. With
//! the defaults, 100 kB took 1,360 ms and 1 MiB 14,760 ms on the path of 5 to 50 ms. The price shows
//! on the path with 1% loss: a lost packet is repeated after four round trips instead of one.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use netpath::{Bottleneck, Namespace, Path, Switch};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpCongestion;
use store_common::cluster::control::{Hello, Party};
use store_common::quic::{ClusterKey, Endpoint, Lane, Link, Receive};
use tokio::sync::mpsc;

type Error = Box<dyn std::error::Error + Send + Sync>;

const PORT: u16 = 7000;

/// What a usual network carries in one packet.
const MTU: usize = 1500;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// 10 Mbit/s behind a queue that takes 100 ms to get empty.
const SLOW: Bottleneck = Bottleneck { bits_per_second: 10_000_000, queue_bytes: 125_000 };

const PATHS: &[(&str, Path)] = &[
    ("clear, jumbo", Path { mtu: 9000, ..Path::CLEAR }),
    ("clear", Path { mtu: MTU, ..Path::CLEAR }),
    ("jitter 0..2 ms", Path { mtu: MTU, jitter: ms(2), ..Path::CLEAR }),
    ("jitter 5..50 ms", Path { mtu: MTU, delay: ms(5), jitter: ms(45), ..Path::CLEAR }),
    ("delay 30 ms", Path { mtu: MTU, delay: ms(30), ..Path::CLEAR }),
    ("delay 100 ms", Path { mtu: MTU, delay: ms(100), ..Path::CLEAR }),
    ("loss 1%, 10 ms", Path { mtu: MTU, delay: ms(10), lost_permille: 10, ..Path::CLEAR }),
    ("loss 5%, 1 ms", Path { mtu: MTU, delay: ms(1), lost_permille: 50, ..Path::CLEAR }),
    (
        "doubled 20%, 1..3 ms",
        Path { mtu: MTU, delay: ms(1), jitter: ms(2), doubled_permille: 200, ..Path::CLEAR },
    ),
    ("10 Mbit/s, 2 ms", Path { mtu: MTU, delay: ms(2), bottleneck: Some(SLOW), ..Path::CLEAR }),
    (
        "10 Mbit/s, 5..25 ms",
        Path { mtu: MTU, delay: ms(5), jitter: ms(20), bottleneck: Some(SLOW), ..Path::CLEAR },
    ),
];

/// Values under way at a time when many are sent in a row: with them 4 MiB, as much
/// as a leader has under way to one follower.
const UNDER_WAY: usize = 32;

/// Sends values; each is followed by an empty one, which is answered.
trait Peer {
    async fn send(&mut self, value: &[u8]) -> Result<(), Error>;
    async fn answered(&mut self) -> Result<(), Error>;
}

struct Quic {
    link: Link,
    answers: mpsc::UnboundedReceiver<Bytes>,
}

impl Peer for Quic {
    async fn send(&mut self, value: &[u8]) -> Result<(), Error> {
        self.link.send(Lane::Bulk, value)?;
        Ok(self.link.send(Lane::Bulk, &[])?)
    }

    async fn answered(&mut self) -> Result<(), Error> {
        self.answers.recv().await.ok_or("the link ended")?;
        Ok(())
    }
}

struct Tcp(TcpStream);

impl Peer for Tcp {
    async fn send(&mut self, value: &[u8]) -> Result<(), Error> {
        self.0.write_all(&(value.len() as u32).to_le_bytes())?;
        self.0.write_all(value)?;
        Ok(self.0.write_all(&[0; 4])?)
    }

    async fn answered(&mut self) -> Result<(), Error> {
        Ok(self.0.read_exact(&mut [0])?)
    }
}

/// Answers empty frames.
struct Far(Link);

impl Receive for Far {
    fn frame(&self, lane: Lane, frame: Bytes) {
        if frame.is_empty() {
            // Fails when the measurement is over.
            let _ = self.0.send(lane, &frame);
        }
    }

    fn closed(&self, _reason: String) {}
}

struct Near(mpsc::UnboundedSender<Bytes>);

impl Receive for Near {
    fn frame(&self, _lane: Lane, frame: Bytes) {
        let _ = self.0.send(frame);
    }

    fn closed(&self, reason: String) {
        println!("    closed: {reason}");
    }
}

fn endpoint(ip: Ipv4Addr) -> Result<Endpoint, Error> {
    let client = SocketAddr::from((ip, PORT));
    let party = Party::LoadBalancer { name: ip.to_string(), client, process: 0, sentinel: None };
    let hello = Hello::new(party);
    let socket = UdpSocket::bind((ip, PORT))?;
    Ok(Endpoint::new(socket, &ClusterKey::from_bytes([1; 32]), hello)?)
}

fn runtime() -> Result<tokio::runtime::Runtime, Error> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// The far host: both protocols, one connection each.
fn serve(namespace: &Namespace, ip: Ipv4Addr) -> Result<(), Error> {
    namespace.enter()?;
    let listener = TcpListener::bind((ip, PORT))?;
    std::thread::spawn(move || -> Result<(), Error> {
        let mut stream = listener.accept()?.0;
        let mut value = Vec::new();
        loop {
            let mut length = [0; 4];
            stream.read_exact(&mut length)?;
            value.resize(u32::from_le_bytes(length) as usize, 0);
            stream.read_exact(&mut value)?;
            if value.is_empty() {
                stream.write_all(&[1])?;
            }
        }
    });
    runtime()?.block_on(async {
        let endpoint = endpoint(ip)?;
        if let Some((link, _)) = endpoint.accept().await {
            link.start(Arc::new(Far(link.clone())));
            link.closed().await;
        }
        Ok(())
    })
}

async fn measure(name: &str, peer: &mut impl Peer, duration: Duration) -> Result<(), Error> {
    let mut line = format!("  {name:<5}");
    for bytes in [100_000, 1024 * 1024] {
        let (value, begin) = (vec![7; bytes], Instant::now());
        let mut times = Vec::new();
        while times.is_empty() || begin.elapsed() < duration {
            let sent = Instant::now();
            peer.send(&value).await?;
            peer.answered().await?;
            times.push(sent.elapsed().as_secs_f64() * 1e3);
            tokio::time::sleep(ms(20)).await;
        }
        times.sort_by(f64::total_cmp);
        let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
        line += &format!(" {:>4} kB: {median:>7.1} ms, at most {longest:>7.1};", bytes / 1000);
    }
    let (value, begin, mut bytes) = (vec![7; 128 * 1024], Instant::now(), 0);
    for _ in 0..UNDER_WAY {
        peer.send(&value).await?;
    }
    while begin.elapsed() < duration {
        peer.answered().await?;
        bytes += value.len();
        peer.send(&value).await?;
    }
    println!("{line} {:>8.2} MB/s", bytes as f64 / 1e6 / begin.elapsed().as_secs_f64());
    Ok(())
}

fn compare(path: Path, duration: Duration) -> Result<(), Error> {
    let hosts = [Namespace::create()?, Namespace::create()?];
    let switch = Switch::connect(&[&hosts[0], &hosts[1]], path, 1)?;
    let (near, far) = (switch.address(0), switch.address(1));
    let [here, there] = &hosts;
    std::thread::scope(|scope| {
        let serving = scope.spawn(move || serve(there, far));
        let measuring = scope.spawn(move || -> Result<(), Error> {
            here.enter()?;
            let at = SocketAddr::from((far, PORT));
            runtime()?.block_on(async {
                let endpoint = endpoint(near)?;
                let (link, _) = endpoint.connect_with_timeout(at, ms(5000)).await?;
                let (sender, answers) = mpsc::unbounded_channel();
                link.start(Arc::new(Near(sender)));
                let mut tcp = Tcp(TcpStream::connect(at)?);
                tcp.0.set_nodelay(true)?;
                // Linux's default, whatever this machine prefers.
                setsockopt(&tcp.0, TcpCongestion, &OsString::from("cubic"))?;
                let mut quic = Quic { link, answers };
                measure("QUIC", &mut quic, duration).await?;
                quic.link.close("done");
                measure("TCP", &mut tcp, duration).await?;
                endpoint.close().await;
                Ok(())
            })
        });
        let measured = measuring.join().map_err(|_| "the near host panicked")?;
        measured.and(serving.join().map_err(|_| "the far host panicked")?)
    })
}

fn main() -> Result<(), Error> {
    let mut args = std::env::args().skip(1);
    let secs = args.next().map_or(Ok(3.0), |text| text.parse())?;
    let parts: Vec<_> = args.collect();
    for (name, path) in PATHS {
        if parts.is_empty() || parts.iter().any(|part| name.contains(part.as_str())) {
            println!("{name}");
            if let Err(error) = compare(*path, Duration::from_secs_f64(secs)) {
                println!("  failed: {error}");
            }
        }
    }
    Ok(())
}
