//! `XREAD` with the id `list`: one reply from any number of pages.
//!
//! The pages are of different revisions. So before each page, the reply has the events that have
//! changed the keys of the earlier ones:
//!
//! ```text
//! page at 40     events after 40, up to 45     page at 45     the end
//! set a, set b   delete a                      set c, set d   bookmark 45
//! ```
//!
//! **Invariant.** Applied in order, the entries up to a page give the items up to its last key, as of
//! its revision.

use bytes::{Bytes, BytesMut};
use model::limits::MAX_READ_REPLY_BYTES;
use model::operation::{Event, EventId};
use model::request::poll::{EventsAnswer, EventsPoll};
use model::request::watch::{ListItems, Page};
use model::transaction::{Reply, Transaction};

use super::{Xread, put_bookmark, put_event};
use crate::Replies;

const TOO_MANY_ITEMS: Reply = Reply::fixed_error(
    "STORELIMIT the items of this prefix are too large for one reply: list a longer prefix, or use `client \
     watch --list`",
);

/// See the top of this file.
#[derive(Debug)]
pub struct Listing {
    read: Xread,
    /// The request for the page after the entries so far.
    list: ListItems,
    /// The entries so far are current as of this place.
    place: EventId,
    /// A page that waits for the events before it.
    page: Option<Page>,
    parts: Vec<Bytes>,
    entries: usize,
    bytes: usize,
}

impl Listing {
    pub(super) fn new(read: Xread, list: ListItems) -> Self {
        let place = EventId::default();
        Listing { read, list, place, page: None, parts: Vec::new(), entries: 0, bytes: 0 }
    }

    /// The next request.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn request(&self) -> Result<Transaction, Reply> {
        match self.page {
            None => self.list.transaction(),
            Some(_) => EventsPoll { after: self.place, count: 0, ..self.read.poll() }.transaction(),
        }
    }

    /// Takes the answer to that request. Returns the reply for the client once it is complete.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn handle(&mut self, answer: Reply) -> Result<Option<Replies>, Reply> {
        let page = if let Some(page) = self.page.take() {
            self.add_events(&EventsAnswer::of(&answer).ok_or(answer)?, page.revision)?;
            page
        } else {
            Page::of(&answer).ok_or(answer)?
        };
        let end = EventId::end_of(page.revision);
        if self.list.after.is_some() && self.place < end {
            self.page = Some(page);
            return Ok(None);
        }
        self.add(page.items())?;
        self.place = end;
        let last = page.items().last().filter(|_| page.has_more);
        self.list.after = last.map(|item| Bytes::copy_from_slice(item.key));
        Ok(self.list.after.is_none().then(|| self.finish()))
    }

    /// Adds the events up to a revision that concern the keys so far.
    fn add_events(&mut self, polled: &EventsAnswer, revision: u64) -> Result<(), Reply> {
        let ListItems { db, prefix, after, .. } = self.list.clone();
        let events = polled.events().filter_map(|event| event.for_prefix(db, &prefix));
        self.place = polled.through;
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
        put_bookmark(self.place, &self.list.prefix, &mut bookmark);
        let mut out = Replies::from(head);
        self.parts.drain(..).chain([bookmark.freeze()]).for_each(|part| out.append(part));
        out
    }
}

#[cfg(test)]
mod tests {
    use model::operation::EventKind::{self, Delete, Set};
    use model::request::poll::{Answer, Poll};
    use model::transaction::{Builder, ReplyForm, Shape};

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
    fn the_pages_are_joined_by_the_events_between_them() {
        let mut builder = Builder::default();
        builder.then(&["xread", "count", "1", "streams", "changes:", "list"]);
        let asked =
            Transaction::new(builder.body(Shape::Single, 0), ReplyForm::Resp2, 100).unwrap();
        let mut listing = Xread::of(&asked).unwrap().unwrap().listing().unwrap();
        let page = |revision, key, has_more| {
            Page { encoded: encoded(&[(revision, Set, key)]), revision, has_more }.into_reply()
        };
        assert!(listing.handle(page(40, "b", true)).unwrap().is_none());
        let next = ListItems::of(&listing.request().unwrap()).unwrap().unwrap();
        assert_eq!(next.after.unwrap(), "b");
        let mut reply = listing.handle(page(45, "c", false)).unwrap();
        for (after, through, events) in [
            (40, 42, [(41, Delete, "b"), (42, Set, "c")]),
            (42, 46, [(45, Set, "a"), (46, Delete, "a")]),
        ] {
            assert!(reply.is_none());
            let Some(Ok(Poll::Events(poll))) = Poll::of(&listing.request().unwrap()) else {
                panic!("a poll follows each page")
            };
            assert_eq!(poll.after, EventId::end_of(after));
            let through = EventId::end_of(through);
            let polled =
                EventsAnswer { encoded: encoded(&events), through, ..EventsAnswer::default() };
            reply = listing.handle(Answer::Events(polled).into_reply()).unwrap();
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
