//! Lists keys in order, although the table has no order.
//!
//! A page shows a frozen keystore, and is made in small steps, so that it delays no other request.
//! There are two ways to make it, with the same result:
//!
//! - `walk` follows the index of keys. It costs as much as the keys on the page.
//! - `scan` examines all items. It serves clients that cannot wait until the index is built.
//!
//! The index belongs to this server alone. Cursors are keys, so they are valid on all servers.

mod cursor;
mod items;
mod scan;
mod walk;

use model::operation::Stamp;
use model::request::List;
use model::response::Response;

use crate::keystore::checkpoint::Frozen;
use crate::keystore::dataset::lookup::found;
use crate::keystore::indexes::index_key;
use crate::keystore::items::Item;
use crate::keystore::machine::Keystore;
use scan::Scan;
use walk::Walk;

pub use items::ItemListing;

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
    query: Query,
    way: Way,
}

/// A request, and the state that answers it.
struct Query {
    list: List,
    frozen: Frozen,
    present: Stamp,
}

enum Way {
    Scan(Scan),
    Walk(Walk),
}

impl Listing {
    /// Starts a page with the current content of `keystore`. Until it is complete, do not call
    /// [`Keystore::index_keys`] or [`Keystore::discard_index`], and start no other page.
    pub fn new(keystore: &Keystore, list: List) -> Self {
        let way = match keystore.is_indexed(&index_key(0, &list.prefix)) {
            true => Way::Walk(Walk::new(&list)),
            false => Way::Scan(Scan::default()),
        };
        let query = Query { list, frozen: keystore.freeze(), present: keystore.present() };
        Listing { query, way }
    }

    /// Continues for about as long as examining this many `slots` of the table takes. Returns
    /// whether the page is complete.
    pub fn go_on(&mut self, keystore: &mut Keystore, slots: usize, out: &mut impl Page) -> bool {
        let starts_again = match self.way {
            Way::Scan(_) => keystore.is_indexed(&index_key(0, &self.query.list.prefix)),
            // A snapshot or a swap has ended the index.
            Way::Walk(_) => keystore.index_prefix().is_none(),
        };
        if starts_again {
            out.clear();
            *self = Listing::new(keystore, self.query.list.clone());
        }
        let (is_complete, cost) = match &mut self.way {
            Way::Scan(scan) => scan.go_on(&self.query, slots, out),
            Way::Walk(walk) => walk.go_on(&self.query, &mut keystore.data, slots, out),
        };
        keystore.data.budget.spend(cost + if is_complete { SLOTS_PER_PAGE } else { 0 });
        is_complete
    }
}

impl Query {
    fn send(&self, item: &Item, out: &mut impl Page) {
        let found = &found(item, self.present, false);
        out.send(Response::Listed { found, now_ms: self.present.unix_ms() });
    }
}
