//! An item in memory: one shared allocation.
//!
//! ```text
//! deadline:u32
//! layout:u8 klen:u8 index cas [flags:u32 marks:u8] [early_ms:u16 | deadline_ms:u64]
//! [db:u8 type:u8 klen:u16] key value
//! ```
//! Integers are little-endian. The keystore-file has items in the same format.
//!
//! - `layout` says how the header continues, so that most items need 12 bytes for it: bits 0 to 2
//!   are the length of `index` minus one, bits 3 to 5 that of `cas`. Bit 6 is set if there are flags
//!   or marks, bit 7 if there is an `early_ms` or, where `deadline` is 0, a `deadline_ms`.
//! - The first `klen` is 0 if the item has a tree or is not [plain](ItemView::is_plain), from format 3
//!   on. Then the header has the database, the type, and the length of the key. For both, the
//!   [id](DatabaseId) of the database stands in for its number. From format 6 on, bit 6 of `type` is
//!   the ninth bit of that id. From format 7 on, bit 5 is the 17th bit of the length.
//! - The highest bit of `type` says that the item has a [`Tree`], which only format 4 has. Its value is
//!   then the [`Totals`] of that tree, so the hash of these bytes covers all entries. From format 5 on, a
//!   string may have one: with its chunks, or [detached].
//! - `index` is that of the entry that stored the item; a flush removes items with a lower index
//!   (see `expiry`).
//! - Bit 0 of the marks is stale, bit 1 claimed.
//! - `deadline` counts steps of half a second since 2020; 0 is never. The item expires `early_ms`
//!   before that step, which only format 2 has. `deadline_ms` holds the deadlines that steps cannot
//!   express, such as those after 2088.
//!
//! The last [use](Local::used) of the item on this server is stored beside these bytes. It is not
//! part of the replicated state.
//!
//! Items are shared with frozen keystores, which keep the old bytes when a write replaces them. If
//! no frozen keystore has the item, and its size does not change, the write happens in place.

use std::cmp;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{BufMut, Bytes};
use collections::types::{Chunks, FieldDeadlines};
use collections::{Entry, Totals, Tree};
use model::limits::{ITEM_OVERHEAD_BYTES, MAX_KEY_BYTES, MAX_LONG_KEY_BYTES};
use model::operation::{
    ALL_DATABASES, Db, EXPIRY_STEP_MS, ItemType, ItemView, Marks, NewValue, is_plain_key, step_of,
};
use triomphe::{Arc, ThinArc};

use super::databases::DatabaseId;
use super::hash::contents_of;

/// Scratch buffers above this size are freed.
const SCRATCH_BYTES: usize = 64 * 1024;

/// The new bytes of a value.
pub(crate) fn whole<'a>(value: NewValue<'a>, digits: &'a mut itoa::Buffer) -> &'a [u8] {
    match value {
        NewValue::Whole(bytes) | NewValue::Appended(bytes) | NewValue::Prepended(bytes) => bytes,
        NewValue::Number(number) => digits.format(number).as_bytes(),
    }
}

/// What an allocation has before the bytes that the file has, too.
struct Local {
    /// The time when the item was last stored or read on this server, in seconds since 2020. The
    /// lowest bit says whether it was read since it was stored. 0 means not since the server
    /// started.
    used: AtomicU32,
    /// See the top of this file.
    deadline: u32,
    tree: Option<Box<Tree>>,
}

impl Local {
    #[inline(never)]
    fn set_tree(&mut self, tree: &Tree) {
        self.tree = Some(Box::new(tree.clone()));
    }
}

fn used_at(now_ms: u64, is_read: bool) -> u32 {
    let seconds = (now_ms / 1000).saturating_sub(ORIGIN_S) as u32;
    seconds << 1 | u32::from(is_read)
}

#[derive(Clone)]
pub struct Item(ThinArc<Local, u8>);

impl Item {
    /// Creates an item whose value is `first` followed by `second`. `scratch` is a reusable buffer.
    pub(crate) fn build(scratch: &mut Vec<u8>, head: &Head<'_>, second: &[u8]) -> Self {
        let (header, item) = (Header::of(head), &head.item);
        scratch.clear();
        scratch.reserve(header.length + item.key.len() + item.value.len() + second.len());
        scratch.extend_from_slice(header.bytes());
        scratch.extend_from_slice(item.key);
        scratch.extend_from_slice(item.value);
        scratch.extend_from_slice(second);
        let item = Item::of(used_at(head.now_ms, false), header.deadline, item.tree, scratch);
        if scratch.capacity() > SCRATCH_BYTES {
            *scratch = Vec::new();
        }
        item
    }

