//! Reads the items of a cluster that meta commands cannot read: collections, items outside database
//! 0, very large strings, and items whose keys are empty or too long for a request line.

use std::collections::BTreeMap;

use client_core::api::cluster::Cluster;
use client_core::api::meta::{ENCODED_KEY_BYTES, check_any_key};
use client_core::error::Error;
use model::item::ItemType;
use tokio::sync::mpsc;

use super::assemble::{ItemSender, Purpose, send_parts};
use super::listing::{FingerprintSet, KeyScan, databases_in_use};
use super::pages::{FoundItem, ItemReader, KEEPS_CHANGING};
use super::record::{MAX_TRANSACTION_KEYS, Record};
use super::written::Written;

/// The target size of a reply that carries items. It is small enough to arrive within one attempt,
/// even over a slow network.
const REPLY_BYTES: usize = 512 * 1024;

/// Reads one database.
struct Scanner<'a> {
    items: ItemReader<'a>,
    out: &'a mut ItemSender,
    known: FingerprintSet,
    /// The number of items to read in the next transaction. It adapts, because the items' sizes are
    /// not known in advance.
    batch_size: usize,
    unread: &'a mut Written,
}

/// Sends each item whose key begins with `prefix` to `records` once, until all have been read or
/// the receiver is dropped. `large` lists the keys of the plain items that were too large for meta
/// commands. Items that cannot be read are reported as refused in the result.
///
/// # Errors
/// Fails if the store cannot be reached or does not support listing its keys.
pub(super) async fn read_extended(
    store: &Cluster,
    prefix: &[u8],
    large: Vec<Vec<u8>>,
    records: mpsc::Sender<Vec<Record>>,
) -> Result<Written, Error> {
    read(store, prefix, Some(large), records).await
}

/// Like [`read_extended`], but also reads the plain items, because meta commands cannot be
/// pinned to `shard`.
pub(super) async fn read_shard(
    shard: &Cluster,
    prefix: &[u8],
    records: mpsc::Sender<Vec<Record>>,
) -> Result<Written, Error> {
    read(shard, prefix, None, records).await
}

/// Returns the keys in `db` that begin with `prefix`, with their types and in byte order. `shard` is
/// a pinned client.
pub(crate) async fn keys_of_shard(
    shard: &Cluster,
    db: u8,
    prefix: &[u8],
) -> Result<Vec<(Vec<u8>, ItemType)>, Error> {
    let mut found = BTreeMap::new();
    for item_type in ItemType::ALL {
        let mut scan = KeyScan::new(shard, db);
        (scan.pattern, scan.item_type) = (pattern(prefix, 0), Some(item_type));
        while let Some(keys) = scan.next().await? {
            found.extend(keys.into_iter().map(|key| (key, item_type)));
        }
    }
    Ok(found.into_iter().collect())
}

/// Implements [`read_extended`]. If `large` is `None`, no plain items have been read yet.
async fn read(
    store: &Cluster,
    prefix: &[u8],
    mut large: Option<Vec<Vec<u8>>>,
    records: mpsc::Sender<Vec<Record>>,
) -> Result<Written, Error> {
    let (mut out, wholes) = ItemSender::new(Purpose::Copy);
    let reading = async move {
        let mut unread = Written::default();
        for db in databases_in_use(store).await? {
            let items = ItemReader { store, db, purpose: out.purpose };
            let known = FingerprintSet::default();
            let mut scanner =
                Scanner { items, out: &mut out, known, batch_size: 1, unread: &mut unread };
            let Some(mut large) = large.take_if(|_| db == 0) else {
                scanner.scan(prefix, None).await?;
                continue;
            };

            // The plain strings of database 0 have already been read with meta commands, so scan
            // by type to leave them out. Then fetch the strings that those scans miss: the very
            // large ones, and the one with the empty key.
            for item_type in ItemType::ALL {
                scanner.scan(prefix, Some(item_type)).await?;
            }
            large.extend(prefix.is_empty().then(Vec::new));
            scanner.fetch(large).await?;
        }
        Ok(unread)
    };
    let (unread, sent) = tokio::join!(reading, send_parts(wholes, records, |_| {}));
    sent.and(unread)
}

