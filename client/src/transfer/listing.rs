//! Lists the keys of any store, each once.
//!
//! A cluster is asked page by page with `ml`. Each page is a request of its own, which any server can
//! answer, so a failover is only a pause. A memcached lacks that command, and older servers of this
//! store its flags `x` and `e`. These send all their keys at once: see `metadump`.

use super::metadump;
use super::spool::{Spooled, spool_failed};
use crate::api::cluster::Cluster;
use crate::api::keys::{SHORT_PAGE_KEYS, is_unknown};
use crate::api::meta::ENCODED_KEY_BYTES;
use crate::connection::protocol::Listed;
use crate::error::Error;

/// How often a listing of all keys at once may break off. It then begins anew.
const ATTEMPTS: usize = 5;

pub(super) struct Listing<'a> {
    cluster: &'a Cluster,
    prefix: &'a [u8],
    /// The keys that are received, but not returned yet.
    received: Received,
    /// The last key of the pages so far. A failover to an older server ends the paging.
    last: Vec<u8>,
}

enum Received {
    Nothing,
    Page { items: std::vec::IntoIter<Listed>, next: Option<Vec<u8>> },
    All(Spooled),
}

impl<'a> Listing<'a> {
    /// Lists the keys that begin with `prefix`, which may be any bytes.
    pub(super) fn new(cluster: &'a Cluster, prefix: &'a [u8]) -> Self {
        Listing { cluster, prefix, received: Received::Nothing, last: Vec::new() }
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

    async fn receive(&mut self, cursor: Option<&[u8]>) -> Result<Received, Error> {
        // No request can carry a longer prefix.
        let asked = &self.prefix[..self.prefix.len().min(ENCODED_KEY_BYTES)];
        let mut attempts = 0;
        loop {
            // After a broken listing, this also finds a server that answers.
            match self.cluster.prompt_page(SHORT_PAGE_KEYS, asked, "s x", cursor).await {
                Ok(page) => {
                    if let Some(last) = page.items.last() {
                        self.last.clone_from(&last.key);
                    }
                    return Ok(Received::Page { items: page.items.into_iter(), next: page.next });
                }
                Err(error) if is_unknown(&error) => attempts += 1,
                Err(error) => return Err(error),
            }
            let is_wanted = |key: &[u8]| key.starts_with(self.prefix) && *key > *self.last;
            match metadump::receive(self.cluster, is_wanted).await? {
                Ok(all) => return Ok(Received::All(all)),
                Err(cause) if attempts == ATTEMPTS => return Err(Error::ListingBroken { cause }),
                Err(_) => {}
            }
        }
    }
}
