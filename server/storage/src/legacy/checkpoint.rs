//! The differences between the checkpoints of old formats and current ones.
//!
//! A checkpoint has the format of its last entry, so a server that replays an old log still writes
//! formats 1 to 7. Before format 7, the position block lacks some of the counters that follow `id`:
//! `offset_ms` exists from format 2 on, `skips` from 3, and `writes` from 7. Formats 1 and 2 have
//! no history.
//!
//! Format 0 is only read, and its blocks are converted to those of format 1. The header, the block
//! framing and the footer are the same in both.
//!
//! ```text
//! position  index:u64 term:u64 cas counter:u64 clock_ms:u64 items:u64 seed:u64 id:u64 membership
//! item      cas:u64 deadline_ms:u64 flags:u32 klen:u8 key value
//! sessions  count:u32, then each id:u64 used_ms:u64 done_below:u64 count:u32 reply*
//! reply     sequence:u64 code:u8 [number:u64 when code = 255]
//! uses      count:u32, then for each session the index of its last use:u64
//! ```

use std::borrow::Cow;

use bytes::{Buf, BufMut, Bytes};
use model::operation::Outcome;
use state::semantics::format0::ITEM_INDEX;

use super::log::expiry_s;

/// The first format in which the replicated state counts client writes.
pub(super) const COUNTED_WRITES: u32 = 7;

/// The first format with each of the counters `offset_ms`, `skips` and `writes`.
const COUNTERS: [u32; 3] = [2, 3, COUNTED_WRITES];

/// The offset of the first counter in the position block.
const COUNTERS_AT: usize = 8 * 8;

/// The first format whose checkpoints have the history.
const HISTORY: u32 = 3;

/// The kind of the `uses` block, which follows the sessions block.
const USES: u32 = 1 << 31 | 1;

/// The offset in the position block at which format 1 stores the time of a delayed flush.
const FLUSH_AT: usize = 4 * 8;

/// The start of 2020 in Unix seconds. Format 1 stores most deadlines as half seconds since this
/// time.
const ORIGIN_S: u64 = 1_577_836_800;

/// The outcome for each format 0 reply code. The last code meant that an append or prepend was too
/// large.
const OUTCOMES: [Outcome; 8] = [
    Outcome::Stored,
    Outcome::NotStored,
    Outcome::Exists,
    Outcome::NotFound,
    Outcome::Deleted,
    Outcome::Opened,
    Outcome::NonNumeric,
    Outcome::NotStored,
];

/// The optional parts that a checkpoint of some format has.
pub(crate) struct Layout {
    /// How many of the counters `offset_ms`, `skips` and `writes` the position block has.
    pub(crate) counters: usize,
    pub(crate) has_history: bool,
}

impl Layout {
    pub(crate) fn of(version: u32) -> Self {
        let counters = COUNTERS.iter().filter(|since| version >= **since).count();
        Layout { counters, has_history: version >= HISTORY }
    }
}

/// Converts the blocks of one checkpoint to the current layout while they are read.
#[derive(Default)]
pub(crate) struct Converter {
    /// `Some` if the file is in format 0. Holds the sessions block, which must be converted again
    /// together with the `uses` block that follows it.
    sessions: Option<Vec<u8>>,
}

impl Converter {
    /// Converts the position block of a file whose header has `version`, and passes it to `decode`.
    /// Format 0 is detected here: its block is too short to decode as format 1.
    pub(crate) fn position<T>(
        &mut self,
        body: &[u8],
        version: u32,
        decode: impl Fn(Bytes) -> Option<T>,
    ) -> Option<T> {
        let counters = Layout::of(version).counters;
        let with_all_counters = |body: &[u8]| {
            insert_zeros(body, COUNTERS_AT + 8 * counters, 8 * (COUNTERS.len() - counters))
        };
        with_all_counters(body).and_then(&decode).or_else(|| {
            let body = insert_zeros(body, FLUSH_AT, 8).filter(|_| version == 1)?;
            self.sessions = Some(Vec::new());
            decode(with_all_counters(&body)?)
        })
    }

    /// Returns whether a block of this kind holds more data for the preceding sessions block.
    pub(crate) fn continues_sessions(&self, kind: u32) -> bool {
        kind == USES && self.sessions.is_some()
    }

    /// Returns the complete sessions block, given that block or the one that continues it. Returns
    /// `None` if the block is invalid.
    pub(crate) fn sessions<'a>(&mut self, kind: u32, body: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let Some(old) = &mut self.sessions else { return Some(body.into()) };
        if kind != USES {
            body.clone_into(old);
        }
        convert_sessions(old, (kind == USES).then_some(body)).map(Cow::Owned)
    }

    /// Returns the converter for the item blocks, which other threads process.
    pub(crate) fn items(&self) -> ItemConverter {
        ItemConverter { is_format0: self.sessions.is_some() }
    }
}

