//! The binary layout of an item, and the encoding of its header.
//!
//! ```text
//! deadline:u32
//! layout:u8 klen:u8 index cas [flags:u32 marks:u8] [early_ms:u16 | deadline_ms:u64]
//! [db:u8 type:u8 klen:u16] key value
//! ```
//!
//! Integers are little-endian. The keystore-file stores items in the same format.
//!
//! - `layout` describes the rest of the header, which lets most headers fit into 12 bytes. Bits 0
//!   to 2 are the length of `index` minus one, and bits 3 to 5 are the length of `cas` minus one.
//!   Bit 6 is set if there are flags or marks. Bit 7 is set if there is an `early_ms` or, when
//!   `deadline` is 0, a `deadline_ms`.
//! - From format 3 on, the first `klen` is 0 if the item has a tree or is not
//!   [plain](ItemView::is_plain). The header then ends with the database, the type and the key
//!   length. Both `db` and the test for a plain item use the database's [id](DatabaseId), not its
//!   number. From format 6 on, bit 6 of `type` is the ninth bit of that id. From format 7 on, bit 5
//!   is the 17th bit of the key length.
//! - From format 4 on, the highest bit of `type` is set if the item has a
//!   [tree](collections::Tree). The item's value is then the [totals](collections::Totals) of that
//!   tree, so hashing the item's bytes covers all of the tree's entries. From format 5 on, a string
//!   may have a tree, which holds either its chunks or its [detached](super::detached) value.
//! - `index` is the index of the log entry that stored the item. A flush removes the items with a
//!   lower index than its own (see `expiry`).
//! - Bit 0 of `marks` means stale, and bit 1 means claimed.
//! - `deadline` counts half-second steps since the start of 2020, and 0 means no expiry. The item
//!   expires `early_ms` before that step (from format 2 on). `deadline_ms` holds deadlines that
//!   steps cannot express, such as those after 2088.

use model::item::{EXPIRY_STEP_MS, ItemView, Marks};

use super::databases::DatabaseId;

/// The start of 2020 in Unix seconds.
pub(super) const ORIGIN_S: u64 = 1_577_836_800;

pub(super) const STALE: u8 = 1;
pub(super) const CLAIMED: u8 = 2;

/// The bit of `type` that is set if the item has a tree.
pub(super) const TREE: u8 = 0x80;

/// The bit of `type` that holds the ninth bit of the database id.
const NINTH_ID_BIT: u8 = 0x40;
/// The bit of `type` that holds the 17th bit of the key length.
const KEY_LENGTH_HIGH_BIT: u8 = 0x20;
pub(super) const TYPE_BITS: u8 = KEY_LENGTH_HIGH_BIT - 1;

/// Reads the database id from the `db` and `type` bytes of a header's extension.
#[inline(always)]
pub(super) fn decode_database_id(db: u8, code: u8) -> DatabaseId {
    DatabaseId(u16::from_le_bytes([db, u8::from(code & NINTH_ID_BIT != 0)]))
}

/// An item's `layout` byte and `deadline`, which together determine the offsets of the header's
/// fields.
#[derive(Clone, Copy)]
pub(super) struct Layout(pub(super) u8, pub(super) u32);

impl Layout {
    pub(super) const FLAGS: u8 = 1 << 6;
    pub(super) const DEADLINE: u8 = 1 << 7;

    pub(super) const INDEX_AT: usize = 2;
    /// The longest header, plus the extra bytes that [`Header::put_number`] may write after it.
    const MAX_HEADER_BYTES: usize = 36;
    /// The length of the header's extension (`db`, `type` and `klen`), which most plain items omit.
    pub(super) const EXTENSION_BYTES: usize = 4;

    #[inline]
    pub(super) fn index_bytes(self) -> usize {
        usize::from(self.0 & 7) + 1
    }

    #[inline]
    pub(super) fn cas_bytes(self) -> usize {
        usize::from(self.0 >> 3 & 7) + 1
    }

    #[inline]
    pub(super) fn cas_at(self) -> usize {
        Layout::INDEX_AT + self.index_bytes()
    }

    #[inline]
    pub(super) fn flags_at(self) -> usize {
        self.cas_at() + self.cas_bytes()
    }

    #[inline]
    pub(super) fn deadline_at(self) -> usize {
        self.flags_at() + if self.0 & Layout::FLAGS == 0 { 0 } else { 5 }
    }

    #[inline]
    pub(super) fn extension_at(self) -> usize {
        match (self.0 & Layout::DEADLINE, self.1) {
            (0, _) => self.deadline_at(),
            (_, 0) => self.deadline_at() + 8,
            _ => self.deadline_at() + 2,
        }
    }
}

