//! The `cmsgpack` library: MessagePack without its binary and extension types.

use mlua::{Either, IntoLua, MultiValue, Result, Table, Value};

use crate::limits::{Limit, MAX_NESTING};
use crate::native::{Element, Library, Native, TYPICAL_OUTPUT_BYTES};

/// The maximum nesting depth when packing. As in Redis, deeper tables are packed as nil.
const MAX_PACK_DEPTH: usize = 16;

const NIL: u8 = 0xc0;

pub(super) fn add(cmsgpack: &Library<'_>) -> Result<()> {
    cmsgpack.add("pack", |native| {
        if native.arguments.is_empty() {
            return Err(native.bad_argument(0, "MessagePack pack needs input."));
        }
        let mut packer = Packer { native, out: Vec::with_capacity(TYPICAL_OUTPUT_BYTES) };
        native.arguments.iter().try_for_each(|value| packer.value(value, 0))?;
        native.new_string(packer.out)
    })?;
    cmsgpack.add("unpack", |native| unpack(native, 0, 0))?;
    cmsgpack.add("unpack_one", |native| unpack(native, 1, native.integer_or(2, 0)?))?;
    cmsgpack
        .add("unpack_limit", |native| unpack(native, native.integer(2)?, native.integer_or(3, 0)?))
}

struct Packer<'a> {
    native: &'a Native<'a>,
    out: Vec<u8>,
}

impl Packer<'_> {
    /// Writes a type code, followed by the low `bytes` bytes of `number` in big-endian order.
    fn put(&mut self, code: u8, number: u64, bytes: usize) -> Result<()> {
        self.out.push(code);
        self.native.append(&mut self.out, &number.to_be_bytes()[8 - bytes..])
    }

    /// Writes the header of a string, an array or a map. A length below `short_limit` is embedded
    /// in the code `short`. Longer lengths follow the code `long` in 2 bytes, or `long + 1` in 4.
    fn put_header(
        &mut self,
        length: usize,
        (short, short_limit): (u8, usize),
        long: u8,
    ) -> Result<()> {
        match length {
            _ if length < short_limit => self.put(short | length as u8, 0, 0),
            ..=0xffff => self.put(long, length as u64, 2),
            _ => self.put(long + 1, length as u64, 4),
        }
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match *value {
            Value::Boolean(is_true) => self.put(0xc2 + u8::from(is_true), 0, 0),
            Value::Integer(number) => self.integer(number),
            // This pattern also matches negative zero.
            Value::Number(0.0) => self.integer(0),
            Value::Number(number) if f64::from(number as f32) == number => {
                self.put(0xca, (number as f32).to_bits().into(), 4)
            }
            Value::Number(number) => self.put(0xcb, number.to_bits(), 8),
            Value::String(ref text) => {
                let text = text.as_bytes();
                match text.len() {
                    length @ 32..=0xff => self.put(0xd9, length as u64, 1)?,
                    length => self.put_header(length, (0xa0, 32), 0xda)?,
                }
                self.native.append(&mut self.out, &text)
            }
            Value::Table(ref table) if depth < MAX_PACK_DEPTH => self.table(table, depth + 1),
            _ => self.put(NIL, 0, 0),
        }
    }

    /// Writes an integer in its shortest encoding: a fixint, `uint 8` to `uint 64` (`0xcc` to
    /// `0xcf`), or `int 8` to `int 64` (`0xd0` to `0xd3`).
    fn integer(&mut self, number: i64) -> Result<()> {
        let (code, bytes) = match number {
            -32..=0x7f => (number as u8, 0),
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.put(code, number.cast_unsigned(), bytes)
    }

    /// Writes a table as an array if its keys are exactly 1 to n, and as a map otherwise.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (native, start) = (self.native, self.out.len());
        let mut entries = 0;
        let mut write_entry = |packer: &mut Self, key: Value, value: Value| {
            entries += 1;
            packer.value(&key, depth)?;
            packer.value(&value, depth)
        };
        if !native.for_each_unless_array(table, |key, value| write_entry(self, key, value))? {
            if let Some((length, greatest)) = native.len_and_max_index(table)?
                && length == greatest
            {
                self.put_header(length, (0x90, 16), 0xdc)?;
                return (1..=length)
                    .try_for_each(|index| self.value(&table.raw_get(index)?, depth));
            }
            native.for_each(table, |key, value| write_entry(self, key, value))?;
        } else if entries == 0 {
            return self.put_header(0, (0x90, 16), 0xdc);
        }

        // The number of entries is only known now, so move the header in front of them.
        let end = self.out.len();
        self.put_header(entries, (0x80, 16), 0xde)?;
        let header_bytes = self.out.len() - end;
        self.out[start..].rotate_right(header_bytes);
        self.native.spend_bytes(end - start)
    }
}

