//! Lists the keys of a Redis page by page, and reads their items.
//!
//! For each page it asks for the types, then for the lengths, then for the values and TTLs. So it
//! never requests a string that is too large, and neither side holds many values at once. All
//! commands only read, and none takes long.

use std::collections::BTreeMap;

use common::os::time::unix_ms;
use model::limits::MAX_LONG_KEY_BYTES;
use model::operation::{DATABASES, ItemType};
use tokio::sync::mpsc;

use super::info::{Info, count_in};
use super::left::{Left, Reason};
use super::link::{Link, Reply, SourceError};
use super::pages::{PAGE_ELEMENTS, Pages, Stop};
use super::replies::{MAX_PAGE_BYTES, elements, fit, page, values};
use crate::transfer::batch::Batch;
use crate::transfer::record::{Contents, Extended, Record};
use crate::transfer::whole::{Gathered, Whole};

/// The number of keys that one `SCAN` asks for.
const SCAN_COUNT: &[u8] = b"500";

/// The assumed size of an element.
const ELEMENT_BYTES: usize = 1024;

/// The fields of `INFO keyspace` that count hashes with expiring fields: Redis's, and Valkey's.
const EXPIRING_FIELDS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) link: Link,
    /// What it has told at first.
    pub(super) info: Info,
    only: Option<u8>,
    /// The databases to read, and whether fields of hashes expire in each.
    databases: BTreeMap<u8, bool>,
    pub(super) keys: Option<u64>,
    pub(super) lifetimes: Lifetimes,
    left: Left,
    /// The current database.
    db: u8,
    /// The size of the largest string or element that the cluster takes.
    limit: usize,
}

/// Counts the keys that were read, by the binary digits of their TTLs.
#[derive(Clone, Default, Debug)]
pub(super) struct Lifetimes {
    /// Those without a TTL.
    pub(super) lasting: u64,
    expiring: BTreeMap<Option<u32>, u64>,
}

impl Lifetimes {
    fn note(&mut self, ttl_ms: Option<u64>) {
        match ttl_ms {
            Some(ms) => *self.expiring.entry(ms.checked_ilog2()).or_default() += 1,
            None => self.lasting += 1,
        }
    }

    /// How many of them cannot have expired within this time.
    pub(super) fn outliving(&self, ms: u128) -> u64 {
        let longer = self.expiring.iter().filter(|(digits, _)| **digits > ms.checked_ilog2());
        self.lasting + longer.map(|(_, count)| count).sum::<u64>()
    }
}

/// A key whose item is to be read.
struct Wanted {
    key: Vec<u8>,
    item_type: ItemType,
    /// The bytes of a string, or the elements of a collection.
    length: usize,
}

impl Wanted {
    fn length_command(&self) -> &'static str {
        match self.item_type {
            ItemType::String => "STRLEN",
            ItemType::Hash => "HLEN",
            ItemType::List => "LLEN",
            ItemType::Set => "SCARD",
            ItemType::SortedSet => "ZCARD",
            ItemType::Stream => "XLEN",
        }
    }

    /// The command that reads all of it, and the words after the key. `None` if it needs pages.
    fn command(&self, fields_expire: bool) -> Option<(&'static str, &'static [&'static [u8]])> {
        match self.item_type {
            ItemType::String => Some(("GET", &[])),
            _ if self.length > PAGE_ELEMENTS => None,
            ItemType::Hash if !fields_expire => Some(("HGETALL", &[])),
            ItemType::List => Some(("LRANGE", &[b"0", b"-1"])),
            ItemType::Set => Some(("SMEMBERS", &[])),
            ItemType::SortedSet => Some(("ZRANGE", &[b"0", b"-1", b"WITHSCORES"])),
            ItemType::Hash | ItemType::Stream => None,
        }
    }
}

