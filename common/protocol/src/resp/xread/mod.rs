//! `XREAD` of changes: its words become the polls of a watch, and their events become the entries
//! of streams. An `XREAD` of stored streams is an ordinary command, and does not come here.
//!
//! ```text
//! XREAD [COUNT n] [BLOCK ms] STREAMS changes:PREFIX... ID...
//! ```
//!
//! An id is `REVISION-NUMBER`, `REVISION`, `$` for now, or `list` for the items as they are.

mod listing;

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use model::commands::{NOT_AN_INTEGER, SYNTAX_ERROR, entry_fields, integer, stream_prefix};
use model::limits::{MAX_REPLY_BYTES, MAX_WATCHED_PREFIXES};
use model::operation::{Event, EventFormat, EventId, Events};
use model::request::poll::{EventsAnswer, EventsPoll};
use model::request::watch::{ListItems, narrow};
use model::transaction::{REPLY_TOO_LARGE, Reply, ReplyForm, Transaction};

use super::encode::put_number;
use listing::Listing;

/// A quiet stream gets a bookmark once it is so many revisions behind the events of another.
const MOST_BEHIND: u64 = 16;

const UNBALANCED: Reply = Reply::fixed_error(
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
);

const INVALID_ID: Reply =
    Reply::fixed_error("ERR Invalid stream ID specified as stream command argument");

/// An `XREAD` of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Xread {
    db: u8,
    streams: Vec<Stream>,
    count: u32,
    /// How long it waits for an event.
    pub block: Duration,
    form: ReplyForm,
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
    /// The `XREAD` that a transaction is, within its scope. `None` if it is none.
    pub fn of(transaction: &Transaction) -> Option<Result<Xread, Reply>> {
        let words: Vec<_> = transaction.standalone("xread")?.skip(1).collect();
        Some(Xread::parse(transaction, &words))
    }

    fn parse(transaction: &Transaction, mut words: &[&[u8]]) -> Result<Xread, Reply> {
        let (db, form) = (transaction.parts().db, transaction.form);
        let mut read = Xread { db, streams: Vec::new(), count: 0, block: Duration::ZERO, form };
        let (names, ids) = loop {
            let [option, value, rest @ ..] = words else { return Err(SYNTAX_ERROR) };
            match &option.to_ascii_lowercase()[..] {
                b"streams" if rest.len() % 2 == 0 => return Err(UNBALANCED),
                b"streams" => break words[1..].split_at(words.len() / 2),
                b"block" => read.block = block(value)?,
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
            let prefix = narrow(stream_prefix(name)?, &transaction.scope)?;
            let start = match *id {
                b"$" => Start::Now,
                id if !id.eq_ignore_ascii_case(b"list") => {
                    Start::After(EventId::parse(id).ok_or(INVALID_ID)?)
                }
                _ if names.len() == 1 => Start::List,
                _ => {
                    return Err(Reply::fixed_error(
                        "ERR the id 'list' is for one stream at a time",
                    ));
                }
            };
            read.streams.push(Stream { name: Bytes::copy_from_slice(name), prefix, start });
        }
        Ok(read)
    }

    /// The steps of its listing, if that is what it does.
    pub fn listing(&self) -> Option<Listing> {
        let stream = self.streams.first().filter(|stream| stream.start == Start::List)?;
        let list = ListItems {
            db: self.db,
            prefix: stream.prefix.clone(),
            after: None,
            ..ListItems::default()
        };
        Some(Listing::new(self.clone(), list))
    }

    /// Whether it has the id `$`.
    pub fn needs_now(&self) -> bool {
        self.streams.iter().any(|stream| stream.start == Start::Now)
    }

    /// Lets `$` stand for this place.
    pub fn set_now(&mut self, now: EventId) {
        let streams = self.streams.iter_mut().filter(|stream| stream.start == Start::Now);
        streams.for_each(|stream| stream.start = Start::After(now));
    }

    /// Whether both ask for the same events.
    pub fn repeats(&self, other: &Xread) -> bool {
        self.db == other.db && self.streams == other.streams
    }

    /// Its first poll, which does not wait.
    pub fn poll(&self) -> EventsPoll {
        EventsPoll {
            format: EventFormat::V5,
            db: self.db,
            prefixes: self.streams.iter().map(|stream| stream.prefix.clone()).collect(),
            after: self.streams.iter().map(Stream::after).min().unwrap_or_default(),
            count: self.count,
            wait: Duration::ZERO,
        }
    }

    /// The reply after a poll. `None` if there is nothing to tell.
    ///
    /// A stream without events gets a bookmark before the client's id is too old. So a client that
    /// always asks with the last id that it got can watch a quiet prefix for ever. Beside a stream
    /// with events, it gets one sooner: the next poll begins at the oldest id.
    ///
    /// # Errors
    /// The reply would be too large.
    pub fn encode_events(&self, polled: &EventsAnswer) -> Result<Option<BytesMut>, Reply> {
        let events = |stream| self.events_of(stream, polled.events());
        let mut news: Vec<_> = self.streams.iter().map(|it| (it, events(it).count())).collect();
        let has_events = news.iter().any(|(_, count)| *count > 0);
        news.retain(|(stream, count)| {
            let is_at_risk = polled.is_current && stream.after() < polled.at_risk_before;
            let behind = polled.through.revision.saturating_sub(stream.after().revision);
            *count > 0 || is_at_risk || (has_events && behind > MOST_BEHIND)
        });
        if news.is_empty() {
            return Ok(None);
        }
        let mut out = self.begin(news.len(), 2 * polled.encoded.len());
        for (stream, count) in news {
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
        let (db, after) = (self.db, stream.after());
        let later = events.filter(move |event| event.id > after);
        later.filter_map(move |event| event.for_prefix(db, &stream.prefix))
    }

    fn begin(&self, streams: usize, bytes: usize) -> BytesMut {
        let mut out = BytesMut::with_capacity(256 + bytes);
        put_number(if self.form == ReplyForm::Resp3 { b'%' } else { b'*' }, streams, &mut out);
        out
    }

    fn begin_stream(&self, stream: &Stream, entries: usize, out: &mut BytesMut) {
        if self.form != ReplyForm::Resp3 {
            out.put_slice(b"*2\r\n");
        }
        put_bulk(&[&stream.name], out);
        put_number(b'*', entries, out);
    }
}

/// `BLOCK 0` waits for ever.
fn block(word: &[u8]) -> Result<Duration, Reply> {
    match integer(word) {
        None => Err(Reply::fixed_error("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Reply::fixed_error("ERR timeout is negative")),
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
    let (mut revision, mut number) = (itoa::Buffer::new(), itoa::Buffer::new());
    out.put_slice(b"*2\r\n");
    let (revision, number) = (revision.format(id.revision), number.format(id.number));
    put_bulk(&[revision.as_bytes(), b"-", number.as_bytes()], out);
    put_number(b'*', 2 * fields, out);
}

/// One bulk string of these parts.
#[inline]
fn put_bulk(parts: &[&[u8]], out: &mut BytesMut) {
    put_number(b'$', parts.iter().map(|part| part.len()).sum::<usize>(), out);
    parts.iter().filter(|part| !part.is_empty()).for_each(|part| out.extend_from_slice(part));
    out.extend_from_slice(b"\r\n");
}
