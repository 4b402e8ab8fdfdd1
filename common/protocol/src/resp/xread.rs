//! Implements `XREAD` on change streams. A change stream is a virtual stream with one entry for
//! each change to the keys under a prefix.
//!
//! The command's arguments are translated into the polls of a watch, and the resulting events into
//! stream entries. A *poll* is a request that asks a server for the change events after a given
//! id. An `XREAD` on stored streams is an ordinary command and is not handled here.
//!
//! ```text
//! XREAD [COUNT n] [BLOCK ms] STREAMS changes:PREFIX... ID...
//! ```
//!
//! An id is `REVISION-NUMBER`, `REVISION`, `$` for the current position, or `list` for the current
//! items.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use model::commands::SPREAD_DATABASE;
use model::commands::{NOT_AN_INTEGER, SYNTAX_ERROR, entry_fields, integer, stream_prefix};
use model::item::{Event, EventId, Events};
use model::limits::{MAX_READ_REPLY_BYTES, MAX_REPLY_BYTES, MAX_WATCHED_PREFIXES};
use model::request::poll::{EventsPoll, EventsReply};
use model::request::watch::{ListItems, Page, narrow_prefix};
use model::transaction::{REPLY_TOO_LARGE, Reply, ReplyEncoding, Transaction};

use super::encode::put_number;
use crate::Replies;

/// The number of revisions by which a stream without events may fall behind while other streams
/// have events. Beyond this, it gets a bookmark, which is an entry that only advances its id.
const MAX_REVISIONS_BEHIND: u64 = 16;

const UNBALANCED: Reply = Reply::static_error(
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
);

const INVALID_ID: Reply =
    Reply::static_error("ERR Invalid stream ID specified as stream command argument");

