//! Lists a Redis server's keys page by page and reads their items.
//!
//! For each page, the reader requests the types, then the lengths, and then the values and TTLs. It
//! therefore never requests a string that is too large, and neither side holds many values at once.
//! All commands are read-only, and none takes long.

use std::collections::BTreeMap;

use base::os::time::unix_ms;
use model::commands::replication::Skipped;
use model::item::ItemType;
use model::limits::MAX_LONG_KEY_BYTES;
use model::rdb::{self, Element, Payload, ValueType};

use super::cluster::SlotFilter;
use super::info::{Info, count_in};
use super::link::{Link, Reply, SourceError};
use super::pages::{MEMBER_EXPIRY_COMMAND, PagedReader, Stop, single_page_command};
use super::replies::{MAX_PAGE_BYTES, parse_scan_reply};
use super::report::{Left, SkipReason};
use super::target::TargetLimits;
use super::unsupported::{find_protected_keys, has_command};
use crate::transfer::assemble::{ItemBuilder, ItemSender, STRING_PART_BYTES};
use crate::transfer::batch::Batch;
use crate::transfer::record::{Contents, ExtendedItem};

/// The number of keys that one `SCAN` asks for.
const SCAN_COUNT: &[u8] = b"500";

/// The assumed size of an element.
const ELEMENT_BYTES: usize = 1024;

/// The fields of `INFO keyspace` that count hashes with expiring fields, in Redis and Valkey
/// respectively.
const EXPIRING_FIELDS: [&str; 2] = ["subexpiry", "keys_with_volatile_items"];

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) link: Link,
    /// The server's `INFO` at the time when the reader was created.
    pub(super) info: Info,
    pub(super) only_db: Option<u8>,
    pub(super) filter: SlotFilter,
    /// The keys that are neither read nor reported.
    pub(super) ignored: Skipped,
    /// Whether a comparison disregards the data that the store cannot represent.
    pub(super) skips_unsupported: bool,
    /// Whether the server supports TTLs on set members. It is asked only if there may be some.
    has_member_ttls: bool,
    /// The number of keys in databases whose numbers no cluster has.
    in_high_databases: u64,
    /// The databases to read, and whether hash fields may expire in each.
    databases: BTreeMap<u8, bool>,
    /// The number of keys in the databases to read, or `None` if the server refuses `INFO`.
    pub(super) keys: Option<u64>,
    pub(super) counts: ReadCounts,
    /// The keys that have been skipped so far.
    skipped: Left,
    /// The currently selected database.
    db: u8,
    limit: TargetLimits,
    skew_ms: u64,
}

/// Counts the keys that were read, by their TTLs.
#[derive(Clone, Default, Debug)]
pub(super) struct ReadCounts {
    /// The number of keys without a TTL.
    pub(super) persistent: u64,
    /// The number of keys that were skipped, whatever their TTLs.
    pub(super) skipped: u64,
    /// A histogram of the TTLs, in power-of-two buckets.
    expiring: BTreeMap<Option<u32>, u64>,
}

impl ReadCounts {
    fn record(&mut self, ttl_ms: Option<u64>) {
        match ttl_ms {
            Some(ms) => *self.expiring.entry(ms.checked_ilog2()).or_default() += 1,
            None => self.persistent += 1,
        }
    }

    /// Returns the number of keys that cannot have expired within `ms` milliseconds.
    pub(super) fn outliving(&self, ms: u128) -> u64 {
        let longer = self.expiring.iter().filter(|(digits, _)| **digits > ms.checked_ilog2());
        self.persistent + longer.map(|(_, count)| count).sum::<u64>()
    }
}

/// A key whose item is to be read.
struct KeyToRead {
    key: Vec<u8>,
    item_type: ItemType,
    /// The number of bytes in a string, or of elements in a collection.
    length: usize,
}

impl Reader {
    /// Creates a reader for the database `only`, or for all databases that have keys.
    pub(super) async fn new(link: Link, only_db: Option<u8>) -> Result<Self, SourceError> {
        let mut reader = Reader {
            link,
            info: Info::default(),
            only_db,
            filter: SlotFilter::default(),
            ignored: Skipped::default(),
            skips_unsupported: false,
            has_member_ttls: false,
            in_high_databases: 0,
            databases: BTreeMap::new(),
            keys: None,
            counts: ReadCounts::default(),
            skipped: Left::default(),
            db: 0,
            limit: TargetLimits { string_bytes: 0, last_db: 0 },
            skew_ms: 0,
        };
        reader.refresh().await.map(|()| reader)
    }

