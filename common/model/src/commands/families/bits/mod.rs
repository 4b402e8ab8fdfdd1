//! The commands that take a string for a sequence of bits. Bit 0 is the highest of the first byte.
//! A string reads as zeros behind its end.

mod fields;
mod value;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use collections::types::StringView;

use super::strings::{string, value_of};
use crate::commands::arguments::{integer, is, number};
use crate::commands::draft::{Answer, Draft, Item, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::keys::{Keys, ONE_KEY};
use crate::commands::spec::{DENY_OOM, FAST, Spec};
use crate::operation::ItemType;
use value::{bit_at, byte_at, offset, set_bit};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("setbit", 4, ONE_KEY, setbit).with(DENY_OOM),
    Spec::read("getbit", 3, ONE_KEY, getbit).with(FAST),
    Spec::read("bitcount", -2, ONE_KEY, bitcount),
    Spec::read("bitpos", -3, ONE_KEY, bitpos),
    Spec::write("bitop", -4, &[Keys::Range { first: 2, last: -1, step: 1 }], bitop).with(DENY_OOM),
    Spec::write("bitfield", -2, ONE_KEY, fields::bitfield).with(DENY_OOM),
    Spec::read("bitfield_ro", -2, ONE_KEY, fields::bitfield_ro).with(FAST),
];

fn setbit(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    const NO_BIT: Reply = Reply::fixed_error("ERR bit is not an integer or out of range");
    let (key, at) = (&words[1], offset(&words[2], 1)?);
    let bit = integer(&words[3]).filter(|bit| matches!(bit, 0 | 1)).ok_or(NO_BIT)? == 1;
    let old = string(draft.get(key))?;
    let old_byte = value_of(&old).at((at / 8) as usize);
    let mut byte = [old_byte.unwrap_or(0)];
    let was = bit_at(&byte, at % 8);
    // As in Redis, `WATCH` sees no write if nothing changes.
    if was != bit || old_byte.is_none() {
        set_bit(&mut byte, at % 8, bit);
        draft.edit_string("setbit", key, old, &[((at / 8) as usize, byte)])?;
    }
    Ok(Reply::count(was))
}

fn getbit(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let at = offset(&words[2], 1)?;
    let byte = byte_at(value_of(&string(draft.read(&words[1]))?), at);
    Ok(Reply::count(bit_at(&[byte], at % 8)))
}

/// The number of bits in the unit of a range.
fn unit(word: Option<&Bytes>) -> Result<u64, Reply> {
    match word {
        Some(word) if is(word, "bit") => Ok(1),
        Some(word) if !is(word, "byte") => Err(SYNTAX_ERROR),
        _ => Ok(8),
    }
}

/// The bits from one unit to another. Negative places count from the end. `None` if there are none.
fn range(value: StringView<'_>, first: i64, last: i64, unit: u64) -> Option<RangeInclusive<u64>> {
    let units = 8 * value.len() as u64 / unit;
    let place = |at: i64| u64::try_from(at).unwrap_or(units.saturating_add_signed(at));
    let (first, last) = (place(first), place(last).min(units.checked_sub(1)?));
    (first <= last).then(|| first * unit..=last * unit + unit - 1)
}

/// The offsets of the bytes that hold these bits.
fn bytes_of(bits: &RangeInclusive<u64>) -> Range<usize> {
    (bits.start() / 8) as usize..(bits.end() / 8) as usize + 1
}

fn bitcount(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let (first, last) = match &words[2..] {
        [] => (0, -1),
        [first, last] | [first, last, _] => (number(first)?, number(last)?),
        _ => return Err(SYNTAX_ERROR),
    };
    let unit = unit(words.get(4))?;
    let item = string(draft.read(&words[1]))?;
    let bits = range(value_of(&item), first, last, unit).filter(|_| first >= 0 || first <= last);
    let Some(bits) = bits else { return Ok(Reply::Integer(0)) };
    draft.spend(bytes_of(&bits).len())?;
    let value = value_of(&item);
    let all = value.count_ones(bytes_of(&bits));
    let before = byte_at(value, *bits.start()) & !(0xff >> (bits.start() % 8));
    let behind = byte_at(value, *bits.end()) & 0x7f >> (bits.end() % 8);
    Ok(Reply::count(all - u64::from(before.count_ones() + behind.count_ones())))
}