    /// Creates the item that takes the place of `old`. One that keeps its value keeps its tree.
    #[inline]
    pub(crate) fn following(
        old: Option<&Item>,
        scratch: &mut Vec<u8>,
        head: &Head<'_>,
        value: NewValue<'_>,
    ) -> Self {
        match (value, old) {
            (NewValue::Appended([]), Some(old)) => {
                let item = ItemView { value: old.inline_value(), tree: old.tree(), ..head.item };
                Item::build(scratch, &Head { item, ..*head }, b"")
            }
            (NewValue::Appended(more), Some(old)) => {
                Item::build(scratch, &head.with(&old.view().string().whole()), more)
            }
            (NewValue::Prepended(more), Some(old)) => {
                Item::build(scratch, &head.with(more), &old.view().string().whole())
            }
            _ => Item::build(scratch, &head.with(whole(value, &mut itoa::Buffer::new())), b""),
        }
    }

    #[inline]
    fn of(used: u32, deadline: u32, tree: Option<&Tree>, bytes: &[u8]) -> Self {
        let tree = tree.map(|tree| Box::new(tree.clone()));
        let local = Local { used: AtomicU32::new(used), deadline, tree };
        Item(ThinArc::from_header_and_slice(local, bytes))
    }

    /// Creates an item from what [`encode`](Self::encode) wrote, without its tree. `None` if that is
    /// invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (deadline, bytes) = bytes.split_first_chunk()?;
        let deadline = u32::from_le_bytes(*deadline);
        let (layout, key) = (Layout(*bytes.first()?, deadline), usize::from(*bytes.get(1)?));
        let whole = match (key, bytes.get(layout.extension_at()..)?) {
            (0, [db, code, low, high, rest @ ..]) => {
                let key = long_key_bytes(&[*db, *code, *low, *high]);
                let is_known = id_of(*db, *code).0 < ALL_DATABASES
                    && ItemType::of_code(code & TYPE_BITS).is_some();
                let has_totals = rest.len() == key + Totals::BYTES;
                is_known
                    && key <= MAX_LONG_KEY_BYTES.min(rest.len())
                    && (code & TREE == 0 || has_totals)
            }
            (key, rest) => (1..=MAX_KEY_BYTES.min(rest.len())).contains(&key),
        };
        whole.then(|| Item::of(0, deadline, None, bytes))
    }

    /// The same item with this tree, which must have its [totals](Item::totals).
    pub(crate) fn with_tree(&self, tree: &Tree) -> Self {
        Item::of(0, self.0.header.header.deadline, Some(tree), self.bytes())
    }

    /// A copy in new memory. `None` if that frees nothing: the item is shared, or has pages of its own.
    pub(crate) fn moved(&self) -> Option<Self> {
        let is_movable = !self.is_shared() && self.bytes().len() <= SCRATCH_BYTES;
        is_movable.then(|| {
            Item::of(self.last_use(), self.0.header.header.deadline, self.tree(), self.bytes())
        })
    }

    /// The entries of a large collection or a long string.
    #[inline(always)]
    pub fn tree(&self) -> Option<&Tree> {
        self.0.header.header.tree.as_deref()
    }

    /// The deadlines of its fields, if it is a hash that has any.
    pub(crate) fn field_deadlines(&self) -> Option<FieldDeadlines<'_>> {
        FieldDeadlines::of(self.tree().filter(|_| self.item_type() == ItemType::Hash)?)
    }

    /// Takes its tree away, or a clone if the item is shared. The item must be replaced next.
    pub(crate) fn take_tree(&mut self) -> Option<Tree> {
        let taken = self.0.with_arc_mut(|item| Arc::get_mut(item)?.header_mut().tree.take());
        taken.map(|tree| *tree).or_else(|| self.tree().cloned())
    }

    /// What its bytes say about its tree, if it has one.
    #[inline(always)]
    pub fn totals(&self) -> Option<Totals> {
        if self.has_short_header() || self.bytes()[self.layout().extension_at() + 1] & TREE == 0 {
            return None;
        }
        Totals::decode(self.bytes().last_chunk::<{ Totals::BYTES }>()?)
    }

    /// Appends the item in the format at the top of this file.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.0.header.header.deadline);
        out.put_slice(self.bytes());
    }

    /// Number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_bytes(&self) -> usize {
        size_of::<u32>() + self.bytes().len()
    }

    /// Its memory, as in [`Keystore::memory_bytes`](crate::keystore::Keystore::memory_bytes).
    #[inline(always)]
    pub(crate) fn memory_bytes(&self) -> u64 {
        match self.totals() {
            None => self.head_bytes(),
            Some(totals) => self.memory_bytes_with(totals),
        }
    }

    /// A string counts the same in all its forms.
    #[inline(never)]
    fn memory_bytes_with(&self, totals: Totals) -> u64 {
        if self.item_type() != ItemType::String {
            return self.head_bytes() + totals.memory_bytes();
        }
        ITEM_OVERHEAD_BYTES + (self.key().len() + detached_bytes(totals)) as u64
    }

    /// The same without its tree.
    #[inline(always)]
    pub(crate) fn head_bytes(&self) -> u64 {
        ITEM_OVERHEAD_BYTES + (self.bytes().len() - self.key_place().0) as u64
    }

    /// The part of the item in the hash of the contents.
    #[inline]
    pub fn contents(&self) -> u64 {
        contents_of(self.0.header.header.deadline, self.bytes())
    }

    /// This item with one flipped bit that clients do not see. It moves the deadline, if there is
    /// one, by millions of years.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn rotten(&self) -> Self {
        let item = self.view();
        let item = ItemView { deadline_ms: item.deadline_ms ^ 1 << 62, ..item };
        let head = Head { item, database: self.database(), index: self.index(), now_ms: 0 };
        Item::build(&mut Vec::new(), &head, b"")
    }

    /// Overwrites everything but the key. This works only if the size stays the same, nothing
    /// else shares the item, and it holds no tree.
    #[inline]
    pub(crate) fn overwrite(&mut self, new: &Head<'_>) -> bool {
        let (header, item) = (Header::of(new), &new.item);
        if self.bytes().len() != header.length + item.key.len() + item.value.len()
            || self.tree().is_some()
        {
            return false;
        }
        self.0.with_arc_mut(|old| {
            let Some(old) = Arc::get_mut(old) else { return false };
            let local = old.header_mut();
            *local.used.get_mut() = used_at(new.now_ms, false);
            local.deadline = header.deadline;
            if let Some(tree) = item.tree {
                local.set_tree(tree);
            }
            // The key may have moved, as the parts of the header may have other lengths now.
            let (start, rest) = old.slice_mut().split_at_mut(header.length);
            let (key, value) = rest.split_at_mut(item.key.len());
            start.copy_from_slice(header.bytes());
            key.copy_from_slice(item.key);
            value.copy_from_slice(item.value);
            true
        })
    }

    /// Whether something else, such as a frozen keystore, shares the item.
    pub(crate) fn is_shared(&self) -> bool {
        self.0.with_arc(|item| !item.is_unique())
    }

    /// The bytes from `layout` on.
    #[inline(always)]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0.slice
    }

    #[inline(always)]
    fn layout(&self) -> Layout {
        Layout(self.bytes()[0], self.0.header.header.deadline)
    }

    /// Where the key begins, and its length.
    #[inline(always)]
    fn key_place(&self) -> (usize, usize) {
        let (bytes, at) = (self.bytes(), self.layout().extension_at());
        match bytes[1] {
            0 => (at + Layout::EXTENSION_BYTES, long_key_bytes(&bytes[at..])),
            length => (at, length.into()),
        }
    }

    #[inline(always)]
    pub(crate) fn key(&self) -> &[u8] {
        let (at, length) = self.key_place();
        &self.bytes()[at..][..length]
    }

    /// Whether it is [plain](ItemView::is_plain) while its database has the number 0.
    #[inline]
    pub(crate) fn is_plain(&self) -> bool {
        self.has_short_header()
            || (self.item_type() == ItemType::String && is_plain_key(0, self.key()))
    }

    /// If so, it is plain, and has no tree.
    #[inline]
    pub(crate) fn has_short_header(&self) -> bool {
        self.bytes()[1] != 0
    }

    #[inline(always)]
    pub(crate) fn database(&self) -> DatabaseId {
        if self.has_short_header() {
            return DatabaseId(0);
        }
        let at = self.layout().extension_at();
        id_of(self.bytes()[at], self.bytes()[at + 1])
    }

    #[inline]
    pub(crate) fn item_type(&self) -> ItemType {
        if self.has_short_header() {
            return ItemType::String;
        }
        ItemType::of_code(self.bytes()[self.layout().extension_at() + 1] & TYPE_BITS)
            .unwrap_or_default()
    }

    /// Index of the entry that stored it.
    #[inline(always)]
    pub(crate) fn index(&self) -> u64 {
        let bytes = self.bytes();
        number(bytes, Layout::INDEX_AT, self.layout().index_bytes())
    }

    /// Its deadline on the replicated clock; 0 for never.
    #[inline]
    pub(crate) fn deadline_ms(&self) -> u64 {
        let layout @ Layout(bits, steps) = self.layout();
        let step_ms = || ORIGIN_S * 1000 + u64::from(steps) * EXPIRY_STEP_MS;
        match (bits & Layout::DEADLINE, steps) {
            (0, 0) => 0,
            (0, _) => step_ms(),
            (_, 0) => number(self.bytes(), layout.deadline_at(), 8),
            _ => step_ms() - number(self.bytes(), layout.deadline_at(), 2),
        }
    }

    /// The [step](step_of) of its deadline; 0 for never.
    #[inline(always)]
    pub(crate) fn step_ms(&self) -> u64 {
        match self.layout() {
            Layout(bits, 0) if bits & Layout::DEADLINE == 0 => 0,
            Layout(_, 0) => step_of(self.deadline_ms()),
            Layout(_, steps) => ORIGIN_S * 1000 + u64::from(steps) * EXPIRY_STEP_MS,
        }
    }

    /// Whether the item was read on this server since it was stored, and the seconds since its last
    /// use. `reads` says whether it is read now.
    #[inline]
    pub(crate) fn use_at(&self, now_ms: u64, reads: bool) -> (bool, u64) {
        let (used, now) = (&self.0.header.header.used, used_at(now_ms, true));
        let before = used.load(Ordering::Relaxed);
        if reads && before != now {
            used.store(now, Ordering::Relaxed);
        }
        let idle_s = (now >> 1).saturating_sub(before >> 1);
        (before & 1 != 0, if before == 0 { 0 } else { idle_s.into() })
    }

    /// The bytes behind its key.
    #[inline]
    fn inline_value(&self) -> &[u8] {
        let (at, length) = self.key_place();
        &self.bytes()[at + length..]
    }

    /// Its value, if that is [detached].
    #[inline(always)]
    pub(crate) fn detached_value(&self) -> Option<&[u8]> {
        detached_value(self.tree().filter(|_| self.item_type() == ItemType::String)?)
    }

    /// Returns [`ItemView::value`] without a copy. It keeps the whole item alive.
    pub(crate) fn share_value(&self) -> Bytes {
        struct Value(Item);

        impl AsRef<[u8]> for Value {
            fn as_ref(&self) -> &[u8] {
                self.0.detached_value().unwrap_or_else(|| self.0.inline_value())
            }
        }

        Bytes::from_owner(Value(self.clone()))
    }

    /// A number that grows with the time of the last use. Within a second, items that were read
    /// since they were stored have the higher one.
    #[inline]
    pub(crate) fn last_use(&self) -> u32 {
        self.0.header.header.used.load(Ordering::Relaxed)
    }

    /// Its fields, where its database has the number `db`.
    #[inline]
    pub(crate) fn view_in(&self, db: Db) -> ItemView<'_> {
        ItemView { db, ..self.view() }
    }

    /// Its fields as in database 0, because an item does not know the number of its own.
    #[inline]
    pub(crate) fn view(&self) -> ItemView<'_> {
        let bytes = self.bytes();
        let layout = self.layout();
        let (key_at, key_bytes) = self.key_place();
        let (key, value) = bytes[key_at..].split_at(key_bytes);
        let (flags, marks) = match layout.0 & Layout::FLAGS {
            0 => (0, 0),
            _ => {
                let at = layout.flags_at();
                (u32::from_le_bytes(fixed(&bytes[at..at + 4])), bytes[at + 4])
            }
        };
        let (value, tree) = self.detached_value().map_or((value, self.tree()), |it| (it, None));
        ItemView {
            db: 0,
            key,
            item_type: self.item_type(),
            flags,
            cas: number(bytes, layout.cas_at(), layout.cas_bytes()),
            deadline_ms: self.deadline_ms(),
            marks: Marks { stale: marks & STALE != 0, claimed: marks & CLAIMED != 0 },
            value,
            tree,
        }
    }
}

