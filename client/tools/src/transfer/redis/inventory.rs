//! Lists the keys of one of the cluster's databases, with their cas tokens and expiry times.

use client_core::api::cluster::Cluster;
use client_core::api::transaction::Reply;
use model::item::{ItemType, LOCK_SUFFIX, lock_holder};

use super::info::count_in;
use super::report::CopyError;
use crate::transfer::assemble::Purpose;
use crate::transfer::listing::{FingerprintSet, KeyScan};
use crate::transfer::pages::{FoundItem, ItemReader};
use crate::transfer::record::{Contents, MAX_TRANSACTION_KEYS};
use crate::transfer::rule::KeyState;

/// An upper bound on the size of a lock's value.
const LOCK_BYTES: usize = 4096;

/// An asynchronous iterator that yields each key once. It skips the locks of `client lock`, which a
/// flush would not remove either.
pub(super) struct Inventory<'a> {
    items: ItemReader<'a>,
    scan: KeyScan<'a>,
    known: FingerprintSet,
    /// The keys that have been listed, but whose items have not been read.
    listed: Vec<Vec<u8>>,
    has_expiring_fields: bool,
}

impl<'a> Inventory<'a> {
    pub(super) async fn of(store: &'a Cluster, db: u8) -> Result<Self, CopyError> {
        let info = super::target::if_supported(store.command(["info", "keyspace"]).await)?;
        let has_expiring_fields = match info {
            Some(Reply::Bytes(info)) => String::from_utf8_lossy(&info)
                .lines()
                .filter_map(|line| line.strip_prefix(&format!("db{db}:")))
                .any(|counts| count_in(counts, "subexpiry") > 0),
            _ => false,
        };
        Ok(Inventory {
            items: ItemReader { store, db, purpose: Purpose::Measure },
            scan: KeyScan::new(store, db),
            known: FingerprintSet::default(),
            listed: Vec::new(),
            has_expiring_fields,
        })
    }

    /// Returns the next keys, which fit in one transaction.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<(Vec<u8>, KeyState)>>, CopyError> {
        while self.listed.is_empty() {
            let Some(mut keys) = self.scan.next().await? else { return Ok(None) };
            keys.retain(|key| self.known.insert(key));
            self.listed = keys;
        }
        let keys = self.listed.split_off(self.listed.len().saturating_sub(MAX_TRANSACTION_KEYS));
        let is_lock_key = |key: &Vec<u8>| key.ends_with(LOCK_SUFFIX.as_bytes());
        let value_bytes = if keys.iter().any(is_lock_key) { LOCK_BYTES } else { 0 };
        let heads = self.items.heads(&keys, value_bytes).await?;
        let mut found = Vec::with_capacity(keys.len());
        for (key, head) in keys.into_iter().zip(heads) {
            let Some(head) = head else { continue };
            let mut state = KeyState {
                token: head.token,
                end_ms: head.expires_ms(),
                has_expiring_fields: false,
            };
            match head.contents {
                Some(Contents::String(it)) if is_lock_key(&key) && lock_holder(&it).is_some() => {
                    continue;
                }
                // A hash also disappears with its last field, which only its contents reveal.
                None if head.item_type == ItemType::Hash && self.has_expiring_fields => {
                    let unread = FoundItem::Unfinished(ItemType::Hash);
                    if let FoundItem::Item(hash, token) = self.items.finish(&key, unread).await? {
                        state.has_expiring_fields =
                            !hash.digest.expiring.is_empty() || token != state.token;
                        state.end_ms = state.end_ms.into_iter().chain(hash.digest.end_ms()).min();
                    }
                }
                _ => {}
            }
            found.push((key, state));
        }
        Ok(Some(found))
    }
}
