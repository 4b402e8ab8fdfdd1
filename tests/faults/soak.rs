//! Runs one well-behaved client alongside many that read or send slowly, pipeline, request a
//! thousand keys, or disappear. There must be no election, memory must stay bounded, and no file
//! descriptor may leak.
//!
//! `STORE_SOAK_SECONDS=3600 STORE_SOAK_CLIENTS=2000` runs for an hour with two thousand such
//! clients, then for a minute against memcached for comparison. With `STORE_SOAK_STEP_MS=4000`,
//! each client pauses for four seconds between steps, so that the clients do not saturate two
//! cores. With `STORE_SOAK_HELD_BACK=1`, slow senders withhold their last byte, so their requests
//! stay incomplete. Otherwise they finish, and the well-behaved client's sets queue behind theirs
//! in the log.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::process::resident_kib;
use support::stock::Stock;
use support::{Stop, eventually};

/// Almost the most that memcached stores.
const LARGE_BYTES: usize = 1_000_000;

/// A wait of this length is worth a look at the logs.
const LONG: Duration = Duration::from_millis(100);

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

#[derive(Clone, Copy, Debug)]
enum Manner {
    /// Asks for large values, and reads them by and by.
    ReadsSlowly,
    /// Sends a large value by and by.
    SendsSlowly,
    /// Sends many requests at once.
    Pipelines,
    /// Asks for a thousand keys with one request.
    AsksForMany,
    /// Leaves in the middle of a request, or of its answer.
    Vanishes,
}

const MANNERS: [Manner; 5] = [
    Manner::ReadsSlowly,
    Manner::SendsSlowly,
    Manner::Pipelines,
    Manner::AsksForMany,
    Manner::Vanishes,
];

struct Client {
    manner: Manner,
    address: SocketAddr,
    /// None before the first step, and after the server has closed the connection.
    socket: Option<TcpStream>,
    /// Bytes that the socket has not taken yet.
    unsent: Vec<u8>,
    /// If it sends slowly, it never sends so many bytes at the end of its request.
    held_back: usize,
}

