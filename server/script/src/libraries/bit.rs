//! The `bit` library: operations on signed 32-bit integers, as defined by LuaBitOp.

use mlua::Result;

use crate::native::{Library, Native};

type Operation = fn(i32, i32) -> i32;

/// Registers the library's functions in the table `bit`.
pub(super) fn add(bit: &Library<'_>) -> Result<()> {
    bit.add("tobit", |native| int32_argument(native, 1))?;
    bit.add("bnot", |native| Ok(!int32_argument(native, 1)?))?;
    bit.add("bswap", |native| Ok(int32_argument(native, 1)?.swap_bytes()))?;
    let folds: [(_, Operation); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in folds {
        bit.add(name, move |native| {
            (2..=native.arguments.len()).try_fold(int32_argument(native, 1)?, |all, next| {
                Ok(operation(all, int32_argument(native, next)?))
            })
        })?;
    }
    let shifts: [(_, Operation); 5] = [
        ("lshift", |a, by| a << by),
        ("rshift", |a, by| (a.cast_unsigned() >> by).cast_signed()),
        ("arshift", |a, by| a >> by),
        ("rol", |a, by| a.rotate_left(by.cast_unsigned())),
        ("ror", |a, by| a.rotate_right(by.cast_unsigned())),
    ];
    for (name, operation) in shifts {
        bit.add(name, move |native| {
            Ok(operation(int32_argument(native, 1)?, int32_argument(native, 2)? & 31))
        })?;
    }
    bit.add("tohex", |native| {
        let number = int32_argument(native, 1)?;
        // A negative digit count selects uppercase digits.
        let digits = if native.value(2).is_nil() { 8 } else { int32_argument(native, 2)? };
        let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
        native.new_string(&text[8 - digits.unsigned_abs().min(8) as usize..])
    })
}

/// Returns the low 32 bits of an argument whose magnitude is below 2^51. Adding the constant rounds
/// the number to an integer and leaves those bits at the low end of the mantissa.
fn int32_argument(native: &Native<'_>, position: usize) -> Result<i32> {
    Ok((native.number(position)? + (3_u64 << 51) as f64).to_bits() as i32)
}