/// The fields of a new item, with the first part of its value.
pub(crate) struct ItemFields<'a> {
    pub(crate) item: ItemView<'a>,
    pub(crate) database: DatabaseId,
    /// The index of the log entry that stores the item.
    pub(crate) index: u64,
}

impl<'a> ItemFields<'a> {
    /// Returns a copy with `value` as the first part of the value.
    #[inline(always)]
    pub(crate) fn with_value<'b>(&self, value: &'b [u8]) -> ItemFields<'b>
    where
        'a: 'b,
    {
        ItemFields { item: ItemView { value, ..self.item }, ..*self }
    }
}

/// The encoded header of a new item, which precedes the key.
pub(crate) struct Header {
    pub(super) deadline: u32,
    bytes: [u8; Layout::MAX_HEADER_BYTES],
    pub(crate) length: usize,
}

impl Header {
    pub(crate) fn of(ItemFields { item, database, index, .. }: &ItemFields<'_>) -> Self {
        let bytes = [0; Layout::MAX_HEADER_BYTES];
        let length = Layout::INDEX_AT;
        let mut header = Header { deadline: 0, bytes, length };
        let index_bytes = header.put_number(*index);
        let cas_bytes = header.put_number(item.cas);
        let mut layout = (index_bytes - 1) | (cas_bytes - 1) << 3;
        let marks = encode_marks(item.marks);
        if item.flags != 0 || marks != 0 {
            layout |= Layout::FLAGS;
            header.put(&item.flags.to_le_bytes());
            header.put(&[marks]);
        }

        // Store the deadline as a step alone, as a step with `early_ms`, or in full.
        match deadline_to_steps(item.deadline_ms) {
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

        // A plain item without a tree needs only its key length. Any other item leaves that byte 0
        // and gets the extension.
        if (ItemView { db: database.0, ..*item }).is_plain() && item.tree.is_none() {
            header.bytes[1] = item.key.len() as u8;
        } else {
            let [db, ninth] = database.0.to_le_bytes();
            let tree = if item.tree.is_some() { TREE } else { 0 };
            let top = (item.key.len() >> 16) as u8 * KEY_LENGTH_HIGH_BIT;
            header.put(&[db, item.item_type.code() | tree | top | (ninth * NINTH_ID_BIT)]);
            header.put(&(item.key.len() as u16).to_le_bytes());
        }
        header
    }

    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.length..][..bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Appends `number` in as few bytes as possible, but at least one. Returns the number of bytes.
    fn put_number(&mut self, number: u64) -> u8 {
        let needed = (number | 1).bit_width().div_ceil(8) as u8;
        // Copying all eight bytes is faster than a variable-length copy. The next field overwrites
        // the excess.
        self.bytes[self.length..][..8].copy_from_slice(&number.to_le_bytes());
        self.length += usize::from(needed);
        needed
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// Returns the length of an item with this header and the key and value of `item`.
    #[inline(always)]
    pub(super) fn item_bytes(&self, item: &ItemView<'_>) -> usize {
        self.length + item.key.len() + item.value.len()
    }

    /// Fills `out`, which must have [that length](Header::item_bytes), with such an item.
    #[inline(always)]
    pub(super) fn write_item(&self, item: &ItemView<'_>, out: &mut [u8]) {
        let (header, rest) = out.split_at_mut(self.length);
        let (key, value) = rest.split_at_mut(item.key.len());
        header.copy_from_slice(self.bytes());
        key.copy_from_slice(item.key);
        value.copy_from_slice(item.value);
    }
}

/// Rounds a deadline up to a step, counted from the start of 2020. Returns the step and the number
/// of milliseconds by which the deadline precedes it, or `None` if steps cannot express the
/// deadline. Step 0 means no expiry.
fn deadline_to_steps(deadline_ms: u64) -> Option<(u32, u16)> {
    if deadline_ms == 0 {
        return Some((0, 0));
    }
    let since_ms = deadline_ms.checked_sub(ORIGIN_S * 1000)?;
    let steps =
        u32::try_from(since_ms.div_ceil(EXPIRY_STEP_MS)).ok().filter(|steps| *steps != 0)?;
    Some((steps, (u64::from(steps) * EXPIRY_STEP_MS - since_ms) as u16))
}

fn encode_marks(marks: Marks) -> u8 {
    (if marks.stale { STALE } else { 0 }) | (if marks.claimed { CLAIMED } else { 0 })
}

/// Reads the key length from a header's extension.
#[inline]
pub(super) fn long_key_bytes(extension: &[u8]) -> usize {
    u32::from_le_bytes([
        extension[2],
        extension[3],
        (extension[1] & KEY_LENGTH_HIGH_BIT != 0).into(),
        0,
    ]) as usize
}