impl Scanner<'_> {
    /// Scans for keys of `item_type` and sends their items. For strings, only keys that a meta
    /// command cannot carry are included.
    async fn scan(&mut self, prefix: &[u8], item_type: Option<ItemType>) -> Result<(), Error> {
        let only_long_keys = item_type == Some(ItemType::String);
        let mut key_scan = KeyScan::new(self.items.store, self.items.db);
        key_scan.pattern = pattern(prefix, if only_long_keys { ENCODED_KEY_BYTES + 1 } else { 0 });
        key_scan.item_type = item_type;
        while self.out.is_open()
            && let Some(mut keys) = key_scan.next().await?
        {
            keys.retain(|key| !only_long_keys || check_any_key(key).is_err());
            self.fetch(keys).await?;
        }
        Ok(())
    }

    /// Sends the items with these keys, skipping any that no longer exist or were already sent.
    async fn fetch(&mut self, mut keys: Vec<Vec<u8>>) -> Result<(), Error> {
        keys.retain(|key| self.known.insert(key));
        let mut rest = &keys[..];
        while !rest.is_empty() && self.out.is_open() {
            let keys = &rest[..rest.len().min(self.batch_size)];
            match self.items.read_small(keys).await.map_err(Error::from) {
                Ok(all) => self.send(keys, all).await?,
                // The reply may have been too large for the server or the network, so retry with a
                // single key.
                Err(_) if keys.len() > 1 => {
                    self.batch_size = 1;
                    continue;
                }
                Err(error) if error.is_refusal() => self.unread.refuse_key(&keys[0], 0, error),
                Err(error) => return Err(error),
            }
            rest = &rest[keys.len()..];
        }
        Ok(())
    }

    /// Sends the items that were found, and uses their sizes to choose the size of the next
    /// request.
    async fn send(&mut self, keys: &[Vec<u8>], all: Vec<FoundItem>) -> Result<(), Error> {
        let mut bytes = 0;
        for (key, seen) in keys.iter().zip(all) {
            match self.items.finish(key, seen).await.map_err(Error::from) {
                Ok(FoundItem::Missing) => {}
                Ok(FoundItem::Item(whole, _)) => {
                    bytes += whole.bytes;
                    self.out.put(*whole).await;
                }
                Ok(FoundItem::Unfinished(_)) => {
                    let why = format!("{KEEPS_CHANGING}, or take a backup");
                    self.unread.refuse_key(key, 0, Error::ClientError(why));
                }
                Err(error) if error.is_refusal() => self.unread.refuse_key(key, 0, error),
                Err(error) => return Err(error),
            }
        }
        self.batch_size = next_batch_size(self.batch_size, keys.len(), bytes);
        self.out.flush().await;
        Ok(())
    }
}

/// Returns how many items to read in the next request. The last request was allowed `before` items,
/// and it read `keys` items with a total size of `bytes`. The result aims at a reply of
/// `REPLY_BYTES`, but is at most twice `before`.
fn next_batch_size(before: usize, keys: usize, bytes: usize) -> usize {
    (keys * REPLY_BYTES / bytes.max(1)).clamp(1, MAX_TRANSACTION_KEYS.min(2 * before))
}

/// Returns a `SCAN` pattern for keys that begin with `prefix` and are at least `min_bytes` long.
fn pattern(prefix: &[u8], min_bytes: usize) -> Vec<u8> {
    let mut pattern: Vec<_> = prefix.iter().flat_map(|byte| [b'\\', *byte]).collect();
    pattern.extend(std::iter::repeat_n(b'?', min_bytes.saturating_sub(prefix.len())));
    pattern.push(b'*');
    pattern
}

#[cfg(test)]
mod tests {
    use client_core::routing::router::Options;
    use fake_server::{Act, Fake, clock, commands_of, met, packed};
    use model::transaction::{REPLY_TOO_LARGE, Reply as Raw};

    use super::*;

    #[tokio::test]
    async fn each_item_is_read_once_despite_a_new_leader_and_large_replies() {
        clock::start();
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
            [first, ..] if first == "shards.get" => {
                let no_layout = Raw::Array(vec![Raw::bulk("")]);
                met([no_layout, Raw::bulk("# Keyspace\r\ndb5:keys=4,expires=0\r\n")])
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
        assert_eq!(read_extended(&store, b"a*", Vec::new(), out).await, Ok(Written::default()));
        let read: Vec<_> = std::iter::from_fn(|| batches.try_recv().ok()).flatten().collect();
        assert_eq!(
            read.iter().map(Record::key).collect::<Vec<_>>(),
            [b"a*1", b"a*2", b"a*3", b"a*4"]
        );
    }
}
