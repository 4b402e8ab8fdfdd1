//! Lists the keys of any store, returning each key once.
//!
//! A cluster is listed page by page with `ml`. Each page is a separate request that any server can
//! handle, so a failover only causes a pause. memcached lacks that command, and sends all its keys
//! at once instead; see `receive_metadump`.

use std::collections::HashSet;
use std::time::Duration;

use client_core::api::cluster::Cluster;
use client_core::api::keys::{SHORT_PAGE_KEYS, is_unknown};
use client_core::api::meta::ENCODED_KEY_BYTES;
use client_core::api::transaction::{Op, Output, Reply, Transaction, TransactionError};
use client_core::connection::protocol::{Listed, parse_number};
use client_core::connection::{Connection, NoReply};
use client_core::error::Error;
use model::commands::GET_LAYOUT;
use model::item::ItemType;
use protocol::memcached::parse_refusal_line;
use tokio::time::{Instant, sleep};

use super::digest::fingerprint;
use super::parts::is_staging;
use super::record::select;
use super::shards::parse_layout;
use super::spool::{Spool, SpoolReader, spool_failed};

/// The maximum number of attempts at a listing of all keys at once. An interrupted listing starts
/// over.
const ATTEMPTS: usize = 5;

/// An asynchronous iterator over the keys that begin with a prefix.
pub(super) struct Listing<'a> {
    cluster: &'a Cluster,
    prefix: &'a [u8],
    /// The keys that have been received but not yet returned.
    received: Received,
}

enum Received {
    Nothing,
    Page { items: std::vec::IntoIter<Listed>, next: Option<Vec<u8>> },
    All(SpoolReader),
}

impl<'a> Listing<'a> {
    /// Lists the keys that begin with `prefix`, which may be any bytes.
    pub(super) fn new(cluster: &'a Cluster, prefix: &'a [u8]) -> Self {
        Listing { cluster, prefix, received: Received::Nothing }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Listed>, Error> {
        loop {
            let cursor = match &mut self.received {
                Received::Nothing => None,
                Received::Page { items, next } => {
                    if let Some(item) = items.find(|item| item.key.starts_with(self.prefix)) {
                        return Ok(Some(item));
                    }
                    let Some(next) = next.take() else { return Ok(None) };
                    Some(next)
                }
                Received::All(spooled) => return spooled.next().map_err(spool_failed),
            };
            self.received = self.receive(cursor.as_deref()).await?;
        }
    }

    /// Requests the next page, or all keys at once if the server is a memcached.
    async fn receive(&mut self, cursor: Option<&[u8]>) -> Result<Received, Error> {
        // A request cannot carry a longer prefix, so `next` filters by the full prefix.
        let asked = &self.prefix[..self.prefix.len().min(ENCODED_KEY_BYTES)];
        let mut attempts = 0;
        loop {
            // If the previous attempt was interrupted, this request also moves the client to a
            // server that responds.
            match self.cluster.prompt_page(SHORT_PAGE_KEYS, asked, "s x", cursor).await {
                Ok(page) => {
                    return Ok(Received::Page { items: page.items.into_iter(), next: page.next });
                }
                Err(error) if cursor.is_none() && is_unknown(&error) => attempts += 1,
                Err(error) => return Err(error),
            }

            // The server does not support pages, so fall back to memcached's listing.
            let is_wanted = |key: &[u8]| key.starts_with(self.prefix);
            match receive_metadump(self.cluster, is_wanted).await? {
                Ok(all) => return Ok(Received::All(all)),
                Err(cause) if attempts == ATTEMPTS => return Err(Error::ListingBroken { cause }),
                Err(_) => {}
            }
        }
    }
}

// Listing a cluster's keys with `SCAN`. Items that are still being loaded are omitted.

/// The number of items that one `SCAN` examines. This many keys of the maximum length fit in one
/// reply.
const SCAN_COUNT: &[u8] = b"2000";

/// A scan over the keys of one database. The scan starts over if the leader changes.
pub(super) struct KeyScan<'a> {
    store: &'a Cluster,
    db: u8,
    pub(super) pattern: Vec<u8>,
    pub(super) item_type: Option<ItemType>,
    /// The next cursor, or `None` once the scan is complete.
    cursor: Option<Vec<u8>>,
}

