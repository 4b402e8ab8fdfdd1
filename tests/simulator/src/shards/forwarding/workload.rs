//! The keys of the scene, and the pipelines that each kind of client sends.
//!
//! For each database and [hash tag](TAGS) there is a [log](super::ledger), a counter, and some *fixed
//! keys*, which never change. Each database also has a queue.

use model::item::Db;
use protocol::Protocol;
use raft::Time;

use super::ledger::{AccessId, Key, Ledger};
use crate::rng::Rng;
use crate::shards::TAGS;
use crate::transactions::Value;

pub(super) const DATABASES: [Db; 3] = [0, 1, 2];

/// The number of fixed keys for each hash tag.
const FIXED_KEYS: usize = 3;

/// Appends to two logs, which shows the order of requests for different slots of a whole database.
const APPEND_TO_BOTH: &str =
    "return{redis.call('APPEND',KEYS[1],ARGV[1]),redis.call('APPEND',KEYS[2],ARGV[2])}";

/// A kind of client. A Redis client has the databases that it may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Sends pipelines of reads and writes, and pushes jobs.
    Redis(&'static [Db]),
    /// Lists the keys of a database.
    Scanner(&'static [Db]),
    /// Blocks on the queue of a database.
    Worker(&'static [Db]),
    /// Sends pipelines of reads and writes, some with `noreply`.
    Memcached,
    /// Sends writes with ids of its own, and retries them at another load balancer.
    Library,
}

impl Role {
    pub(super) fn protocol(self) -> Protocol {
        match self {
            Role::Redis(_) | Role::Scanner(_) | Role::Worker(_) => Protocol::Resp,
            Role::Memcached | Role::Library => Protocol::Memcached,
        }
    }
}

#[derive(Debug)]
pub(super) struct Request {
    /// The arguments, separated by spaces.
    pub(super) line: String,
    /// The data block of a memcached `append`.
    pub(super) block: Option<String>,
    /// The sequence number that the client has assigned to the write.
    pub(super) sequence: Option<u64>,
    /// Whether an earlier attempt may have taken effect.
    pub(super) is_retry: bool,
    pub(super) purpose: Purpose,
}

/// What a request does, and therefore which reply it must get.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A command that the connection answers by itself.
    Local,
    Append(Vec<AccessId>),
    /// An `append` with `noreply`.
    SilentAppend(AccessId),
    Read(Vec<AccessId>),
    Increment(Key),
    /// A command for keys that only this pipeline uses. It must get this reply, unless an earlier
    /// request of the pipeline has failed.
    Private(Value),
    /// `KEYS` for the fixed keys.
    List,
    /// A page of a scan.
    Scan,
    Push(usize),
    Pop(Key),
    OpenSession(u64),
}

impl Request {
    pub(super) fn new(line: String, purpose: Purpose) -> Request {
        Request { line, block: None, sequence: None, is_retry: false, purpose }
    }
}

/// Iterates over the names of the fixed keys of a database, in ascending order.
pub(super) fn fixed_keys() -> impl Iterator<Item = String> {
    TAGS.into_iter().flat_map(|tag| (0..FIXED_KEYS).map(move |it| format!("{tag}fixed-{it}")))
}

/// Iterates over the keys that exist from the start, with their values.
pub(super) fn first_items() -> impl Iterator<Item = (Key, String)> {
    DATABASES.into_iter().flat_map(|db| {
        let logs = TAGS.map(|tag| (log(db, tag), log(db, tag).heading()));
        let others = TAGS.map(|tag| counter(db, tag).name).into_iter().chain(fixed_keys());
        logs.into_iter().chain(others.map(move |name| (Key { db, name }, "0".to_owned())))
    })
}

fn log(db: Db, tag: &str) -> Key {
    Key { db, name: format!("{tag}log") }
}

fn counter(db: Db, tag: &str) -> Key {
    Key { db, name: format!("{tag}counter") }
}

fn queue(db: Db) -> Key {
    Key { db, name: format!("{}jobs", TAGS[0]) }
}

/// Composes one pipeline.
pub(super) struct Composer<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) ledger: &'a mut Ledger,
    pub(super) connection: u64,
    pub(super) now: Time,
    /// The database that the connection has selected.
    pub(super) db: Db,
    /// Whether any shard has spread database 0.
    pub(super) is_spread: bool,
    pub(super) requests: Vec<Request>,
}

