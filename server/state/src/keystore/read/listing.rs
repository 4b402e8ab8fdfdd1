//! Lists keys in order, although the table is unordered.
//!
//! Each page reflects a frozen keystore and is built in small steps, so that it does not delay
//! other requests. There are two ways to build a page, with the same result:
//!
//! - `Walk` follows the key index. Its cost is proportional to the keys on the page.
//! - `Scan` examines all items. It serves clients that cannot wait for the index to be built.
//!
//! The index is local to this server. Cursors are keys, so they are valid on all servers.

use std::collections::BTreeSet;

use model::item::{Event, EventId, EventKind, ItemType, ItemView, Stamp, is_plain_key};
use model::limits::MAX_PAGE_BYTES;
use model::request::List;
use model::request::watch::{ListItems, Page as ItemsPage};
use model::response::Response;

use crate::keystore::checkpoint::FrozenKeystore;
use crate::keystore::dataset::{Dataset, to_found};
use crate::keystore::feeds::history::event_value;
use crate::keystore::indexes::index_key;
use crate::keystore::items::{ItemRef, SUBTABLES, hash_in_db};
use crate::keystore::machine::Keystore;

/// Freezing the keystore for a page takes about as long as examining this many slots.
const SLOTS_PER_PAGE: usize = 256;

/// A sink for the responses that make up a page.
pub trait Page {
    /// Returns the maximum number of bytes that the item with this key takes on the page.
    fn bytes_for(&self, key: &[u8]) -> usize;

    /// Adds an item or the end-of-page marker.
    fn send(&mut self, response: Response<'_>);

    /// Discards everything sent so far, because the page is being restarted.
    fn clear(&mut self);
}

/// The state of a listing that is producing one page.
pub struct Listing {
    query: Query,
    strategy: Strategy,
}

/// A listing request and the snapshot from which it is answered.
struct Query {
    list: List,
    frozen: FrozenKeystore,
    now: Stamp,
}

enum Strategy {
    Scan(Scan),
    Walk(Walk),
}

impl Listing {
    /// Starts a page with the applied contents of `keystore`. Until the page is complete, do not
    /// call [`Keystore::index_keys`] or [`Keystore::discard_index`], and do not start another page.
    pub fn new(keystore: &mut Keystore, list: List) -> Self {
        keystore.rewind();
        let strategy = match keystore.is_indexed(&index_key(0, &list.prefix)) {
            true => Strategy::Walk(Walk::new(&list)),
            false => Strategy::Scan(Scan::default()),
        };
        let query = Query { list, frozen: keystore.freeze(), now: keystore.now_stamp() };
        Listing { query, strategy }
    }

    /// Continues for about as long as examining `slots` slots of the table takes. Returns whether
    /// the page is complete.
    pub fn advance(&mut self, keystore: &mut Keystore, slots: usize, out: &mut impl Page) -> bool {
        let starts_again = match self.strategy {
            // Switch to the faster walk once the index has been built.
            Strategy::Scan(_) => keystore.is_indexed(&index_key(0, &self.query.list.prefix)),
            // Restart if a snapshot or a swap has discarded the index.
            Strategy::Walk(_) => keystore.index_prefix().is_none(),
        };
        if starts_again {
            out.clear();
            *self = Listing::new(keystore, self.query.list.clone());
        }
        let (is_complete, cost) = match &mut self.strategy {
            Strategy::Scan(scan) => scan.advance(&self.query, slots, out),
            Strategy::Walk(walk) => walk.advance(&self.query, &mut keystore.data, slots, out),
        };
        keystore.data.budget.spend(cost + if is_complete { SLOTS_PER_PAGE } else { 0 });
        is_complete
    }
}

impl Query {
    fn send(&self, item: ItemRef<'_>, out: &mut impl Page) {
        let found = &to_found(item, self.now, false);
        out.send(Response::Listed { found, now_ms: self.now.unix_ms() });
    }
}

// Building a page from the index. The index supplies the keys, and a frozen keystore supplies their
// items.

/// The costs of a walk's operations, in units of the time needed to examine one table slot.
const SLOTS_PER_LOOKUP: usize = 2;
const SLOTS_PER_LINE: usize = 2;

/// If a page may end early, it ends after skipping this many indexed keys that have no item to
/// list. After a flush, the index may hold millions of such keys.
const MAX_SKIPPED: usize = 64 * 1024;

struct Walk {
    cursor: Cursor,
    /// The key after which the next page would begin.
    last: Vec<u8>,
    /// The number of lines on the page. `bytes` is an upper bound on their size.
    lines: u32,
    bytes: usize,
    skipped: usize,
}

impl Walk {
    fn new(list: &List) -> Self {
        let cursor = Cursor::new(0, &list.prefix, Some(&list.after));
        Walk { cursor, last: Vec::new(), lines: 0, bytes: 0, skipped: 0 }
    }