impl<'a> KeyScan<'a> {
    pub(super) fn new(store: &'a Cluster, db: u8) -> Self {
        KeyScan { store, db, pattern: b"*".into(), item_type: None, cursor: Some(b"0".into()) }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut words = vec![b"scan", &cursor[..], b"match", &self.pattern, b"count", SCAN_COUNT];
        words.extend(self.item_type.iter().flat_map(|it| [b"type", it.name().as_bytes()]));
        let (next, mut keys) =
            parse_scan_reply(self.store.command_in_database(self.db, words).await?).ok_or_else(
                || Error::ListingBroken { cause: "the reply to SCAN is not a page of keys".into() },
            )?;
        self.cursor = Some(next).filter(|next| next != b"0");
        keys.retain(|key| !is_staging(key));
        Ok(Some(keys))
    }
}

/// Splits a reply to `SCAN` into the next cursor and the keys.
fn parse_scan_reply(reply: Reply) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bytes(cursor), Reply::Array(keys)] = <[_; 2]>::try_from(parts).ok()? else {
        return None;
    };
    let key = |key| if let Reply::Bytes(key) = key { Some(key) } else { None };
    Some((cursor, keys.into_iter().map(key).collect::<Option<_>>()?))
}

/// The set of keys or names seen so far, stored as 16-byte fingerprints.
#[derive(Default, Debug)]
pub(super) struct FingerprintSet(HashSet<u128>);

impl FingerprintSet {
    /// Adds `name` and returns whether it was new.
    pub(super) fn insert(&mut self, name: &[u8]) -> bool {
        self.0.insert(fingerprint(name))
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.0.contains(&fingerprint(name))
    }
}

/// Returns the databases that contain items, or whose items the user is not permitted to count.
pub(super) async fn databases_in_use(from: &Cluster) -> Result<Vec<u8>, Error> {
    // `INFO` lists the databases, but counts only the user's own items, and may leave out other
    // shards. Reading the layout fails for a restricted user, and reveals shards.
    let sizes = [Op::command([GET_LAYOUT]), Op::command(["info", "keyspace"])];
    match from.transact(&Transaction::new().then(sizes)).await.map_err(Error::from) {
        Ok(done) => {
            let [Output::Reply(layout), Output::Reply(Reply::Bytes(info))] = &done.results[..]
            else {
                return Err(TransactionError::misfit().into());
            };
            if !from.is_pinned() && parse_layout(layout)?.is_some() {
                return count_each_database(from).await;
            }
            let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
            Ok(String::from_utf8_lossy(info).lines().filter_map(number).collect())
        }
        Err(error) if error.is_refusal() => count_each_database(from).await,
        Err(error) => Err(error),
    }
}

/// Implements [`databases_in_use`] with one `DBSIZE` for each database, which reaches its shards.
async fn count_each_database(from: &Cluster) -> Result<Vec<u8>, Error> {
    let databases = 0..=last_database(from).await?;
    let count = |db| Transaction::in_database(db).then([Op::command(["dbsize"])]);
    let counts = from.transact_each(&Vec::from_iter(databases.clone().map(count))).await?;
    let mut in_use = Vec::new();
    for (db, count) in databases.zip(counts) {
        match count {
            Ok(done) if done.results[0].number() == Some(0) => {}
            Err(error) if error.is_moved() && from.is_pinned() => {}
            Err(TransactionError::Store(error)) if !error.is_refusal() => return Err(error),
            Ok(_) | Err(_) => in_use.push(db),
        }
    }
    Ok(in_use)
}

/// Returns the highest database that can be selected, which depends on the cluster's release and
/// settings.
pub(super) async fn last_database(cluster: &Cluster) -> Result<u8, TransactionError> {
    // Binary search with `SELECT`, trying the highest number first.
    let mut possible = 0..=u8::MAX;
    let mut db = u8::MAX;
    while possible.len() > 1 {
        possible = match cluster.transact(&Transaction::new().then([select(db)])).await {
            Ok(_) => db..=*possible.end(),
            Err(TransactionError::Failed(_)) => *possible.start()..=db - 1,
            Err(error) => return Err(error),
        };
        db = possible.start().midpoint(*possible.end()).saturating_add(1);
    }
    Ok(*possible.end())
}

