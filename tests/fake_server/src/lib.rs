//! Scriptable fake servers and load balancers for tests. Each runs on threads and listens on a free
//! port.

#![allow(missing_docs)]

pub mod clock;
pub mod watch;

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use model::transaction::{Reply, ReplyEncoding, Transaction};

use clock::Clocked;

/// The reaction to a request.
pub enum Act {
    Reply(Vec<u8>),
    /// A reply in pieces, each in its own segment.
    Pieces(Vec<Vec<u8>>),
    /// A reply after this much virtual time.
    Late(Duration, &'static str),
    Close,
    Silence,
}

pub fn reply(text: impl AsRef<[u8]>) -> Act {
    Act::Reply(text.as_ref().to_vec())
}

/// The answer to `txn`.
pub fn packed(of: &Reply) -> Act {
    let mut block = Vec::new();
    of.encode(&mut block);
    reply([format!("TXN {}\r\n", block.len()).as_bytes(), &block, b"\r\n"].concat())
}

/// The answer to a transaction whose conditions are met.
pub fn met(replies: impl IntoIterator<Item = Reply>) -> Act {
    packed(&Reply::Array(vec![Reply::Integer(1), Reply::Array(replies.into_iter().collect())]))
}

/// The commands in the block of a `txn`, with blanks between their words.
pub fn commands_of(body: &[u8]) -> Vec<String> {
    let transaction = Transaction::new(body.to_vec().into(), ReplyEncoding::Packed, 0).unwrap();
    let commands = transaction.parts().commands();
    commands.map(|words| words.collect::<Vec<_>>().join(&b' ').escape_ascii().to_string()).collect()
}

#[derive(Default)]
struct Shared {
    log: Mutex<Vec<String>>,
    streams: Mutex<Vec<TcpStream>>,
    stopped: AtomicBool,
    /// Whether the script also answers `session`. Otherwise sessions are unknown.
    sessions: bool,
}

/// A listener that answers requests by a script.
pub struct Fake {
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

type Script = dyn FnMut(&str, &[u8]) -> Act + Send;

impl Fake {
    /// Starts a server. `script` gets the request line and its data block.
    pub fn start(script: impl FnMut(&str, &[u8]) -> Act + Send + 'static) -> Fake {
        Fake::new(false, script)
    }

    /// As `start`, but `script` also answers `session`.
    pub fn with_sessions(script: impl FnMut(&str, &[u8]) -> Act + Send + 'static) -> Fake {
        Fake::new(true, script)
    }

    fn new(sessions: bool, script: impl FnMut(&str, &[u8]) -> Act + Send + 'static) -> Fake {
        let listener = Clocked::new(TcpListener::bind((own_ip(), 0)).unwrap());
        let address = listener.socket.local_addr().unwrap();
        let shared = Arc::new(Shared { sessions, ..Shared::default() });
        let script: Arc<Mutex<Script>> = Arc::new(Mutex::new(script));
        let theirs = shared.clone();
        thread::spawn(move || {
            while let Ok(stream) = listener.accept() {
                if theirs.stopped.load(Ordering::SeqCst) {
                    return;
                }
                theirs.streams.lock().unwrap().push(stream.socket.try_clone().unwrap());
                let shared = theirs.clone();
                let script = script.clone();
                thread::spawn(move || serve(&stream, &shared, &script));
            }
        });
        Fake { address, shared }
    }

    /// A load balancer that lists `servers`.
    pub fn lb(servers: &Arc<Mutex<Vec<SocketAddr>>>) -> Fake {
        let servers = servers.clone();
        Fake::start(move |line, _| {
            assert_eq!(line, "get-servers");
            let lines: Vec<String> =
                servers.lock().unwrap().iter().map(|server| format!("{server}\r\n")).collect();
            reply(lines.concat() + "end\r\n")
        })
    }

    /// A store in memory, with the commands that the tests of the command line need.
    pub fn store() -> Fake {
        let mut items = Items::default();
        Fake::start(move |line, data| reply(items.answer(line, data)))
    }

    /// The request lines received so far.
    pub fn log(&self) -> Vec<String> {
        self.shared.log.lock().unwrap().clone()
    }

