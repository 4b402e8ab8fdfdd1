//! Commands that treat a string as a sequence of bits. Bit 0 is the most significant bit of the
//! first byte. Bits past the end of the string read as zero.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use collections::types::StringView;

use super::bitop;
use super::overlay::Overlay;
use super::strings::{expect_string, value_of};
use crate::commands::arguments::{integer, is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{DENY_OOM, FAST, KeySpec, ONE_KEY, Spec};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("setbit", 4, ONE_KEY, setbit).with(DENY_OOM).acl(category::BITMAP),
    Spec::read("getbit", 3, ONE_KEY, getbit).with(FAST).acl(category::BITMAP),
    Spec::read("bitcount", -2, ONE_KEY, bitcount).acl(category::BITMAP),
    Spec::read("bitpos", -3, ONE_KEY, bitpos).acl(category::BITMAP),
    Spec::write("bitop", -4, &[KeySpec::Range { first: 2, last: -1, step: 1 }], bitop::bitop)
        .with(DENY_OOM)
        .acl(category::BITMAP),
    Spec::write("bitfield", -2, ONE_KEY, bitfield).with(DENY_OOM).acl(category::BITMAP),
    Spec::read("bitfield_ro", -2, ONE_KEY, bitfield_ro).with(FAST).acl(category::BITMAP),
];

fn setbit(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const INVALID_BIT: Reply = Reply::static_error("ERR bit is not an integer or out of range");
    let key = &args[1];
    let at = parse_offset(&args[2], 1)?;
    let bit = integer(&args[3]).filter(|bit| matches!(bit, 0 | 1)).ok_or(INVALID_BIT)? == 1;
    let old = expect_string(draft.get(key))?;
    let old_byte = value_of(&old).at((at / 8) as usize);
    let mut byte = [old_byte.unwrap_or(0)];
    let was = bit_at(&byte, at % 8);
    // Skip the write if nothing changes so that, as in Redis, `WATCH` is not triggered.
    if was != bit || old_byte.is_none() {
        set_bit(&mut byte, at % 8, bit);
        draft.edit_string("setbit", key, old, &[((at / 8) as usize, byte)])?;
    }
    Ok(Reply::count(was))
}

fn getbit(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let at = parse_offset(&args[2], 1)?;
    let byte = byte_at(value_of(&expect_string(draft.read(&args[1]))?), at);
    Ok(Reply::count(bit_at(&[byte], at % 8)))
}

/// Parses the optional `BYTE` or `BIT` argument of a range, and returns the unit's size in bits.
fn parse_unit(arg: Option<&Bytes>) -> Result<u64, Reply> {
    match arg {
        Some(arg) if is_keyword(arg, "bit") => Ok(1),
        Some(arg) if !is_keyword(arg, "byte") => Err(SYNTAX_ERROR),
        _ => Ok(8),
    }
}

/// Converts the inclusive range from `first` to `last`, in units of `unit` bits, to bit offsets.
/// Negative indexes count from the end. Returns `None` if the range is empty.
fn bit_range(
    value: StringView<'_>,
    first: i64,
    last: i64,
    unit: u64,
) -> Option<RangeInclusive<u64>> {
    let units = 8 * value.len() as u64 / unit;
    let resolve = |at: i64| u64::try_from(at).unwrap_or(units.saturating_add_signed(at));
    let first = resolve(first);
    let last = resolve(last).min(units.checked_sub(1)?);
    (first <= last).then(|| first * unit..=last * unit + unit - 1)
}

/// Returns the offsets of the bytes that contain `bits`.
fn bytes_of(bits: &RangeInclusive<u64>) -> Range<usize> {
    (bits.start() / 8) as usize..(bits.end() / 8) as usize + 1
}

fn bitcount(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let (first, last) = match &args[2..] {
        [] => (0, -1),
        [first] => (number(first)?, -1),
        [first, last] | [first, last, _] => (number(first)?, number(last)?),
        _ => return Err(SYNTAX_ERROR),
    };
    let unit = parse_unit(args.get(4))?;
    let item = expect_string(draft.read(&args[1]))?;
    let bits =
        bit_range(value_of(&item), first, last, unit).filter(|_| first >= 0 || first <= last);
    let Some(bits) = bits else { return Ok(Reply::Integer(0)) };
    draft.spend(bytes_of(&bits).len())?;
    let value = value_of(&item);

    // Count whole bytes, then subtract the bits of the first and last byte that lie outside the
    // range.
    let total_ones = value.count_ones(bytes_of(&bits));
    let bits_before = byte_at(value, *bits.start()) & !(0xff >> (bits.start() % 8));
    let bits_after = byte_at(value, *bits.end()) & 0x7f >> (bits.end() % 8);
    Ok(Reply::count(total_ones - u64::from(bits_before.count_ones() + bits_after.count_ones())))
}