/// The length of the key in the last part of a header.
#[cold]
fn long_key_bytes(extension: &[u8]) -> usize {
    u32::from_le_bytes([extension[2], extension[3], (extension[1] & TOP_LENGTH_BIT != 0).into(), 0])
        as usize
}

/// The number in `length` bytes, at most 8.
#[inline]
fn number(bytes: &[u8], at: usize, length: usize) -> u64 {
    // Most items have more bytes behind the number, and eight are read faster than some.
    if let Some(eight) = bytes.get(at..at + 8) {
        return u64::from_le_bytes(fixed(eight)) & (u64::MAX >> (64 - 8 * length));
    }
    let mut eight = [0; 8];
    eight[..length].copy_from_slice(&bytes[at..at + length]);
    u64::from_le_bytes(eight)
}

#[inline]
fn fixed<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(bytes);
    out
}

/// An item, ordered by its key.
#[derive(Clone)]
pub(crate) struct ByKey(pub(crate) Item);

impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.0.key().cmp(other.0.key())
    }
}

impl PartialOrd for ByKey {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByKey {}

// The header of an item: where its parts begin, and how it is written. `item` has the format.

/// The beginning of 2020 as Unix time.
pub(super) const ORIGIN_S: u64 = 1_577_836_800;

pub(super) const STALE: u8 = 1;
const CLAIMED: u8 = 2;

/// The bit in the type of an item that has a tree.
pub(super) const TREE: u8 = 0x80;

/// The bit of `type` that belongs to the id of the database.
const NINTH_ID_BIT: u8 = 0x40;
const TOP_LENGTH_BIT: u8 = 0x20;
const TYPE_BITS: u8 = TOP_LENGTH_BIT - 1;

#[inline(always)]
fn id_of(db: u8, code: u8) -> DatabaseId {
    DatabaseId(u16::from_le_bytes([db, u8::from(code & NINTH_ID_BIT != 0)]))
}

/// The first byte of an item, and its `deadline`: where its parts begin.
#[derive(Clone, Copy)]
pub(super) struct Layout(pub(super) u8, pub(super) u32);

impl Layout {
    pub(super) const FLAGS: u8 = 1 << 6;
    pub(super) const DEADLINE: u8 = 1 << 7;