impl Composer<'_> {
    pub(super) fn select(&mut self, db: Db) {
        if std::mem::replace(&mut self.db, db) != db {
            self.add(format!("SELECT {db}"), Purpose::Local);
        }
    }

    pub(super) fn redis_pipeline(&mut self, databases: &[Db]) {
        for position in 0..self.rng.between(1, 12) {
            if !databases.contains(&self.db)
                || self.rng.chance(if position == 0 { 300 } else { 30 })
            {
                let db = *self.rng.pick(databases);
                self.select(db);
            }
            self.redis_command();
        }
    }

    fn redis_command(&mut self) {
        let (db, tag) = (self.db, *self.rng.pick(&TAGS));
        match self.rng.below(40) {
            0..5 => self.read("GET", &[tag]),
            5 => {
                let tags = self.some_tags();
                self.read("MGET", &tags);
            }
            6..9 => self.increment("INCRBY", tag),
            9 => self.split_commands(),
            10 | 11 => {
                let job = self.ledger.begin_push(queue(db));
                self.add(format!("RPUSH {} {job}", queue(db).name), Purpose::Push(job));
            }
            12 | 13 => {
                let id = self.begin(tag, true);
                self.add("MULTI".to_owned(), Purpose::Local);
                self.add(format!("APPEND {tag}log {id},"), Purpose::Local);
                self.add("EXEC".to_owned(), Purpose::Append(vec![id]));
            }
            14..18 if db != 0 || !self.is_spread => {
                let other = *self.rng.pick(&TAGS);
                let [first, second] = [tag, other].map(|tag| self.begin(tag, true));
                let line =
                    format!("EVAL {APPEND_TO_BOTH} 2 {tag}log {other}log {first}, {second},");
                self.add(line, Purpose::Append(vec![first, second]));
            }
            _ => {
                let id = self.begin(tag, true);
                self.add(format!("APPEND {tag}log {id},"), Purpose::Append(vec![id]));
            }
        }
    }

    /// Writes, reads and deletes new keys with the commands that load balancers split.
    fn split_commands(&mut self) {
        let number = self.ledger.unique_number();
        let keys = Vec::from_iter(self.some_tags().iter().map(|tag| format!("{tag}cell-{number}")));
        let pairs = String::from_iter(keys.iter().map(|key| format!(" {key} {key}")));
        let values = keys.iter().map(|key| Value::Bulk(key.clone().into())).collect();
        let (count, keys) = (keys.len() as i64, keys.join(" "));
        self.add(format!("MSET{pairs}"), Purpose::Private(Value::Ok));
        self.add(format!("MGET {keys}"), Purpose::Private(Value::Array(values)));
        self.add(format!("DEL {keys}"), Purpose::Private(Value::Integer(count)));
        self.add(format!("EXISTS {keys}"), Purpose::Private(Value::Integer(0)));
    }

    /// Ends with a request that has a reply, which shows that the pipeline has been carried out.
    pub(super) fn memcached_pipeline(&mut self) {
        for remaining in (0..self.rng.between(1, 12)).rev() {
            let tag = *self.rng.pick(&TAGS);
            match self.rng.below(20) {
                0..3 => self.read("get", &[tag]),
                3 => {
                    let tags = self.some_tags();
                    self.read("get", &tags);
                }
                4..6 => self.increment("incr", tag),
                kind => self.memcached_append(tag, kind < 12 && remaining > 0),
            }
        }
    }

    /// Composes writes that the caller gives ids to.
    pub(super) fn library_pipeline(&mut self) {
        for _ in 0..*self.rng.pick(&[1, 1, 3, 6]) {
            let tag = *self.rng.pick(&TAGS);
            match self.rng.chance(250) {
                true => self.increment("incr", tag),
                false => self.memcached_append(tag, false),
            }
        }
    }

    pub(super) fn scan(&mut self, cursor: &str) {
        if self.rng.chance(100) {
            self.add("KEYS *fixed*".to_owned(), Purpose::List);
        }
        self.add(format!("SCAN {cursor} COUNT 3"), Purpose::Scan);
    }

    pub(super) fn pop(&mut self, databases: &[Db]) {
        let db = *self.rng.pick(databases);
        self.select(db);
        self.add(format!("BLPOP {} 0.2", queue(db).name), Purpose::Pop(queue(db)));
    }

    fn memcached_append(&mut self, tag: &str, is_silent: bool) {
        let id = self.begin(tag, true);
        let block = format!("{id},");
        let line = format!("append {tag}log 0 0 {}", block.len());
        let request = match is_silent {
            true => Request::new(line + " noreply", Purpose::SilentAppend(id)),
            false => Request::new(line, Purpose::Append(vec![id])),
        };
        self.requests.push(Request { block: Some(block), ..request });
    }

    fn read(&mut self, command: &str, tags: &[&str]) {
        let keys = String::from_iter(tags.iter().map(|tag| format!(" {tag}log")));
        let reads = tags.iter().map(|tag| self.begin(tag, false)).collect();
        self.add(format!("{command}{keys}"), Purpose::Read(reads));
    }

    fn increment(&mut self, command: &str, tag: &str) {
        let key = counter(self.db, tag);
        self.ledger.begin_increment(&key);
        self.add(format!("{command} {} 1", key.name), Purpose::Increment(key));
    }

    /// Returns two or more different tags.
    fn some_tags(&mut self) -> Vec<&'static str> {
        let mut tags = TAGS.to_vec();
        tags.rotate_left(self.rng.below(TAGS.len() as u64) as usize);
        tags.truncate(self.rng.between(2, TAGS.len() as u64) as usize);
        tags
    }

    fn begin(&mut self, tag: &str, is_write: bool) -> AccessId {
        self.ledger.begin(log(self.db, tag), is_write, self.connection, self.now)
    }

    fn add(&mut self, line: String, purpose: Purpose) {
        self.requests.push(Request::new(line, purpose));
    }
}
