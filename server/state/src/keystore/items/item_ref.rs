//! Read access to an item, whether it is stored in a slab, in its own allocation or in a
//! checkpoint. The `header` module describes the format.

use bytes::{BufMut, Bytes};
use collections::types::FieldDeadlines;
use collections::{Totals, Tree};
use model::item::{
    ALL_DATABASES, Db, EXPIRY_STEP_MS, ItemType, ItemView, Marks, is_plain_key, step_of,
};
use model::limits::{ITEM_OVERHEAD_BYTES, MAX_KEY_BYTES, MAX_LONG_KEY_BYTES, item_bytes};

use super::databases::DatabaseId;
use super::detached::{detached_bytes, detached_value};
use super::hash::item_hash;
use super::header::{
    CLAIMED, Layout, ORIGIN_S, STALE, TREE, TYPE_BITS, decode_database_id, long_key_bytes,
};
use super::item::Item;
use super::usage::UsageCell;

/// A borrowed item.
#[derive(Clone, Copy)]
pub struct ItemRef<'a> {
    pub(super) deadline: u32,
    /// The item's bytes, starting at the `layout` byte.
    pub(super) bytes: &'a [u8],
    pub(crate) usage: &'a UsageCell,
    /// The item's own allocation, if it has one. Only such an item can have a tree.
    pub(super) owner: Option<&'a Item>,
}

impl<'a> ItemRef<'a> {
    /// Decodes an item written by [`encode`](Self::encode), without its tree. Returns `None` if the
    /// bytes are invalid.
    pub(crate) fn decode(bytes: &'a [u8], usage: &'a UsageCell) -> Option<Self> {
        let (deadline, bytes) = bytes.split_first_chunk()?;
        let deadline = u32::from_le_bytes(*deadline);
        let layout = Layout(*bytes.first()?, deadline);
        let key = usize::from(*bytes.get(1)?);

        // A key length of 0 means that the header has the extension, which holds the real length.
        let is_valid = match (key, bytes.get(layout.extension_at()..)?) {
            (0, [db, code, low, high, rest @ ..]) => {
                let key = long_key_bytes(&[*db, *code, *low, *high]);
                let is_known = decode_database_id(*db, *code).0 < ALL_DATABASES
                    && ItemType::of_code(code & TYPE_BITS).is_some();
                let has_totals = rest.len() == key + Totals::BYTES;
                is_known
                    && key <= MAX_LONG_KEY_BYTES.min(rest.len())
                    && (code & TREE == 0 || has_totals)
            }
            (key, rest) => (1..=MAX_KEY_BYTES.min(rest.len())).contains(&key),
        };
        is_valid.then_some(ItemRef { deadline, bytes, usage, owner: None })
    }

