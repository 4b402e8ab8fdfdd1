//! A minimal three-node store that estimates the best possible performance on this machine.
//!
//! It has a fixed leader and supports only `set` and `get`, with no elections, recovery, limits or
//! validation. It performs only the steps that any replicated store needs, in the same order as the
//! real server:
//!
//! ```text
//! read the requests -> send them to two followers while writing and syncing the log
//!                   -> one follower has also synced them -> execute -> reply
//! ```
//!
//! The gap to this program shows roughly how much the real server could still gain. `benches/run
//! compare --only floor,store` measures both in turn.
//!
//! `cargo run --release -p store-server --example floor PORT DIR`

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc;
use std::thread;

use foldhash::fast::RandomState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The size at which the log wraps around. The whole file is written in advance, because a file
/// that does not grow syncs faster.
const LOG_BYTES: u64 = 64 << 20;

/// The size of the header of a frame to a follower, which holds the batch number and the payload
/// length. An empty payload only asks the follower to confirm the leader. The follower replies with
/// the batch number.
const HEADER_BYTES: usize = 16;

/// The initial size of a client's read buffer.
const READ_BYTES: usize = 16 << 10;

type Items = HashMap<Vec<u8>, Vec<u8>, RandomState>;

fn main() -> io::Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [port, dir] = &arguments[..] else { panic!("usage: floor PORT DIR") };
    let dir = Path::new(dir);
    // The followers are threads of this process. They share nothing with the leader, not even
    // items.
    let followers = ["follower-1", "follower-2"].map(|name| {
        let port = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = port.local_addr().expect("the listener is bound");
        let log = Log::create(&dir.join(name)).expect("a directory that can be written");
        thread::spawn(move || follow(port.accept().expect("accept failed").0, log));
        address
    });
    let log = Log::create(&dir.join("leader"))?;
    let port = port.parse().expect("a port is a number");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, lead(port, log, followers))
}

struct Log {
    file: File,
    end: u64,
}

impl Log {
    fn create(path: &Path) -> io::Result<Log> {
        fs::write(path, vec![0; LOG_BYTES as usize])?;
        let file = File::options().write(true).open(path)?;
        file.sync_all()?;
        Ok(Log { file, end: 0 })
    }

    fn append(&mut self, batch: &[u8]) {
        if self.end + batch.len() as u64 > LOG_BYTES {
            self.end = 0;
        }
        self.file.write_all_at(batch, self.end).expect("cannot write the log");
        self.file.sync_data().expect("cannot sync the log");
        self.end += batch.len() as u64;
    }
}

/// Runs a follower, which syncs each batch to its log, acknowledges it, and then executes it.
fn follow(mut leader: std::net::TcpStream, mut log: Log) {
    let mut items = Items::default();
    let mut batch = Vec::new();
    let mut header = [0; HEADER_BYTES];
    leader.set_nodelay(true).expect("cannot set TCP_NODELAY");
    while leader.read_exact(&mut header).is_ok() {
        let [number, length] = [0, 8].map(|at| header[at..at + 8].try_into().expect("8 bytes"));
        batch.resize(u64::from_le_bytes(length) as usize, 0);
        leader.read_exact(&mut batch).expect("lost the connection to the leader");
        if !batch.is_empty() {
            log.append(&batch);
        }
        leader.write_all(&number).expect("lost the connection to the leader");
        execute(&batch, &mut items, &mut Vec::new());
    }
}

/// The raw requests of several clients, in order of arrival.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// The clients in order, each with the length of its requests in `bytes`.
    clients: Vec<(Rc<TcpStream>, usize)>,
    number: u64,
    acknowledged: usize,
}

#[derive(Default)]
struct Leader {
    items: Items,
    /// The batches being collected. Here and in `in_flight`, index 0 is for batches with writes,
    /// and index 1 for read-only batches.
    next: [Batch; 2],
    in_flight: [Option<Batch>; 2],
    /// The number of the last batch.
    last: u64,
}

async fn lead(port: u16, mut log: Log, followers: [SocketAddr; 2]) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let leader = Rc::new(RefCell::new(Leader::default()));
    let work = Rc::new(Notify::new());

    // Connect to the followers, and count their acknowledgements.
    let mut links = Vec::new();
    for follower in followers {
        let link = TcpStream::connect(follower).await?;
        link.set_nodelay(true)?;
        let (mut replies, to_follower) = link.into_split();
        let (sender, frames) = unbounded_channel();
        links.push(sender);
        tokio::task::spawn_local(send(to_follower, frames));
        let leader = Rc::clone(&leader);
        let work = Rc::clone(&work);
        tokio::task::spawn_local(async move {
            while let Ok(number) = replies.read_u64_le().await {
                leader.borrow_mut().acknowledged(number);
                work.notify_one();
            }
        });
    }

    // Write the leader's log on a thread. Its sync counts as an acknowledgement too.
    let (to_log, batches) = mpsc::channel::<(u64, Vec<u8>)>();
    let (synced, mut is_synced) = unbounded_channel();
    thread::spawn(move || {
        for (number, batch) in batches {
            log.append(&batch);
            let _ = synced.send(number);
        }
    });
    let own = Rc::clone(&leader);
    let wake = Rc::clone(&work);
    tokio::task::spawn_local(async move {
        while let Some(number) = is_synced.recv().await {
            own.borrow_mut().acknowledged(number);
            wake.notify_one();
        }
    });

    // Accept clients.
    let served = Rc::clone(&leader);
    let wake = Rc::clone(&work);
    tokio::task::spawn_local(async move {
        while let Ok((client, _)) = listener.accept().await {
            let _ = client.set_nodelay(true);
            let leader = Rc::clone(&served);
            let work = Rc::clone(&wake);
            tokio::task::spawn_local(serve(Rc::new(client), leader, work));
        }
    });
    loop {
        work.notified().await;
        leader.borrow_mut().turn(&links, &to_log);
    }
}

