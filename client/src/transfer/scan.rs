//! Reads the items of a cluster that meta commands cannot read: collections, items in the databases
//! from 1 on, and strings whose keys are empty or too long for a line.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use model::operation::{DATABASES, ItemType};
use tokio::sync::mpsc;

use super::pages::{KEEPS_CHANGING, Seen, read_large, read_small};
use super::record::{MOST_KEYS, Record, select};
use super::staging::is_staging;
use super::written::Written;
use crate::api::cluster::Cluster;
use crate::api::meta::{ENCODED_KEY_BYTES, check_any_key};
use crate::api::transaction::{Op, Output, Reply, Transaction};
use crate::error::Error;

/// The number of items that one `SCAN` examines. So many of the longest keys fit into a reply.
const SCAN_COUNT: &[u8] = b"2000";

/// The wanted size of a reply with items. It arrives within one attempt, also over a slow network.
const REPLY_BYTES: usize = 512 * 1024;

/// The keys that one pass of `SCAN` looks for.
#[derive(Clone, Copy)]
enum Pass {
    All,
    Collections(ItemType),
    /// The strings that no meta command can name.
    LongStrings,
}

struct Scanner<'a> {
    from: &'a Cluster,
    prefix: &'a [u8],
    out: &'a mpsc::Sender<Vec<Record>>,
    /// Hashes of 128 bits of the keys so far in this database. At a new leader, `SCAN` begins anew.
    seen: HashSet<[u64; 2]>,
    hashers: [RandomState; 2],
    /// How many items the next transaction reads. Their sizes are not known before.
    keys_at_once: usize,
    unread: Written,
}

/// Sends the items whose keys begin with `prefix` to `out`, each once, until all are read or the
/// receiver is gone. Returns those that cannot be read, as refused ones.
///
/// # Errors
/// The store cannot be reached, or does not list its keys.
pub(super) async fn read_extended(
    from: &Cluster,
    prefix: &[u8],
    out: &mpsc::Sender<Vec<Record>>,
) -> Result<Written, Error> {
    let (seen, hashers, unread) = Default::default();
    let mut scanner = Scanner { from, prefix, out, seen, hashers, keys_at_once: 1, unread };
    for db in databases_in_use(from).await? {
        scanner.seen.clear();
        let by_type = ItemType::ALL.map(|item_type| match item_type {
            ItemType::String => Pass::LongStrings,
            _ => Pass::Collections(item_type),
        });
        for pass in if db == 0 { &by_type[..] } else { &[Pass::All] } {
            scanner.scan(db, *pass).await?;
        }
        if db == 0 && prefix.is_empty() {
            scanner.fetch(db, vec![Vec::new()]).await?;
        }
    }
    Ok(scanner.unread)
}

/// The databases that have items. All of them for a user who may not count the items of others.
async fn databases_in_use(from: &Cluster) -> Result<Vec<u8>, Error> {
    let sizes = (0..DATABASES).flat_map(|db| [select(db), Op::command(["dbsize"])]);
    match from.transact(&Transaction::new().then(sizes)).await.map_err(Error::from) {
        Ok(done) => {
            let is_empty = |db: &u8| done.results[2 * usize::from(*db) + 1].number() == Some(0);
            Ok((0..DATABASES).filter(|db| !is_empty(db)).collect())
        }
        Err(error) if error.is_refusal() => Ok((0..DATABASES).collect()),
        Err(error) => Err(error),
    }
}

impl Scanner<'_> {
    async fn scan(&mut self, db: u8, pass: Pass) -> Result<(), Error> {
        let (least_bytes, filter): (_, &[&[u8]]) = match pass {
            Pass::All => (0, &[]),
            Pass::Collections(item_type) => (0, &[b"type", item_type.name().as_bytes()]),
            Pass::LongStrings => (ENCODED_KEY_BYTES + 1, &[b"type", b"string"]),
        };
        let (pattern, mut cursor) = (pattern(self.prefix, least_bytes), b"0".to_vec());
        while !self.out.is_closed() {
            let (next, mut keys) = scan_page(self.from, db, &cursor, &pattern, filter).await?;
            if matches!(pass, Pass::LongStrings) {
                keys.retain(|key| check_any_key(key).is_err());
            }
            self.fetch(db, keys).await?;
            if next == b"0" {
                break;
            }
            cursor = next;
        }
        Ok(())
    }

    /// Sends the items with these keys that still exist, unless they were sent before.
    async fn fetch(&mut self, db: u8, mut keys: Vec<Vec<u8>>) -> Result<(), Error> {
        keys.retain(|key| self.seen.insert(self.hashers.each_ref().map(|it| it.hash_one(key))));
        let mut rest = &keys[..];
        while !rest.is_empty() && !self.out.is_closed() {
            let keys = &rest[..rest.len().min(self.keys_at_once)];
            match read_small(self.from, db, keys).await.map_err(Error::from) {
                Ok(all) => self.send(db, keys, all).await?,
                // The reply may be too large for the server, or for the network.
                Err(_) if keys.len() > 1 => {
                    self.keys_at_once = 1;
                    continue;
                }
                Err(error) if error.is_refusal() => self.unread.refuse_key(&keys[0], 0, error),
                Err(error) => return Err(error),
            }
            rest = &rest[keys.len()..];
        }
        Ok(())
    }

    /// Sends the items that were found, and takes their sizes for those of the next ones.
    async fn send(&mut self, db: u8, keys: &[Vec<u8>], all: Vec<Seen>) -> Result<(), Error> {
        let (mut items, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for (key, seen) in keys.iter().zip(all) {
            let is_large = matches!(seen, Seen::Unfinished);
            let read = if is_large { read_large(self.from, db, key).await } else { Ok(seen) };
            match read.map_err(Error::from) {
                Ok(Seen::Missing) => {}
                Ok(Seen::Item(whole, _)) => {
                    bytes += whole.bytes;
                    match is_large || whole.last.part.is_some() {
                        true => whole.send(self.out).await?,
                        false => items.push(Record::Extended(whole.last)),
                    }
                }
                Ok(Seen::Unfinished) => {
                    let why = format!("{KEEPS_CHANGING}, or take a backup");
                    self.unread.refuse_key(key, 0, Error::ClientError(why));
                }
                Err(error) if error.is_refusal() => self.unread.refuse_key(key, 0, error),
                Err(error) => return Err(error),
            }
        }
        self.keys_at_once = keys_at_once(self.keys_at_once, keys.len(), bytes);
        // If the receiver is gone, it reports the reason.
        let _ = self.out.send(items).await;
        Ok(())
    }
}