    const INDEX_AT: usize = 2;
    /// The longest header, and what [`Header::number`] writes behind it.
    const MAX_HEADER_BYTES: usize = 36;
    /// The length of the last part of the header, which most plain items lack.
    const EXTENSION_BYTES: usize = 4;

    #[inline]
    pub(super) fn index_bytes(self) -> usize {
        usize::from(self.0 & 7) + 1
    }

    #[inline]
    pub(super) fn cas_bytes(self) -> usize {
        usize::from(self.0 >> 3 & 7) + 1
    }

    #[inline]
    fn cas_at(self) -> usize {
        Layout::INDEX_AT + self.index_bytes()
    }

    #[inline]
    fn flags_at(self) -> usize {
        self.cas_at() + self.cas_bytes()
    }

    #[inline]
    fn deadline_at(self) -> usize {
        self.flags_at() + if self.0 & Layout::FLAGS == 0 { 0 } else { 5 }
    }

    #[inline]
    fn extension_at(self) -> usize {
        match (self.0 & Layout::DEADLINE, self.1) {
            (0, _) => self.deadline_at(),
            (_, 0) => self.deadline_at() + 8,
            _ => self.deadline_at() + 2,
        }
    }
}

/// The fields of a new item, with the first part of its value.
pub(crate) struct Head<'a> {
    pub(crate) item: ItemView<'a>,
    pub(crate) database: DatabaseId,
    /// Index of the entry that stores it.
    pub(crate) index: u64,
    /// The time of this server's clock.
    pub(crate) now_ms: u64,
}