    /// Appends the item to `out` in the checkpoint format.
    #[inline]
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u32_le(self.deadline);
        out.put_slice(self.bytes);
    }

    /// Returns the number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_bytes(self) -> usize {
        size_of::<u32>() + self.bytes.len()
    }

    /// Shares the item's allocation, or copies the item if it has none.
    pub(crate) fn to_item(self) -> Item {
        self.owner.cloned().unwrap_or_else(|| Item::copy_of(self, None))
    }

    /// Returns the tree that holds the entries of a large collection or a long string, if the item
    /// has one.
    #[inline(always)]
    pub fn tree(self) -> Option<&'a Tree> {
        self.owner?.tree()
    }

    /// Returns the deadlines of the item's fields, if it is a hash with expiring fields.
    pub(crate) fn field_deadlines(self) -> Option<FieldDeadlines<'a>> {
        FieldDeadlines::of(self.tree().filter(|_| self.item_type() == ItemType::Hash)?)
    }

    /// Returns the totals of the item's tree as stored in its bytes, or `None` if it has no tree.
    #[inline(always)]
    pub fn totals(self) -> Option<Totals> {
        if self.has_short_header() || self.bytes[self.layout().extension_at() + 1] & TREE == 0 {
            return None;
        }
        Totals::decode(self.bytes.last_chunk::<{ Totals::BYTES }>()?)
    }

    /// Returns the item's memory as counted by
    /// [`Keystore::memory_bytes`](crate::keystore::Keystore::memory_bytes).
    #[inline(always)]
    pub(crate) fn memory_bytes(self) -> u64 {
        match self.totals() {
            None => item_bytes(self.bytes.len() - self.header_bytes(), self.step_ms() != 0),
            Some(totals) => self.memory_bytes_with(totals),
        }
    }

    /// Returns the memory of an item with a tree. A string counts the same whether it is inline,
    /// chunked or detached.
    #[inline(never)]
    fn memory_bytes_with(self, totals: Totals) -> u64 {
        if self.item_type() != ItemType::String {
            return self.head_bytes() + totals.memory_bytes();
        }
        item_bytes(self.key().len() + detached_bytes(totals), self.step_ms() != 0)
    }

    /// Returns the memory of the item's allocation, excluding its tree.
    #[inline(always)]
    pub(crate) fn head_bytes(self) -> u64 {
        ITEM_OVERHEAD_BYTES + (self.bytes.len() - self.header_bytes()) as u64
    }

    /// Returns the item's contribution to the keystore's contents hash.
    #[inline]
    pub fn content_hash(self) -> u64 {
        item_hash(self.deadline, self.bytes)
    }

    #[inline(always)]
    fn layout(self) -> Layout {
        Layout(self.bytes[0], self.deadline)
    }

    /// Returns the offset and length of the key.
    #[inline(always)]
    fn key_offset_and_len(self) -> (usize, usize) {
        let at = self.layout().extension_at();
        match self.bytes[1] {
            0 => (at + Layout::EXTENSION_BYTES, long_key_bytes(&self.bytes[at..])),
            length => (at, length.into()),
        }
    }

    /// Returns the length of the item's header, which precedes its key.
    #[inline(always)]
    pub(crate) fn header_bytes(self) -> usize {
        self.key_offset_and_len().0
    }

    #[inline(always)]
    pub(crate) fn key(self) -> &'a [u8] {
        let (at, length) = self.key_offset_and_len();
        &self.bytes[at..][..length]
    }

    /// Returns whether the item would be [plain](ItemView::is_plain) if it were in database 0.
    #[inline]
    pub(crate) fn is_plain(self) -> bool {
        self.has_short_header()
            || (self.item_type() == ItemType::String && is_plain_key(0, self.key()))
    }

    /// Returns whether the header omits the extension with the database and type. Such an item is
    /// plain and has no tree.
    #[inline]
    pub(crate) fn has_short_header(self) -> bool {
        self.bytes[1] != 0
    }

    #[inline(always)]
    pub(crate) fn database(self) -> DatabaseId {
        if self.has_short_header() {
            return DatabaseId(0);
        }
        let at = self.layout().extension_at();
        decode_database_id(self.bytes[at], self.bytes[at + 1])
    }

    #[inline]
    pub(crate) fn item_type(self) -> ItemType {
        if self.has_short_header() {
            return ItemType::String;
        }
        ItemType::of_code(self.bytes[self.layout().extension_at() + 1] & TYPE_BITS)
            .unwrap_or_default()
    }

    /// Returns the index of the log entry that stored the item.
    #[inline(always)]
    pub(crate) fn index(self) -> u64 {
        read_number(self.bytes, Layout::INDEX_AT, self.layout().index_bytes())
    }

    /// Returns the item's deadline on the replicated clock, or 0 if it never expires.
    #[inline]
    pub(crate) fn deadline_ms(self) -> u64 {
        let layout @ Layout(bits, steps) = self.layout();
        let step_ms = || ORIGIN_S * 1000 + u64::from(steps) * EXPIRY_STEP_MS;
        match (bits & Layout::DEADLINE, steps) {
            (0, 0) => 0,
            (0, _) => step_ms(),
            (_, 0) => read_number(self.bytes, layout.deadline_at(), 8),
            _ => step_ms() - read_number(self.bytes, layout.deadline_at(), 2),
        }
    }

    /// Returns the [step](step_of) of the item's deadline, or 0 if it never expires.
    #[inline(always)]
    pub(crate) fn step_ms(self) -> u64 {
        match self.layout() {
            Layout(bits, 0) if bits & Layout::DEADLINE == 0 => 0,
            Layout(_, 0) => step_of(self.deadline_ms()),
            Layout(_, steps) => ORIGIN_S * 1000 + u64::from(steps) * EXPIRY_STEP_MS,
        }
    }

    /// Returns the bytes that follow the item's key.
    #[inline]
    pub(crate) fn inline_value(self) -> &'a [u8] {
        let (at, length) = self.key_offset_and_len();
        &self.bytes[at + length..]
    }

    /// Returns the item's value if it is [detached](super::detached).
    #[inline(always)]
    pub(crate) fn detached_value(self) -> Option<&'a [u8]> {
        detached_value(self.tree().filter(|_| self.item_type() == ItemType::String)?)
    }

    /// Returns [`ItemView::value`]. A value in a slab is copied. Any other value is shared, and
    /// keeps its item's allocation alive.
    #[inline]
    pub(crate) fn share_value(self) -> Bytes {
        struct Value(Item);

        impl AsRef<[u8]> for Value {
            fn as_ref(&self) -> &[u8] {
                let item = self.0.borrowed();
                item.detached_value().unwrap_or_else(|| item.inline_value())
            }
        }

        match self.owner {
            Some(owner) => Bytes::from_owner(Value(owner.clone())),
            None => Bytes::copy_from_slice(self.inline_value()),
        }
    }

    /// Decodes the item's fields, using `db` as its database number.
    #[inline]
    pub(crate) fn view_in(self, db: Db) -> ItemView<'a> {
        ItemView { db, ..self.view() }
    }

    /// Decodes the item's fields. `db` is set to 0, because an item does not know its database's
    /// number.
    #[inline]
    pub(crate) fn view(self) -> ItemView<'a> {
        let bytes = self.bytes;
        let layout = self.layout();
        let (key_at, key_bytes) = self.key_offset_and_len();
        let (key, value) = bytes[key_at..].split_at(key_bytes);
        let (flags, marks) = match layout.0 & Layout::FLAGS {
            0 => (0, 0),
            _ => {
                let at = layout.flags_at();
                (u32::from_le_bytes(to_array(&bytes[at..at + 4])), bytes[at + 4])
            }
        };
        let (value, tree) = self.detached_value().map_or((value, self.tree()), |it| (it, None));
        ItemView {
            db: 0,
            key,
            item_type: self.item_type(),
            flags,
            cas: read_number(bytes, layout.cas_at(), layout.cas_bytes()),
            deadline_ms: self.deadline_ms(),
            marks: Marks { stale: marks & STALE != 0, claimed: marks & CLAIMED != 0 },
            value,
            tree,
        }
    }
}

/// Reads a little-endian number of `length` bytes, at most 8, at the offset `at`.
#[inline]
fn read_number(bytes: &[u8], at: usize, length: usize) -> u64 {
    // Reading eight bytes is faster than a variable-length read, and most items are long enough for
    // it.
    if let Some(eight) = bytes.get(at..at + 8) {
        return u64::from_le_bytes(to_array(eight)) & (u64::MAX >> (64 - 8 * length));
    }
    let mut eight = [0; 8];
    eight[..length].copy_from_slice(&bytes[at..at + length]);
    u64::from_le_bytes(eight)
}

#[inline]
fn to_array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(bytes);
    out
}