impl Reader {
    /// Finds the databases that have keys, unless `only` names one.
    pub(super) async fn new(mut link: Link, only: Option<u8>) -> Result<Self, SourceError> {
        let (info, has_counts) = match Info::ask(&mut link, &[]).await {
            Err(SourceError::Refused(why)) if only.is_none() => {
                let advice = "name a database, as in redis://HOST/0";
                return Err(SourceError::Refused(format!("{why}; {advice}")));
            }
            Err(SourceError::Refused(_)) => (Info::of_greeting(&mut link).await?, false),
            info => (info?, true),
        };
        info.check_current()?;
        let may_expire = info.is_at_least("redis", [7, 4]) || info.is_at_least("valkey", [9, 0]);
        // A server that lists no database may be no data server at all. It then refuses SCAN.
        let mut databases = BTreeMap::from([(only.unwrap_or(0), may_expire && !has_counts)]);
        let (mut keys, mut left) = (0_u64, Left::default());
        left.libraries = info.number("number_of_libraries").unwrap_or(0);
        for (db, counts) in info.with_prefix("db") {
            let count = |name| count_in(counts, name).min(u32::MAX.into());
            match db.parse().ok().filter(|db| *db < DATABASES) {
                db if only.is_some() && db != only => {}
                None => left.in_other_databases += count("keys"),
                Some(db) => {
                    keys += count("keys");
                    let is_counted = EXPIRING_FIELDS.iter().any(|name| counts.contains(name));
                    let expire = EXPIRING_FIELDS.iter().any(|name| count(name) > 0);
                    databases.insert(db, expire || may_expire && !is_counted);
                }
            }
        }
        let keys = has_counts.then_some(keys);
        Ok(Reader {
            link,
            info,
            only,
            databases,
            keys,
            lifetimes: Lifetimes::default(),
            left,
            db: 0,
            limit: 0,
        })
    }

    /// A reader of the Redis as it is now.
    pub(super) async fn renewed(self) -> Result<Self, SourceError> {
        Ok(Reader { db: self.db, ..Reader::new(self.link, self.only).await? })
    }

    pub(super) fn has_expiring_fields(&self) -> bool {
        self.databases.values().any(|expire| *expire)
    }

    /// How many keys cannot expire by the Redis's own count, at least.
    pub(super) fn counted_lasting(&self) -> u64 {
        let in_database = |db| {
            let count = |name| self.info.count(&format!("db{db}"), name);
            let expiring = EXPIRING_FIELDS.into_iter().chain(["expires"]).map(count);
            expiring.fold(count("keys"), u64::saturating_sub)
        };
        self.databases.keys().map(in_database).fold(0, u64::saturating_add)
    }