    /// Like [`Listing::advance`](Listing::advance), but also returns the cost in slots.
    fn advance(
        &mut self,
        query: &Query,
        data: &mut Dataset,
        slots: usize,
        out: &mut impl Page,
    ) -> (bool, usize) {
        let Query { list, frozen, .. } = query;
        let (cost, has_more) = self.cursor.advance(data, frozen, slots, |key, item, cost| {
            *cost += SLOTS_PER_LOOKUP;
            let Some(item) = item.filter(|item| item.is_plain()) else {
                self.skipped += 1;
                let ends =
                    self.skipped >= MAX_SKIPPED && list.may_end_early && is_plain_key(0, key);
                if ends {
                    key.clone_into(&mut self.last);
                }
                return ends;
            };
            self.bytes += out.bytes_for(key);
            if self.lines == list.count || self.bytes > MAX_PAGE_BYTES {
                return true;
            }
            *cost += SLOTS_PER_LINE;
            query.send(item, out);
            self.lines += 1;
            key.clone_into(&mut self.last);
            false
        });
        let Some(has_more) = has_more else { return (false, cost) };
        out.send(Response::PageEnd(has_more.then_some(&self.last)));
        (true, cost)
    }
}

// A cursor that follows the key index through one prefix, a few leaves at a time.

struct Cursor {
    /// The prefix in the form of `index_key`. `from` is the first key not yet examined, in the same
    /// form.
    prefix: Vec<u8>,
    from: Box<[u8]>,
}

impl Cursor {
    fn new(db: u8, prefix: &[u8], after: Option<&[u8]>) -> Self {
        // Appending a zero byte gives the smallest possible key after `after`.
        let next = after.map_or(Vec::new(), |after| [after, &[0]].concat());
        let from = index_key(db, next.as_slice().max(prefix)).into();
        Cursor { prefix: index_key(db, prefix), from }
    }

    /// Calls `visit` with each key and its item in `frozen`, for about `slots` slots of work.
    /// `visit` adds to the cost and returns whether the page is full.
    ///
    /// Returns the cost and, if the page is complete, whether more keys may follow.
    fn advance(
        &mut self,
        data: &mut Dataset,
        frozen: &FrozenKeystore,
        slots: usize,
        mut visit: impl FnMut(&[u8], Option<ItemRef<'_>>, &mut usize) -> bool,
    ) -> (usize, Option<bool>) {
        let table = &data.keyspace.table;
        let hash_of = |indexed: &[u8]| table.hash_in(indexed[0].into(), &indexed[1..]);
        let mut cost = 0;
        let mut has_more = None;
        while cost < slots && has_more.is_none() {
            let (leaf_cost, next) = data.indexes.keys.visit(&self.from, |indexed, upcoming| {
                if has_more.is_some() || !indexed.starts_with(&self.prefix) {
                    has_more.get_or_insert(false);
                    return true;
                }
                // Neighboring keys have unrelated places in the table, so each lookup in a large
                // table would wait for several cache misses. The table shares almost all of its
                // memory with `frozen`.
                if !upcoming.is_empty() {
                    table.prefetch_hashes(&Vec::from_iter(upcoming.iter().map(|it| hash_of(it))));
                }
                let key = &indexed[1..];
                let hash = hash_of(indexed);
                let item = frozen.get(hash, key);
                has_more = visit(key, item, &mut cost).then_some(true);
                // Returning `false` drops the key of a removed item from the index.
                item.is_some() || table.get(hash, key).is_some()
            });
            cost += leaf_cost;
            match next {
                Some(next) => self.from = next,
                None => has_more = has_more.or(Some(false)),
            }
        }
        (cost, has_more)
    }
}

// Building a page without the index, by examining all items of a frozen keystore and keeping the
// smallest keys that fit on the page.

/// Keeping an item takes about as long as examining this many slots.
const SLOTS_PER_KEPT: usize = 4;

#[derive(Default)]
struct Scan {
    /// The number of subtables examined so far.
    examined_subtables: usize,
    page: BTreeSet<Box<[u8]>>,
    bytes: usize,
    /// The smallest key known not to fit on the page.
    end: Option<Box<[u8]>>,
    /// The last key that was sent.
    last: Option<Box<[u8]>>,
}

impl Scan {
    /// Like [`Listing::advance`](Listing::advance), but also returns the cost in slots.
    fn advance(&mut self, query: &Query, slots: usize, out: &mut impl Page) -> (bool, usize) {
        let mut cost = 0;
        while cost < slots {
            if self.examined_subtables < SUBTABLES {
                cost += self.examine_subtable(query, out);
            } else if let Some(listed) = self.page.pop_first() {
                let Query { frozen, .. } = query;
                let hash =
                    hash_in_db(frozen.hasher().hash(&listed), frozen.sections.databases.id(0));
                frozen.get(hash, &listed).into_iter().for_each(|item| query.send(item, out));
                self.last = Some(listed);
                cost += SLOTS_PER_KEPT;
            } else {
                let last = self.last.as_ref().filter(|_| self.end.is_some());
                out.send(Response::PageEnd(last.map(|last| &last[..])));
                return (true, cost);
            }
        }
        (false, cost)
    }

