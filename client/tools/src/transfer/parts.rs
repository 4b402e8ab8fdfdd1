//! Stores large items, which arrive in numbered parts.
//!
//! The parts are *staged*: they are written under a temporary key, which is renamed after the last
//! part. Each item is counted once, and counts as stored only if it is complete.

use std::collections::HashMap;
use std::time::Duration;

use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{
    Condition, Done, Expiry, Op, Output, Transaction, TransactionError,
};
use client_core::error::Error;
use model::item::ItemType;
use model::limits::MAX_PREFIX_BYTES;
use model::shards::slot_of;

use super::element::{self, DumpedElement};
use super::evictions::EvictionTracker;
use super::record::{Contents, ExtendedItem, Part, keys_exist};
use super::rule::WriteRule;
use super::text::Text;
use super::written::Written;

/// Writes items part by part, and tracks those whose last part has not arrived yet.
pub(super) struct MultipartWriter<'a> {
    store: &'a Cluster,
    rule: &'a WriteRule,
    copied: &'a EvictionTracker,
    loads: HashMap<(u8, Vec<u8>), Load>,
}

/// The state of an item whose last part has not arrived yet.
struct Load {
    /// The staged parts, or `None` if the item has already been counted and its remaining parts are
    /// skipped.
    staging: Option<Staging>,
    /// The part that must arrive next.
    next: Part,
    /// The line number of the item's most recent part.
    line: u64,
}

/// The final outcome for an item.
enum Outcome {
    Stored,
    Kept,
    Expired,
}

impl<'a> MultipartWriter<'a> {
    pub(super) fn new(
        store: &'a Cluster,
        rule: &'a WriteRule,
        copied: &'a EvictionTracker,
    ) -> Self {
        MultipartWriter { store, rule, copied, loads: HashMap::new() }
    }

    /// Processes one part of an item.
    pub(super) async fn add(
        &mut self,
        item: &ExtendedItem,
        part: Part,
        written: &mut Written,
    ) -> Result<(), Error> {
        // Continue the item if this is the expected part. Otherwise a part is missing, and the
        // item is refused, unless this is the first part of a new item.
        let place = (item.db, item.key.clone());
        let mut staging = match self.loads.remove(&place) {
            Some(load) if load.next == part => load.staging,
            Some(load) => {
                self.abandon(&item.key, load, written).await?;
                None
            }
            None if part.number > 1 => {
                written.refuse_key(
                    &item.key,
                    item.line,
                    missing_part_error(Part { number: 1, ..part }),
                );
                None
            }
            None => None,
        };
        if part.number == 1 {
            staging = Some(Staging::new(item));
        }

        // Store the part. Once the item's outcome is known, its remaining parts are skipped.
        if let Some(open) = &mut staging
            && let Some(ended) = self.store_part(open, item, part).await.transpose()
        {
            self.record_outcome(item, ended, written)?;
            staging = None;
        }
        if part.number < part.parts {
            let next = Part { number: part.number + 1, ..part };
            self.loads.insert(place, Load { staging, next, line: item.line });
        }
        Ok(())
    }

    /// Reports every item that is still missing parts as refused.
    pub(super) async fn end(mut self, written: &mut Written) -> Result<(), Error> {
        for ((_, key), load) in std::mem::take(&mut self.loads) {
            self.abandon(&key, load, written).await?;
        }
        Ok(())
    }

    /// Stores one part, and returns the item's outcome if this part decides it.
    async fn store_part(
        &self,
        staging: &mut Staging,
        item: &ExtendedItem,
        part: Part,
    ) -> Result<Option<Outcome>, TransactionError> {
        if item.has_expired(unix_ms()) {
            return staging.discard(self.store).await.map(|()| Some(Outcome::Expired));
        } else if self.rule.keep
            && part.number == 1
            && keys_exist(self.store, &[(item.db, &item.key)]).await? == [true]
        {
            return Ok(Some(Outcome::Kept));
        } else if part.number < part.parts {
            return staging.add(self.store, item).await.map(|()| None);
        }
        let conditions =
            Transaction::in_database(item.db).when(self.rule.condition(item.db, &item.key));
        let done = staging.finish(self.store, item, conditions, self.rule.stamp()).await?;
        self.rule.record(item.db, [&item.key[..]], &done);
        Ok(Some(if done.is_met { Outcome::Stored } else { Outcome::Kept }))
    }

