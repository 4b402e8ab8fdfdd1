//! `BITFIELD`: integers of any width, at any bit of a string.

use bytes::Bytes;

use super::value::{bit_at, offset, set_bit};
use crate::commands::arguments::{integer, is, number};
use crate::commands::draft::{Answer, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::families::overlay::Overlay;
use crate::commands::families::strings::string;

/// An integer within a string. Its highest bit comes first.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: u32,
    at: u64,
}

/// What happens to a number that does not fit into its field.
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
    /// From words like `i8` and `16`, or `#2` for the third of this width.
    fn parse(kind: &[u8], place: &[u8]) -> Result<Field, Reply> {
        const INVALID: Reply = Reply::fixed_error(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
             but i64 is.",
        );
        let (is_signed, width) = match kind.split_first().map(|(sign, it)| (sign, integer(it))) {
            Some((b'i', Some(width @ 1..=64))) => (true, width as u32),
            Some((b'u', Some(width @ 1..=63))) => (false, width as u32),
            _ => return Err(INVALID),
        };
        let at = place.strip_prefix(b"#").map_or(offset(place, 1), |nth| offset(nth, width))?;
        Ok(Field { is_signed, width, at })
    }

    fn last_bit(self) -> u64 {
        self.at + u64::from(self.width) - 1
    }

    fn read(self, value: &[u8]) -> i64 {
        let bits = (self.at..=self.last_bit()).map(|at| i128::from(bit_at(value, at)));
        self.wrap(bits.fold(0, |number, bit| number << 1 | bit))
    }

    fn write(self, value: &mut [u8], number: i64) {
        for at in self.at..=self.last_bit() {
            set_bit(value, at, number >> (self.last_bit() - at) & 1 == 1);
        }
    }

    fn least(self) -> i128 {
        if self.is_signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn wrap(self, number: i128) -> i64 {
        ((number - self.least()).rem_euclid(1 << self.width) + self.least()) as i64
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let nearest = number.clamp(self.least(), self.least() + (1 << self.width) - 1);
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Fail if nearest != number => None,
            Overflow::Saturate | Overflow::Fail => Some(nearest as i64),
        }
    }

    /// Returns the number for the reply. `None` if the operation has failed.
    fn apply(self, operation: Operation, string: &mut Overlay) -> Option<i64> {
        let from = (self.at / 8) as usize;
        let within = Field { at: self.at % 8, ..self };
        let bytes = &mut [0; 9][..=(within.last_bit() / 8) as usize];
        string.read(from, bytes);
        let number = within.apply_to(operation, bytes);
        // As in Redis, the string grows even for an operation that fails.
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
            // Redis takes a negative number for a huge one.
            Operation::Set(new, overflow) => self.fit(new.cast_unsigned().into(), overflow)?,
            Operation::Add(step, overflow) => {
                self.fit(i128::from(old) + i128::from(step), overflow)?
            }
        };
        self.write(value, new);
        Some(if matches!(operation, Operation::Set(..)) { old } else { new })
    }
}

fn parse(draft: &mut Draft<'_>, mut words: &[Bytes]) -> Result<Vec<(Field, Operation)>, Reply> {
    let (mut operations, mut overflow) = (Vec::new(), Overflow::Wrap);
    loop {
        draft.step()?;
        words = match words {
            [] => return Ok(operations),
            [name, kind, place, rest @ ..] if is(name, "get") => {
                operations.push((Field::parse(kind, place)?, Operation::Get));
                rest
            }
            [name, kind, place, argument, rest @ ..] if is(name, "set") || is(name, "incrby") => {
                let operation = if is(name, "set") { Operation::Set } else { Operation::Add };
                let field = Field::parse(kind, place)?;
                operations.push((field, operation(number(argument)?, overflow)));
                rest
            }
            [name, mode, rest @ ..] if is(name, "overflow") => {
                overflow = match mode {
                    _ if is(mode, "wrap") => Overflow::Wrap,
                    _ if is(mode, "sat") => Overflow::Saturate,
                    _ if is(mode, "fail") => Overflow::Fail,
                    _ => return Err(Reply::fixed_error("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            _ => return Err(SYNTAX_ERROR),
        };
    }
}

fn run(draft: &mut Draft<'_>, key: &Bytes, operations: &[(Field, Operation)]) -> Answer {
    let writes = operations.iter().any(|(_, operation)| operation.writes());
    let mut value = Overlay::of(string(if writes { draft.get(key) } else { draft.read(key) })?);
    let numbers = operations.iter().map(|(field, operation)| field.apply(*operation, &mut value));
    let replies = numbers.map(|number| number.map_or(Reply::Nil, Reply::Integer)).collect();
    value.save_as(draft, "setbit", key).map(|()| Reply::Array(replies))
}

pub(super) fn bitfield(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let operations = parse(draft, &words[2..])?;
    run(draft, &words[1], &operations)
}

pub(super) fn bitfield_ro(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let operations = parse(draft, &words[2..])?;
    if operations.iter().any(|(_, operation)| operation.writes()) {
        return Err(Reply::fixed_error("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    run(draft, &words[1], &operations)
}