/// A parsed `XREAD` on change streams.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Xread {
    db: u8,
    streams: Vec<Stream>,
    count: u32,
    /// How long the command waits for an event.
    pub block: Duration,
    form: ReplyEncoding,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Stream {
    name: Bytes,
    prefix: Bytes,
    start: Start,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Start {
    After(EventId),
    Now,
    List,
}

impl Stream {
    fn after(&self) -> EventId {
        if let Start::After(id) = self.start { id } else { EventId::default() }
    }
}

impl Xread {
    /// Parses the transaction as an `XREAD`, restricting the prefixes to the transaction's scope.
    /// Returns `None` if the transaction is not a standalone `XREAD`.
    pub fn of(transaction: &Transaction) -> Option<Result<Xread, Reply>> {
        let words: Vec<_> = transaction.standalone_command("xread")?.skip(1).collect();
        Some(Xread::parse(transaction, &words))
    }

    fn parse(transaction: &Transaction, mut words: &[&[u8]]) -> Result<Xread, Reply> {
        let db = transaction.parts().db;
        let form = transaction.form;
        let mut read = Xread { db, streams: Vec::new(), count: 0, block: Duration::ZERO, form };
        let (names, ids) = loop {
            let [option, value, rest @ ..] = words else { return Err(SYNTAX_ERROR) };
            match &option.to_ascii_lowercase()[..] {
                b"streams" if rest.len() % 2 == 0 => return Err(UNBALANCED),
                b"streams" => break words[1..].split_at(words.len() / 2),
                b"block" => read.block = parse_block_timeout(value)?,
                b"count" => {
                    let count = integer(value).ok_or(NOT_AN_INTEGER)?;
                    read.count = count.clamp(0, u32::MAX.into()) as u32;
                }
                _ => return Err(SYNTAX_ERROR),
            }
            words = rest;
        };
        if names.len() > MAX_WATCHED_PREFIXES {
            return Err(Reply::error(format!(
                "ERR XREAD takes at most {MAX_WATCHED_PREFIXES} streams"
            )));
        }
        for (name, id) in names.iter().zip(ids) {
            let prefix = narrow_prefix(stream_prefix(name)?, &transaction.scope)?;
            let start = match *id {
                b"$" => Start::Now,
                id if !id.eq_ignore_ascii_case(b"list") => {
                    Start::After(EventId::parse(id).ok_or(INVALID_ID)?)
                }
                _ if names.len() == 1 => Start::List,
                _ => {
                    return Err(Reply::static_error(
                        "ERR the id 'list' is for one stream at a time",
                    ));
                }
            };
            read.streams.push(Stream { name: Bytes::copy_from_slice(name), prefix, start });
        }
        Ok(read)
    }

    /// Returns the state machine for listing the current items, if the command has the id `list`.
    pub fn listing(&self) -> Option<ListingReply> {
        let stream = self.streams.first().filter(|stream| stream.start == Start::List)?;
        let list = ListItems {
            db: self.db,
            prefix: stream.prefix.clone(),
            after: None,
            ..ListItems::default()
        };
        Some(ListingReply::new(self.clone(), list))
    }

    /// Returns whether any stream has the id `$`.
    pub fn has_unresolved_ids(&self) -> bool {
        self.streams.iter().any(|stream| stream.start == Start::Now)
    }

    /// Resolves every `$` id to the position `now`.
    pub fn resolve_ids(&mut self, now: EventId) {
        let streams = self.streams.iter_mut().filter(|stream| stream.start == Start::Now);
        streams.for_each(|stream| stream.start = Start::After(now));
    }

    /// Returns whether `self` and `other` ask for the same events.
    pub fn reads_same_events(&self, other: &Xread) -> bool {
        self.db == other.db && self.streams == other.streams
    }

    /// Returns the command's first poll, which does not wait.
    pub fn poll(&self) -> EventsPoll {
        EventsPoll {
            db: self.db,
            prefixes: self.streams.iter().map(|stream| stream.prefix.clone()).collect(),
            after: self.streams.iter().map(Stream::after).min().unwrap_or_default(),
            count: self.count,
            wait: Duration::ZERO,
        }
    }

    /// Encodes the reply for a poll's result, or returns `None` if there is nothing to report.
    ///
    /// Servers keep only recent events, so the id of a stream without events would eventually
    /// become too old to read from. Before that happens, the stream gets a *bookmark*, which is an
    /// entry that only advances the id. A client that always passes the last id it received can
    /// therefore watch a quiet prefix forever.
    ///
    /// If another stream has events, the bookmark is sent sooner. Each poll starts from the oldest
    /// id of all streams, so it would otherwise fetch those events again and again.
    ///
    /// # Errors
    /// Fails if the reply would be too large.
    pub fn encode_events(&self, polled: &EventsReply) -> Result<Option<BytesMut>, Reply> {
        let events = |stream| self.events_of(stream, polled.events());

        // Select the streams that have events or need a bookmark, each with its event count.
        let mut to_report: Vec<_> =
            self.streams.iter().map(|it| (it, events(it).count())).collect();
        let has_events = to_report.iter().any(|(_, count)| *count > 0);
        to_report.retain(|(stream, count)| {
            let is_at_risk = polled.is_current && stream.after() < polled.at_risk_before;
            let lag = polled.through.revision.saturating_sub(stream.after().revision);
            *count > 0 || is_at_risk || (has_events && lag > MAX_REVISIONS_BEHIND)
        });
        if to_report.is_empty() {
            return Ok(None);
        }
        let mut out = self.begin(to_report.len(), 2 * polled.encoded.len());
        for (stream, count) in to_report {
            self.begin_stream(stream, count.max(1), &mut out);
            events(stream).try_for_each(|event| put_event(&event, &mut out))?;
            if count == 0 {
                put_bookmark(polled.through, &stream.prefix, &mut out);
            }
        }
        Ok(Some(out))
    }

    fn events_of<'a>(
        &self,
        stream: &'a Stream,
        events: Events<'a>,
    ) -> impl Iterator<Item = Event<'a>> + use<'a> {
        let db = self.db;
        let after = stream.after();
        let later = events.filter(move |event| event.id > after);
        later.filter_map(move |event| event.for_prefix(db, &stream.prefix))
    }

    fn begin(&self, streams: usize, bytes: usize) -> BytesMut {
        let mut out = BytesMut::with_capacity(256 + bytes);
        put_number(if self.form == ReplyEncoding::Resp3 { b'%' } else { b'*' }, streams, &mut out);
        out
    }

    fn begin_stream(&self, stream: &Stream, entries: usize, out: &mut BytesMut) {
        if self.form != ReplyEncoding::Resp3 {
            out.put_slice(b"*2\r\n");
        }
        put_bulk(&[&stream.name], out);
        put_number(b'*', entries, out);
    }
}

