//! Lists the keys of a Redis page by page, and reads their items.
//!
//! For each page it asks for the types, then for the lengths, then for the values and TTLs. So it
//! never requests a string that is too large, and neither side holds many values at once. All
//! commands only read, and none takes long.

use std::collections::{BTreeMap, HashSet};

use common::os::time::unix_ms;
use model::limits::MAX_LONG_KEY_BYTES;
use model::operation::DATABASES;
use tokio::sync::mpsc;

use super::left::{Left, Reason};
use super::link::{Link, Reply, SourceError};
use crate::api::transaction::Content;
use crate::transfer::batch::Batch;
use crate::transfer::record::{Extended, Record};

/// The number of keys that one `SCAN` asks for.
const SCAN_COUNT: &[u8] = b"500";

/// Most bytes of a page of keys, or of the reply to `INFO`.
const MAX_PAGE_BYTES: usize = 64 * 1024 * 1024;

/// A hash with more fields is read in pieces, so that a huge one does not stop the Redis.
const WHOLE_FIELDS: usize = 512;

/// The assumed size of a field with its value.
const FIELD_BYTES: usize = 1024;

/// The fields of `INFO keyspace` that count hashes with expiring fields: Redis's, and Valkey's.
const EXPIRING_FIELDS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Debug)]
pub(super) struct Reader {
    link: Link,
    /// The databases to read, and whether fields of hashes expire in each.
    databases: BTreeMap<u8, bool>,
    pub(super) keys: Option<u64>,
    pub(super) is_cluster_node: bool,
    left: Left,
    /// The current database.
    db: u8,
    /// The size of the largest item that the cluster takes.
    limit: usize,
}

/// A key whose item is to be read.
struct Wanted {
    key: Vec<u8>,
    is_hash: bool,
    /// The bytes of a string, or the fields of a hash.
    length: usize,
}

impl Wanted {
    fn is_in_pieces(&self) -> bool {
        self.is_hash && self.length > WHOLE_FIELDS
    }

    fn item_type(&self) -> &'static [u8] {
        if self.is_hash { b"hash" } else { b"string" }
    }
}

