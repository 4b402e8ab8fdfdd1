//! Parses the keys and flags of memcached's meta commands, such as `mg` and `ms`.
//!
//! A flag is a letter, optionally followed directly by a value. An error is the reply line to send.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use model::operation::{Plain, Store, StoreVerb, Terms};
use model::request::{AckFormat, Request, WriteIds};

use super::rest::narrow;
use crate::memcached::ids;
use crate::memcached::texts::{
    BAD_FORMAT, BAD_KEY, BAD_META_DELTA, BAD_META_INITIAL, BAD_MODE_LENGTH, BAD_SET_MODE,
    BAD_TOKEN, BAD_WRITE_ID, DUPLICATE_FLAG, INVALID_FLAG, LONG_OPAQUE,
};
use crate::memcached::tokens::{Tokens, parse_expiry, unsigned};

/// The maximum length of the opaque flag, including its letter.
const MAX_OPAQUE_BYTES: usize = 32;

/// The flags that affect the operation, as opposed to those that only ask for data.
#[derive(Default, Debug)]
pub(super) struct Flags {
    /// `b`: the key is in base64.
    pub(super) is_base64: bool,
    /// `T`: the new expiry time.
    pub(super) exptime: Option<i64>,
    /// `N`: create a missing item with this expiry time.
    pub(super) vivify: Option<i64>,
    /// The value of whichever of `T` and `N` came last.
    pub(super) last_exptime: Option<i64>,
    /// `R`: the remaining time to live below which a client should recompute the value.
    pub(super) recache: Option<i64>,
    /// `F`: the client flags to store.
    pub(super) client_flags: u32,
    /// `C`: the cas token that the item must have.
    pub(super) compare: Option<u64>,
    /// `E`: the cas token to assign to the item.
    pub(super) cas: Option<u64>,
    /// `M`: the mode of `ms` or `ma`.
    pub(super) mode: Option<u8>,
    /// `J`: the initial value of a counter that `ma` creates.
    pub(super) initial: u64,
    /// `D`: the delta of `ma`.
    pub(super) delta: Option<u64>,
    /// `I`: mark the item as stale.
    pub(super) invalidates: bool,
    /// `x`: remove the value but keep the item.
    pub(super) empties: bool,
    /// `P`: the write ids.
    pub(super) ids: Option<WriteIds>,
}

impl Flags {
    /// Parses the flags in `line`, starting at offset `at`. As in memcached, the last error wins.
    pub(super) fn read(line: &[u8], at: usize) -> Result<Self, &'static str> {
        let mut flags = Flags::default();
        // One bit for each ASCII letter, to detect duplicate flags.
        let mut seen = 0_u128;
        let mut errors = LastError::default();
        for word in Tokens::new(line, at) {
            let [letter, value @ ..] = &line[word] else { continue };
            if *letter >= 127 || seen & 1 << letter != 0 {
                return Err(DUPLICATE_FLAG);
            }
            seen |= 1 << letter;
            match letter {
                b'T' => {
                    flags.exptime = errors.record_if_none(parse_expiry(value), BAD_TOKEN);
                    flags.last_exptime = flags.exptime;
                }
                b'N' => {
                    flags.vivify = errors.record_if_none(parse_expiry(value), BAD_TOKEN);
                    flags.last_exptime = flags.vivify;
                }
                b'R' => flags.recache = errors.record_if_none(parse_expiry(value), BAD_TOKEN),
                b'C' => flags.compare = errors.record_if_none(unsigned(value), BAD_TOKEN),
                b'E' => flags.cas = errors.record_if_none(unsigned(value), BAD_TOKEN),
                b'F' => match unsigned(value) {
                    // Like memcached, truncate a larger number to its lower 32 bits.
                    Some(number) => flags.client_flags = number as u32,
                    None => drop(errors.0.get_or_insert(BAD_FORMAT)),
                },
                b'J' => {
                    flags.initial =
                        errors.record_if_none(unsigned(value), BAD_META_INITIAL).unwrap_or(0);
                }
                b'D' => flags.delta = errors.record_if_none(unsigned(value), BAD_META_DELTA),
                b'M' => {
                    let mode = value.first().copied().filter(|_| value.len() == 1);
                    flags.mode = errors.record_if_none(mode, BAD_MODE_LENGTH);
                }
                b'P' if value.first() == Some(&b'@') => {
                    flags.ids = errors.record_if_none(ids::parse_token(value), BAD_WRITE_ID);
                }
                b'O' if value.len() >= MAX_OPAQUE_BYTES => errors.0 = Some(LONG_OPAQUE),
                b'b' => flags.is_base64 = true,
                b'I' => flags.invalidates = true,
                b'x' => flags.empties = true,
                b'O' | b'P' | b'L' | b'k' | b's' | b't' | b'c' | b'f' | b'v' | b'h' | b'l'
                | b'u' | b'q' => {}
                _ => return Err(INVALID_FLAG),
            }
        }
        errors.0.map_or(Ok(flags), Err)
    }

    /// Returns the expiry time for the item that `mg` or `ma` creates on a miss, or `None` if no
    /// item is to be created.
    pub(super) fn exptime_on_create(&self) -> Option<i64> {
        self.vivify.and(self.last_exptime)
    }
}

