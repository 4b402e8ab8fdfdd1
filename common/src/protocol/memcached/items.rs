//! Answers that contain items.
//!
//! The server that has the items ([`Items`]) writes the answers to reads, and to writes that it has
//! just applied.

use bytes::{BufMut, Bytes, BytesMut};
use model::limits::{MAX_KEYS, MAX_REPLY_BYTES};
use model::operation::{Fetch, ItemView, Operation, Outcome};

use super::binary::{put_item, put_outcome};
use super::errors::{REPLY_TOO_LARGE, TOO_LARGE};
use super::meta;
use super::replies::Replies;
use super::reply::{Reply, write_end, write_value_line};
use super::request::{Confirm, Form, Keys, Request};

/// Most bytes that an answer has in addition to an item's key and data.
const VALUE_LINE_BYTES: usize = 64;

/// Values from this size on are shared, not copied.
const SHARED_FROM: usize = 8 * 1024;

/// After this much text, values from [`SHARED_THEN_FROM`] on are shared, too. So the answer to
/// thousands of keys takes little memory.
const MUCH_TEXT: usize = 64 * 1024;
const SHARED_THEN_FROM: usize = 256;

/// An item, and what this server knows about its use.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The item.
    pub item: ItemView<'a>,
    /// Whether a client has read it on this server.
    pub was_read: bool,
    /// Seconds since it was last stored or read on this server.
    pub idle_s: u64,
    /// Seconds until it expires. `None` for never.
    pub ttl_s: Option<u64>,
}

/// Why there is no item under a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    /// It was never stored, or it was deleted or evicted.
    Absent,
    /// It has expired.
    Expired,
    /// It was flushed.
    Flushed,
}

/// How many items a request has read, and how many of them were missing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Lookups {
    /// The requested items.
    pub keys: u64,
    /// Those that were found.
    pub hits: u64,
    /// Those that had expired.
    pub expired: u64,
    /// Those that were flushed.
    pub flushed: u64,
}

impl Lookups {
    fn note<'a>(&mut self, found: Result<Found<'a>, Missing>) -> Option<Found<'a>> {
        self.keys += 1;
        match &found {
            Ok(_) => self.hits += 1,
            Err(Missing::Absent) => {}
            Err(Missing::Expired) => self.expired += 1,
            Err(Missing::Flushed) => self.flushed += 1,
        }
        found.ok()
    }
}

/// A source of items.
pub trait Items {
    /// The item under `key`. `reads` says whether a client reads it.
    ///
    /// # Errors
    /// There is no such item.
    fn look(&self, key: &[u8], reads: bool) -> Result<Found<'_>, Missing>;

    /// The value under `key`, without a copy. It does not change when the item changes.
    fn share(&self, key: &[u8]) -> Bytes;

    /// Hears which keys will be looked up next, [`READ_AHEAD`] at most. That may make it faster.
    fn expect<'k>(&self, _keys: impl Iterator<Item = &'k [u8]>) {}
}

/// So many keys are announced together.
pub const READ_AHEAD: usize = 32;

/// Keys that will be looked up in this order. It [announces](Items::expect) them in time.
pub struct Upcoming<I> {
    keys: I,
    looked_up: usize,
}

impl<'k, I: Iterator<Item = &'k [u8]>> Upcoming<I> {
    /// Begins before the first key.
    pub fn new(keys: I) -> Self {
        Upcoming { keys, looked_up: 0 }
    }

    /// Call this before each lookup.
    #[inline]
    pub fn step(&mut self, items: &impl Items) {
        if self.looked_up.is_multiple_of(READ_AHEAD) {
            items.expect(self.keys.by_ref().take(READ_AHEAD));
        }
        self.looked_up += 1;
    }
}

/// Answers a `get`, `mg` or `me`. `out` may grow to `limit` bytes. A larger answer becomes an error,
/// without any values before it.
pub fn answer_read(
    request: &Request,
    items: &impl Items,
    limit: usize,
    out: &mut Replies,
) -> Lookups {
    let mut lookups = Lookups::default();
    match request {
        Request::Get { keys: Keys::One(key), form: Form::Typed } => {
            write_typed(items, key, limit, out, &mut lookups);
        }
        Request::Get { keys: Keys::One(key), form } => {
            let with_cas = *form == Form::LinesWithCas;
            write_lines(items, std::iter::once(&key[..]), with_cas, limit, out, &mut lookups);
        }
        Request::Get { keys, form } => {
            let with_cas = *form == Form::LinesWithCas;
            let mut upcoming = Upcoming::new(keys.iter());
            let keys = keys.iter().inspect(|_| upcoming.step(items));
            write_lines(items, keys, with_cas, limit, out, &mut lookups);
        }
        Request::MetaGet { key, flags, debug, .. } => {
            match &lookups.note(items.look(key, !debug && !meta::has(flags, b'u'))) {
                Some(found) if *debug => meta::write_all(flags, key, found, &mut out.text),
                Some(found) => write_meta_item(items, (key, flags), found, false, limit, out),
                None => meta::write_miss(flags, key, &mut out.text),
            }
        }
        Request::Write { .. }
        | Request::List(_)
        | Request::Version
        | Request::Stats { .. }
        | Request::Verbosity { .. }
        | Request::Discover { .. }
        | Request::Quit
        | Request::Answered { .. } => {
            debug_assert!(false, "{request:?} reads no items by their keys");
        }
    }
    lookups
}

