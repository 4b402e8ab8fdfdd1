//! Lists the keys of a cluster by `SCAN`. Items that are being loaded are left out.

use std::collections::HashSet;

use model::operation::{DATABASES, ItemType};

use super::digest::fingerprint;
use super::record::select;
use super::staging::is_staging;
use crate::api::cluster::Cluster;
use crate::api::transaction::{Op, Reply, Transaction};
use crate::error::Error;

/// The number of items that one `SCAN` examines. So many of the longest keys fit into a reply.
const SCAN_COUNT: &[u8] = b"2000";

/// The keys of one database. At a new leader, they begin anew.
pub(super) struct Keys<'a> {
    store: &'a Cluster,
    db: u8,
    pub(super) pattern: Vec<u8>,
    pub(super) item_type: Option<ItemType>,
    /// `None` at the end.
    cursor: Option<Vec<u8>>,
}

impl<'a> Keys<'a> {
    pub(super) fn new(store: &'a Cluster, db: u8) -> Self {
        Keys { store, db, pattern: b"*".into(), item_type: None, cursor: Some(b"0".into()) }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<Vec<u8>>>, Error> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut words = vec![b"scan", &cursor[..], b"match", &self.pattern, b"count", SCAN_COUNT];
        words.extend(self.item_type.iter().flat_map(|it| [b"type", it.name().as_bytes()]));
        let (next, mut keys) = page(self.store.command_in_database(self.db, words).await?)
            .ok_or_else(|| Error::ListingBroken { cause: "the reply to SCAN is no page".into() })?;
        self.cursor = Some(next).filter(|next| next != b"0");
        keys.retain(|key| !is_staging(key));
        Ok(Some(keys))
    }
}

/// The next cursor, and the keys.
fn page(reply: Reply) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bytes(cursor), Reply::Array(keys)] = <[_; 2]>::try_from(parts).ok()? else {
        return None;
    };
    let key = |key| if let Reply::Bytes(key) = key { Some(key) } else { None };
    Some((cursor, keys.into_iter().map(key).collect::<Option<_>>()?))
}

/// The keys or names that have come so far, in 16 bytes each.
#[derive(Default, Debug)]
pub(super) struct Known(HashSet<u128>);

impl Known {
    /// Returns whether it is new.
    pub(super) fn insert(&mut self, name: &[u8]) -> bool {
        self.0.insert(fingerprint(name))
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.0.contains(&fingerprint(name))
    }
}

/// The databases that have items. All of them for a user who may not count the items of others.
pub(super) async fn databases_in_use(from: &Cluster) -> Result<Vec<u8>, Error> {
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
