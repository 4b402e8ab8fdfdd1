//! Lists keys in order, although the table has no order.
//!
//! A page shows a frozen keystore, and is made in small steps, so that it delays no other request.
//! There are two ways to make it, with the same result:
//!
//! - `walk` follows the [index](crate::keystore::items::index). It costs as much as the keys on the page.
//! - `scan` examines all items. It serves clients that cannot wait until the index is built.
//!
//! The index belongs to this server alone. Cursors are keys, so they are valid on all servers.

mod items;
mod scan;
mod walk;

use model::request::List;
use model::response::Response;

use crate::keystore::items::table::SHARDS;
use crate::keystore::{Keystore, Share, index_key};
use scan::Scan;
use walk::Walk;

pub use items::ItemListing;
pub(crate) use scan::Listed;

/// Freezing the keystore for a page takes about as long as examining this many slots.
const SLOTS_PER_PAGE: usize = 256;

/// Takes the responses that make a page.
pub trait Page {
    /// The most bytes that the item with this key takes on the page.
    fn bytes_for(&self, key: &[u8]) -> usize;

    /// Adds an item, or the end.
    fn send(&mut self, response: Response<'_>);

    /// Drops what was sent, because the page begins again.
    fn clear(&mut self);
}

/// A listing of one page.
pub struct Listing {
    list: List,
    way: Way,
}

enum Way {
    Scan(Scan),
    Walk(Walk),
}

impl Listing {
    /// Starts a page with the current content of `keystore`. Until it is complete, do not call
    /// [`Keystore::index_keys`] or [`Keystore::discard_index`], and start no other page.
    pub fn new(keystore: &Keystore, list: List) -> Self {
        let way = Way::best(keystore, &list);
        Listing { list, way }
    }

    /// Continues for about as long as examining this many `slots` of the table takes. Returns
    /// whether the page is complete.
    pub fn go_on(&mut self, keystore: &mut Keystore, slots: usize, out: &mut impl Page) -> bool {
        let starts_again = match self.way {
            Way::Scan(_) => keystore.is_indexed(&index_key(0, &self.list.prefix)),
            // A snapshot has replaced the keystore.
            Way::Walk(_) => keystore.index_prefix().is_none(),
        };
        if starts_again {
            out.clear();
            self.way = Way::best(keystore, &self.list);
        }
        let (is_complete, cost) = match &mut self.way {
            Way::Scan(scan) => scan.go_on(&self.list, slots, out),
            Way::Walk(walk) => walk.go_on(&self.list, &mut keystore.table, slots, out),
        };
        keystore.budget.spend(cost + if is_complete { SLOTS_PER_PAGE } else { 0 });
        is_complete
    }
}

impl Way {
    fn best(keystore: &Keystore, list: &List) -> Self {
        match keystore.is_indexed(&index_key(0, &list.prefix)) {
            true => Way::Walk(Walk::new(keystore, list)),
            false => Way::Scan(Scan::new(keystore)),
        }
    }
}

impl std::fmt::Debug for Listing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listing").field("list", &self.list).finish_non_exhaustive()
    }
}

impl Keystore {
    /// Asks for an index of the keys that begin with `prefix`, besides those that are indexed now.
    /// [`Keystore::work_on_index`] builds it. Here and below, a prefix is an [`index_key`].
    pub fn index_keys(&mut self, prefix: &[u8]) {
        self.table.index.extend_to(prefix);
    }

    /// Whether a page of keys with this prefix needs no scan.
    pub fn is_indexed(&self, prefix: &[u8]) -> bool {
        self.table.index.covers(prefix)
    }

    /// The prefix of the keys in the index, if there is one, complete or not.
    pub fn index_prefix(&self) -> Option<&[u8]> {
        self.table.index.prefix()
    }

    /// Gives the index up. [`Keystore::work_on_index`] frees its memory.
    pub fn discard_index(&mut self) {
        self.table.index.discard();
    }

    /// Frees and builds the index for about as long as examining this many `slots` of the table
    /// takes. Returns whether there is more to do.
    pub fn work_on_index(&mut self, slots: usize) -> bool {
        let mut left = slots.min(self.slots_left(Share::Background));
        while left > 0 {
            let Some(cost) = self.table.index.free().or_else(|| self.index_next_shard()) else {
                return false;
            };
            self.budget.spend(cost);
            left = left.saturating_sub(cost);
        }
        true
    }

    /// Returns the cost in slots, or `None` if no index is being built.
    fn index_next_shard(&mut self) -> Option<usize> {
        let at = self.table.index.next_shard()?;
        let items = self.len() as usize;
        Some(self.table.with_index(|table, index| {
            let (passed, found) = table.next_items(at);
            let cost = found.map(|item| 1 + index.add(item.db(), item.key())).sum::<usize>();
            match at + passed {
                SHARDS => index.complete(items),
                next => index.built_up_to(next),
            }
            cost.max(1)
        }))
    }
}
