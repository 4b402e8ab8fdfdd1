//! The conditions of a transaction.

use model::transaction::{self, Test};

/// What must be true of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    key: Vec<u8>,
    wanted: Wanted,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Wanted {
    Exists,
    Missing,
    Token(u64),
    Value(Vec<u8>),
}

impl Condition {
    /// The key has an item, of any type.
    pub fn exists(key: impl AsRef<[u8]>) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Wanted::Exists }
    }

    /// The key has no item.
    pub fn missing(key: impl AsRef<[u8]>) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Wanted::Missing }
    }

    /// The item has this cas token, so its value has not changed since a read returned the token.
    pub fn token(key: impl AsRef<[u8]>, token: u64) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Wanted::Token(token) }
    }

    /// The item is a string with this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Wanted::Value(value.as_ref().to_vec()) }
    }

    pub(super) fn in_database(&self, db: u8) -> transaction::Condition<'_> {
        let test = match &self.wanted {
            Wanted::Exists => Test::Exists,
            Wanted::Missing => Test::Missing,
            Wanted::Token(token) => Test::Token(*token),
            Wanted::Value(value) => Test::Value(value),
        };
        transaction::Condition { db, key: &self.key, test }
    }
}