/// Answers a write that was applied. `cas` is the token of the stored item, unless the write is a
/// repeat that was applied before. Returns the lookups for the answer, if it needs any.
pub fn answer_write<B: AsRef<[u8]>>(
    (operation, confirm): (&Operation<B>, &Confirm),
    outcome: Outcome,
    cas: Option<u64>,
    items: &impl Items,
    limit: usize,
    out: &mut Replies,
) -> Lookups {
    let mut lookups = Lookups::default();
    if let Operation::Touch(touch) = operation
        && touch.fetch != Fetch::Outcome
    {
        if let (Confirm::Typed, Some(key)) = (confirm, touch.keys().next()) {
            write_typed(items, key, limit, out, &mut lookups);
        } else {
            let with_cas = touch.fetch == Fetch::ItemsWithCas;
            write_lines(items, touch.keys(), with_cas, limit, out, &mut lookups);
        }
        return lookups;
    }
    match confirm {
        Confirm::Nothing => {}
        Confirm::Outcome => Reply::Outcome(outcome).write(&mut out.text),
        Confirm::Typed => put_outcome(outcome, cas, &mut out.text),
        Confirm::TooLarge => Reply::Line(TOO_LARGE).write(&mut out.text),
        Confirm::Meta(flags) => {
            let key = operation.key().unwrap_or_default();
            let has_item = matches!(outcome, Outcome::Found | Outcome::Won);
            match lookups.note(items.look(key, matches!(operation, Operation::Refresh(_)))) {
                Some(found) if has_item => {
                    let wins = outcome == Outcome::Won;
                    write_meta_item(items, (key, flags), &found, wins, limit, out);
                }
                found => {
                    let is_new = cas.is_some();
                    meta::write_outcome(operation, flags, outcome, is_new, found, &mut out.text);
                }
            }
        }
    }
    lookups
}

/// Answers `mg` if there is an item: see [`meta::write_item`].
fn write_meta_item(
    items: &impl Items,
    (key, flags): (&[u8], &[u8]),
    found: &Found<'_>,
    wins: bool,
    limit: usize,
    out: &mut Replies,
) {
    if !has_room(out, found.item.value.len(), limit) {
        Reply::Line(REPLY_TOO_LARGE).write(&mut out.text);
    } else if meta::write_item(flags, key, found, wins, &mut out.text) {
        put_value(items, key, found.item.value, out);
        out.text.put_slice(b"\r\n");
    }
}

/// Answers a get of the text protocol.
fn write_lines<'a>(
    items: &impl Items,
    keys: impl Iterator<Item = &'a [u8]>,
    with_cas: bool,
    limit: usize,
    out: &mut Replies,
    lookups: &mut Lookups,
) {
    let before = out.mark();
    let mut is_whole = true;
    for key in keys {
        let found = lookups.note(items.look(key, true));
        let Some(Found { item, .. }) = found.filter(|_| is_whole) else { continue };
        is_whole = has_room(out, bytes_of(key, &item), limit);
        if is_whole {
            let cas = with_cas.then_some(item.cas);
            out.text.reserve(VALUE_LINE_BYTES + key.len());
            write_value_line(&mut out.text, key, item.flags, cas, item.value.len());
            put_value(items, key, item.value, out);
            out.text.put_slice(b"\r\n");
        }
    }
    if is_whole {
        write_end(&mut out.text);
    } else {
        out.reset(before);
        Reply::Line(REPLY_TOO_LARGE).write(&mut out.text);
    }
}

/// Answers a get of the binary protocol.
fn write_typed(
    items: &impl Items,
    key: &[u8],
    limit: usize,
    out: &mut Replies,
    lookups: &mut Lookups,
) {
    match &lookups.note(items.look(key, true)) {
        Some(Found { item, .. }) if has_room(out, bytes_of(key, item), limit) => {
            put_item(item, &mut out.text);
            put_value(items, key, item.value, out);
        }
        Some(_) => Reply::Line(REPLY_TOO_LARGE).write(&mut out.text),
        None => put_outcome(Outcome::NotFound, None, &mut out.text),
    }
}

fn bytes_of(key: &[u8], item: &ItemView<'_>) -> usize {
    VALUE_LINE_BYTES + key.len() + item.value.len()
}