    /// Closes all connections, but still accepts new ones. The clients can notice it at once.
    pub fn hang_up(&self) {
        for stream in self.shared.streams.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
        // On a busy machine, even a close takes a while.
        while is_closing(self.address.port()) {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Refuses connections from now on, like a killed process.
    pub fn stop(&self) {
        if !self.shared.stopped.swap(true, Ordering::SeqCst) {
            // Wakes the accepting thread, which then drops its listener.
            let _ = TcpStream::connect(self.address).map(|mut stream| stream.read(&mut [0]));
        }
        while TcpStream::connect(self.address).is_ok() {
            thread::yield_now();
        }
        self.hang_up();
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.stop();
    }
}

/// A loopback address that no other fake has. So none takes the port of one that has stopped.
fn own_ip() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = std::process::id() % 192 * 1024 + NEXT.fetch_add(1, Ordering::Relaxed) % 1024;
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 203, 0, 0).to_bits() + number)
}

/// An address that refuses connections.
pub fn refusing_address() -> SocketAddr {
    let fake = Fake::start(|_, _| Act::Close);
    fake.address
}

fn serve(client: &Clocked<TcpStream>, shared: &Shared, script: &Mutex<Script>) {
    let mut stream = &client.socket;
    stream.set_nodelay(true).unwrap();
    let mut input = BufReader::new(client);
    loop {
        let mut line = Vec::new();
        if !matches!(input.read_until(b'\n', &mut line), Ok(length) if length > 0) {
            return;
        }
        let line = String::from_utf8_lossy(&line).trim_end().to_string();
        let words: Vec<&str> = line.split(' ').collect();
        let mut data = Vec::new();
        let length = match words[0] {
            "set" | "add" | "replace" | "append" | "prepend" | "cas" => Some(words[4]),
            "ms" => Some(words[2]),
            "txn" => Some(words[1]),
            _ => None,
        };
        if let Some(length) = length {
            data.resize(length.parse::<usize>().unwrap() + 2, 0);
            if input.read_exact(&mut data).is_err() {
                return;
            }
            data.truncate(data.len() - 2);
        }
        if words[0] == "session" && !shared.sessions {
            let _ = stream.write_all(b"ERROR\r\n");
            continue;
        }
        shared.log.lock().unwrap().push(line.clone());
        let act = script.lock().unwrap()(&line, &data);
        let pieces = match act {
            Act::Reply(bytes) => vec![bytes],
            Act::Pieces(pieces) => pieces,
            Act::Late(time, text) => {
                client.sleep(time, || shared.stopped.load(Ordering::SeqCst));
                vec![text.into()]
            }
            Act::Silence => continue,
            Act::Close => {
                let _ = stream.shutdown(Shutdown::Both);
                return;
            }
        };
        for piece in pieces {
            if stream.write_all(&piece).is_err() {
                return;
            }
            thread::yield_now();
        }
    }
}

#[derive(Default)]
struct Items {
    items: HashMap<String, (String, Vec<u8>, u64)>,
    token: u64,
}

impl Items {
    fn answer(&mut self, line: &str, data: &[u8]) -> Vec<u8> {
        let words: Vec<&str> = line.split(' ').collect();
        let key = words.get(1).unwrap_or(&"").to_string();
        if words.get(3).is_some_and(|exptime| exptime.starts_with('-')) {
            // The item expires at once.
            let text = self.answer(&line.replacen(words[3], "0", 1), data);
            if text == b"STORED\r\n" {
                self.items.remove(&key);
            }
            return text;
        }
        let old = self.items.get(&key).cloned();
        let text = match (words[0], old) {
            ("get" | "gets", _) => return self.values(&words),
            ("set", _) | ("add", None) | ("replace", Some(_)) => {
                self.put(key, words[2], data.to_vec())
            }
            ("cas", None) => "NOT_FOUND",
            ("cas", Some((_, _, token))) if words[5] == token.to_string() => {
                self.put(key, words[2], data.to_vec())
            }
            ("cas", Some(_)) => "EXISTS",
            ("append", Some((flags, old, _))) => self.put(key, &flags, [&old, data].concat()),
            ("prepend", Some((flags, old, _))) => self.put(key, &flags, [data, &old].concat()),
            ("add" | "replace" | "append" | "prepend", _) => "NOT_STORED",
            ("delete", Some(_)) => self.items.remove(&key).map_or("", |_| "DELETED"),
            ("touch", Some(_)) => "TOUCHED",
            ("delete" | "touch" | "incr" | "decr", None) => "NOT_FOUND",
            ("incr" | "decr", Some((flags, old, _))) => {
                let Ok(old) = String::from_utf8_lossy(&old).parse::<u64>() else {
                    return b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n"
                        .to_vec();
                };
                let delta = words[2].parse::<u64>().unwrap();
                let new = match words[0] {
                    "incr" => old.wrapping_add(delta),
                    _ => old.saturating_sub(delta),
                };
                self.put(key, &flags, new.to_string().into_bytes());
                return format!("{new}\r\n").into_bytes();
            }
            ("version", _) => "VERSION 1.0.0",
            ("stats", _) => "STAT pid 1\r\nSTAT version 1.0.0\r\nEND",
            _ => "ERROR",
        };
        format!("{text}\r\n").into_bytes()
    }

    fn put(&mut self, key: String, flags: &str, value: Vec<u8>) -> &'static str {
        self.token += 1;
        self.items.insert(key, (flags.to_string(), value, self.token));
        "STORED"
    }

    fn values(&self, words: &[&str]) -> Vec<u8> {
        let mut out = Vec::new();
        for key in &words[1..] {
            let Some((flags, value, token)) = self.items.get(*key) else { continue };
            let token = if words[0] == "gets" { format!(" {token}") } else { String::new() };
            out.extend_from_slice(
                format!("VALUE {key} {flags} {}{token}\r\n", value.len()).as_bytes(),
            );
            out.extend_from_slice(value);
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(b"END\r\n");
        out
    }
}

/// Whether a client of this port has not acknowledged a close yet (the state `FIN_WAIT1`).
fn is_closing(port: u16) -> bool {
    let port = format!(":{port:04X}");
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    table.lines().any(|line| {
        let mut words = line.split_whitespace().skip(1);
        words.next().is_some_and(|local| local.ends_with(&port)) && words.nth(1) == Some("04")
    })
}
