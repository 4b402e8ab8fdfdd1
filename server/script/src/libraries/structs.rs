//! The `struct` library, which packs numbers and strings as C lays them out on a 64-bit
//! little-endian machine.

use mlua::{MultiValue, Result, Value};

use crate::native::{Library, Native};

/// The maximum size of an integer field. Bytes beyond the first word are zero.
const MAX_INTEGER_BYTES: usize = 32;

/// The number of significant bytes in an integer, and the alignment that `!` selects without a
/// number.
const WORD_BYTES: usize = 8;

pub(super) fn add(library: &Library<'_>) -> Result<()> {
    library.add("pack", pack)?;
    library.add("unpack", unpack)?;
    library.add("size", size)
}

#[derive(Clone, Copy, PartialEq)]
enum Field {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of fixed length. A length of 0 means the argument's length when packing, and the
    /// previous value when unpacking.
    Characters,
    /// A zero-terminated string.
    Terminated,
}

/// A parser for format strings.
struct Format<'a> {
    native: &'a Native<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(native: &'a Native<'a>, rest: &'a [u8]) -> Self {
        Format { native, rest, is_big_endian: false, alignment: 1 }
    }

    /// Consumes the decimal number after a format letter, or returns `default` if there is none.
    fn number_or(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().take_while(|it| it.is_ascii_digit()).count());
        self.rest = rest;
        match String::from_utf8_lossy(digits).parse::<i32>() {
            _ if digits.is_empty() => Ok(default),
            Ok(number) => Ok(number as usize),
            Err(_) => Err(self.native.error("integral size overflow")),
        }
    }

    /// Parses the next field, given that `offset` bytes precede it. Returns its kind, its aligned
    /// start and its size.
    fn next(&mut self, offset: usize) -> Result<Option<(Field, usize, usize)>> {
        while let Some(&letter @ 1..) = self.rest.split_off_first() {
            self.native.spend(1)?;
            let integer = if letter.is_ascii_lowercase() { Field::Signed } else { Field::Unsigned };
            let (kind, size) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, WORD_BYTES),
                b'i' | b'I' => match self.number_or(4)? {
                    size @ 1..=MAX_INTEGER_BYTES => (integer, size),
                    size => {
                        let text =
                            format!("integral size {size} is not from 1 to {MAX_INTEGER_BYTES}");
                        return Err(self.native.error(text));
                    }
                },
                b'f' => (Field::Float, 4),
                b'd' => (Field::Float, 8),
                b'x' => (Field::Padding, 1),
                b'c' => return Ok(Some((Field::Characters, offset, self.number_or(1)?))),
                b's' => return Ok(Some((Field::Terminated, offset, 0))),
                _ => {
                    self.apply_option(letter)?;
                    continue;
                }
            };

            // Align the field to its size, or to the format's alignment if that is smaller. If the
            // size is not a power of 2, the result is not a multiple of it, as in Valkey.
            let mask = size.min(self.alignment) - 1;
            return Ok(Some((kind, offset + ((mask + 1 - (offset & mask)) & mask), size)));
        }
        Ok(None)
    }

    /// Applies a format character that sets the byte order or the alignment. Spaces are ignored.
    fn apply_option(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.number_or(WORD_BYTES)? {
                bytes if bytes.is_power_of_two() => self.alignment = bytes,
                bytes => {
                    return Err(self
                        .native
                        .error(format!("alignment {bytes} is not a power of 2")));
                }
            },
            other => {
                let message = format!("invalid format option '{}'", other.escape_ascii());
                return Err(self.native.bad_argument(1, message));
            }
        }
        Ok(())
    }

    /// Converts bytes between little-endian order and the format's byte order.
    fn convert_byte_order(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn pack(native: &Native<'_>) -> Result<Value> {
    let format = native.string(1)?.as_bytes();
    let mut format = Format::new(native, &format);
    let mut out = Vec::new();
    let mut position = 1;
    while let Some((kind, start, size)) = format.next(out.len())? {
        out.resize(start, 0);
        position += usize::from(kind != Field::Padding);
        let bits = match kind {
            Field::Padding => 0,
            Field::Signed | Field::Unsigned => native.number(position)? as i128 as u64,
            Field::Float if size == 4 => (native.number(position)? as f32).to_bits().into(),
            Field::Float => native.number(position)?.to_bits(),
            Field::Characters | Field::Terminated => {
                let text = native.string(position)?.as_bytes();
                let text = text.get(..if size == 0 { text.len() } else { size });
                let text = text.ok_or_else(|| native.bad_argument(position, "string too short"))?;
                native.append(&mut out, text)?;
                out.extend((kind == Field::Terminated).then_some(0));
                continue;
            }
        };
        native.append(&mut out, &bits.to_le_bytes()[..size.min(WORD_BYTES)])?;
        out.resize(start + size, 0);
        format.convert_byte_order(&mut out[start..]);
    }
    native.new_string(out)
}

/// Implements `struct.unpack`, which returns the values followed by the position of the remaining
/// data.
fn unpack(native: &Native<'_>) -> Result<MultiValue> {
    let format = native.string(1)?.as_bytes();
    let data = native.string(2)?.as_bytes();
    let mut offset = match native.integer_or(3, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(native.bad_argument(3, "offset must be 1 or greater")),
    };
    let mut format = Format::new(native, &format);
    let mut results = MultiValue::new();
    let too_short = || native.bad_argument(2, "data string too short");
    while let Some((kind, start, mut size)) = format.next(offset)? {
        let rest = data.get(start..).ok_or_else(too_short)?;

        // Two fields have no size in the format. `s` extends to the next zero byte, and `c0`
        // consumes the previously unpacked value as its size.
        if kind == Field::Terminated {
            let end = memchr::memchr(0, rest);
            size = 1 + end.ok_or_else(|| native.error("unfinished string in data"))?;
        } else if size == 0 {
            size = match native.lua.coerce_number(results.pop_back().unwrap_or(Value::Nil))? {
                Some(previous) if previous > -1.0 => previous as usize,
                Some(_) => return Err(too_short()),
                None => return Err(native.error("format 'c0' needs a previous size")),
            };
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset = start + size;
        let value = match kind {
            Field::Padding => continue,
            Field::Characters => native.new_string(bytes)?,
            Field::Terminated => native.new_string(&bytes[..size - 1])?,
            Field::Signed | Field::Unsigned | Field::Float => {
                let mut word = [0; MAX_INTEGER_BYTES];
                word[..size].copy_from_slice(bytes);
                format.convert_byte_order(&mut word[..size]);
                let bits = u64::from_le_bytes(std::array::from_fn(|at| word[at]));
                let unused = 64 - 8 * size.min(WORD_BYTES);
                Value::Number(match kind {
                    Field::Float if size == 4 => f32::from_bits(bits as u32).into(),
                    Field::Float => f64::from_bits(bits),
                    Field::Signed => ((bits << unused).cast_signed() >> unused) as f64,
                    _ => bits as f64,
                })
            }
        };
        native.add_result(&mut results, value)?;
    }
    results.push_back(Value::Number(offset as f64 + 1.0));
    Ok(results)
}

fn size(native: &Native<'_>) -> Result<usize> {
    let format = native.string(1)?.as_bytes();
    let mut format = Format::new(native, &format);
    let mut offset = 0;
    while let Some((_, start, size)) = format.next(offset)? {
        if size == 0 {
            return Err(native.bad_argument(1, "options 'c0' - 's' have undefined sizes"));
        }
        offset = start + size;
    }
    Ok(offset)
}