fn bitpos(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let wanted = match number(&args[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(Reply::static_error("ERR The bit argument must be 1 or 0.")),
    };
    if args.len() > 6 {
        return Err(SYNTAX_ERROR);
    }
    let first = args.get(3).map_or(Ok(0), |arg| number(arg))?;
    let unit = parse_unit(args.get(5))?;
    let last = args.get(4).map(|arg| number(arg)).transpose()?;
    let Some(item) = expect_string(draft.read(&args[1]))? else {
        return Ok(Reply::Integer(-i64::from(wanted)));
    };
    let value = item.string();
    let Some(bits) = bit_range(value, first, last.unwrap_or(-1), unit) else {
        return Ok(Reply::Integer(-1));
    };

    // Without an explicit end, the string counts as padded with zeros, so a search for 0 finds the
    // first bit after it.
    let past_end = (!wanted && last.is_none()).then_some(bits.end() + 1);
    Ok(find_bit(draft, value, bits, wanted)?.or(past_end).map_or(Reply::Integer(-1), Reply::count))
}

/// Returns the offset of the first bit in `bits` that equals `wanted`. Only the bytes scanned are
/// charged to the budget.
fn find_bit(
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

/// Parses a bit offset that is given in multiples of `step` bits.
fn parse_offset(arg: &[u8], step: u32) -> Result<u64, Reply> {
    // The offset must fit in 32 bits because Redis limits strings to 512 MiB.
    let at = integer(arg).and_then(|at| u32::try_from(at).ok()?.checked_mul(step));
    at.map(u64::from).ok_or(Reply::static_error("ERR bit offset is not an integer or out of range"))
}

fn bit_at(value: &[u8], at: u64) -> bool {
    value.get((at / 8) as usize).is_some_and(|byte| byte & 0x80 >> (at % 8) != 0)
}

fn set_bit(value: &mut [u8], at: u64, bit: bool) {
    let byte = &mut value[(at / 8) as usize];
    let mask = 0x80 >> (at % 8);
    *byte = if bit { *byte | mask } else { *byte & !mask };
}

/// Returns the byte that contains bit `at`.
fn byte_at(value: StringView<'_>, at: u64) -> u8 {
    value.at((at / 8) as usize).unwrap_or(0)
}

/// An integer field within a string, stored most significant bit first.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: u32,
    bit_offset: u64,
}

/// How to handle a number that does not fit in its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

impl Operation {
    fn writes(self) -> bool {
        !matches!(self, Operation::Get)
    }
}

impl Field {
    /// Parses a type such as `i8` and an offset such as `16`. An offset such as `#2` counts in
    /// multiples of the field's width.
    fn parse(kind: &[u8], place: &[u8]) -> Result<Field, Reply> {
        const INVALID: Reply = Reply::static_error(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
             but i64 is.",
        );
        let (is_signed, width) = match kind.split_first().map(|(sign, it)| (sign, integer(it))) {
            Some((b'i', Some(width @ 1..=64))) => (true, width as u32),
            Some((b'u', Some(width @ 1..=63))) => (false, width as u32),
            _ => return Err(INVALID),
        };
        let bit_offset = place
            .strip_prefix(b"#")
            .map_or(parse_offset(place, 1), |nth| parse_offset(nth, width))?;
        Ok(Field { is_signed, width, bit_offset })
    }

    fn last_bit(self) -> u64 {
        self.bit_offset + u64::from(self.width) - 1
    }

    fn read(self, value: &[u8]) -> i64 {
        let bits = (self.bit_offset..=self.last_bit()).map(|at| i128::from(bit_at(value, at)));
        self.wrap(bits.fold(0, |number, bit| number << 1 | bit))
    }

    fn write(self, value: &mut [u8], number: i64) {
        for at in self.bit_offset..=self.last_bit() {
            set_bit(value, at, number >> (self.last_bit() - at) & 1 == 1);
        }
    }

    fn min_value(self) -> i128 {
        if self.is_signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn wrap(self, number: i128) -> i64 {
        ((number - self.min_value()).rem_euclid(1 << self.width) + self.min_value()) as i64
    }

    /// Converts `number` to the field's range. Returns `None` if it overflows in `FAIL` mode.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let nearest = number.clamp(self.min_value(), self.min_value() + (1 << self.width) - 1);
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Fail if nearest != number => None,
            Overflow::Saturate | Overflow::Fail => Some(nearest as i64),
        }
    }

    /// Applies an operation, and returns the number for the reply, or `None` if it failed because
    /// of overflow.
    fn apply(self, operation: Operation, string: &mut Overlay) -> Option<i64> {
        // Work on a copy of the bytes that the field touches. An unaligned 64-bit field spans nine.
        let from = (self.bit_offset / 8) as usize;
        let within = Field { bit_offset: self.bit_offset % 8, ..self };
        let bytes = &mut [0; 9][..=(within.last_bit() / 8) as usize];
        string.read(from, bytes);
        let number = within.apply_to(operation, bytes);
        // As in Redis, the string grows even if the operation fails.
        if operation.writes() {
            string.write(from, bytes);
        }
        number
    }

    fn apply_to(self, operation: Operation, value: &mut [u8]) -> Option<i64> {
        let old = self.read(value);
        let new = match operation {
            Operation::Get => return Some(old),
            Operation::Set(new, overflow) if self.is_signed => self.fit(new.into(), overflow)?,
            // Redis interprets a negative number as a very large unsigned one.
            Operation::Set(new, overflow) => self.fit(new.cast_unsigned().into(), overflow)?,
            Operation::Add(step, overflow) => {
                self.fit(i128::from(old) + i128::from(step), overflow)?
            }
        };
        self.write(value, new);
        Some(if matches!(operation, Operation::Set(..)) { old } else { new })
    }
}

