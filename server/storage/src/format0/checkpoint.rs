//! The blocks of a checkpoint of format 0, converted to those of format 1. The header, the frames
//! of the blocks and the footer are the same in both.
//!
//! ```text
//! position  index:u64 term:u64 cas counter:u64 clock_ms:u64 items:u64 seed:u64 id:u64 membership
//! item      cas:u64 deadline_ms:u64 flags:u32 klen:u8 key value
//! sessions  count:u32, then each id:u64 used_ms:u64 done_below:u64 count:u32 reply*
//! reply     sequence:u64 code:u8 [number:u64 when code = 255]
//! uses      count:u32, then for each session the index of its last use:u64
//! ```

use bytes::{Buf, BufMut};
use model::operation::Outcome;
use state::keystore::format0::ITEM_INDEX;

use super::expiry_s;

/// The kind of the block that follows the sessions.
pub(crate) const USES: u32 = 1 << 31 | 1;

/// The offset in a position at which format 1 has the time of a later flush.
const FLUSH_AT: usize = 4 * 8;

/// The beginning of 2020. Format 1 counts most deadlines in half seconds from then on.
const ORIGIN_S: u64 = 1_577_836_800;

/// The codes of replies. The last one was "too large", of an append or prepend.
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

/// Converts the first block.
pub(crate) fn position(old: &[u8]) -> Option<Vec<u8>> {
    let (before, after) = old.split_at_checked(FLUSH_AT)?;
    Some([before, &0_u64.to_le_bytes(), after].concat())
}

/// Converts an item into `out`, in the layout of format 1.
pub(crate) fn item(mut old: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let cas = old.try_get_u64_le().ok()?;
    let expiry_s = expiry_s(old.try_get_u64_le().ok()?);
    let steps = u32::try_from(2 * expiry_s.saturating_sub(ORIGIN_S)).unwrap_or(0);
    let is_far = expiry_s != 0 && steps == 0;
    let (flags, key_bytes) = (old.try_get_u32_le().ok()?, old.try_get_u8().ok()?);
    let [index_bytes, cas_bytes] = [ITEM_INDEX, cas].map(|n| (n | 1).ilog2() as u8 / 8 + 1);
    out.clear();
    out.put_u32_le(steps);
    let parts = u8::from(flags != 0) << 6 | u8::from(is_far) << 7;
    out.put_u8((index_bytes - 1) | (cas_bytes - 1) << 3 | parts);
    out.put_u8(key_bytes);
    out.put_uint_le(ITEM_INDEX, index_bytes.into());
    out.put_uint_le(cas, cas_bytes.into());
    if flags != 0 {
        out.put_u32_le(flags);
        out.put_u8(0);
    }
    if is_far {
        out.put_u64_le(expiry_s * 1000);
    }
    out.put_slice(old);
    Some(())
}

/// The part that a block of items has in the `contents` of the footer: the sum of their XXH3-64.
pub(crate) fn contents(block: &[u8]) -> u64 {
    let mut items = block.get(size_of::<u32>()..).unwrap_or_default();
    let next = || {
        let length = items.try_get_u32_le().ok()? as usize;
        items.split_off(..length)
    };
    std::iter::from_fn(next).map(xxhash_rust::xxh3::xxh3_64).fold(0, u64::wrapping_add)
}

/// Converts the sessions. Without the block of their `uses`, each was last used at index 0.
pub(crate) fn sessions(mut old: &[u8], uses: Option<&[u8]>) -> Option<Vec<u8>> {
    let count = old.try_get_u32_le().ok()?;
    let mut uses = match uses {
        Some(uses) if uses.len() != 4 + 8 * count as usize => return None,
        uses => uses.map_or(&[][..], |uses| &uses[4..]),
    };
    let mut out = count.to_le_bytes().to_vec();
    for _ in 0..count {
        out.put_slice(old.split_off(..8)?);
        out.put_u64_le(uses.try_get_u64_le().unwrap_or(0));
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