/// Sends one `SCAN`. Returns the next cursor, which is `0` at the end, and the keys. Collections
/// that are being loaded are left out.
pub(super) async fn scan_page(
    from: &Cluster,
    db: u8,
    cursor: &[u8],
    pattern: &[u8],
    filter: &[&[u8]],
) -> Result<(Vec<u8>, Vec<Vec<u8>>), Error> {
    let words: [&[u8]; 6] = [b"scan", cursor, b"match", pattern, b"count", SCAN_COUNT];
    let scan = Transaction::in_database(db).then([Op::command(words.iter().chain(filter))]);
    let page = from.transact(&scan).await?.results.pop().and_then(page);
    page.ok_or_else(|| Error::ListingBroken { cause: "the reply to SCAN is no page".into() })
}

/// The number of items to read next, after `keys` items had `bytes` and `before` were allowed.
pub(super) fn keys_at_once(before: usize, keys: usize, bytes: usize) -> usize {
    (keys * REPLY_BYTES / bytes.max(1)).clamp(1, MOST_KEYS.min(2 * before))
}

/// The pattern of `SCAN` for keys that begin with `prefix`, and have at least so many bytes.
fn pattern(prefix: &[u8], least_bytes: usize) -> Vec<u8> {
    let mut pattern: Vec<_> = prefix.iter().flat_map(|byte| [b'\\', *byte]).collect();
    pattern.extend(std::iter::repeat_n(b'?', least_bytes.saturating_sub(prefix.len())));
    pattern.push(b'*');
    pattern
}

/// The next cursor, and the keys.
fn page(output: Output) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Output::Reply(Reply::Array(parts)) = output else { return None };
    let [Reply::Bytes(cursor), Reply::Array(keys)] = <[_; 2]>::try_from(parts).ok()? else {
        return None;
    };
    let key = |key| if let Reply::Bytes(key) = key { Some(key) } else { None };
    let mut keys: Vec<_> = keys.into_iter().map(key).collect::<Option<_>>()?;
    keys.retain(|key| !is_staging(key));
    Some((cursor, keys))
}

#[cfg(test)]
mod tests {
    use model::transaction::{REPLY_TOO_LARGE, Reply as Raw};

    use super::*;
    use crate::routing::router::Options;
    use crate::tests::{Act, Fake, commands_of, met, packed};

    #[tokio::test]
    async fn each_item_is_read_once_despite_a_new_leader_and_large_replies() {
        let page = |cursor, keys: &[&str]| {
            met([Raw::Array(vec![
                Raw::bulk(cursor),
                Raw::Array(keys.iter().map(Raw::bulk).collect()),
            ])])
        };
        let mut pages =
            [page("7", &["a*1", "a*2"]), Act::Close, page("0", &["a*2", "a*3", "a*4"])].into_iter();
        let store = Fake::start(move |_, body| match &commands_of(body)[..] {
            [scan] if scan.contains(r" match \\a\\** ") => pages.next().unwrap(),
            // Only database 5 has items.
            sizes @ [_, second, ..] if second == "dbsize" => {
                met((0..sizes.len()).map(|at| Raw::Integer((at == 11).into())))
            }
            [_, _, ..] => packed(&REPLY_TOO_LARGE),
            gets => {
                let item = [Raw::bulk("string"), Raw::bulk("v")].into_iter();
                let item = Raw::Array(item.chain([0, 1, -1].map(Raw::Integer)).collect());
                met(vec![item; gets.len()])
            }
        });
        let store = Cluster::with_servers(vec![store.address], Options::default());
        let (out, mut batches) = mpsc::channel(9);
        assert_eq!(read_extended(&store, b"a*", &out).await, Ok(Written::default()));
        let read: Vec<_> = std::iter::from_fn(|| batches.try_recv().ok()).flatten().collect();
        assert_eq!(
            read.iter().map(Record::key).collect::<Vec<_>>(),
            [b"a*1", b"a*2", b"a*3", b"a*4"]
        );
    }
}
