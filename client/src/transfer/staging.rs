//! Builds a collection that comes in parts under a key of its own, and renames it at the end.
//!
//! So no client sees a part of it under its key, and the item before it stays until then. The
//! temporary key begins like the final one, because a user's rights depend on that. It expires, so
//! a program that is killed leaves nothing behind.

use std::time::Duration;

use model::limits::MAX_LONG_KEY_BYTES;
use model::operation::ItemType;

use super::element::{self, Element};
use super::record::{Contents, Extended};
use super::text::Text;
use crate::api::cluster::Cluster;
use crate::api::transaction::{Condition, Expiry, Op, Transaction, TransactionError};

/// In a temporary key, this and a random number follow the final key.
const MARK: &str = ":store-loading-";
const DIGITS: usize = 16;

/// The longest time between two parts.
const LIFETIME: Duration = Duration::from_secs(5 * 60);

/// Why a collection is not stored.
pub(super) const VANISHED: &str =
    "its first parts were evicted or deleted, or have expired, before the last one came";

/// Whether a key is that of an unfinished collection.
pub(super) fn is_staging(key: &[u8]) -> bool {
    let number = key.split_last_chunk::<DIGITS>().filter(|(key, _)| key.ends_with(MARK.as_bytes()));
    number.is_some_and(|(_, digits)| digits.iter().all(u8::is_ascii_hexdigit))
}

pub(super) struct Staging {
    db: u8,
    key: Vec<u8>,
    /// The end of the key. A hash has it as a field, too, which keeps it while its others expire.
    suffix: Vec<u8>,
    has_begun: bool,
}

impl Staging {
    pub(super) fn new(item: &Extended) -> Self {
        let suffix = format!("{MARK}{:0DIGITS$x}", rand::random::<u64>()).into_bytes();
        let kept = item.key.len().min(MAX_LONG_KEY_BYTES - suffix.len());
        Staging {
            db: item.db,
            key: [&item.key[..kept], &suffix].concat(),
            suffix,
            has_begun: false,
        }
    }

    /// Adds the next part. Returns `false` if the earlier ones have [vanished](VANISHED).
    pub(super) async fn add(
        &mut self,
        store: &Cluster,
        part: &Extended,
    ) -> Result<bool, TransactionError> {
        let Contents::Collection(item_type, elements) = &part.contents else { return Ok(false) };
        let transaction = Transaction::in_database(self.db);
        let transaction = match item_type {
            _ if self.has_begun => transaction.when([Condition::exists(&self.key)]),
            ItemType::Hash => {
                let field = Element::Field(Text(self.suffix.clone()), Text(Vec::new()), None);
                let contents = Contents::Collection(ItemType::Hash, vec![field]);
                let empty = Extended::new(self.db, self.key.clone());
                transaction.then(Extended { contents, flags: part.flags, ..empty }.put())
            }
            _ => transaction.then(element::begin(&self.key, *item_type)),
        };
        self.has_begun = true;
        let transaction = transaction
            .then(element::add(&self.key, *item_type, elements))
            .then([Op::touch(&self.key, Expiry::In(LIFETIME))]);
        Ok(store.transact(&transaction).await?.is_met)
    }

    /// Adds to a transaction what gives the collection the key and the expiry of `item`.
    pub(super) fn finish(&self, transaction: Transaction, item: &Extended) -> Transaction {
        let is_hash = matches!(item.contents, Contents::Collection(ItemType::Hash, _));
        transaction
            .when([Condition::exists(&self.key)])
            .then([Op::command([b"rename", &self.key[..], &item.key])])
            .then([Op::touch(&item.key, item.expiry())])
            .then(is_hash.then(|| Op::hash_delete(&item.key, &self.suffix)))
    }

    /// Deletes what was added.
    pub(super) async fn discard(&self, store: &Cluster) -> Result<(), TransactionError> {
        let delete = Transaction::in_database(self.db).then([Op::delete(&self.key)]);
        match store.transact(&delete).await {
            Err(TransactionError::Store(error)) if !error.is_refusal() => Err(error.into()),
            // A store that refuses this has refused the parts, too.
            _ => Ok(()),
        }
    }
}