fn has_room(out: &Replies, bytes: usize, limit: usize) -> bool {
    out.len() + bytes <= limit && out.own_bytes() <= MAX_REPLY_BYTES
}

/// Appends a value.
fn put_value(items: &impl Items, key: &[u8], value: &[u8], out: &mut Replies) {
    let shared_from = if out.text.len() > MUCH_TEXT { SHARED_THEN_FROM } else { SHARED_FROM };
    if value.len() >= shared_from {
        out.share(items.share(key));
    } else {
        out.text.put_slice(value);
    }
}

/// The requests at the end of a batch that are left for later.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Left {
    /// The number of these requests.
    pub requests: usize,
    /// How many keys are left of the first of them, if it is a `get`. 0 for all.
    pub keys: usize,
}

/// The approximate length of the item under `key` in an answer.
fn answer_bytes(items: &impl Items, key: &[u8]) -> usize {
    items.look(key, false).map_or(0, |found| bytes_of(key, &found.item))
}

/// No items at all. [`too_much`] then only counts keys.
pub struct NoItems;

impl Items for NoItems {
    fn look(&self, _: &[u8], _: bool) -> Result<Found<'_>, Missing> {
        Err(Missing::Absent)
    }

    fn share(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }
}

/// Finds the requests that do not fit into an answer of about `room` bytes and [`MAX_KEYS`]. The
/// first request may exceed the room; a `get` of several keys is then cut at `limit`.
pub fn too_much(
    requests: &[Request],
    items: &impl Items,
    (room, limit): (usize, usize),
) -> Option<Left> {
    if let [Request::Get { keys: Keys::One(_), .. }] = requests {
        return None;
    }
    // Keys are announced across requests, because those of a pipeline mostly have one each.
    let mut upcoming = Upcoming::new(requests.iter().flat_map(Request::keys_to_read));
    let mut size = |key| {
        upcoming.step(items);
        answer_bytes(items, key)
    };
    let (mut bytes, mut looked) = (0, 0);
    for (position, request) in requests.iter().enumerate() {
        let left = requests.len() - position;
        match request {
            Request::Get { keys, .. } => {
                for (answered, key) in keys.iter().enumerate() {
                    bytes += size(key);
                    looked += 1;
                    if position > 0 && (bytes > room || looked > MAX_KEYS) {
                        return Some(Left { requests: left, keys: 0 });
                    }
                    if answered > 0 && (bytes > limit || looked > MAX_KEYS) {
                        return Some(Left { requests: left, keys: keys.iter().count() - answered });
                    }
                }
            }
            Request::MetaGet { key, .. } => bytes += size(key),
            Request::Write { operation: Operation::Touch(touch), .. }
                if touch.fetch != Fetch::Outcome =>
            {
                bytes += touch.keys().map(|key| answer_bytes(items, key)).sum::<usize>();
            }
            Request::Write { .. }
            | Request::List(_)
            | Request::Version
            | Request::Stats { .. }
            | Request::Verbosity { .. }
            | Request::Discover { .. }
            | Request::Quit
            | Request::Answered { .. } => {}
        }
        if position > 0 && bytes > room {
            return Some(Left { requests: left, keys: 0 });
        }
    }
    None
}

/// Appends a number.
pub(super) fn put_number(out: &mut BytesMut, number: impl itoa::Integer) {
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Has no items, and notes each announcement and lookup.
    #[derive(Default)]
    struct Watched {
        announced: RefCell<Vec<Vec<Vec<u8>>>>,
        looked: RefCell<Vec<Vec<u8>>>,
    }

    impl Items for Watched {
        fn look(&self, key: &[u8], _: bool) -> Result<Found<'_>, Missing> {
            let is_expected = |keys: &Vec<Vec<u8>>| keys.iter().any(|expected| expected == key);
            assert!(self.announced.borrow().last().is_some_and(is_expected), "{key:?}");
            self.looked.borrow_mut().push(key.to_vec());
            Err(Missing::Absent)
        }

        fn share(&self, _: &[u8]) -> Bytes {
            Bytes::new()
        }

        fn expect<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
            self.announced.borrow_mut().push(keys.map(<[u8]>::to_vec).collect());
        }
    }

    #[test]
    fn the_keys_of_a_pipeline_are_announced_together() {
        let get = |number: usize| Request::Get {
            keys: Keys::One(number.to_string().into()),
            form: Form::Lines,
        };
        let requests: Vec<_> = (0..READ_AHEAD + 8).map(get).collect();
        let items = Watched::default();
        assert_eq!(too_much(&requests, &items, (1000, 1000)), None);
        let announced = items.announced.into_inner();
        assert_eq!(announced.iter().map(Vec::len).collect::<Vec<_>>(), [READ_AHEAD, 8]);
        assert_eq!(announced.concat(), items.looked.into_inner());
    }
}
