//! The conditions of a transaction.
//!
//! ```text
//! condition  db:u8 key:bytes test
//! test       0 exists; 1 missing; 2 token:number; 3 value:bytes; 4 or 5 (it existed) revision:number
//! ```

use bytes::BufMut;
use collections::types::FieldDeadlines;

use crate::commands::draft::Source;
use crate::operation::{DATABASES, ItemType};
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

/// A condition on one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Condition<'a> {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: &'a [u8],
    /// What must be true of it.
    pub test: Test<'a>,
}

/// What must be true of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Test<'a> {
    /// It has an item.
    Exists,
    /// It has none.
    Missing,
    /// Its item has this cas token.
    Token(u64),
    /// Its item is a string with this value.
    Value(&'a [u8]),
    /// Nothing has happened to it since `WATCH`: no write, no expiry, no flush.
    Unchanged {
        /// The revision that `WATCH` has seen.
        since: u64,
        /// Whether the key had an item then.
        existed: bool,
    },
}

impl<'a> Condition<'a> {
    /// Whether it is met.
    pub fn holds(&self, source: &dyn Source) -> bool {
        match (self.test, source.get(self.db, self.key)) {
            (Test::Exists, Some(_)) | (Test::Missing, None) => true,
            (Test::Token(token), Some(item)) => item.cas == token,
            (Test::Value(value), Some(item)) => {
                item.item_type == ItemType::String && item.string().equals(value)
            }
            (Test::Unchanged { since, existed }, Some(item)) => {
                // A field may have expired since, although no entry has removed it yet.
                let first_ms = item.field_deadlines().and_then(FieldDeadlines::first_ms);
                existed
                    && item.revision <= since
                    && first_ms.is_none_or(|at| at > source.passed_ms())
            }
            (Test::Unchanged { since, existed }, None) => {
                !existed && !source.was_stored_after(self.db, self.key, since)
            }
            (Test::Missing, Some(_)) | (Test::Exists | Test::Token(_) | Test::Value(_), None) => {
                false
            }
        }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.db);
        put_bytes(self.key, out);
        match self.test {
            Test::Exists => out.put_u8(0),
            Test::Missing => out.put_u8(1),
            Test::Token(token) => {
                out.put_u8(2);
                put_number(token, out);
            }
            Test::Value(value) => {
                out.put_u8(3);
                put_bytes(value, out);
            }
            Test::Unchanged { since, existed } => {
                out.put_u8(4 + u8::from(existed));
                put_number(since, out);
            }
        }
    }

    pub(super) fn take(input: &mut &'a [u8]) -> Option<Self> {
        let db = take_u8(input).filter(|db| *db < DATABASES)?;
        let key = take_bytes(input)?;
        let test = match take_u8(input)? {
            0 => Test::Exists,
            1 => Test::Missing,
            2 => Test::Token(take_number(input)?),
            3 => Test::Value(take_bytes(input)?),
            code @ (4 | 5) => Test::Unchanged { since: take_number(input)?, existed: code == 5 },
            _ => return None,
        };
        Some(Condition { db, key, test })
    }
}
