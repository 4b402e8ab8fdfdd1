//! Clients that send requests continuously and record them with their replies. Each has a pool of
//! connections to one node, in both protocols.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::dice::Dice;
use super::history::{Action, Answer, History, Op, Protocol};
use super::protocols::Connection;

/// Keys are used for this long, then replaced. So the history of each key is short enough for the
/// search, but longer than most faults.
const GENERATION: Duration = Duration::from_secs(8);

/// The connections of a client. A node keeps its first four on the thread of its loop, and gives the
/// others to its workers.
const POOL: usize = 8;

/// Most requests that are sent at once.
const PIPELINE: u64 = 4;

/// Between two batches of one client, at most.
const PAUSE_US: u64 = 15_000;

/// Counters that are only ever incremented: through load balancers, and at
/// servers.
pub(crate) const COUNTERS: [&str; 2] = ["count-lb", "count-srv"];

/// Whom a client asks.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) is_lb: bool,
}

/// All clients.
#[derive(Debug)]
pub(crate) struct Clients {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    /// One for each of `targets`, whose numbers are their places there.
    pub(crate) fn start(history: &Arc<History>, targets: &[Target], seed: u64) -> Clients {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |(number, target): (usize, &Target)| {
            let mut client = Client {
                number,
                target: target.clone(),
                dice: Dice::new(seed.wrapping_mul(1000) + number as u64),
                history: Arc::clone(history),
                written: 0,
                batches: 0,
                tokens: BTreeMap::new(),
            };
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || client.run(&stop))
        };
        let threads = targets.iter().enumerate().map(start).collect();
        Clients { stop, threads }
    }

    /// Ends them, once they have what they asked for.
    pub(crate) fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().unwrap();
        }
    }
}

struct Client {
    number: usize,
    target: Target,
    dice: Dice,
    history: Arc<History>,
    /// Values so far: no two are the same.
    written: u64,
    batches: u64,
    /// The values that it has read, with their tokens.
    tokens: BTreeMap<String, (String, u64)>,
}

impl Client {
    fn run(&mut self, stop: &AtomicBool) {
        let mut pool = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            if pool.is_empty() {
                pool = self.connect().unwrap_or_default();
            }
            // Requests that could not be sent are not in the history.
            if let Some(connection) = pool.get_mut(self.dice.below(POOL as u64) as usize)
                && !self.batch(connection)
            {
                pool.clear();
            }
            std::thread::sleep(Duration::from_micros(self.dice.below(PAUSE_US)));
        }
    }

    fn connect(&self) -> io::Result<Vec<Connection>> {
        let protocols = [Protocol::Memcached, Protocol::Redis].into_iter().cycle().take(POOL);
        protocols.map(|protocol| Connection::open(self.target.address, protocol)).collect()
    }

    /// Asks for some things at once; false: the connection is of no use any more.
    fn batch(&mut self, connection: &mut Connection) -> bool {
        let count = if self.dice.one_in(4) { 1 + self.dice.below(PIPELINE) } else { 1 };
        let asked: Vec<_> = (0..count).map(|_| self.choose()).collect();
        let protocol = connection.protocol();
        self.batches += 1;
        let call = self.history.now();
        let mut broken = connection.send(&asked).err().map(|error| error.to_string());
        let mut ops = Vec::with_capacity(asked.len());
        for (key, action) in asked {
            let answer = match &broken {
                Some(why) => Answer::Unknown(why.clone()),
                None => connection.read_answer(&key, &action).unwrap_or_else(|error| {
                    broken = Some(error.to_string());
                    Answer::Unknown(error.to_string())
                }),
            };
            if let Answer::Token(value, token) = &answer {
                self.tokens.insert(key.clone(), (value.clone(), *token));
            }
            let client = self.number;
            let batch = self.batches;
            let ret = self.history.now();
            ops.push(Op { client, batch, protocol, key, action, call, ret, answer });
        }
        self.history.add(ops);
        broken.is_none()
    }

    fn fresh(&mut self, kind: &str) -> String {
        self.written += 1;
        format!("{kind}{}.{}", self.number, self.written)
    }

    fn choose(&mut self) -> (String, Action) {
        let generation = self.history.elapsed().as_millis() / GENERATION.as_millis();
        let text = format!("t{generation}-{}", self.dice.below(3));
        let number = format!("n{generation}-{}", self.dice.below(2));
        match self.dice.below(100) {
            0..20 => (text, Action::Get),
            20..30 => (text, Action::Gets),
            30..43 => {
                let mut value = self.fresh("v");
                if self.dice.one_in(4) {
                    value.push_str(&"+".repeat(self.dice.below(2000) as usize));
                }
                (text, Action::Set(value))
            }
            43..53 => (text, Action::Append(self.fresh("."))),
            53..64 => match self.tokens.get(&text).cloned() {
                Some((expected, token)) => {
                    (text, Action::Cas { value: self.fresh("c"), expected, token })
                }
                None => (text, Action::Gets),
            },
            64..68 => (text, Action::Delete),
            68..73 => (text, Action::Add(self.fresh("a"))),
            73..83 => (number, Action::Incr(1)),
            83..86 => {
                self.written += 1;
                let value = (self.number as u64 * 1_000_000 + self.written) * 1000;
                (number, Action::Set(value.to_string()))
            }
            86..90 => (number, Action::Get),
            90..91 => (number, Action::Delete),
            91..96 => (COUNTERS[usize::from(!self.target.is_lb)].to_owned(), Action::Incr(1)),
            _ => {
                let value = self.fresh("o");
                (value.clone(), Action::Set(value))
            }
        }
    }
}

/// Whether a key is written once, with its own name.
pub(crate) fn is_written_once(key: &str) -> bool {
    key.starts_with('o')
}
