//! Stores the items that come in parts. Each counts once, and as stored only if it is whole.

use std::collections::HashMap;

use base::os::time::unix_ms;

use super::evictions::Copied;
use super::record::{Extended, Part, exist};
use super::staging::Staging;
use super::written::Written;
use crate::api::cluster::Cluster;
use crate::api::transaction::{Condition, Transaction, TransactionError};
use crate::error::Error;

/// The items whose last parts have not come yet, by database and key.
pub(super) struct Unfinished<'a> {
    store: &'a Cluster,
    /// Whether existing items stay.
    keep: bool,
    copied: &'a Copied,
    loads: HashMap<(u8, Vec<u8>), Load>,
}

struct Load {
    /// `None` if the item is counted already. Its further parts are skipped.
    staging: Option<Staging>,
    next: Part,
    /// The line of its latest part.
    line: u64,
}

/// What has become of an item.
enum Outcome {
    Stored,
    Kept,
    Expired,
}

impl<'a> Unfinished<'a> {
    pub(super) fn new(store: &'a Cluster, keep: bool, copied: &'a Copied) -> Self {
        Unfinished { store, keep, copied, loads: HashMap::new() }
    }

    /// Takes a part of an item.
    pub(super) async fn add(
        &mut self,
        item: &Extended,
        part: Part,
        written: &mut Written,
    ) -> Result<(), Error> {
        let place = (item.db, item.key.clone());
        let mut staging = match self.loads.remove(&place) {
            Some(load) if load.next == part => load.staging,
            Some(load) => {
                self.give_up(&item.key, load, written).await?;
                None
            }
            None if part.number > 1 => {
                written.refuse_key(&item.key, item.line, missing(Part { number: 1, ..part }));
                None
            }
            None => None,
        };
        if part.number == 1 {
            staging = Some(Staging::new(item));
        }
        if let Some(open) = &mut staging
            && let Some(ended) = self.store_part(open, item, part).await.transpose()
        {
            self.count(item, ended, written)?;
            staging = None;
        }
        if part.number < part.parts {
            let next = Part { number: part.number + 1, ..part };
            self.loads.insert(place, Load { staging, next, line: item.line });
        }
        Ok(())
    }

    /// Refuses the items that still lack parts.
    pub(super) async fn end(mut self, written: &mut Written) -> Result<(), Error> {
        for ((_, key), load) in std::mem::take(&mut self.loads) {
            self.give_up(&key, load, written).await?;
        }
        Ok(())
    }

    /// Returns the outcome, if this part decides it.
    async fn store_part(
        &self,
        staging: &mut Staging,
        item: &Extended,
        part: Part,
    ) -> Result<Option<Outcome>, TransactionError> {
        if item.has_expired(unix_ms()) {
            return staging.discard(self.store).await.map(|()| Some(Outcome::Expired));
        } else if self.keep
            && part.number == 1
            && exist(self.store, &[(item.db, &item.key)]).await? == [true]
        {
            return Ok(Some(Outcome::Kept));
        } else if part.number < part.parts {
            return staging.add(self.store, item).await.map(|()| None);
        }
        let free = self.keep.then(|| Condition::missing(&item.key));
        let conditions = Transaction::in_database(item.db).when(free);
        let done = staging.finish(self.store, item, conditions, None).await?;
        Ok(Some(if done.is_met { Outcome::Stored } else { Outcome::Kept }))
    }

    fn count(
        &self,
        item: &Extended,
        ended: Result<Outcome, TransactionError>,
        written: &mut Written,
    ) -> Result<(), Error> {
        match ended.map_err(Error::from) {
            Ok(Outcome::Stored) => {
                written.stored += 1;
                self.copied.note_extended(item);
            }
            Ok(Outcome::Kept) => written.kept += 1,
            Ok(Outcome::Expired) => written.expired += 1,
            Err(error) if error.is_refusal() => written.refuse_key(&item.key, item.line, error),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn give_up(&self, key: &[u8], load: Load, written: &mut Written) -> Result<(), Error> {
        if let Some(staging) = load.staging {
            written.refuse_key(key, load.line, missing(load.next));
            staging.discard(self.store).await?;
        }
        Ok(())
    }
}

fn missing(Part { number, parts }: Part) -> Error {
    Error::ClientError(format!(
        "part {number} of {parts} is missing or out of order, so nothing of this item is stored"
    ))
}
