//! Reads the items of a cluster that meta commands cannot read: hashes, items in the databases from
//! 1 on, and strings whose keys are empty or too long for a line.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use model::operation::DATABASES;
use tokio::sync::mpsc;

use super::record::{Extended, Record};
use super::write::Written;
use crate::api::cluster::Cluster;
use crate::api::meta::{ENCODED_KEY_BYTES, check_any_key};
use crate::api::transaction::{Op, Output, Reply, Transaction};
use crate::error::Error;

/// The number of items that one `SCAN` examines. So many of the longest keys fit into a reply.
const SCAN_COUNT: &[u8] = b"2000";

/// Items that are read together. Their sizes are not known before.
const FETCH_ITEMS: usize = 64;

/// The keys that one pass of `SCAN` looks for.
#[derive(Clone, Copy)]
enum Pass {
    All,
    Hashes,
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
    let mut scanner = Scanner { from, prefix, out, seen, hashers, unread };
    for db in databases_in_use(from).await? {
        scanner.seen.clear();
        let passes = if db == 0 { &[Pass::Hashes, Pass::LongStrings][..] } else { &[Pass::All] };
        for pass in passes {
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
    let size = |db| Transaction::in_database(db).then([Op::command(["dbsize"])]);
    let sizes = from.transact_each(&(0..DATABASES).map(size).collect::<Vec<_>>()).await?;
    let is_empty = sizes.into_iter().map(|it| it.is_ok_and(|it| it.results[0].number() == Some(0)));
    Ok((0..).zip(is_empty).filter_map(|(db, is_empty)| (!is_empty).then_some(db)).collect())
}

impl Scanner<'_> {
    async fn scan(&mut self, db: u8, pass: Pass) -> Result<(), Error> {
        let (least_bytes, filter): (_, &[&[u8]]) = match pass {
            Pass::All => (0, &[]),
            Pass::Hashes => (0, &[b"type", b"hash"]),
            Pass::LongStrings => (ENCODED_KEY_BYTES + 1, &[b"type", b"string"]),
        };
        let (pattern, mut cursor) = (pattern(self.prefix, least_bytes), b"0".to_vec());
        while !self.out.is_closed() {
            let words: [&[u8]; 6] = [b"scan", &cursor, b"match", &pattern, b"count", SCAN_COUNT];
            let scan = Transaction::in_database(db).then([Op::command(words.iter().chain(filter))]);
            let page = self.from.transact(&scan).await?.results.pop().and_then(page);
            let broken = || Error::ListingBroken { cause: "the reply to SCAN is no page".into() };
            let (next, mut keys) = page.ok_or_else(broken)?;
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
        for keys in keys.chunks(FETCH_ITEMS) {
            let get = |key| Transaction::in_database(db).then([Op::get(key)]);
            let answers =
                self.from.transact_each(&keys.iter().map(get).collect::<Vec<_>>()).await?;
            let mut items = Vec::with_capacity(keys.len());
            for (key, answer) in keys.iter().zip(answers) {
                match answer.map(|mut done| done.results.pop()).map_err(Error::from) {
                    Ok(Some(Output::Item(Some(found)))) => {
                        items.push(Record::Extended(Extended::of(db, key.clone(), found)));
                    }
                    Ok(_) => {}
                    Err(error) if error.is_refusal() => self.unread.refuse_key(key, 0, error),
                    Err(error) => return Err(error),
                }
            }
            if self.out.send(items).await.is_err() {
                break;
            }
        }
        Ok(())
    }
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
    Some((cursor, keys.into_iter().map(key).collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use model::transaction::Reply as Raw;

    use super::*;
    use crate::routing::router::Options;
    use crate::tests::{Act, Fake, commands_of, met};

    #[tokio::test]
    async fn keys_that_a_new_leader_lists_again_are_read_once() {
        let page = |cursor, keys: &[&str]| {
            met([Raw::Array(vec![
                Raw::bulk(cursor),
                Raw::Array(keys.iter().map(Raw::bulk).collect()),
            ])])
        };
        let mut pages =
            [page("7", &["a*1", "a*2"]), Act::Close, page("0", &["a*2", "a*3"])].into_iter();
        let store = Fake::start(move |_, body| match commands_of(body).concat().as_str() {
            "" => met([]),
            "dbsize" => met([Raw::Integer((body[1] == 5).into())]),
            scan if scan.contains(r" match \\a\\** ") => pages.next().unwrap(),
            _ => {
                let item = [Raw::bulk("string"), Raw::bulk("v")];
                met([Raw::Array(item.into_iter().chain([0, 1, -1].map(Raw::Integer)).collect())])
            }
        });
        let store = Cluster::with_servers(vec![store.address], Options::default());
        let (out, mut batches) = mpsc::channel(9);
        assert_eq!(read_extended(&store, b"a*", &out).await, Ok(Written::default()));
        let read: Vec<_> = std::iter::from_fn(|| batches.try_recv().ok()).flatten().collect();
        assert_eq!(read.iter().map(Record::key).collect::<Vec<_>>(), [b"a*1", b"a*2", b"a*3"]);
    }
}
