//! Encodes the replies to memcached's meta commands, such as `mg` and `ms`.
//!
//! ```text
//! VA <bytes> <flags>*     followed by the value, if the request asks for it
//! HD <flags>*             success, without a value
//! EN <flags>*             `mg` found no item
//! NF <flags>*             a write found no item
//! NS <flags>*             the item was not stored
//! EX <flags>*             the item's cas token does not match
//! ```
//!
//! A reply includes the request's flags that ask for data, in the same order. For an item, they may
//! be followed by `X` (the value is stale), `W` (this client should recompute the value) and `Z`
//! (another client is already recomputing it).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use model::operation::{Operation, Outcome, Target};
use model::request::Request;
use model::response::ItemWithUsage;

use super::statuses::{META_DONE, OutcomeStatus, put_outcome_line};
use super::tokens::{put_number, unsigned};

/// Builds the request for an `mg` that modifies nothing, or for `me` if `debug` is `true`.
#[inline]
pub fn meta_get(key: Bytes, flags: Bytes, debug: bool, claims: bool) -> Request {
    let peeks = debug || has_flag(&flags, b'u');
    Request::MetaGet { key, flags, debug, claims, peeks }
}

/// The value of a flag in a reply.
enum FlagValue {
    Number(u64),
    /// An unlimited time to live, written as -1.
    Never,
}