fn bitpos(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let wanted = match number(&words[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(Reply::fixed_error("ERR The bit argument must be 1 or 0.")),
    };
    if words.len() > 6 {
        return Err(SYNTAX_ERROR);
    }
    let first = words.get(3).map_or(Ok(0), |word| number(word))?;
    let unit = unit(words.get(5))?;
    let last = words.get(4).map(|word| number(word)).transpose()?;
    let Some(item) = string(draft.read(&words[1]))? else {
        return Ok(Reply::Integer(-i64::from(wanted)));
    };
    let value = item.string();
    let Some(bits) = range(value, first, last.unwrap_or(-1), unit) else {
        return Ok(Reply::Integer(-1));
    };
    let behind = (!wanted && last.is_none()).then_some(bits.end() + 1);
    Ok(find(draft, value, bits, wanted)?.or(behind).map_or(Reply::Integer(-1), Reply::count))
}

/// The first of these bits that is as wanted. Only the bytes up to it count as work.
fn find(
    draft: &mut Draft<'_>,
    value: StringView<'_>,
    bits: RangeInclusive<u64>,
    wanted: bool,
) -> Result<Option<u64>, Reply> {
    const PIECE_BYTES: usize = 256;
    let unwanted = [if wanted { 0 } else { 0xff }; PIECE_BYTES];
    let mut start = bits.start() / 8 * 8;
    for piece in value.parts(bytes_of(&bits)).flat_map(|part| part.chunks(PIECE_BYTES)) {
        draft.spend(piece.len())?;
        let end = start + 8 * piece.len() as u64;
        if *piece != unwanted[..piece.len()] {
            let mut places = start.max(*bits.start())..end.min(bits.end() + 1);
            if let Some(found) = places.find(|at| bit_at(piece, at - start) == wanted) {
                return Ok(Some(found));
            }
        }
        start = end;
    }
    Ok(None)
}

/// Adds a part of a source to the same part of the result so far.
type Combine = fn(&mut [u8], &[u8]);

fn bitop(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    const ONE_SOURCE: Reply =
        Reply::fixed_error("ERR BITOP NOT must be called with a single source key.");
    let (target, keys) = (&words[2], &words[3..]);
    let (initial, combine): (u8, Combine) = match &words[1] {
        name if is(name, "and") => (0xff, |all, one| {
            all.iter_mut().zip(one).for_each(|(all, one)| *all &= one);
        }),
        name if is(name, "or") => {
            (0, |all, one| all.iter_mut().zip(one).for_each(|(all, one)| *all |= one))
        }
        name if is(name, "xor") => (0, xor),
        name if is(name, "not") && keys.len() == 1 => (0xff, xor),
        name if is(name, "not") => return Err(ONE_SOURCE),
        _ => return Err(SYNTAX_ERROR),
    };
    let mut sources = Vec::new();
    for key in keys {
        sources.push(string(draft.read(key))?);
        draft.spend(0)?;
    }
    let length = sources.iter().map(|source| value_of(source).len()).max().unwrap_or(0);
    if length == 0 {
        draft.delete(target);
        return Ok(Reply::Integer(0));
    }
    draft.check(target, length)?;
    draft.spend(length.saturating_mul(sources.len()))?;
    let mut result = vec![initial; length];
    for source in &sources {
        let mut at = 0;
        for part in value_of(source).parts(0..length) {
            combine(&mut result[at..], part);
            at += part.len();
        }
        if is(&words[1], "and") {
            result[at..].fill(0);
        }
    }
    draft.put_as("set", target, Item::new(ItemType::String, result)).map(|()| Reply::count(length))
}

fn xor(all: &mut [u8], one: &[u8]) {
    all.iter_mut().zip(one).for_each(|(all, one)| *all ^= one);
}