    /// Fetches the server's current state, including the databases that have keys.
    pub(super) async fn refresh(&mut self) -> Result<(), SourceError> {
        let (link, only_db) = (&mut self.link, self.only_db);
        // Without `INFO`, the databases in use are unknown, so the user must name one.
        let (info, has_counts) = match Info::fetch(link, &[]).await {
            Err(SourceError::Refused(why)) if only_db.is_none() => {
                let advice = "name a database, as in redis://HOST/0";
                return Err(SourceError::Refused(format!("{why}; {advice}")));
            }
            Err(SourceError::Refused(_)) => (Info::from_hello(link).await?, false),
            info => (info?, true),
        };
        info.check_current()?;
        let may_expire = info.is_at_least("redis", [7, 4]) || info.is_at_least("valkey", [9, 0]);
        // Always scan at least one database. If `INFO` lists none, the server may be empty, or it
        // may not store data at all, like a Sentinel. In the second case it refuses `SCAN`, so the
        // user gets an error.
        let mut databases = BTreeMap::from([(only_db.unwrap_or(0), may_expire && !has_counts)]);
        let mut keys = 0_u64;
        self.in_high_databases = 0;
        for (db, counts) in info.with_prefix("db") {
            let count = |name| count_in(counts, name).min(u32::MAX.into());
            match db.parse().ok() {
                db if only_db.is_some() && db != only_db => {}
                None => self.in_high_databases += count("keys"),
                Some(db) => {
                    keys += count("keys");
                    // If the server supports expiring fields but does not count them, assume that
                    // there are some.
                    let is_counted = EXPIRING_FIELDS.iter().any(|name| counts.contains(name));
                    let expire = EXPIRING_FIELDS.iter().any(|name| count(name) > 0);
                    databases.insert(db, expire || may_expire && !is_counted);
                }
            }
        }
        self.keys = has_counts.then_some(keys);
        self.skew_ms = info.skew_ms();
        (self.info, self.databases) = (info, databases);
        self.has_member_ttls = self.has_expiring_fields()
            && has_command(&mut self.link, MEMBER_EXPIRY_COMMAND).await?;
        Ok(())
    }

    /// Returns whether the elements of an item of this type may have TTLs.
    fn may_elements_expire(&self, item_type: ItemType) -> bool {
        let has_ttls =
            item_type == ItemType::Hash || item_type == ItemType::Set && self.has_member_ttls;
        has_ttls && self.databases[&self.db]
    }

    pub(super) fn has_expiring_fields(&self) -> bool {
        self.databases.values().any(|expire| *expire)
    }

    /// Returns a lower bound on the number of keys that cannot expire, according to the server's
    /// own counts.
    pub(super) fn min_persistent_keys(&self) -> u64 {
        let in_database = |db| {
            let count = |name| self.info.count(&format!("db{db}"), name);
            let expiring = EXPIRING_FIELDS.into_iter().chain(["expires"]).map(count);
            expiring.fold(count("keys"), u64::saturating_sub)
        };
        self.databases.keys().map(in_database).fold(0, u64::saturating_add)
    }