impl Reader {
    /// Finds the databases that have keys, unless `only` names one.
    pub(super) async fn new(mut link: Link, only: Option<u8>) -> Result<Self, SourceError> {
        let info = match link.ask(&[b"INFO"], MAX_PAGE_BYTES).await? {
            Reply::Bytes(info) => Some(String::from_utf8_lossy(&info).into_owned()),
            Reply::Error(_) if only.is_some() => None,
            other => {
                let why = other.unexpected("INFO");
                return Err(SourceError::Refused(format!(
                    "{why}; name a database, as in redis://HOST/0"
                )));
            }
        };
        let lines = || info.iter().flat_map(|info| info.lines());
        // A server that lists no database may be no data server at all. It then refuses SCAN.
        let mut databases = BTreeMap::from([(only.unwrap_or(0), false)]);
        let (mut keys, mut left) = (0_u64, Left::default());
        for (db, counts) in lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
            let count = |name: &str| {
                let found =
                    counts.split(',').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
                found.and_then(|count| count.parse::<u32>().ok()).map_or(0, u64::from)
            };
            match db.parse().ok().filter(|db| *db < DATABASES) {
                db if only.is_some() && db != only => {}
                None => left.in_other_databases += count("keys"),
                Some(db) => {
                    keys += count("keys");
                    databases.insert(db, EXPIRING_FIELDS.iter().any(|name| count(name) > 0));
                }
            }
        }
        let is_cluster_node = lines().any(|line| line == "cluster_enabled:1");
        let keys = info.map(|_| keys);
        Ok(Reader { link, databases, keys, is_cluster_node, left, db: 0, limit: 0 })
    }

    /// Sends the items of at most `limit` bytes to `out`, until all are read or the receiver is gone.
    pub(super) async fn read(
        mut self,
        limit: usize,
        out: mpsc::Sender<Vec<Record>>,
    ) -> Result<Left, SourceError> {
        self.limit = limit;
        for db in self.databases.keys().copied().collect::<Vec<_>>() {
            // A node of a Redis Cluster may refuse SELECT.
            if db != self.db {
                let reply = self.link.ask(&[b"SELECT", db.to_string().as_bytes()], 0).await?;
                if reply != Reply::Bytes(b"OK".to_vec()) {
                    return Err(reply.unexpected("SELECT"));
                }
                self.db = db;
            }
            let mut cursor = b"0".to_vec();
            while !out.is_closed() {
                let reply = self
                    .link
                    .ask(&[b"SCAN", &cursor, b"COUNT", SCAN_COUNT], MAX_PAGE_BYTES)
                    .await?;
                let (next, keys) = page(reply, "SCAN")?;
                self.copy(keys, &out).await?;
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(self.left)
    }

    /// Sends the items of one page, in groups of a limited size.
    async fn copy(
        &mut self,
        keys: Vec<Vec<u8>>,
        out: &mpsc::Sender<Vec<Record>>,
    ) -> Result<(), SourceError> {
        let wanted = self.with_types(keys).await?;
        let (mut group, mut groups) = (Batch::new(), Vec::new());
        for wanted in self.with_lengths(wanted).await? {
            let bytes = wanted.length.saturating_mul(if wanted.is_hash { FIELD_BYTES } else { 1 });
            groups.extend(group.push(wanted, bytes.min(self.limit)));
        }
        groups.push(group.take());
        for group in groups {
            self.copy_group(group, out).await?;
        }
        Ok(())
    }

    /// The keys of strings and hashes.
    async fn with_types(&mut self, keys: Vec<Vec<u8>>) -> Result<Vec<Wanted>, SourceError> {
        keys.iter().for_each(|key| self.link.push(&[b"TYPE", key]));
        self.link.send().await?;
        let mut wanted = Vec::with_capacity(keys.len());
        for key in keys {
            let item_type = match self.link.receive(0).await? {
                Reply::Bytes(item_type) => item_type,
                other => return Err(other.unexpected("TYPE")),
            };
            match &item_type[..] {
                b"none" => {}
                b"string" | b"hash" if key.len() > MAX_LONG_KEY_BYTES => {
                    self.left.note(Reason::LongKey, &item_type, self.db, &key);
                }
                b"string" | b"hash" => {
                    wanted.push(Wanted { key, is_hash: item_type == b"hash", length: 0 });
                }
                _ => self.left.note(Reason::OtherType, &item_type, self.db, &key),
            }
        }
        Ok(wanted)
    }

    /// Adds the lengths, and leaves what is certainly too large.
    async fn with_lengths(&mut self, all: Vec<Wanted>) -> Result<Vec<Wanted>, SourceError> {
        let command = |wanted: &Wanted| if wanted.is_hash { "HLEN" } else { "STRLEN" };
        all.iter().for_each(|wanted| self.link.push(&[command(wanted).as_bytes(), &wanted.key]));
        self.link.send().await?;
        let mut fitting = Vec::with_capacity(all.len());
        for wanted in all {
            match self.link.receive(0).await? {
                Reply::Integer(length) => match usize::try_from(length) {
                    Ok(length) if length <= self.limit => fitting.push(Wanted { length, ..wanted }),
                    _ => self.leave(Reason::TooLarge(self.limit), &wanted),
                },
                other => self.skip(&other, command(&wanted), &wanted)?,
            }
        }
        Ok(fitting)
    }

    async fn copy_group(
        &mut self,
        group: Vec<Wanted>,
        out: &mpsc::Sender<Vec<Record>>,
    ) -> Result<(), SourceError> {
        // While replies are pending, nothing else can be asked. So these come one by one.
        let fields_expire = self.databases[&self.db];
        let is_single = |it: &Wanted| it.is_in_pieces() || it.is_hash && fields_expire;
        let (singles, group): (Vec<_>, Vec<_>) = group.into_iter().partition(is_single);
        let command = |wanted: &Wanted| if wanted.is_hash { "HGETALL" } else { "GET" };
        for wanted in &group {
            self.link.push(&[command(wanted).as_bytes(), &wanted.key]);
            self.link.push(&[b"PTTL", &wanted.key]);
        }
        // Counted from here, an item never lives longer than in the Redis.
        let (asked_ms, mut batch) = (unix_ms(), Batch::new());
        self.link.send().await?;
        for wanted in group {
            let content = match self.link.receive(self.limit).await? {
                Reply::Bytes(value) if !wanted.is_hash => Some(Content::String(value)),
                Reply::Array(parts) if wanted.is_hash => {
                    Some(Content::Hash(pairs(values(parts, "HGETALL")?)))
                }
                other => self.skip(&other, command(&wanted), &wanted).map(|()| None)?,
            };
            let ttl = self.link.receive(0).await?;
            put(self.item(wanted, content, &ttl, asked_ms)?, &mut batch, out).await;
        }
        for wanted in singles {
            let content = self.hash_in_pieces(&wanted, fields_expire).await?.map(Content::Hash);
            let asked_ms = unix_ms();
            let ttl = self.link.ask(&[b"PTTL", &wanted.key], 0).await?;
            put(self.item(wanted, content, &ttl, asked_ms)?, &mut batch, out).await;
        }
        // If the receiver is gone, it has failed, and reports the reason.
        let _ = out.send(batch.take()).await;
        Ok(())
    }

    /// Reads a hash by `HSCAN`. `None` if it is left.
    async fn hash_in_pieces(
        &mut self,
        wanted: &Wanted,
        fields_expire: bool,
    ) -> Result<Option<Fields>, SourceError> {
        let (mut fields, mut names, mut bytes) = (Vec::new(), HashSet::new(), 0);
        let (mut cursor, count) = (b"0".to_vec(), WHOLE_FIELDS.to_string());
        loop {
            let words: [&[u8]; 5] = [b"HSCAN", &wanted.key, &cursor, b"COUNT", count.as_bytes()];
            // The cursor has up to 20 digits.
            let reply = self.link.ask(&words, self.limit + 32).await?;
            if !matches!(reply, Reply::Array(_)) {
                return self.skip(&reply, "HSCAN", wanted).map(|()| None);
            }
            let (next, piece) = page(reply, "HSCAN")?;
            let mut piece = pairs(piece);
            piece.retain(|(name, _)| names.insert(name.clone()));
            bytes += piece.iter().map(|(name, value)| name.len() + value.len() + 2).sum::<usize>();
            let reason = match bytes > self.limit {
                true => Some(Reason::TooLarge(self.limit)),
                false if fields_expire && self.any_expires(wanted, &piece).await? => {
                    Some(Reason::FieldsExpire)
                }
                false => None,
            };
            if let Some(reason) = reason {
                self.leave(reason, wanted);
                return Ok(None);
            }
            fields.extend(piece);
            if next == b"0" {
                return Ok(Some(fields));
            }
            cursor = next;
        }
    }

    /// Whether one of these fields has an expiry time. In a copy, it would stay for ever.
    async fn any_expires(&mut self, wanted: &Wanted, fields: &Fields) -> Result<bool, SourceError> {
        if fields.is_empty() {
            return Ok(false);
        }
        let count = fields.len().to_string();
        let mut words: Vec<&[u8]> = vec![b"HPTTL", &wanted.key, b"FIELDS", count.as_bytes()];
        words.extend(fields.iter().map(|(name, _)| &name[..]));
        match self.link.ask(&words, MAX_PAGE_BYTES).await? {
            Reply::Array(times) => Ok(times.iter().any(|time| matches!(time, Reply::Integer(0..)))),
            other => Err(other.unexpected("HPTTL")),
        }
    }

    /// The item, unless it is left or gone. `ttl` is the reply to `PTTL`.
    fn item(
        &self,
        Wanted { key, .. }: Wanted,
        content: Option<Content>,
        ttl: &Reply,
        asked_ms: u64,
    ) -> Result<Option<Extended>, SourceError> {
        let expires_ms = match ttl {
            Reply::Integer(-1) => None,
            Reply::Integer(..0) => return Ok(None),
            Reply::Integer(ms) => Some(asked_ms.saturating_add(ms.unsigned_abs())),
            other => return Err(other.unexpected("PTTL")),
        };
        let content =
            content.filter(|it| !matches!(it, Content::Hash(fields) if fields.is_empty()));
        let item = |content| Extended { db: self.db, key, content, flags: 0, expires_ms, line: 0 };
        Ok(content.map(item))
    }

    /// Handles a reply that has no value. An item may be gone, or have changed since it was listed.
    fn skip(&mut self, reply: &Reply, command: &str, wanted: &Wanted) -> Result<(), SourceError> {
        match reply {
            Reply::Nil => {}
            Reply::TooLarge => self.leave(Reason::TooLarge(self.limit), wanted),
            Reply::Error(text) if text.starts_with("WRONGTYPE") => {
                self.leave(Reason::Changed, wanted);
            }
            other => return Err(other.unexpected(command)),
        }
        Ok(())
    }

    fn leave(&mut self, reason: Reason, wanted: &Wanted) {
        self.left.note(reason, wanted.item_type(), self.db, &wanted.key);
    }
}

/// Adds an item to the batch, and sends that when it is full.
async fn put(item: Option<Extended>, batch: &mut Batch<Record>, out: &mpsc::Sender<Vec<Record>>) {
    let Some(item) = item else { return };
    let bytes = item.key.len() + item.bytes();
    if let Some(full) = batch.push(Record::Extended(item), bytes) {
        let _ = out.send(full).await;
    }
}

/// The next cursor and the values in a reply to `SCAN` or `HSCAN`.
fn page(reply: Reply, command: &str) -> Result<(Vec<u8>, Vec<Vec<u8>>), SourceError> {
    let Reply::Array(parts) = reply else { return Err(reply.unexpected(command)) };
    match <[_; 2]>::try_from(parts) {
        Ok([Reply::Bytes(cursor), Reply::Array(parts)]) => Ok((cursor, values(parts, command)?)),
        _ => Err(Reply::Nil.unexpected(command)),
    }
}

fn values(parts: Vec<Reply>, command: &str) -> Result<Vec<Vec<u8>>, SourceError> {
    let value = |part| match part {
        Reply::Bytes(value) => Ok(value),
        other => Err(other.unexpected(command)),
    };
    parts.into_iter().map(value).collect()
}

fn pairs(values: Vec<Vec<u8>>) -> Fields {
    let mut values = values.into_iter();
    std::iter::from_fn(|| Some((values.next()?, values.next()?))).collect()
}