/// Parses the timeout of `BLOCK` in milliseconds. 0 means forever.
fn parse_block_timeout(word: &[u8]) -> Result<Duration, Reply> {
    match integer(word) {
        None => Err(Reply::static_error("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Reply::static_error("ERR timeout is negative")),
        Some(0) => Ok(Duration::MAX),
        Some(ms) => Ok(Duration::from_millis(ms.unsigned_abs())),
    }
}

fn put_event(event: &Event<'_>, out: &mut BytesMut) -> Result<(), Reply> {
    let mut fields = 0;
    entry_fields(event, |_, _| fields += 1);
    begin_entry(event.id, fields, out);
    entry_fields(event, |name, value| {
        put_bulk(&name, out);
        put_bulk(&[value], out);
    });
    if out.len() <= MAX_REPLY_BYTES { Ok(()) } else { Err(REPLY_TOO_LARGE) }
}

fn put_bookmark(through: EventId, prefix: &[u8], out: &mut BytesMut) {
    begin_entry(through, 3, out);
    for word in [&b"event"[..], b"bookmark", b"key", prefix, b"value", b""] {
        put_bulk(&[word], out);
    }
}

#[inline]
fn begin_entry(id: EventId, fields: usize, out: &mut BytesMut) {
    let mut revision = itoa::Buffer::new();
    let mut number = itoa::Buffer::new();
    out.put_slice(b"*2\r\n");
    let revision = revision.format(id.revision);
    let number = number.format(id.number);
    put_bulk(&[revision.as_bytes(), b"-", number.as_bytes()], out);
    put_number(b'*', 2 * fields, out);
}

/// Appends one bulk string that is the concatenation of `parts`.
#[inline]
fn put_bulk(parts: &[&[u8]], out: &mut BytesMut) {
    put_number(b'$', parts.iter().map(|part| part.len()).sum::<usize>(), out);
    parts.iter().filter(|part| !part.is_empty()).for_each(|part| out.extend_from_slice(part));
    out.extend_from_slice(b"\r\n");
}

const TOO_MANY_ITEMS: Reply = Reply::static_error(
    "STORELIMIT the items of this prefix are too large for one reply: list a longer prefix, or use `client \
     watch --list`",
);

/// Builds the reply to an `XREAD` with the id `list` from any number of pages.
///
/// Each page is read at a different revision. Before each page, the reply therefore includes the
/// events that have changed the keys of earlier pages:
///
/// ```text
/// source                        entries
/// first page, at revision 40    set a, set b
/// events of revisions 41 to 45  delete a
/// last page, at revision 45     set c, set d
/// end of the listing            bookmark 45
/// ```
///
/// **Invariant.** Applying the entries in order, up to and including a page, yields the items up to
/// that page's last key as of that page's revision.
#[derive(Debug)]
pub struct ListingReply {
    read: Xread,
    /// The request for the next page.
    list: ListItems,
    /// The id of the last event that is reflected in the entries collected so far.
    position: EventId,
    /// A page that is held back until the events that precede it have been fetched.
    page: Option<Page>,
    parts: Vec<Bytes>,
    entries: usize,
    bytes: usize,
}

impl ListingReply {
    fn new(read: Xread, list: ListItems) -> Self {
        let position = EventId::default();
        ListingReply { read, list, position, page: None, parts: Vec::new(), entries: 0, bytes: 0 }
    }

    /// Returns the next request to send.
    ///
    /// # Errors
    /// Returns the error reply for the client if the request cannot be built.
    pub fn request(&self) -> Result<Transaction, Reply> {
        match self.page {
            None => self.list.transaction(),
            Some(_) => {
                EventsPoll { after: self.position, count: 0, ..self.read.poll() }.transaction()
            }
        }
    }

    /// Handles the reply to the last request. Returns the reply for the client once the listing is
    /// complete.
    ///
    /// # Errors
    /// Returns the error reply for the client if the request failed or the listing is too large.
    pub fn handle(&mut self, answer: Reply) -> Result<Option<Replies>, Reply> {
        let page = if let Some(page) = self.page.take() {
            self.add_events(&EventsReply::from_reply(&answer).ok_or(answer)?, page.revision)?;
            page
        } else {
            Page::from_reply(&answer).ok_or(answer)?
        };
        // A page that was merged from several shards has no revision to continue from.
        if page.revision == 0 {
            return Err(SPREAD_DATABASE);
        }

        // Hold a later page back until all events up to its revision have been added.
        let end = EventId::end_of(page.revision);
        if self.list.after.is_some() && self.position < end {
            self.page = Some(page);
            return Ok(None);
        }
        self.add(page.items())?;
        self.position = end;
        let last = page.items().last().filter(|_| page.has_more);
        self.list.after = last.map(|item| Bytes::copy_from_slice(item.key));
        Ok(self.list.after.is_none().then(|| self.finish()))
    }

    /// Adds the events up to `revision` that affect keys which have already been listed.
    fn add_events(&mut self, polled: &EventsReply, revision: u64) -> Result<(), Reply> {
        let ListItems { db, prefix, after, .. } = self.list.clone();
        let events = polled.events().filter_map(|event| event.for_prefix(db, &prefix));
        self.position = polled.through;
        self.add(events.filter(|it| it.id.revision <= revision && Some(it.key) <= after.as_deref()))
    }

    fn add<'a>(&mut self, events: impl Iterator<Item = Event<'a>>) -> Result<(), Reply> {
        let mut out = BytesMut::new();
        for event in events {
            put_event(&event, &mut out)?;
            self.entries += 1;
        }
        self.bytes += out.len();
        self.parts.push(out.freeze());
        if self.bytes <= MAX_READ_REPLY_BYTES { Ok(()) } else { Err(TOO_MANY_ITEMS) }
    }

    fn finish(&mut self) -> Replies {
        let mut head = self.read.begin(1, 0);
        self.read.begin_stream(&self.read.streams[0], self.entries + 1, &mut head);
        let mut bookmark = BytesMut::new();
        put_bookmark(self.position, &self.list.prefix, &mut bookmark);
        let mut out = Replies::from(head);
        self.parts.drain(..).chain([bookmark.freeze()]).for_each(|part| out.append(part));
        out
    }
}

#[cfg(test)]
mod tests {
    use model::item::EventKind::{self, Delete, Set};
    use model::request::poll::{Poll, PollReply};
    use model::transaction::{Builder, ReplyEncoding, ReplyShape};

    use super::*;

    fn encoded(events: &[(u64, EventKind, &str)]) -> Bytes {
        let mut out = Vec::new();
        for &(revision, kind, key) in events {
            let id = EventId { revision, number: 0 };
            Event { id, ..Event::new(kind, 0, key.as_bytes()) }.encode(&mut out);
        }
        out.into()
    }

    #[test]
    fn listing_inserts_events_between_pages() {
        let mut builder = Builder::default();
        builder.then(&["xread", "count", "1", "streams", "changes:", "list"]);
        let asked =
            Transaction::new(builder.body(ReplyShape::Single, 0), ReplyEncoding::Resp2, 100)
                .unwrap();
        let mut listing = Xread::of(&asked).unwrap().unwrap().listing().unwrap();
        let page = |revision, key, has_more| {
            Page { encoded: encoded(&[(revision, Set, key)]), revision, has_more }.into_reply()
        };
        assert!(listing.handle(page(40, "b", true)).unwrap().is_none());
        let next = ListItems::from_transaction(&listing.request().unwrap()).unwrap().unwrap();
        assert_eq!(next.after.unwrap(), "b");
        let mut reply = listing.handle(page(45, "c", false)).unwrap();
        for (after, through, events) in [
            (40, 42, [(41, Delete, "b"), (42, Set, "c")]),
            (42, 46, [(45, Set, "a"), (46, Delete, "a")]),
        ] {
            assert!(reply.is_none());
            let Some(Ok(Poll::Events(poll))) = Poll::from_transaction(&listing.request().unwrap())
            else {
                panic!("a poll follows each page")
            };
            assert_eq!(poll.after, EventId::end_of(after));
            let through = EventId::end_of(through);
            let polled =
                EventsReply { encoded: encoded(&events), through, ..EventsReply::default() };
            reply = listing.handle(PollReply::Events(polled).into_reply()).unwrap();
        }
        let text = reply.unwrap().into_text();
        let words = str::from_utf8(&text).unwrap().split_whitespace();
        let is_told = |word: &&str| {
            !word.starts_with('$') && !["event", "key", "value", "*2", "*6"].contains(word)
        };
        assert_eq!(
            words.filter(is_told).collect::<Vec<_>>().join(" "),
            "*1 changes: *5 40-0 set b 41-0 delete b 45-0 set a 45-0 set c 45-4294967295 bookmark"
        );
    }
}