    /// Sends the items to `out` until all have been read or the receiver is dropped.
    pub(super) async fn read(
        &mut self,
        limit: TargetLimits,
        out: &mut ItemSender,
    ) -> Result<Left, SourceError> {
        self.limit = limit;
        self.skipped.in_other_databases = self.in_high_databases;
        for db in self.databases.keys().copied().collect::<Vec<_>>() {
            // Skip the databases that the cluster does not have. Count at least one key, because a
            // server that refuses `INFO` reports no number.
            if db > limit.last_db {
                let keys = self.info.count(&format!("db{db}"), "keys");
                self.skipped.in_other_databases += keys.clamp(1, u32::MAX.into());
                continue;
            }
            if !self.filter.selects_database(db) {
                continue;
            }
            // Send `SELECT` only when needed, because a Redis Cluster node may refuse it.
            if db != self.db {
                let reply = self.link.request(&[b"SELECT", db.to_string().as_bytes()], 0).await?;
                if reply != Reply::Bytes(b"OK".to_vec()) {
                    return Err(reply.unexpected("SELECT"));
                }
                self.db = db;
            }
            let mut cursor = b"0".to_vec();
            while out.is_open() {
                let reply = self
                    .link
                    .request(&[b"SCAN", &cursor, b"COUNT", SCAN_COUNT], MAX_PAGE_BYTES)
                    .await?;
                let (next, mut keys) = parse_scan_reply(reply, "SCAN")?;
                keys.retain(|key| self.filter.selects(db, key) && !self.ignored.contains(db, key));
                self.copy(keys, out).await?;
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
            if self.info.is_at_least("redis", [8, 12]) {
                find_protected_keys(&mut self.link, db, &mut self.skipped).await?;
            }
        }
        self.counts.skipped += self.skipped.all();
        Ok(std::mem::take(&mut self.skipped))
    }

    /// Reads and sends the items for one page of keys, in groups of limited size.
    async fn copy(&mut self, keys: Vec<Vec<u8>>, out: &mut ItemSender) -> Result<(), SourceError> {
        let mut bitmaps = Vec::new();
        let wanted = self.with_types(keys, &mut bitmaps).await?;
        for key in bitmaps {
            self.copy_bitmap(key, out).await?;
        }
        let mut group = Batch::new();
        let mut groups = Vec::new();
        for wanted in self.with_lengths(wanted).await? {
            let each = if wanted.item_type == ItemType::String { 1 } else { ELEMENT_BYTES };
            let bytes = wanted.length.saturating_mul(each);
            groups.extend(group.push(wanted, bytes.min(MAX_PAGE_BYTES)));
        }
        groups.push(group.take());
        for group in groups {
            self.copy_group(group, out).await?;
        }
        Ok(())
    }

    /// Reads a native bitmap of Redis 8.12, and sends it as a string. `GET` refuses such a key.
    async fn copy_bitmap(&mut self, key: Vec<u8>, out: &mut ItemSender) -> Result<(), SourceError> {
        let limit = self.limit.string_bytes;
        let wanted = KeyToRead { key, item_type: ItemType::String, length: 0 };
        let max_bytes = limit.saturating_add(MAX_PAGE_BYTES);
        let bytes = match self.link.request(&[b"DUMP", &wanted.key], max_bytes).await? {
            Reply::Bytes(bytes) => bytes,
            Reply::Nil => return Ok(()),
            Reply::TooLarge => return self.skip(Stop::PageTooLarge, &wanted),
            other => return Err(other.unexpected("DUMP")),
        };
        let payload = Payload::open(&bytes).ok_or_else(|| Reply::Nil.unexpected("DUMP"))?;
        if payload.value_type().ok() != Some(ValueType::Known(ItemType::String)) {
            return self.skip(Stop::Skipped(SkipReason::Changed), &wanted);
        }
        let mut gathered = ItemBuilder::new(ItemType::String, out.purpose);
        let mut spooled = Ok(());
        let fits = payload.value(limit, &mut |element: Element<'_>| {
            let Element::Member(string) = element else { return Err(rdb::Error::Stopped) };
            let mut parts = string.chunks(STRING_PART_BYTES);
            spooled = parts.try_for_each(|part| gathered.add(Contents::String(part.into())));
            Ok(())
        });
        spooled?;
        if !fits.map_err(|_| Reply::Nil.unexpected("DUMP"))? {
            return self.skip(Stop::PageTooLarge, &wanted);
        }
        let requested_ms = unix_ms();
        self.link.push(&[b"PTTL", &wanted.key]);
        self.link.send().await?;
        self.send(wanted.key, gathered, requested_ms, out).await
    }

    /// Looks up the keys' types and returns the keys whose types the store supports. Native bitmaps
    /// go to `bitmaps` instead.
    async fn with_types(
        &mut self,
        keys: Vec<Vec<u8>>,
        bitmaps: &mut Vec<Vec<u8>>,
    ) -> Result<Vec<KeyToRead>, SourceError> {
        keys.iter().for_each(|key| self.link.push(&[b"TYPE", key]));
        self.link.send().await?;
        let mut wanted = Vec::with_capacity(keys.len());
        for key in keys {
            let item_type = match self.link.receive(0).await? {
                Reply::Bytes(item_type) => item_type,
                other => return Err(other.unexpected("TYPE")),
            };
            match ItemType::named(&item_type) {
                None if item_type == b"none" => {}
                None if item_type == b"bitmap" && key.len() <= MAX_LONG_KEY_BYTES => {
                    bitmaps.push(key);
                }
                None => self.skipped.record_key(SkipReason::OtherType, &item_type, self.db, &key),
                Some(_) if key.len() > MAX_LONG_KEY_BYTES => {
                    self.skipped.record_key(SkipReason::LongKey, &item_type, self.db, &key);
                }
                Some(item_type) => wanted.push(KeyToRead { key, item_type, length: 0 }),
            }
        }
        Ok(wanted)
    }