/// Converts the items of one checkpoint.
#[derive(Clone, Copy)]
pub(crate) struct ItemConverter {
    is_format0: bool,
}

impl ItemConverter {
    /// Returns `item` in the current layout, using `buffer` if necessary, or `None` if the item is
    /// invalid.
    #[inline]
    pub(crate) fn convert<'a>(self, item: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        if !self.is_format0 {
            return Some(item);
        }
        convert_item(item, buffer)?;
        Some(&buffer[..])
    }

    /// Returns an item block's contribution to the footer's `contents`, if the file hashes its items
    /// differently than the keystore does.
    pub(crate) fn hash_sum(self, block: &[u8]) -> Option<u64> {
        self.is_format0.then(|| sum_item_hashes(block))
    }
}

fn insert_zeros(body: &[u8], at: usize, count: usize) -> Option<Bytes> {
    let (before, after) = body.split_at_checked(at)?;
    Some([before, &vec![0; count], after].concat().into())
}

/// Converts an item to the layout of format 1, replacing the contents of `out`.
fn convert_item(mut old: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let cas = old.try_get_u64_le().ok()?;
    let expiry_s = expiry_s(old.try_get_u64_le().ok()?);

    // Format 1 stores a deadline as half seconds since `ORIGIN_S`. A deadline outside that range is
    // stored in milliseconds in a separate field.
    let half_seconds = u32::try_from(2 * expiry_s.saturating_sub(ORIGIN_S)).unwrap_or(0);
    let has_wide_deadline = expiry_s != 0 && half_seconds == 0;
    let flags = old.try_get_u32_le().ok()?;
    let key_bytes = old.try_get_u8().ok()?;

    // The index and the CAS value are stored in as few bytes as they need. One header byte holds
    // both widths and two bits that announce the optional fields.
    let [index_bytes, cas_bytes] = [ITEM_INDEX, cas].map(|n| (n | 1).ilog2() as u8 / 8 + 1);
    out.clear();
    out.put_u32_le(half_seconds);
    let optional_bits = u8::from(flags != 0) << 6 | u8::from(has_wide_deadline) << 7;
    out.put_u8((index_bytes - 1) | (cas_bytes - 1) << 3 | optional_bits);
    out.put_u8(key_bytes);
    out.put_uint_le(ITEM_INDEX, index_bytes.into());
    out.put_uint_le(cas, cas_bytes.into());
    if flags != 0 {
        out.put_u32_le(flags);
        out.put_u8(0);
    }
    if has_wide_deadline {
        out.put_u64_le(expiry_s * 1000);
    }
    out.put_slice(old);
    Some(())
}

/// Returns the sum of the XXH3-64 hashes of the items in a format 0 block.
fn sum_item_hashes(block: &[u8]) -> u64 {
    let mut items = block.get(size_of::<u32>()..).unwrap_or_default();
    let next = || {
        let length = items.try_get_u32_le().ok()? as usize;
        items.split_off(..length)
    };
    std::iter::from_fn(next).map(xxhash_rust::xxh3::xxh3_64).fold(0, u64::wrapping_add)
}

/// Converts the sessions block. If there is no `uses` block, every session counts as last used at
/// index 0.
fn convert_sessions(mut old: &[u8], uses: Option<&[u8]>) -> Option<Vec<u8>> {
    let count = old.try_get_u32_le().ok()?;
    let mut uses = match uses {
        Some(uses) if uses.len() != 4 + 8 * count as usize => return None,
        uses => uses.map_or(&[][..], |uses| &uses[4..]),
    };
    let mut out = count.to_le_bytes().to_vec();
    for _ in 0..count {
        out.put_slice(old.split_off(..8)?);
        out.put_u64_le(uses.try_get_u64_le().unwrap_or(0));

        // The session id and the index of its last use are followed by `used_ms` and `done_below`,
        // which are unchanged.
        out.put_slice(old.split_off(..2 * 8)?);
        let replies = old.try_get_u32_le().ok()?;
        out.put_u32_le(replies);
        for _ in 0..replies {
            out.put_slice(old.split_off(..8)?);
            let outcome = match old.try_get_u8().ok()? {
                u8::MAX => Outcome::Number(old.try_get_u64_le().ok()?),
                code => *OUTCOMES.get(usize::from(code))?,
            };
            outcome.encode(&mut out);
        }
    }
    old.is_empty().then_some(out)
}