impl<'a> Head<'a> {
    /// The same fields with another first part of the value.
    #[inline(always)]
    pub(crate) fn with<'b>(&self, value: &'b [u8]) -> Head<'b>
    where
        'a: 'b,
    {
        Head { item: ItemView { value, ..self.item }, ..*self }
    }
}

/// The header of a new item, up to its key.
pub(super) struct Header {
    pub(super) deadline: u32,
    bytes: [u8; Layout::MAX_HEADER_BYTES],
    pub(super) length: usize,
}

impl Header {
    pub(super) fn of(Head { item, database, index, .. }: &Head<'_>) -> Self {
        let (bytes, length) = ([0; Layout::MAX_HEADER_BYTES], Layout::INDEX_AT);
        let mut header = Header { deadline: 0, bytes, length };
        let index_bytes = header.number(*index);
        let cas_bytes = header.number(item.cas);
        let mut layout = (index_bytes - 1) | (cas_bytes - 1) << 3;
        let marks = bits(item.marks);
        if item.flags != 0 || marks != 0 {
            layout |= Layout::FLAGS;
            header.put(&item.flags.to_le_bytes());
            header.put(&[marks]);
        }
        match steps(item.deadline_ms) {
            Some((deadline, 0)) => header.deadline = deadline,
            Some((deadline, early_ms)) => {
                header.deadline = deadline;
                layout |= Layout::DEADLINE;
                header.put(&early_ms.to_le_bytes());
            }
            None => {
                layout |= Layout::DEADLINE;
                header.put(&item.deadline_ms.to_le_bytes());
            }
        }
        header.bytes[0] = layout;
        if (ItemView { db: database.0, ..*item }).is_plain() && item.tree.is_none() {
            header.bytes[1] = item.key.len() as u8;
        } else {
            let [db, ninth] = database.0.to_le_bytes();
            let tree = if item.tree.is_some() { TREE } else { 0 };
            let top = (item.key.len() >> 16) as u8 * TOP_LENGTH_BIT;
            header.put(&[db, item.item_type.code() | tree | top | (ninth * NINTH_ID_BIT)]);
            header.put(&(item.key.len() as u16).to_le_bytes());
        }
        header
    }

    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.length..][..bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Adds the bytes that the number needs, at least one, and returns how many.
    fn number(&mut self, number: u64) -> u8 {
        let needed = (u64::BITS - (number | 1).leading_zeros()).div_ceil(8) as u8;
        // Eight bytes are copied faster than some; the next part overwrites the rest.
        self.bytes[self.length..][..8].copy_from_slice(&number.to_le_bytes());
        self.length += usize::from(needed);
        needed
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// The first step since the beginning of 2020 that is not before a deadline, and the milliseconds
/// between the two. Step 0 is never. `None` if the deadline cannot be expressed.
fn steps(deadline_ms: u64) -> Option<(u32, u16)> {
    if deadline_ms == 0 {
        return Some((0, 0));
    }
    let since_ms = deadline_ms.checked_sub(ORIGIN_S * 1000)?;
    let steps =
        u32::try_from(since_ms.div_ceil(EXPIRY_STEP_MS)).ok().filter(|steps| *steps != 0)?;
    Some((steps, (u64::from(steps) * EXPIRY_STEP_MS - since_ms) as u16))
}

fn bits(marks: Marks) -> u8 {
    (if marks.stale { STALE } else { 0 }) | (if marks.claimed { CLAIMED } else { 0 })
}

// A *detached* string is in one piece, but outside of its item.
//
// An item is copied and hashed whenever it gets another deadline. So from format 5 on, a long value
// then moves into a tree, which the next versions of the item share. That tree has one entry, with an
// empty key; a string in chunks always has more. Only items and checkpoints know this form:
// `Item::view` shows the value, and no tree.

/// A shorter value stays in its item.
pub(crate) const DETACHED_FROM_BYTES: usize = 16 * 1024;

/// The tree that holds this value.
pub(crate) fn detach(value: &[u8]) -> Tree {
    let mut packed = Vec::new();
    Entry::new(b"", value).pack(&mut packed);
    Tree::of(&packed)
}

/// The value in the tree of a string, unless that has chunks.
pub(super) fn detached_value(tree: &Tree) -> Option<&[u8]> {
    (tree.len() == 1).then(|| tree.range(0..1).next())?.map(|entry| entry.value)
}

/// The length of a string whose tree has these totals, detached or in chunks.
fn detached_bytes(totals: Totals) -> usize {
    if totals.len != 1 {
        return Chunks::string_bytes(totals.bytes);
    }
    // The length of the key takes one byte. That of the value takes three, or four from 2 MiB on.
    let bytes = totals.bytes.saturating_sub(4);
    bytes - usize::from(bytes > 1 << 21)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_totals_tell_the_length() {
        for length in [DETACHED_FROM_BYTES, (1 << 21) - 1, 1 << 21, model::limits::MAX_ITEM_BYTES] {
            assert_eq!(detached_bytes(detach(&vec![0; length]).totals()), length);
        }
    }
}