    /// Looks up the items' lengths and skips strings that are too large.
    async fn with_lengths(&mut self, all: Vec<KeyToRead>) -> Result<Vec<KeyToRead>, SourceError> {
        for it in &all {
            self.link.push(&[it.item_type.info().length_command.as_bytes(), &it.key]);
        }
        self.link.send().await?;
        let mut fitting = Vec::with_capacity(all.len());
        for wanted in all {
            match self.link.receive(0).await? {
                Reply::Integer(length) => match usize::try_from(length) {
                    Ok(length)
                        if length <= self.limit.string_bytes
                            || wanted.item_type != ItemType::String =>
                    {
                        fitting.push(KeyToRead { length, ..wanted });
                    }
                    _ => self.skip(Stop::PageTooLarge, &wanted)?,
                },
                other => {
                    self.skip(Stop::of(other, wanted.item_type.info().length_command), &wanted)?;
                }
            }
        }
        Ok(fitting)
    }

    /// Reads and sends a group of items. Small items are pipelined, and large ones are read in
    /// pages.
    async fn copy_group(
        &mut self,
        group: Vec<KeyToRead>,
        out: &mut ItemSender,
    ) -> Result<(), SourceError> {
        let mut pipelined = Vec::new();
        let mut paged = Vec::new();
        for wanted in group {
            let fields_may_expire = self.may_elements_expire(wanted.item_type);
            let request =
                single_page_command(wanted.item_type, wanted.length).filter(|_| !fields_may_expire);
            let Some((name, rest)) = request else {
                paged.push(wanted);
                continue;
            };
            self.link.push(&[&[name.as_bytes(), &wanted.key], &rest[..]].concat());
            self.link.push(&[b"PTTL", &wanted.key]);
            pipelined.push((wanted, name));
        }
        let requested_ms = unix_ms();
        self.link.send().await?;
        for (wanted, name) in pipelined {
            match self.pages(&wanted, out).receive(name).await {
                Ok(gathered) => {
                    self.send(wanted.key, gathered, requested_ms, out).await?;
                    continue;
                }
                Err(Stop::PageTooLarge) => paged.push(wanted),
                Err(stop) => self.skip(stop, &wanted)?,
            }
            // The item was not sent, so discard the reply to its `PTTL`.
            let _ttl = self.link.receive(0).await?;
        }
        // Paged items are read afterward, one at a time, because no other request can be made while
        // pipelined replies are outstanding.
        for wanted in paged {
            match self.pages(&wanted, out).read().await {
                Ok(gathered) => {
                    let requested_ms = unix_ms();
                    self.link.push(&[b"PTTL", &wanted.key]);
                    self.link.send().await?;
                    self.send(wanted.key, gathered, requested_ms, out).await?;
                }
                Err(stop) => self.skip(stop, &wanted)?,
            }
        }
        out.flush().await;
        Ok(())
    }

    fn pages<'a>(&'a mut self, wanted: &'a KeyToRead, out: &ItemSender) -> PagedReader<'a> {
        PagedReader {
            fields_expire: self.may_elements_expire(wanted.item_type),
            link: &mut self.link,
            key: &wanted.key,
            item_type: wanted.item_type,
            limit: self.limit.max_bytes(wanted.item_type),
            skew_ms: self.skew_ms,
            purpose: out.purpose,
        }
    }

    /// Receives the outstanding reply to `PTTL` and sends the item, unless it is gone. The TTL is
    /// counted from `requested_ms`, so the copy never outlives the original.
    async fn send(
        &mut self,
        key: Vec<u8>,
        gathered: ItemBuilder,
        requested_ms: u64,
        out: &mut ItemSender,
    ) -> Result<(), SourceError> {
        let ttl_ms = match self.link.receive(0).await? {
            Reply::Integer(ms @ -1..) => u64::try_from(ms).ok(),
            Reply::Integer(_) => return Ok(()),
            other => return Err(other.unexpected("PTTL")),
        };
        let expires_ms = ttl_ms.map(|ms| requested_ms.saturating_add(ms));
        if let Some(whole) =
            gathered.finish(ExtendedItem { expires_ms, ..ExtendedItem::new(self.db, key) })?
        {
            // A hash also disappears when its last field expires.
            let fields_ms = whole
                .digest
                .end_ms()
                .map(|at_ms| at_ms.saturating_sub(requested_ms + self.skew_ms));
            self.counts.record(ttl_ms.into_iter().chain(fields_ms).min());
            out.put(whole).await;
        }
        Ok(())
    }

    /// Records an item as skipped, unless it no longer exists. Fails if `stop` is an error.
    fn skip(&mut self, stop: Stop, wanted: &KeyToRead) -> Result<(), SourceError> {
        let reason = match stop {
            Stop::Gone => return Ok(()),
            Stop::Skipped(reason) => reason,
            Stop::PageTooLarge => SkipReason::TooLarge(self.limit.max_bytes(wanted.item_type)),
            Stop::Failed(error) => return Err(error),
        };
        self.skipped.record_key(reason, wanted.item_type.name().as_bytes(), self.db, &wanted.key);
        Ok(())
    }
}