/// Unpacks up to `limit` values starting at `offset`. If both are 0, all values are unpacked.
/// Otherwise the first result is the offset of the remaining input, or -1 if none remains.
fn unpack(native: &Native<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let text = native.string(1)?.as_bytes();
    let is_all = limit == 0 && offset == 0;
    if limit < 0 || offset < 0 {
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(native.error(text));
    }
    let length = text.len();
    let rest = text.get(offset as usize..).ok_or_else(|| {
        native.error(format_args!("Start offset {offset} greater than input length {length}."))
    })?;
    let mut unpacker = Unpacker { native, rest };
    let mut results = MultiValue::new();
    while !unpacker.rest.is_empty() && (is_all || (results.len() as i64) < limit) {
        native.add_result(&mut results, unpacker.value(0)?.into_lua(native.lua)?)?;
    }
    match unpacker.rest.len() {
        _ if is_all => {}
        0 => results.push_front(Value::Integer(-1)),
        left => results.push_front(Value::Number((length - left) as f64)),
    }
    Ok(results)
}

struct Unpacker<'a> {
    native: &'a Native<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, bytes: u64) -> Result<&'a [u8]> {
        let taken = self.rest.split_off(..bytes as usize);
        taken.ok_or_else(|| self.native.error("Missing bytes in input."))
    }

    fn number(&mut self, bytes: u64) -> Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads the length for a type code, which is either embedded in the code's low bits or follows
    /// it in 1, 2 or 4 bytes.
    fn length(&mut self, code: u8) -> Result<u64> {
        match code {
            0x80..=0x9f => Ok(u64::from(code & 0xf)),
            0xa0..=0xbf => Ok(u64::from(code & 0x1f)),
            0xd9 => self.number(1),
            0xda | 0xdc | 0xde => self.number(2),
            _ => self.number(4),
        }
    }

    /// Reads one value. `depth` is the number of arrays and maps that enclose it.
    fn value(&mut self, depth: usize) -> Result<Element<'a>> {
        self.native.spend(1)?;
        let code = self.number(1)? as u8;
        Ok(Either::Right(Value::Number(match code {
            0x00..=0x7f | 0xe0..=0xff => code.cast_signed().into(),
            0xca => f32::from_bits(self.number(4)? as u32).into(),
            0xcb => f64::from_bits(self.number(8)?),
            // Values of 2^63 and above wrap around to negative numbers, as in Valkey.
            0xcc..=0xcf => self.number(1 << (code - 0xcc))?.cast_signed() as f64,
            0xd0..=0xd3 => {
                let bytes = 1 << (code - 0xd0);
                let unused = 64 - 8 * bytes;
                ((self.number(bytes)? << unused).cast_signed() >> unused) as f64
            }
            NIL => return Ok(Either::Right(Value::Nil)),
            0xc2 | 0xc3 => return Ok(Either::Right(Value::Boolean(code == 0xc3))),
            0xa0..=0xbf | 0xd9..=0xdb => {
                let length = self.length(code)?;
                return self.native.new_element(self.take(length)?);
            }
            0x80..=0x9f | 0xdc..=0xdf => return self.table(code, depth + 1).map(Either::Right),
            _ => return Err(self.native.error("Bad data format in input.")),
        })))
    }

    /// Reads the array or map whose type code, `code`, has just been consumed.
    fn table(&mut self, code: u8, depth: usize) -> Result<Value> {
        if depth > MAX_NESTING {
            return Err(self.native.meter.abort(Limit::Nesting));
        }
        let table = self.native.lua.create_table()?;
        let is_map = matches!(code, ..0x90 | 0xde..);
        for index in 1..=self.length(code)? {
            if !is_map {
                table.raw_seti(index as usize, self.value(depth)?)?;
                continue;
            }
            match self.value(depth)? {
                Either::Right(Value::Nil) => return Err(self.native.error("table index is nil")),
                Either::Right(Value::Number(number)) if number.is_nan() => {
                    return Err(self.native.error("table index is NaN"));
                }
                key => table.raw_set(key, self.value(depth)?)?,
            }
        }
        Ok(Value::Table(table))
    }
}