fn split_flags(flags: &[u8]) -> impl Iterator<Item = &[u8]> {
    flags.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

/// Returns whether `flags` contains the flag `letter`. Each flag must be preceded by a space.
pub(super) fn has_flag(flags: &[u8], letter: u8) -> bool {
    flags.windows(2).any(|pair| pair == [b' ', letter])
}

/// Returns whether an `mg` with these flags asks for the item's value.
pub fn asks_for_value(flags: &[u8]) -> bool {
    has_flag(flags, b'v')
}

/// Returns whether the client already has the current value, according to the cas token in its `C`
/// flag.
fn client_has_value(flags: &[u8], cas: u64) -> bool {
    let token = || split_flags(flags).find_map(|word| word.strip_prefix(b"C"));
    has_flag(flags, b'C') && token().is_some_and(|token| unsigned(token) == Some(cas))
}

/// Writes the flags that ask for data. The opaque flag is echoed, `k` returns the key, and
/// `value_of` supplies all other values.
fn put_flags(
    flags: &[u8],
    key: &[u8],
    value_of: impl Fn(u8) -> Option<FlagValue>,
    out: &mut BytesMut,
) {
    for word in split_flags(flags) {
        match word[0] {
            b'O' => {
                out.put_u8(b' ');
                out.put_slice(word);
            }
            b'k' if has_flag(flags, b'b') => {
                out.put_slice(b" k");
                out.put_slice(STANDARD.encode(key).as_bytes());
                out.put_slice(b" b");
            }
            b'k' => {
                out.put_slice(b" k");
                out.put_slice(key);
            }
            letter => {
                let Some(value) = value_of(letter) else { continue };
                out.put_slice(&[b' ', letter]);
                match value {
                    FlagValue::Number(number) => put_number(out, number),
                    FlagValue::Never => out.put_slice(b"-1"),
                }
            }
        }
    }
}

fn ttl(found: &ItemWithUsage<'_>) -> FlagValue {
    found.ttl_s.map_or(FlagValue::Never, FlagValue::Number)
}

/// Returns the value of the flag `letter` for an item.
fn flag_value(found: &ItemWithUsage<'_>, letter: u8) -> Option<FlagValue> {
    Some(match letter {
        b's' => FlagValue::Number(found.item.string().len() as u64),
        b't' => ttl(found),
        b'c' => FlagValue::Number(found.item.cas),
        b'f' => FlagValue::Number(found.item.flags.into()),
        b'h' => FlagValue::Number(found.was_read.into()),
        b'l' => FlagValue::Number(found.idle_s),
        _ => return None,
    })
}

/// Writes the flags for an item.
pub(super) fn put_item_flags(flags: &[u8], found: &ItemWithUsage<'_>, out: &mut BytesMut) {
    put_flags(flags, found.item.key, |letter| flag_value(found, letter), out);
}

/// Writes the status of a reply that may have a value: `VA <bytes>` or `HD`.
fn put_status(value: Option<usize>, out: &mut BytesMut) {
    match value {
        Some(bytes) => {
            out.put_slice(b"VA ");
            put_number(out, bytes);
        }
        None => out.put_slice(META_DONE.as_bytes()),
    }
}

/// Writes the reply line for an `mg` that found an item. `wins` says whether this client should
/// recompute the value. Returns whether the caller must append the value.
pub(super) fn write_item(
    flags: &[u8],
    key: &[u8],
    found: &ItemWithUsage<'_>,
    wins: bool,
    out: &mut BytesMut,
) -> bool {
    let item = &found.item;
    let with_value = asks_for_value(flags) && !client_has_value(flags, item.cas);
    out.reserve(64 + flags.len() + key.len());
    put_status(with_value.then_some(item.string().len()), out);
    put_flags(flags, key, |letter| flag_value(found, letter), out);
    for (is_set, flag) in
        [(item.marks.claimed && !wins, b" Z"), (item.marks.stale, b" X"), (wins, b" W")]
    {
        if is_set {
            out.put_slice(flag);
        }
    }
    out.put_slice(b"\r\n");
    with_value
}

/// Writes the reply to an `mg` that found no item.
pub(super) fn write_miss(flags: &[u8], key: &[u8], out: &mut BytesMut) {
    if !has_flag(flags, b'q') {
        write_line("EN", flags, key, |_| None, out);
    }
}

fn write_line(
    status: &str,
    flags: &[u8],
    key: &[u8],
    value_of: impl Fn(u8) -> Option<FlagValue>,
    out: &mut BytesMut,
) {
    out.put_slice(status.as_bytes());
    put_flags(flags, key, value_of, out);
    out.put_slice(b"\r\n");
}

/// Writes the reply to `me`. The store does not have memcached's slab classes, so every item is
/// reported in class 1.
pub(super) fn write_debug_line(
    flags: &[u8],
    key: &[u8],
    found: &ItemWithUsage<'_>,
    out: &mut BytesMut,
) {
    out.put_slice(b"ME ");
    // A key with a space or a newline would break the line, so it is encoded even without `b`.
    match has_flag(flags, b'b') || key.iter().any(|byte| matches!(byte, b' ' | b'\n')) {
        true => out.put_slice(STANDARD.encode(key).as_bytes()),
        false => out.put_slice(key),
    }
    out.put_slice(b" exp=");
    match found.ttl_s {
        Some(seconds) => put_number(out, seconds),
        None => out.put_slice(b"-1"),
    }
    out.put_slice(b" la=");
    put_number(out, found.idle_s);
    put_debug_fields(found, out);
    out.put_slice(b"\r\n");
}

/// Writes the trailing fields that the replies to `me` and `lru_crawler metadump` share.
pub(super) fn put_debug_fields(found: &ItemWithUsage<'_>, out: &mut BytesMut) {
    out.put_slice(b" cas=");
    put_number(out, found.item.cas);
    out.put_slice(if found.was_read { b" fetch=yes" } else { b" fetch=no" });
    out.put_slice(b" cls=1 size=");
    put_number(out, found.item.key.len() + found.item.string().len());
}

/// Writes the reply to a meta write that does not return an item. See [`write_item`] for writes
/// that do. `found` is the item that the key holds now, and `is_new` says whether this write stored
/// it.
pub(super) fn write_outcome<B: AsRef<[u8]>>(
    operation: &Operation<B>,
    flags: &[u8],
    outcome: Outcome,
    is_new: bool,
    found: Option<ItemWithUsage<'_>>,
    out: &mut BytesMut,
) {
    let key = match operation.target() {
        Target::Item(key) | Target::Prefix(key) => key,
        Target::Items(_) | Target::All(_) | Target::Session(_) => b"",
    };
    if let Operation::Refresh(_) = operation {
        // The item does not exist, or no longer does.
        return write_miss(flags, key, out);
    }
    let Some(status) = OutcomeStatus::of(outcome).meta else {
        return put_outcome_line(outcome, out);
    };
    if status == META_DONE && has_flag(flags, b'q') {
        return;
    }
    if let Outcome::Number(number) = outcome {
        return write_number(flags, key, number, found, out);
    }

    // Of the remaining writes, only a storage command returns the cas token (`c`) and the size
    // (`s`).
    let (Some(store), found) = (operation.store(), found.filter(|_| is_new)) else {
        return write_line(status, flags, key, |_| None, out);
    };
    let value_of = |letter| match letter {
        b'c' => Some(FlagValue::Number(found.map_or(0, |found| found.item.cas))),
        b's' => {
            let bytes = found.map_or(store.value.as_ref().len(), |found| found.item.string().len());
            Some(FlagValue::Number(bytes as u64))
        }
        _ => None,
    };
    write_line(status, flags, key, value_of, out);
}

/// Writes the reply to a successful `ma`, whose result is `number`.
fn write_number(
    flags: &[u8],
    key: &[u8],
    number: u64,
    found: Option<ItemWithUsage<'_>>,
    out: &mut BytesMut,
) {
    let mut digits = itoa::Buffer::new();
    let value = has_flag(flags, b'v').then(|| digits.format(number).as_bytes());
    put_status(value.map(<[u8]>::len), out);
    let value_of = |letter| match (letter, &found) {
        (b't', Some(found)) => Some(ttl(found)),
        (b'c', Some(found)) => Some(FlagValue::Number(found.item.cas)),
        _ => None,
    };
    put_flags(flags, key, value_of, out);
    out.put_slice(b"\r\n");
    if let Some(value) = value {
        out.put_slice(value);
        out.put_slice(b"\r\n");
    }
}
