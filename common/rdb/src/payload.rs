//! One value, as `DUMP` returns it and `RESTORE` takes it. That of `FUNCTION DUMP` has libraries.
//!
//! ```text
//! payload  (code value | (LIBRARY string)*) version:u16 checksum:u64
//! ```

use crate::checksum::crc64;
use crate::error::{Result, require};
use crate::input::Input;
use crate::snapshot::LIBRARY;
use crate::value::{self, Dialect};
use crate::visitor::{ValueType, Visitor};

/// A payload with the right checksum.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    body: &'a [u8],
    dialect: Dialect,
}

impl<'a> Payload<'a> {
    /// `None` if the version or the checksum is wrong.
    pub fn open(bytes: &'a [u8]) -> Option<Self> {
        let (checked, checksum) = bytes.split_last_chunk()?;
        let (body, version) = checked.split_last_chunk()?;
        let dialect = Dialect::of_version(u16::from_le_bytes(*version)).ok()?;
        (crc64(0, checked) == u64::from_le_bytes(*checksum)).then_some(Payload { body, dialect })
    }

    /// The type of its value.
    pub fn value_type(&self) -> Result<ValueType> {
        let mut input = Input::new(self.body);
        Ok(value::begin(input.byte()?, self.dialect, &mut input)?.0)
    }

    /// The code of its libraries. `None` if they take more than `limit` bytes of memory.
    pub fn libraries(&self, mut limit: usize) -> Result<Option<Vec<Vec<u8>>>> {
        let mut input = Input::new(self.body);
        let mut libraries = Vec::new();
        while !input.is_at_end()? {
            require(input.byte()? == LIBRARY, "given type is not a function")?;
            let Some(code) = input.string(limit)? else { return Ok(None) };
            let Some(left) = limit.checked_sub(size_of_val(&code) + code.len()) else {
                return Ok(None);
            };
            limit = left;
            libraries.push(code);
        }
        Ok(Some(libraries))
    }

    /// Like [`Snapshot::value`](crate::Snapshot::value).
    pub fn value(&self, limit: usize, visitor: &mut dyn Visitor) -> Result<bool> {
        let mut input = Input::new(self.body);
        let (_, layout) = value::begin(input.byte()?, self.dialect, &mut input)?;
        let fits = value::read(layout, &mut input, limit, visitor)?;
        require(input.is_at_end()?, "more data follow the value").map(|()| fits)
    }
}