/// Parses the subcommands of `BITFIELD`. `OVERFLOW` applies to the operations that follow it.
fn parse_operations(
    draft: &mut Draft<'_>,
    mut args: &[Bytes],
) -> Result<Vec<(Field, Operation)>, Reply> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    loop {
        draft.step()?;
        args = match args {
            [] => return Ok(operations),
            [name, kind, place, rest @ ..] if is_keyword(name, "get") => {
                operations.push((Field::parse(kind, place)?, Operation::Get));
                rest
            }
            [name, kind, place, argument, rest @ ..]
                if is_keyword(name, "set") || is_keyword(name, "incrby") =>
            {
                let operation =
                    if is_keyword(name, "set") { Operation::Set } else { Operation::Add };
                let field = Field::parse(kind, place)?;
                operations.push((field, operation(number(argument)?, overflow)));
                rest
            }
            [name, mode, rest @ ..] if is_keyword(name, "overflow") => {
                overflow = match mode {
                    _ if is_keyword(mode, "wrap") => Overflow::Wrap,
                    _ if is_keyword(mode, "sat") => Overflow::Saturate,
                    _ if is_keyword(mode, "fail") => Overflow::Fail,
                    _ => return Err(Reply::static_error("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            _ => return Err(SYNTAX_ERROR),
        };
    }
}

fn run_operations(
    draft: &mut Draft<'_>,
    key: &Bytes,
    operations: &[(Field, Operation)],
) -> CommandResult {
    let writes = operations.iter().any(|(_, operation)| operation.writes());
    let mut value =
        Overlay::new(expect_string(if writes { draft.get(key) } else { draft.read(key) })?);
    let numbers = operations.iter().map(|(field, operation)| field.apply(*operation, &mut value));
    let replies = numbers.map(|number| number.map_or(Reply::Nil, Reply::Integer)).collect();
    value.save_and_notify(draft, "setbit", key).map(|()| Reply::Array(replies))
}

fn bitfield(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let operations = parse_operations(draft, &args[2..])?;
    run_operations(draft, &args[1], &operations)
}

fn bitfield_ro(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let operations = parse_operations(draft, &args[2..])?;
    if operations.iter().any(|(_, operation)| operation.writes()) {
        return Err(Reply::static_error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    run_operations(draft, &args[1], &operations)
}