/// The most recent error found while parsing flags.
#[derive(Default)]
struct LastError(Option<&'static str>);

impl LastError {
    /// Returns `value`, and records the error `text` if it is `None`.
    fn record_if_none<T>(&mut self, value: Option<T>, text: &'static str) -> Option<T> {
        if value.is_none() {
            self.0 = Some(text);
        }
        value
    }
}

/// The key of a meta command.
#[derive(Debug)]
pub(super) enum Key {
    /// The key is at this range of the line.
    At(Range<usize>),
    /// The key was decoded from base64.
    Decoded(Bytes),
}

impl Key {
    pub(super) fn read(line: &[u8], at: Range<usize>, flags: &Flags) -> Result<Self, &'static str> {
        if !flags.is_base64 {
            return Ok(Key::At(at));
        }
        match STANDARD.decode(&line[at]) {
            Ok(key) if !key.is_empty() => Ok(Key::Decoded(key.into())),
            _ => Err(BAD_KEY),
        }
    }

    /// Returns the key. `whole` must start with the command line.
    pub(super) fn take(&self, whole: Bytes) -> Bytes {
        match self {
            Key::At(range) => narrow(whole, range.clone()),
            Key::Decoded(key) => key.clone(),
        }
    }
}

/// A parsed `ms` line whose value has not been read yet.
#[derive(Debug)]
pub(super) struct MetaSet {
    pub(super) key: Key,
    raw_flags: Range<usize>,
    pub(super) verb: StoreVerb,
    client_flags: u32,
    exptime: i64,
    terms: Terms,
}

impl MetaSet {
    pub(super) fn new(
        key: Key,
        raw_flags: Range<usize>,
        flags: &Flags,
    ) -> Result<Self, &'static str> {
        use StoreVerb::{Add, Cas, Replace, Set};

        let verb = match (flags.mode, flags.compare) {
            (None | Some(b'S' | b'R'), Some(token)) => Cas(token),
            (None | Some(b'S'), None) => Set,
            (Some(b'R'), None) => Replace,
            (Some(b'E'), _) => Add,
            (Some(b'A'), _) => StoreVerb::APPEND,
            (Some(b'P'), _) => StoreVerb::PREPEND,
            (Some(_), _) => return Err(BAD_SET_MODE),
        };
        let concatenates = matches!(verb, StoreVerb::Append(_) | StoreVerb::Prepend(_));
        let terms = Terms {
            compare: flags.compare.filter(|token| concatenates && *token != 0),
            cas: flags.cas,
            exptime: flags.vivify.filter(|_| concatenates),
            // 0 is never a valid cas token, so it does not count as an outdated one.
            stale: flags.invalidates && matches!(verb, Cas(1..)),
            empty: false,
        };
        let client_flags = flags.client_flags;
        let exptime = flags.exptime.unwrap_or(0);
        Ok(MetaSet { key, raw_flags, verb, client_flags, exptime, terms })
    }

    /// Builds the complete request. `whole` starts with the command line and contains the value at
    /// the range `value`.
    pub(super) fn take(&self, whole: Bytes, value: Range<usize>) -> Request {
        let MetaSet { verb, client_flags: flags, exptime, terms, .. } = *self;
        let confirm = AckFormat::Meta(whole.slice(self.raw_flags.clone()));
        let value = whole.slice(value);
        let store = Store { verb, key: self.key.take(whole), flags, exptime, value };
        Request::Write { operation: Plain::Store(store).on(terms), confirm }
    }
}