// Receiving all keys of a store at once, using memcached's command:
//
// ```text
// > lru_crawler metadump hash
// < key=user%3A1 exp=1767225600 la=1767139200 cas=17 fetch=yes cls=1 size=72
// < END
// ```
//
// `exp` is -1 if the item never expires. `metadump all` is not used, because it misses items that
// memcached is moving between its lists (14 of 200,000 freshly stored items in one test).
//
// **The source must never wait for this reader.** memcached 1.6.18 holds the lock on some items
// while its listing is not being read. That would stall its clients, and also this program as soon
// as it requested one of those items. The entire listing is therefore written to a `Spool` before
// anything else is done.

/// The timeout for one line of the listing. It is long because memcached scans all of its memory.
const LINE_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before retrying while another client is listing keys or memcached's own crawler is
/// running.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to keep retrying while the server replies `BUSY`.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);

fn parse_metadump_line(line: &[u8]) -> Option<Listed> {
    let mut listed = Listed::default();
    for word in line.split(|byte| *byte == b' ') {
        let at = memchr::memchr(b'=', word)?;
        let name = &word[..at];
        let value = &word[at + 1..];
        match name {
            b"key" => listed.key = base::input::percent_decoded(value)?,
            // `-1`, which means no expiry, does not parse and becomes `None`.
            b"exp" => listed.expires = parse_number(value),
            b"size" => listed.bytes = usize::try_from(parse_number(value)?).ok()?,
            _ => {}
        }
    }
    (!listed.key.is_empty()).then_some(listed)
}

/// Receives the keys for which `is_wanted` returns true. The inner error explains why the listing
/// was interrupted, in which case another attempt may succeed.
async fn receive_metadump(
    cluster: &Cluster,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Result<SpoolReader, String>, Error> {
    let mut connection = cluster.open().await?;
    let mut next = request_metadump(&mut connection).await;
    let mut spool = Spool::new();
    let mut is_first = true;
    loop {
        let line = match next {
            Ok(line) if line == b"END" => return spool.read().map(Ok).map_err(spool_failed),
            Ok(line) => line,
            Err(failure) => return Ok(Err(failure.cause)),
        };
        let escaped_line = line.escape_ascii();
        match parse_metadump_line(&line) {
            Some(listed) if is_wanted(&listed.key) => spool.push(&listed).map_err(spool_failed)?,
            Some(_) => {}
            // A temporary refusal, for example from a cluster that has no leader.
            None if parse_refusal_line(&line).is_some() => {
                return Ok(Err(escaped_line.to_string()));
            }
            None if is_first => {
                return Err(Error::ServerError(format!(
                    "{escaped_line} (it does not list its keys; memcached supports listing from \
                         version 1.6.9, unless it was started with `-X`)"
                )));
            }
            None => {
                return Err(Error::ServerError(format!(
                    "unexpected line in the list of keys: {escaped_line}"
                )));
            }
        }
        is_first = false;
        next = connection.line(Instant::now() + LINE_TIMEOUT).await;
    }
}

/// Requests the listing and returns its first line.
async fn request_metadump(connection: &mut Connection) -> Result<Vec<u8>, NoReply> {
    let until = Instant::now() + BUSY_TIMEOUT;
    loop {
        connection.send(b"lru_crawler metadump hash\r\n", Instant::now() + LINE_TIMEOUT).await?;
        let first = connection.line(Instant::now() + LINE_TIMEOUT).await?;
        if !first.starts_with(b"BUSY") || Instant::now() >= until {
            return Ok(first);
        }
        sleep(BUSY_RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_reads_metadump_lines() {
        let line = b"key=a%20b%0a exp=1767225600 la=1767139200 cas=17 fetch=yes cls=1 size=72";
        let listed = Listed { key: b"a b\n".to_vec(), expires: Some(1_767_225_600), bytes: 72 };
        assert_eq!(parse_metadump_line(line), Some(listed));
        let forever =
            parse_metadump_line(b"key=a exp=-1 la=1 cas=0 fetch=no cls=1 size=1").unwrap();
        assert_eq!(forever.expires, None);
        for garbage in
            [&b""[..], b"END x", b"key=", b"key=%", b"key=%g0", b"key=a size=x", b"\xff="]
        {
            assert_eq!(parse_metadump_line(garbage), None, "{}", garbage.escape_ascii());
        }
    }
}
