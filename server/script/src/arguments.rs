//! Copies the arguments of `redis.call` out of Lua's memory.
//!
//! Scripts pass the same few strings again and again: the names of commands, options and fields,
//! and their keys. Borrowing a string's bytes from mlua takes an allocation, so the copies of short
//! strings are cached by the string's address. Lua stores equal strings only once and never moves
//! them, so an address identifies its text until the next garbage collection.

use bytes::{Bytes, BytesMut};
use mlua::{LuaString, Value};

use crate::native::as_number;
use crate::numbers::format_argument;

/// Arguments of up to `MAX_SHORT_BYTES` share buffers of `BUFFER_BYTES`, and are cached.
const MAX_SHORT_BYTES: usize = 128;
const BUFFER_BYTES: usize = 1024;

/// The cache has 2^`SLOT_BITS` slots. Each of them keeps at most one buffer alive.
const SLOT_BITS: u32 = 9;

/// The largest integer that Redis formats with all its digits.
const MAX_PLAIN_INTEGER: u64 = 1 << 62;

/// Converts Lua values to the arguments of commands.
pub(crate) struct Arguments {
    /// The unused part of the newest buffer.
    buffer: BytesMut,
    /// The copies of recent strings. Each address has one possible slot.
    cache: Box<[Slot; 1 << SLOT_BITS]>,
}

#[derive(Default)]
struct Slot {
    /// The string's address, and the number of collections before it was copied.
    id: (usize, u64),
    copy: Bytes,
}

impl Default for Arguments {
    fn default() -> Self {
        let cache = Box::new(std::array::from_fn(|_| Slot::default()));
        Arguments { buffer: BytesMut::new(), cache }
    }
}

impl Arguments {
    /// Returns the argument for a string or a number, and `None` for any other value. `collections`
    /// is the number of garbage collections that the Lua state has had.
    #[inline]
    pub(crate) fn copy(&mut self, value: &Value, collections: u64) -> Option<Bytes> {
        Some(match *value {
            Value::String(ref string) => self.string(string, collections),
            Value::Integer(number) if number.unsigned_abs() <= MAX_PLAIN_INTEGER => {
                self.short(itoa::Buffer::new().format(number).as_bytes())
            }
            _ => format_argument(as_number(value)?).into(),
        })
    }

    #[inline]
    fn string(&mut self, string: &LuaString, collections: u64) -> Bytes {
        let address = string.to_pointer().addr();
        let hash = (address as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let at = (hash >> (u64::BITS - SLOT_BITS)) as usize;
        let id = (address, collections);
        if self.cache[at].id != id {
            let text = string.as_bytes();
            if text.len() > MAX_SHORT_BYTES {
                return Bytes::copy_from_slice(&text);
            }
            self.cache[at] = Slot { id, copy: self.short(&text) };
        }
        debug_assert_eq!(self.cache[at].copy, *string.as_bytes());
        self.cache[at].copy.clone()
    }

    /// Copies a short argument into the shared buffer.
    fn short(&mut self, text: &[u8]) -> Bytes {
        if self.buffer.capacity() < text.len() {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(text);
        self.buffer.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use mlua::Lua;

    use super::*;

    #[test]
    fn short_string_is_copied_once_between_collections() {
        let lua = Lua::new();
        let value = Value::String(lua.create_string("HSET").unwrap());
        let mut arguments = Arguments::default();
        let copies = [1, 1, 2].map(|collections| arguments.copy(&value, collections).unwrap());
        assert_eq!(copies, ["HSET"; 3]);
        assert_eq!(copies[0].as_ptr(), copies[1].as_ptr());
        assert_ne!(copies[1].as_ptr(), copies[2].as_ptr());
    }

    #[test]
    fn integers_are_formatted_like_scores() {
        let mut arguments = Arguments::default();
        for number in [0, -1, 1 << 53, 1 << 62, -1 << 62, (1 << 62) + 1024, i64::MIN] {
            let argument = arguments.copy(&Value::Integer(number), 0).unwrap();
            assert_eq!(argument, format_argument(number as f64));
        }
    }
}