    fn record_outcome(
        &self,
        item: &ExtendedItem,
        ended: Result<Outcome, TransactionError>,
        written: &mut Written,
    ) -> Result<(), Error> {
        match ended.map_err(Error::from) {
            Ok(Outcome::Stored) => {
                written.stored += 1;
                self.copied.record_extended(item);
            }
            Ok(Outcome::Kept) => written.kept += 1,
            Ok(Outcome::Expired) => written.expired += 1,
            Err(error) if error.is_refusal() => written.refuse_key(&item.key, item.line, error),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn abandon(&self, key: &[u8], load: Load, written: &mut Written) -> Result<(), Error> {
        if let Some(staging) = load.staging {
            written.refuse_key(key, load.line, missing_part_error(load.next));
            staging.discard(self.store).await?;
        }
        Ok(())
    }
}

fn missing_part_error(Part { number, parts }: Part) -> Error {
    Error::ClientError(format!(
        "part {number} of {parts} is missing or out of order, so nothing of this key is stored"
    ))
}

// Staging: an item that arrives in parts is built under a temporary key and renamed at the end.
//
// Clients therefore never see a partial item, and the previous item stays in place until the
// rename. The temporary key starts with the final key, because a user's permissions depend on the
// key's prefix. It also expires, so a killed program leaves nothing behind.

/// A temporary key consists of the final key, this marker and a random number.
const STAGING_MARKER: &str = ":store-loading-";
const DIGITS: usize = 16;

/// The TTL of a temporary key, which limits the time between two parts.
const STAGING_TTL: Duration = Duration::from_secs(5 * 60);

/// The reason reported when the staged parts of an item have disappeared.
const VANISHED: &str =
    "its first parts were evicted, were deleted or expired before the last part arrived";

/// Returns whether `key` is the temporary key of an unfinished item.
pub(super) fn is_staging(key: &[u8]) -> bool {
    let number = key
        .split_last_chunk::<DIGITS>()
        .filter(|(key, _)| key.ends_with(STAGING_MARKER.as_bytes()));
    number.is_some_and(|(_, digits)| digits.iter().all(u8::is_ascii_hexdigit))
}

/// An item that is being built under a temporary key.
struct Staging {
    db: u8,
    key: Vec<u8>,
    /// The suffix of the temporary key. A staged hash also gets an extra field with this name, so
    /// that the hash is not deleted if all of its real fields expire. The field is removed at the
    /// end.
    suffix: Vec<u8>,
    has_begun: bool,
}

impl Staging {
    fn new(item: &ExtendedItem) -> Self {
        let suffix_bytes = STAGING_MARKER.len() + DIGITS;
        let kept = &item.key[..item.key.len().min(MAX_PREFIX_BYTES - suffix_bytes)];
        let mut key = [kept, STAGING_MARKER.as_bytes(), &[b'0'; DIGITS]].concat();

        // A shard accepts the temporary key only if it is in the same slot as the final key, so try
        // random suffixes until the slots match. Without a hash tag, that takes 16,384 attempts on
        // average.
        let slot = slot_of(&item.key);
        let digits = key.len() - DIGITS;
        loop {
            let number = format!("{:0DIGITS$x}", rand::random::<u64>());
            key[digits..].copy_from_slice(number.as_bytes());
            if slot_of(&key) == slot {
                let suffix = key[kept.len()..].to_vec();
                return Staging { db: item.db, key, suffix, has_begun: false };
            }
        }
    }

    /// Adds the next part. If the store refuses it, the staged parts are deleted.
    async fn add(&mut self, store: &Cluster, part: &ExtendedItem) -> Result<(), TransactionError> {
        let key = &self.key;
        let operations = match &part.contents {
            contents if !self.has_begun => {
                let mut contents = contents.clone();
                if let Contents::Collection(ItemType::Hash, fields) = &mut contents {
                    fields.push(DumpedElement::Field(
                        Text(self.suffix.clone()),
                        Text(Vec::new()),
                        None,
                    ));
                }
                ExtendedItem {
                    contents,
                    flags: part.flags,
                    ..ExtendedItem::new(self.db, key.clone())
                }
                .put()
            }
            Contents::String(bytes) => vec![Op::command([b"append", &key[..], bytes])],
            Contents::Collection(item_type, elements) => element::add(key, *item_type, elements),
        };
        let renew = Op::touch(key, Expiry::In(STAGING_TTL));
        self.run(store, Transaction::in_database(self.db).then(operations).then([renew])).await?;
        self.has_begun = true;
        Ok(())
    }

    /// Adds the last part and, if `conditions` are met, gives the item its final key and expiry
    /// time. `then` runs in the same transaction.
    async fn finish(
        &mut self,
        store: &Cluster,
        last: &ExtendedItem,
        conditions: Transaction,
        then: Option<Op>,
    ) -> Result<Done, TransactionError> {
        self.add(store, last).await?;
        let is_hash = last.contents.item_type() == ItemType::Hash;
        let finish = conditions
            .then([Op::command([b"rename", &self.key[..], &last.key])])
            .then([Op::touch(&last.key, last.expiry())])
            .then(is_hash.then(|| Op::hash_delete(&last.key, &self.suffix)));
        self.run(store, finish.then(then)).await
    }

    /// Runs `step` if the earlier parts still exist. If the step does not take effect, the parts
    /// are deleted.
    async fn run(&self, store: &Cluster, step: Transaction) -> Result<Done, TransactionError> {
        let step = step.when(self.has_begun.then(|| Condition::exists(&self.key)));
        match store.transact(&step.otherwise([Op::delete(&self.key)])).await {
            // If a condition failed but the temporary key existed, it was one of the caller's.
            Ok(done) if done.is_met || done.results == [Output::Existed(true)] => Ok(done),
            Ok(_) => Err(Error::ClientError(VANISHED.into()).into()),
            Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error.into()),
            Err(refusal) => self.discard(store).await.and(Err(refusal)),
        }
    }

    /// Deletes the staged parts.
    async fn discard(&self, store: &Cluster) -> Result<(), TransactionError> {
        let delete = Transaction::in_database(self.db).then([Op::delete(&self.key)]);
        match store.transact(&delete).await {
            Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error.into()),
            // A store that refuses the deletion must have refused the parts too.
            _ => Ok(()),
        }
    }
}