    /// Examines the next subtable.
    fn examine_subtable(&mut self, query: &Query, out: &impl Page) -> usize {
        let List { prefix, after, .. } = &query.list;
        let mut cost = 1;
        let mut fitting = Vec::new();
        for item in query.frozen.subtable(self.examined_subtables) {
            cost += 1;
            let key = item.key();
            let is_past_end = self.end.as_ref().is_some_and(|end| key >= &end[..]);
            let is_plain = || item.is_plain() && query.frozen.db_of(item) == 0;
            if key.starts_with(prefix) && key > &after[..] && !is_past_end && is_plain() {
                fitting.push(key.into());
            }
        }
        cost += fitting.len() * SLOTS_PER_KEPT;
        self.examined_subtables += 1;
        for listed in fitting {
            self.keep(query, listed, out);
        }
        cost
    }

    /// Adds a key to the page, and drops the largest keys if the page overflows.
    fn keep(&mut self, query: &Query, listed: Box<[u8]>, out: &impl Page) {
        if self.end.as_ref().is_some_and(|end| listed >= *end) {
            return;
        }
        self.bytes += out.bytes_for(&listed);
        self.page.insert(listed);
        while self.page.len() > query.list.count as usize || self.bytes > MAX_PAGE_BYTES {
            self.end = self.page.pop_last();
            self.bytes -= self.end.as_ref().map_or(0, |end| out.bytes_for(end));
        }
    }
}

// Pages of the items that a watcher loads before it starts to follow events. These pages include
// items of all types, with their values as of one revision.

/// Finding the item of a key takes about as long as examining this many slots.
const SLOTS_PER_KEY: usize = 4;

/// Copying this many bytes takes about as long as examining one slot.
const BYTES_PER_SLOT: usize = 256;

/// A listing that produces one page of the initial items for a watch. The key index supplies the
/// keys, and a frozen keystore supplies their items.
pub struct ItemListing {
    list: ListItems,
    frozen: FrozenKeystore,
    revision: u64,
    /// See [`event_value`].
    max_value_bytes: usize,
    cursor: Cursor,
    encoded: Vec<u8>,
}

impl ItemListing {
    /// Starts a page of the items as of the last applied entry. Their prefix must be
    /// [indexed](Keystore::is_indexed), and the restrictions of [`Listing::new`](Listing::new)
    /// apply.
    pub fn new(keystore: &mut Keystore, list: ListItems) -> Self {
        keystore.rewind();
        debug_assert!(keystore.is_indexed(&index_key(list.db, &list.prefix)));
        let cursor = Cursor::new(list.db, &list.prefix, list.after.as_deref());
        let frozen = keystore.freeze().without_hiding();
        let revision = keystore.history_end().revision;
        let max_value_bytes = keystore.data.feeds.history.max_value_bytes;
        ItemListing { list, frozen, revision, max_value_bytes, cursor, encoded: Vec::new() }
    }

    /// Continues for about as long as examining `slots` slots of the table takes. Returns the page
    /// once it is complete.
    pub fn advance(&mut self, keystore: &mut Keystore, slots: usize) -> Option<ItemsPage> {
        let data = &mut keystore.data;
        let (cost, has_more) = self.cursor.advance(data, &self.frozen, slots, |key, item, cost| {
            *cost += SLOTS_PER_KEY;
            let Some(item) = item else { return false };
            let ItemView { item_type, flags, cas, deadline_ms, tree, .. } = item.view();
            let db = self.list.db;
            let value =
                (!self.list.skips_values).then(|| event_value(item.view(), self.max_value_bytes));
            let has_chunks = item_type == ItemType::String && tree.is_some();
            let omits_value = has_chunks && value.as_ref().is_some_and(|value| value.is_empty());
            let value = value.as_deref().unwrap_or_default();
            let deadline_ms = self.frozen.position().stamp().deadline_in_unix_ms(deadline_ms);
            let id = EventId::end_of(self.revision);
            let kind = EventKind::Set;
            let event =
                Event { id, kind, db, key, item_type, flags, cas, deadline_ms, value, omits_value };
            let bytes = event.encoded_bytes();
            let is_full = self.encoded.len() + bytes > MAX_PAGE_BYTES && !self.encoded.is_empty();
            if !is_full {
                *cost += bytes / BYTES_PER_SLOT * if tree.is_some() { 4 } else { 1 };
                event.encode(&mut self.encoded);
            }
            is_full
        });
        keystore.data.budget.spend(cost + has_more.map_or(0, |_| SLOTS_PER_PAGE));
        let has_more = has_more?;
        let encoded = std::mem::take(&mut self.encoded).into();
        Some(ItemsPage { encoded, revision: self.revision, has_more })
    }
}
