//! The operations and conditions of a transaction, and their translation into commands.

use std::time::{Duration, SystemTime};

use model::item::ItemType;
use model::limits::MAX_LONG_KEY_BYTES;
use model::transaction::{self, Predicate};

use super::output::OutputKind;

/// When an item expires. Times are rounded up to whole milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Expiry {
    /// The item never expires.
    #[default]
    Never,
    /// The item expires this long after the transaction runs.
    In(Duration),
    /// The item expires at this time, according to the cluster's clock.
    At(SystemTime),
}

/// A read or write in a transaction. The documentation of each constructor names the
/// [`Output`](super::Output) variant that the operation produces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Op {
    /// The commands that implement the operation. The reply to the first command is the result.
    pub(super) commands: Vec<Vec<Vec<u8>>>,
    /// How to decode the reply to the first command.
    pub(super) form: OutputKind,
}

impl Op {
    /// Reads an item of any type with its token, flags and expiry, producing `Output::Item`. For
    /// most collections, only the type is read; see [`Content`](super::Content).
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Op::from_args(OutputKind::Item, &[b"item.get", key.as_ref()])
    }

    /// Stores a string with no flags and no expiry, producing `Output::Stored`.
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Op::set_with(key, value, 0, Expiry::Never)
    }

    /// Stores a string with flags and an expiry, producing `Output::Stored`.
    pub fn set_with(
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        flags: u32,
        expiry: Expiry,
    ) -> Self {
        Op::put(key.as_ref(), ItemType::String, value.as_ref(), flags, expiry)
    }

    /// Deletes an item, producing `Output::Existed`.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Op::from_args(OutputKind::Existed, &[b"del", key.as_ref()])
    }

    /// Adds `delta`, which may be negative, to a signed 64-bit integer, producing `Output::Number`.
    ///
    /// A missing item counts as 0. The operation fails if the value is not such an integer or if
    /// the sum overflows.
    pub fn incr(key: impl AsRef<[u8]>, delta: i64) -> Self {
        Op::from_args(OutputKind::Number, &[b"incrby", key.as_ref(), delta.to_string().as_bytes()])
    }

    /// Changes an item's expiry, producing `Output::Existed`. The item keeps its token.
    pub fn touch(key: impl AsRef<[u8]>, expiry: Expiry) -> Self {
        let key = key.as_ref();
        match expiry {
            Expiry::In(time) => {
                Op::from_args(OutputKind::Existed, &[b"pexpire", key, ms(time).as_bytes()])
            }
            Expiry::At(at) => {
                Op::from_args(OutputKind::Existed, &[b"pexpireat", key, unix_ms(at).as_bytes()])
            }
            Expiry::Never => {
                // `PERSIST` only reports whether the item had an expiry, so take the result from
                // `EXISTS`.
                let mut touch = Op::from_args(OutputKind::Existed, &[b"exists", key]);
                touch.commands.push(vec![b"persist".to_vec(), key.to_vec()]);
                touch
            }
        }
    }

    /// Reads a field of a hash, producing `Output::Value`.
    pub fn hash_get(key: impl AsRef<[u8]>, field: impl AsRef<[u8]>) -> Self {
        Op::from_args(OutputKind::Value, &[b"hget", key.as_ref(), field.as_ref()])
    }

    /// Sets a field of a hash, creating the hash if necessary. Produces `Output::Existed`, which
    /// reports whether the field already existed.
    pub fn hash_set(
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Self {
        Op::from_args(OutputKind::Added, &[b"hset", key.as_ref(), field.as_ref(), value.as_ref()])
    }

    /// Deletes a field of a hash, and the hash itself if that was its last field. Produces
    /// `Output::Existed`, which reports whether the field existed.
    pub fn hash_delete(key: impl AsRef<[u8]>, field: impl AsRef<[u8]>) -> Self {
        Op::from_args(OutputKind::Existed, &[b"hdel", key.as_ref(), field.as_ref()])
    }

    /// Like [`Op::incr`], but for a field of a hash. Produces `Output::Number`.
    pub fn hash_incr(key: impl AsRef<[u8]>, field: impl AsRef<[u8]>, delta: i64) -> Self {
        let delta = delta.to_string();
        Op::from_args(
            OutputKind::Number,
            &[b"hincrby", key.as_ref(), field.as_ref(), delta.as_bytes()],
        )
    }

    /// Runs a Redis command such as `["APPEND", "log", "x"]`, producing `Output::Reply`. `SELECT`
    /// changes the database for the operations that follow it.
    pub fn command(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let words = words.into_iter().map(|word| word.as_ref().to_vec()).collect();
        Op { commands: vec![words], form: OutputKind::Reply }
    }

    /// Stores an item of any type. `value` must be in the keystore's internal encoding.
    #[doc(hidden)]
    pub fn put(key: &[u8], item_type: ItemType, value: &[u8], flags: u32, expiry: Expiry) -> Self {
        let expires = match expiry {
            Expiry::Never => "-1".to_owned(),
            Expiry::In(time) => format!("+{}", ms(time)),
            Expiry::At(at) => unix_ms(at),
        };
        let name = item_type.name().as_bytes();
        let flags = flags.to_string();
        Op::from_args(
            OutputKind::Stored,
            &[b"item.put", key, name, value, flags.as_bytes(), expires.as_bytes()],
        )
    }

    fn from_args(form: OutputKind, words: &[&[u8]]) -> Self {
        Op { form, ..Op::command(words) }
    }

    /// Returns the reason why the operation cannot be sent, if any. The keys of a raw Redis command
    /// are left for the server to check.
    pub(super) fn invalid_reason(&self) -> Option<String> {
        match &self.commands[0][..] {
            [] => Some("a command has no name".to_owned()),
            [_, key, ..] if self.form != OutputKind::Reply => flaw_of_key(key),
            _ => None,
        }
    }
}

/// Returns the reason why `key` is not a valid key, if any.
pub fn flaw_of_key(key: &[u8]) -> Option<String> {
    let bytes = key.len();
    (bytes > MAX_LONG_KEY_BYTES)
        .then(|| format!("a key has {bytes} bytes, and the limit is {MAX_LONG_KEY_BYTES}"))
}

/// Formats a duration in milliseconds, rounded up.
fn ms(time: Duration) -> String {
    i64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX).to_string()
}

fn unix_ms(at: SystemTime) -> String {
    ms(at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// A condition on a key that a transaction checks before it runs its operations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    key: Vec<u8>,
    wanted: Expected,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Expected {
    Exists,
    Missing,
    Token(u64),
    Value(Vec<u8>),
}

impl Condition {
    /// Requires that the key exists, with a value of any type.
    pub fn exists(key: impl AsRef<[u8]>) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Expected::Exists }
    }

    /// Requires that the key does not exist.
    pub fn missing(key: impl AsRef<[u8]>) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Expected::Missing }
    }

    /// Requires that the item has this cas token, which means that its value has not changed since
    /// a read returned the token.
    pub fn token(key: impl AsRef<[u8]>, token: u64) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Expected::Token(token) }
    }

    /// Requires that the item is a string with this value.
    pub fn value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Condition { key: key.as_ref().to_vec(), wanted: Expected::Value(value.as_ref().to_vec()) }
    }

    pub(super) fn in_database(&self, db: u8) -> transaction::Condition<'_> {
        let test = match &self.wanted {
            Expected::Exists => Predicate::Exists,
            Expected::Missing => Predicate::Missing,
            Expected::Token(token) => Predicate::Token(*token),
            Expected::Value(value) => Predicate::Value(value),
        };
        transaction::Condition { db, key: &self.key, test }
    }
}