    /// Sends the items to `out`, until all are read or the receiver is gone. `limit` is the item
    /// size.
    pub(super) async fn read(
        &mut self,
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
        Ok(std::mem::take(&mut self.left))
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
            let each = if wanted.item_type == ItemType::String { 1 } else { ELEMENT_BYTES };
            let bytes = wanted.length.saturating_mul(each);
            groups.extend(group.push(wanted, bytes.min(self.limit)));
        }
        groups.push(group.take());
        for group in groups {
            self.copy_group(group, out).await?;
        }
        Ok(())
    }

    /// The keys of the types that the store has.
    async fn with_types(&mut self, keys: Vec<Vec<u8>>) -> Result<Vec<Wanted>, SourceError> {
        keys.iter().for_each(|key| self.link.push(&[b"TYPE", key]));
        self.link.send().await?;
        let mut wanted = Vec::with_capacity(keys.len());
        for key in keys {
            let item_type = match self.link.receive(0).await? {
                Reply::Bytes(item_type) => item_type,
                other => return Err(other.unexpected("TYPE")),
            };
            match ItemType::ALL.into_iter().find(|known| known.name().as_bytes() == item_type) {
                None if item_type == b"none" => {}
                None => self.left.note(Reason::OtherType, &item_type, self.db, &key),
                Some(_) if key.len() > MAX_LONG_KEY_BYTES => {
                    self.left.note(Reason::LongKey, &item_type, self.db, &key);
                }
                Some(item_type) => wanted.push(Wanted { key, item_type, length: 0 }),
            }
        }
        Ok(wanted)
    }

    /// Adds the lengths, and leaves the strings that are too large.
    async fn with_lengths(&mut self, all: Vec<Wanted>) -> Result<Vec<Wanted>, SourceError> {
        all.iter().for_each(|it| self.link.push(&[it.length_command().as_bytes(), &it.key]));
        self.link.send().await?;
        let mut fitting = Vec::with_capacity(all.len());
        for wanted in all {
            match self.link.receive(0).await? {
                Reply::Integer(length) => match usize::try_from(length) {
                    Ok(length) if length <= self.limit || wanted.item_type != ItemType::String => {
                        fitting.push(Wanted { length, ..wanted });
                    }
                    _ => self.leave(Reason::TooLarge(self.limit), &wanted),
                },
                other => self.skip(&other, wanted.length_command(), &wanted)?,
            }
        }
        Ok(fitting)
    }

    async fn copy_group(
        &mut self,
        group: Vec<Wanted>,
        out: &mpsc::Sender<Vec<Record>>,
    ) -> Result<(), SourceError> {
        let (mut asked, mut paged) = (Vec::new(), Vec::new());
        for wanted in group {
            let Some((name, rest)) = wanted.command(self.databases[&self.db]) else {
                paged.push(wanted);
                continue;
            };
            self.link.push(&[&[name.as_bytes(), &wanted.key], rest].concat());
            self.link.push(&[b"PTTL", &wanted.key]);
            asked.push((wanted, name));
        }
        // Counted from here, an item never lives longer than in the Redis.
        let (asked_ms, mut batch) = (unix_ms(), Batch::new());
        self.link.send().await?;
        for (wanted, name) in asked {
            let is_string = wanted.item_type == ItemType::String;
            let most_bytes = if is_string { self.limit } else { MAX_PAGE_BYTES };
            let reply = self.link.receive(most_bytes).await?;
            let ttl = self.link.receive(0).await?;
            let Some(head) = self.head(&wanted, &ttl, asked_ms)? else { continue };
            match reply {
                Reply::Bytes(value) if is_string => {
                    let item = Extended { contents: Contents::String(value), ..head };
                    put(Whole::of(item), &mut batch, out).await?;
                }
                Reply::Array(parts) if !is_string => {
                    let all = elements(wanted.item_type, values(parts, name)?);
                    if !fit(&all, self.limit) {
                        self.leave(Reason::TooLarge(self.limit), &wanted);
                    } else if !all.is_empty() {
                        let mut gathered = Gathered::new(wanted.item_type);
                        gathered.extend(all)?;
                        put(gathered.finish(head)?, &mut batch, out).await?;
                    }
                }
                Reply::TooLarge if !is_string => paged.push(wanted),
                other => self.skip(&other, name, &wanted)?,
            }
        }
        // While replies are pending, nothing else can be asked. So these come one by one.
        for wanted in paged {
            if let Some(whole) = self.read_pages(&wanted).await? {
                put(whole, &mut batch, out).await?;
            }
        }
        // If the receiver is gone, it has failed, and reports the reason.
        let _ = out.send(batch.take()).await;
        Ok(())
    }

    /// A collection of any size, unless it is left or gone.
    async fn read_pages(&mut self, wanted: &Wanted) -> Result<Option<Whole>, SourceError> {
        let Wanted { ref key, item_type, .. } = *wanted;
        let (fields_expire, limit) = (self.databases[&self.db], self.limit);
        let pages = Pages { link: &mut self.link, key, item_type, fields_expire, limit };
        match pages.read().await {
            Ok(gathered) if !gathered.is_empty() => {
                let asked_ms = unix_ms();
                let ttl = self.link.ask(&[b"PTTL", key], 0).await?;
                let head = self.head(wanted, &ttl, asked_ms)?;
                return Ok(head.map(|head| gathered.finish(head)).transpose()?);
            }
            Ok(_) | Err(Stop::Gone) => {}
            Err(Stop::Left(reason)) => self.leave(reason, wanted),
            Err(Stop::PageTooLarge) => self.leave(Reason::TooLarge(limit), wanted),
            Err(Stop::Failed(error)) => return Err(error),
        }
        Ok(None)
    }

    /// The item without its contents, unless it is gone. `ttl` is the reply to `PTTL`.
    fn head(
        &mut self,
        wanted: &Wanted,
        ttl: &Reply,
        asked_ms: u64,
    ) -> Result<Option<Extended>, SourceError> {
        let expires_ms = match ttl {
            Reply::Integer(-1) => None,
            Reply::Integer(..0) => return Ok(None),
            Reply::Integer(ms) => Some(asked_ms.saturating_add(ms.unsigned_abs())),
            other => return Err(other.unexpected("PTTL")),
        };
        self.lifetimes.note(expires_ms.map(|at_ms| at_ms - asked_ms));
        Ok(Some(Extended { expires_ms, ..Extended::new(self.db, wanted.key.clone()) }))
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
        self.left.note(reason, wanted.item_type.name().as_bytes(), self.db, &wanted.key);
    }
}

/// Adds an item to the batch, and sends that when it is full. Parts are sent at once.
async fn put(
    item: Whole,
    batch: &mut Batch<Record>,
    out: &mpsc::Sender<Vec<Record>>,
) -> Result<(), SourceError> {
    let bytes = item.last.key.len() + item.bytes;
    if item.last.part.is_some() {
        item.send(out).await?;
    } else if let Some(full) = batch.push(Record::Extended(item.last), bytes) {
        let _ = out.send(full).await;
    }
    Ok(())
}