impl Client {
    /// Makes a step. The server may close the connection at any time.
    fn step(&mut self, rng: &mut SmallRng, buffer: &mut [u8]) {
        let Some(socket) = &mut self.socket else {
            self.unsent.clear();
            self.socket = TcpStream::connect_timeout(&self.address, PATIENCE).ok();
            if let Some(socket) = &self.socket {
                socket.set_nonblocking(true).unwrap();
            }
            return;
        };
        if self.unsent.is_empty() {
            self.unsent = request(self.manner, rng);
        }
        let (send, read) = match self.manner {
            Manner::ReadsSlowly => (usize::MAX, 16 << 10),
            Manner::SendsSlowly => ((self.unsent.len() - self.held_back).min(20 << 10), 16 << 10),
            Manner::Pipelines | Manner::AsksForMany | Manner::Vanishes => (usize::MAX, usize::MAX),
        };
        let part = send.min(self.unsent.len());
        let is_open = match socket.write(&self.unsent[..part]) {
            Ok(sent) => {
                self.unsent.drain(..sent);
                drain(socket, buffer, read)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => drain(socket, buffer, read),
            Err(_) => false,
        };
        let leaves = matches!(self.manner, Manner::Vanishes) && rng.random_bool(0.3);
        if !is_open || leaves {
            self.socket = None;
        }
    }
}

/// Reads up to `most` bytes. Returns false if the other side has closed.
fn drain(socket: &mut TcpStream, buffer: &mut [u8], most: usize) -> bool {
    let mut read = 0;
    while read < most {
        let room = buffer.len().min(most - read);
        match socket.read(&mut buffer[..room]) {
            Ok(0) => return false,
            Ok(bytes) => read += bytes,
            Err(error) => return error.kind() == ErrorKind::WouldBlock,
        }
    }
    true
}

fn request(manner: Manner, rng: &mut SmallRng) -> Vec<u8> {
    let mut key = || rng.next_u32() % 1000;
    match manner {
        Manner::ReadsSlowly => b"get large\r\n".repeat(8),
        Manner::SendsSlowly => {
            let value = vec![b's'; LARGE_BYTES];
            [format!("set slow{} 0 0 {LARGE_BYTES}\r\n", key() % 4).as_bytes(), &value, b"\r\n"]
                .concat()
        }
        Manner::Pipelines => {
            let pair = |_| format!("set k{} 0 0 1\r\nx\r\nget k{}\r\n", key(), key());
            (0..30).map(pair).collect::<String>().into_bytes()
        }
        Manner::AsksForMany => {
            let keys = (0..1000).map(|key| format!(" k{key}")).collect::<String>();
            format!("get{keys}\r\n").into_bytes()
        }
        Manner::Vanishes => format!("get large\r\nset k{} 0 0 10\r\nhalf", key()).into_bytes(),
    }
}

/// Plays clients until `stop`. Each does a step, and the next one half a second later. They do not
/// all do so at the same moment.
fn misbehave(mut clients: Vec<Client>, seed: u64, stop: &AtomicBool) {
    let pause = Duration::from_millis(setting("STORE_SOAK_STEP_MS", 500) as u64);
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut buffer = vec![0; 64 << 10];
    let gap = pause / clients.len() as u32;
    while !stop.load(Ordering::Relaxed) {
        for client in &mut clients {
            let began = Instant::now();
            client.step(&mut rng, &mut buffer);
            std::thread::sleep(gap.saturating_sub(began.elapsed()));
        }
    }
}

/// The observations of the well-behaved client.
#[derive(Default)]
struct Behaved {
    /// How long a set and a get took together, in order.
    latencies: Vec<Duration>,
    /// When a set and a get took longer than [`LONG`], and how long.
    long_waits: Vec<(Duration, Duration)>,
    /// When requests failed, and their answers.
    failures: Vec<(Duration, String)>,
}

/// Plays a well-behaved client for this time. Calls `each_minute` now and then.
fn behave(address: SocketAddr, time: Duration, mut each_minute: impl FnMut(&Behaved)) -> Behaved {
    let mut client = Connection::open(address).unwrap();
    let began = Instant::now();
    let mut behaved = Behaved::default();
    let mut number = 0;
    let mut told = began;
    while began.elapsed() < time {
        let asked = Instant::now();
        let value = number.to_string();
        let stored = client.set("good", &value).unwrap_or_else(|error| error.to_string());
        let read = client.get("good").unwrap_or_else(|error| Some(error.to_string()));
        if stored == "STORED" && read.as_ref() == Some(&value) {
            let took = asked.elapsed();
            behaved.latencies.push(took);
            if took > LONG {
                behaved.long_waits.push((asked - began, took));
            }
        } else {
            behaved.failures.push((began.elapsed(), format!("{stored}, then {read:?}")));
            client = Connection::open(address).unwrap();
        }
        number += 1;
        std::thread::sleep(Duration::from_millis(5));
        if told.elapsed() >= Duration::from_secs(60) {
            told = Instant::now();
            each_minute(&behaved);
        }
    }
    behaved.latencies.sort_unstable();
    behaved
}

/// Plays `count` bad clients at the two targets, and a good one at the second.
fn behave_among(
    count: usize,
    targets: [SocketAddr; 2],
    time: Duration,
    each_minute: impl FnMut(&Behaved),
) -> Behaved {
    let clients = |thread: usize| {
        let numbers = (thread..count).step_by(2);
        let client = |number: usize| Client {
            manner: MANNERS[number / 4 % MANNERS.len()],
            address: targets[number / 2 % 2],
            socket: None,
            unsent: Vec::new(),
            held_back: setting("STORE_SOAK_HELD_BACK", 0),
        };
        numbers.map(client).collect::<Vec<_>>()
    };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for thread in 0..2 {
            let clients = clients(thread);
            let stop = &stop;
            scope.spawn(move || misbehave(clients, thread as u64, stop));
        }
        behave(targets[1], time, each_minute)
    })
}

