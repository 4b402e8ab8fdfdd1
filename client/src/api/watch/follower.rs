//! The progress of a watch. Each step sends requests, and turns their answers into updates.
//!
//! **A step that fails changes nothing that the next one cannot go on from.** So an outage causes
//! neither a gap nor a repeat.
//!
//! The pages of a listing are of different revisions. After each page, the events up to its revision
//! are applied to all items so far. So after the last one, all items are of one revision.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::request::poll::EventsAnswer;
use tokio::time::Instant;

use super::error::WatchError;
use super::event::{Event, EventId};
use super::options::Start;
use super::snapshot::{Items, Snapshot, apply};
use super::source::Source;
use super::update::{Bookmark, Update};

/// See the top of this file.
#[derive(Debug)]
pub(super) struct Follower {
    source: Source,
    /// How long a server may keep a poll.
    wait: Duration,
    cluster_id: Bytes,
    /// The next poll asks for the events after this place.
    place: EventId,
    /// Whether the last poll has reached the end of the history. Only then does the next one wait.
    is_current: bool,
    /// The first events of a revision whose end has not come yet.
    begun: Vec<Event>,
    /// Until the items are delivered.
    listing: Option<Listing>,
}

#[derive(Default, Debug)]
struct Listing {
    items: Items,
    /// The last key so far, if another page follows.
    after: Option<Bytes>,
    /// The end of the newest page's revision, and when that page was asked for.
    newest: Option<(EventId, Instant)>,
}

impl Follower {
    /// Also returns the bookmark of the present.
    pub(super) async fn begin(
        source: Source,
        start: Start,
        wait: Duration,
    ) -> Result<(Self, Bookmark), WatchError> {
        let asked = Instant::now();
        let now = source.now().await?;
        let present = bookmark(&now, asked);
        let follower = Follower {
            source,
            wait,
            cluster_id: now.cluster,
            place: if let Start::After(id) = start { id } else { present.id },
            is_current: start == Start::Now,
            begun: Vec::new(),
            listing: (start == Start::List).then(Listing::default),
        };
        Ok((follower, present))
    }

    pub(super) fn cluster_id(&self) -> String {
        String::from_utf8_lossy(&self.cluster_id).into_owned()
    }

    /// The next updates, of which there may be none.
    pub(super) async fn step(&mut self) -> Result<Vec<Update>, WatchError> {
        let Some(mut listing) = self.listing.take() else { return self.follow().await };
        match self.list(&mut listing).await {
            Ok(current_at) => {
                let (items, revision) = (Arc::new(listing.items), self.place.revision());
                Ok(vec![Update::Items(Snapshot { items, revision, current_at })])
            }
            Err(error) => {
                self.listing = Some(listing);
                Err(error)
            }
        }
    }

    async fn follow(&mut self) -> Result<Vec<Update>, WatchError> {
        let (polled, bookmark) = self.poll().await?;
        let mut updates = Vec::new();
        for event in self.source.events(&polled) {
            if self.begun.last().is_some_and(|last| last.id.revision() != event.id.revision()) {
                updates.push(Update::Events(std::mem::take(&mut self.begun)));
            }
            self.begun.push(event);
        }
        if let Some(last) = self.begun.last() {
            if self.place < EventId::end_of(last.id.revision()) {
                return Ok(updates);
            }
            updates.push(Update::Events(std::mem::take(&mut self.begun)));
        }
        updates.push(Update::Bookmark(bookmark));
        Ok(updates)
    }

    /// Goes on until the items are complete as of `self.place`. Returns when they were current.
    async fn list(&mut self, listing: &mut Listing) -> Result<Instant, WatchError> {
        loop {
            match listing.newest {
                Some((end, _)) if self.place < end || !self.place.is_end() => {
                    self.is_current = false;
                    let (polled, _) = self.poll().await?;
                    self.source.events(&polled).for_each(|event| apply(event, &mut listing.items));
                }
                Some((_, asked)) if listing.after.is_none() => return Ok(asked),
                _ => self.add_page(listing).await?,
            }
        }
    }

    async fn add_page(&mut self, listing: &mut Listing) -> Result<(), WatchError> {
        let asked = Instant::now();
        let page = self.source.page(listing.after.clone()).await?;
        let end = EventId::end_of(page.revision);
        self.place = if listing.newest.is_none() { end } else { self.place.min(end) };
        listing.newest = Some((end, asked));
        let last = page.items().last().filter(|_| page.has_more);
        listing.after = last.map(|item| Bytes::copy_from_slice(item.key));
        page.items().for_each(|item| apply(Event::of(item), &mut listing.items));
        Ok(())
    }

    /// Asks for the next events, and moves on behind them.
    async fn poll(&mut self) -> Result<(EventsAnswer, Bookmark), WatchError> {
        let wait = if std::mem::take(&mut self.is_current) { self.wait } else { Duration::ZERO };
        let mut asked = Instant::now();
        let mut answer = self.source.poll(self.place, 0, wait).await;
        // The wait has used up the time for other servers.
        if !wait.is_zero() && answer.as_ref().is_err_and(|error| error.as_outage().is_some()) {
            asked = Instant::now();
            answer = self.source.poll(self.place, 0, Duration::ZERO).await;
        }
        if let Err(WatchError::TooOld { .. }) = answer {
            // The oldest place of another cluster would mislead.
            self.check_cluster(&self.source.now().await?)?;
        }
        let polled = answer?;
        self.check_cluster(&polled)?;
        let bookmark = bookmark(&polled, asked);
        (self.place, self.is_current) = (bookmark.id, polled.is_current);
        Ok((polled, bookmark))
    }

    fn check_cluster(&self, polled: &EventsAnswer) -> Result<(), WatchError> {
        if polled.cluster == self.cluster_id { Ok(()) } else { Err(WatchError::OtherCluster) }
    }
}

fn bookmark(polled: &EventsAnswer, asked: Instant) -> Bookmark {
    Bookmark {
        id: EventId(polled.through),
        current_at: polled.is_current.then_some(asked),
        at_risk_before: EventId(polled.at_risk_before),
    }
}