/// Reads a client's requests, and adds the complete ones to the next batch.
async fn serve(client: Rc<TcpStream>, leader: Rc<RefCell<Leader>>, work: Rc<Notify>) {
    let mut input = Vec::with_capacity(READ_BYTES);
    while client.readable().await.is_ok() {
        match client.try_read_buf(&mut input) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(_) => return,
        }
        let mut parsed = 0;
        let mut only_reads = true;
        while let Some((request, length)) = parse(&input[parsed..]) {
            parsed += length;
            only_reads &= !matches!(request, Request::Set { .. });
        }
        if parsed > 0 {
            let batch = &mut leader.borrow_mut().next[usize::from(only_reads)];
            batch.bytes.extend(input.drain(..parsed));
            batch.clients.push((Rc::clone(&client), parsed));
            work.notify_one();
        }
    }
}

impl Leader {
    fn acknowledged(&mut self, number: u64) {
        // The last acknowledgement may arrive after its batch has completed.
        let batches = self.in_flight.iter_mut().flatten();
        batches.filter(|batch| batch.number == number).for_each(|batch| batch.acknowledged += 1);
    }

    /// Sends the collected batches, and replies to those that have enough acknowledgements.
    fn turn(&mut self, followers: &[UnboundedSender<Vec<u8>>], log: &mpsc::Sender<(u64, Vec<u8>)>) {
        // Writes need two synced logs. Reads need the confirmation of one follower.
        for (kind, needed) in [(0, 2), (1, 1)] {
            let done = self.in_flight[kind].take_if(|batch| batch.acknowledged >= needed);
            if self.in_flight[kind].is_none() && !self.next[kind].clients.is_empty() {
                self.last += 1;
                let batch = Batch { number: self.last, ..std::mem::take(&mut self.next[kind]) };
                if kind == 0 {
                    log.send((batch.number, batch.bytes.clone()))
                        .expect("the log thread has stopped");
                }
                let bytes = if kind == 0 { &batch.bytes[..] } else { &[] };
                let head = [batch.number, bytes.len() as u64].map(u64::to_le_bytes).concat();
                for follower in followers {
                    follower.send([&head, bytes].concat()).expect("a follower has stopped");
                }
                self.in_flight[kind] = Some(batch);
            }
            if let Some(batch) = done {
                self.answer(&batch);
            }
        }
    }

    fn answer(&mut self, batch: &Batch) {
        let mut bytes = &batch.bytes[..];
        for (client, length) in &batch.clients {
            let (requests, rest) = bytes.split_at(*length);
            let mut out = Vec::new();
            execute(requests, &mut self.items, &mut out);
            // Replies to a client that does not read them are dropped.
            let _ = client.try_write(&out);
            bytes = rest;
        }
    }
}

async fn send(
    mut follower: tokio::net::tcp::OwnedWriteHalf,
    mut frames: UnboundedReceiver<Vec<u8>>,
) {
    while let Some(frame) = frames.recv().await {
        follower.write_all(&frame).await.expect("a follower has stopped");
    }
}

enum Request<'a> {
    Set { key: &'a [u8], value: &'a [u8] },
    Get { key: &'a [u8] },
    Other,
}

/// Parses the first request, and returns it with its length. Returns `None` if it is incomplete.
fn parse(input: &[u8]) -> Option<(Request<'_>, usize)> {
    let end = input.iter().position(|byte| *byte == b'\n')? + 1;
    let mut args = input[..end].trim_ascii_end().split(|byte| *byte == b' ');
    let command = args.next();
    let key = args.next().unwrap_or_default();
    match command {
        Some(b"set") => {
            let digits = args.nth(2).unwrap_or_default();
            let bytes = digits.iter().fold(0, |sum, digit| 10 * sum + usize::from(digit & 15));
            let value = input.get(end..end + bytes + 2)?;
            Some((Request::Set { key, value: &value[..bytes] }, end + bytes + 2))
        }
        Some(b"get") => Some((Request::Get { key }, end)),
        _ => Some((Request::Other, end)),
    }
}

fn execute(mut requests: &[u8], items: &mut Items, out: &mut Vec<u8>) {
    while let Some((request, length)) = parse(requests) {
        match request {
            Request::Set { key, value } => {
                match items.get_mut(key) {
                    Some(old) => value.clone_into(old),
                    None => drop(items.insert(key.to_vec(), value.to_vec())),
                }
                out.extend_from_slice(b"STORED\r\n");
            }
            Request::Get { key } => {
                if let Some(value) = items.get(key) {
                    let length = value.len().to_string();
                    let line = [b"VALUE ", key, b" 0 ", length.as_bytes(), b"\r\n", value, b"\r\n"];
                    out.extend(line.concat());
                }
                out.extend_from_slice(b"END\r\n");
            }
            Request::Other => out.extend_from_slice(b"ERROR\r\n"),
        }
        requests = &requests[length..];
    }
}