fn figures(latencies: &[Duration]) -> String {
    let at = |percent: usize| latencies[(latencies.len() * percent / 100).min(latencies.len() - 1)];
    format!("median {:.1?}, p99 {:.1?}, at most {:.1?}", at(50), at(99), at(100))
}

/// The memory of a process in MiB, and its open files.
fn usage(pid: u32) -> (u64, usize) {
    (resident_kib(pid) / 1024, fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count())
}

/// A memcached with room for all clients.
fn compare_with() -> Option<Stock> {
    let stock = Stock::start_with(&["-c", "8192", "-m", "1024", "-t", "1"])?;
    let large = "v".repeat(LARGE_BYTES);
    assert_eq!(Connection::open(stock.address).unwrap().set("large", &large).unwrap(), "STORED");
    Some(stock)
}

#[test]
fn misbehaving_clients_cause_no_errors_for_others_and_no_election() {
    let time = Duration::from_secs(setting("STORE_SOAK_SECONDS", 8) as u64);
    let count = setting("STORE_SOAK_CLIENTS", 200);
    let is_short = std::env::var_os("STORE_SOAK_SECONDS").is_none();
    let mut cluster = TestCluster::start_undisturbed(3, "");
    let leader = cluster.wait_for_leader(PATIENCE);
    let pid = cluster.server(&leader).pid();
    let address = cluster.client_address(&leader);
    let targets = [address, cluster.lb_client()];
    let term =
        |cluster: &TestCluster| cluster.connect(&leader).stats().unwrap()["raft_term"].clone();
    let large = "v".repeat(LARGE_BYTES);
    assert_eq!(cluster.connect(&leader).set("large", &large).unwrap(), "STORED");

    let calm_time = (time / 4).min(Duration::from_secs(60));
    let calm = behave(targets[1], calm_time, |_| {});
    let before = usage(pid);
    let began_in = term(&cluster);
    let names = cluster.running();
    let mut pids: Vec<_> = names.iter().map(|name| cluster.server(name).pid()).collect();
    pids.push(cluster.lb_pid());
    let mut told = 0;
    let busy = behave_among(count, targets, time, |so_far| {
        let usages: Vec<_> = pids.iter().map(|pid| usage(*pid)).collect();
        let mut minute = so_far.latencies[told..].to_vec();
        told = so_far.latencies.len();
        minute.sort_unstable();
        let figures = figures(&minute);
        let failed = &so_far.failures;
        println!(
            "servers and load balancer (MiB, files): {usages:?}; {figures}; failed: {failed:?}"
        );
    });
    let after = usage(pid);
    println!(
        "{count} clients for {time:?}; a set and a get in calm: {}; among them: {}; the leader had \
         {before:?}, then {after:?} (MiB, files)",
        figures(&calm.latencies),
        figures(&busy.latencies),
    );
    println!("long waits (from, for): {:.2?}", busy.long_waits);
    assert_eq!(busy.failures, [], "of a client that behaves well");
    assert_eq!(term(&cluster), began_in, "another server was elected");
    assert!(after.0 < before.0 + 400, "the leader has grown from {before:?} to {after:?}");
    eventually("their files are closed", PATIENCE, || match usage(pid).1 {
        files if files <= before.1 + 10 => Ok(()),
        files => Err(format!("{files} files, {} before", before.1)),
    });
    if !is_short {
        // The machine may have become faster or slower meanwhile.
        println!("in calm again: {}", figures(&behave(targets[1], calm_time, |_| {}).latencies));
    }
    if let Some(stock) = (!is_short).then(compare_with).flatten() {
        let time = time.min(Duration::from_secs(60));
        let busy = behave_among(count, [stock.address; 2], time, |_| {});
        println!("the same at memcached: {}", figures(&busy.latencies));
    }
}
