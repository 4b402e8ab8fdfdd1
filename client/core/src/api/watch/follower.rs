//! The state machine behind a watch. Each step sends requests and turns the replies into updates.
//! `stream.rs` runs the steps. Despite its name, [`Follower`] has nothing to do with Raft.
//!
//! Events are ordered by revision, and all events of a transaction share one revision.
//!
//! **A failed step always leaves a state from which the next step can continue**, so an outage
//! neither skips nor repeats events.
//!
//! The pages of an initial listing are read at different revisions. After each page, the events up
//! to that page's revision are applied to all items listed so far. After the last page, all items
//! therefore reflect a single revision.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::limits::{LIST_DEADLINE, MAX_PREFIX_BYTES};
use model::request::poll::{EventsPoll, EventsReply};
use model::request::watch::{ListItems, Page};
use model::transaction::{Reply, Transaction};
use tokio::time::Instant;

use super::error::WatchError;
use super::event::{Event, EventId};
use super::options::Start;
use super::snapshot::{Items, Snapshot, apply};
use super::update::{Bookmark, Update};
use crate::api::cluster::{Cluster, unexpected_reply};
use crate::connection::protocol::encode_transaction;
use crate::connection::{Answer, Expect};
use crate::routing::session::Call;

/// Tracks a watch's position and fetches its next updates.
#[derive(Debug)]
pub(super) struct Follower {
    source: Source,
    /// The maximum time for which a server may wait for new events before it replies to a poll.
    wait: Duration,
    cluster_id: Bytes,
    /// The position after which the next poll asks for events.
    position: EventId,
    /// Whether the last poll reached the end of the history. Only then does the next poll wait for
    /// new events.
    is_current: bool,
    /// The buffered events of a revision that has not yet been received completely.
    partial_revision: Vec<Event>,
    /// The initial listing, present until its items have been delivered.
    listing: Option<Listing>,
}

#[derive(Default, Debug)]
struct Listing {
    items: Items,
    /// The last key listed so far, if another page follows.
    after: Option<Bytes>,
    /// The end of the latest page's revision, and the time at which that page was requested.
    newest: Option<(EventId, Instant)>,
}

impl Follower {
    /// Starts following `source`. Also returns a bookmark for the cluster's current position.
    pub(super) async fn begin(
        source: Source,
        start: Start,
        wait: Duration,
    ) -> Result<(Self, Bookmark), WatchError> {
        let asked = Instant::now();
        let now = source.fetch_latest().await?;
        let present = bookmark(&now, asked);
        let follower = Follower {
            source,
            wait,
            cluster_id: now.cluster,
            position: if let Start::After(id) = start { id } else { present.id },
            is_current: start == Start::Now,
            partial_revision: Vec::new(),
            listing: (start == Start::List).then(Listing::default),
        };
        Ok((follower, present))
    }

    pub(super) fn cluster_id(&self) -> String {
        String::from_utf8_lossy(&self.cluster_id).into_owned()
    }

    /// Fetches the next updates. The result may be empty.
    pub(super) async fn step(&mut self) -> Result<Vec<Update>, WatchError> {
        let Some(mut listing) = self.listing.take() else { return self.poll_updates().await };
        match self.list(&mut listing).await {
            Ok(current_at) => {
                let items = Arc::new(listing.items);
                let revision = self.position.revision();
                Ok(vec![Update::Items(Snapshot { items, revision, current_at })])
            }
            Err(error) => {
                self.listing = Some(listing);
                Err(error)
            }
        }
    }

    /// Polls once and groups the events by revision. The events of an incomplete revision are held
    /// back until a later poll completes it.
    async fn poll_updates(&mut self) -> Result<Vec<Update>, WatchError> {
        let (polled, bookmark) = self.poll().await?;
        let mut updates = Vec::new();
        for event in self.source.events(&polled) {
            if self
                .partial_revision
                .last()
                .is_some_and(|last| last.id.revision() != event.id.revision())
            {
                updates.push(Update::Events(std::mem::take(&mut self.partial_revision)));
            }
            self.partial_revision.push(event);
        }

        // The last revision is complete only if the poll has reached its end.
        if let Some(last) = self.partial_revision.last() {
            if self.position < EventId::end_of(last.id.revision()) {
                return Ok(updates);
            }
            updates.push(Update::Events(std::mem::take(&mut self.partial_revision)));
        }
        updates.push(Update::Bookmark(bookmark));
        Ok(updates)
    }

    /// Continues the listing until the items are complete as of `self.place`. Returns the time at
    /// which they were known to be current.
    async fn list(&mut self, listing: &mut Listing) -> Result<Instant, WatchError> {
        loop {
            match listing.newest {
                // Catch up to the latest page's revision, and never stop in the middle of a
                // revision. These polls must not wait for new events.
                Some((end, _)) if self.position < end || !self.position.is_end() => {
                    self.is_current = false;
                    let (polled, _) = self.poll().await?;
                    self.source.events(&polled).for_each(|event| apply(event, &mut listing.items));
                }

                // The items have caught up, and no page is left.
                Some((_, asked)) if listing.after.is_none() => return Ok(asked),
                _ => self.add_page(listing).await?,
            }
        }
    }

    /// Fetches the next page and adds its items to `listing`.
    async fn add_page(&mut self, listing: &mut Listing) -> Result<(), WatchError> {
        let asked = Instant::now();
        let page = self.source.page(listing.after.clone()).await?;
        let end = EventId::end_of(page.revision);

        // Events must be replayed from the oldest revision that any listed item reflects.
        self.position = if listing.newest.is_none() { end } else { self.position.min(end) };
        listing.newest = Some((end, asked));
        let last = page.items().last().filter(|_| page.has_more);
        listing.after = last.map(|item| Bytes::copy_from_slice(item.key));
        page.items().for_each(|item| apply(Event::from_raw(item), &mut listing.items));
        Ok(())
    }

    /// Fetches the next events and advances the position past them.
    async fn poll(&mut self) -> Result<(EventsReply, Bookmark), WatchError> {
        let wait = if std::mem::take(&mut self.is_current) { self.wait } else { Duration::ZERO };
        let mut asked = Instant::now();
        let mut answer = self.source.poll(self.position, 0, wait).await;
        // The long poll has used up the request's deadline, which left no time to try other
        // servers. Poll once more, this time without waiting for events.
        if !wait.is_zero() && answer.as_ref().is_err_and(|error| error.as_outage().is_some()) {
            asked = Instant::now();
            answer = self.source.poll(self.position, 0, Duration::ZERO).await;
        }
        if let Err(WatchError::TooOld { .. }) = answer {
            // A different cluster, such as a restored one, may also report that the position is too
            // old. Check for that first, because the oldest position in its error would be
            // misleading.
            self.check_cluster(&self.source.fetch_latest().await?)?;
        }
        let polled = answer?;
        self.check_cluster(&polled)?;
        let bookmark = bookmark(&polled, asked);
        (self.position, self.is_current) = (bookmark.id, polled.is_current);
        Ok((polled, bookmark))
    }

    fn check_cluster(&self, polled: &EventsReply) -> Result<(), WatchError> {
        match polled.cluster == self.cluster_id {
            true => Ok(()),
            // The database has moved to another shard.
            false if polled.is_shard => Err(WatchError::TooOld { oldest: EventId(polled.through) }),
            false => Err(WatchError::OtherCluster),
        }
    }
}

/// Builds the bookmark for the reply to a poll that was sent at `requested_at`.
fn bookmark(polled: &EventsReply, requested_at: Instant) -> Bookmark {
    Bookmark {
        id: EventId(polled.through),
        current_at: polled.is_current.then_some(requested_at),
        at_risk_before: EventId(polled.at_risk_before),
    }
}

/// The keys being watched and the client used to reach them.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) cluster: Cluster,
    pub(super) db: u8,
    /// The watched prefixes, of which there is at least one. Listings use only the first.
    pub(super) prefixes: Vec<Bytes>,
}

impl Source {
    pub(super) fn new(cluster: Cluster, db: u8, prefix: &[u8]) -> Result<Self, WatchError> {
        if prefix.len() > MAX_PREFIX_BYTES {
            let why = format!("the prefix is too long: it may have {MAX_PREFIX_BYTES} bytes");
            return Err(WatchError::Refused(why));
        }
        Ok(Source { cluster, db, prefixes: vec![Bytes::copy_from_slice(prefix)] })
    }

    /// Fetches the latest revision and the id of the cluster that has the database.
    pub(super) async fn fetch_latest(&self) -> Result<EventsReply, WatchError> {
        let poll = EventsPoll { db: self.db, ..EventsPoll::default() };
        self.request(poll.transaction(), Duration::ZERO, EventsReply::from_reply).await
    }

    /// Fetches up to `count` events after a position. A `count` of 0 requests as many as fit in a
    /// reply.
    pub(super) async fn poll(
        &self,
        EventId(after): EventId,
        count: u32,
        wait: Duration,
    ) -> Result<EventsReply, WatchError> {
        let poll = EventsPoll { db: self.db, prefixes: self.prefixes.clone(), after, count, wait };
        let polled = self.request(poll.transaction(), wait, EventsReply::from_reply).await?;

        // Reject a reply unless its event ids increase strictly from `after` and do not pass the
        // position that the reply claims to have reached.
        let mut ids = polled.events().map(|event| event.id);
        let last = ids.try_fold(after, |before, id| (id > before).then_some(id));
        match last.is_some_and(|last| last <= polled.through) {
            true => Ok(polled),
            false => Err(WatchError::unexpected_reply()),
        }
    }

    /// Fetches the page of items that follows the key `after`.
    pub(super) async fn page(&self, after: Option<Bytes>) -> Result<Page, WatchError> {
        self.list(ListItems { after, ..ListItems::default() }).await
    }

    /// Fetches a page of this source's first prefix, taking the other options from `template`.
    pub(super) async fn list(&self, template: ListItems) -> Result<Page, WatchError> {
        let list = ListItems { db: self.db, prefix: self.prefixes[0].clone(), ..template };
        let page = self.request(list.transaction(), LIST_DEADLINE, Page::from_reply).await?;

        // Reject a page that announces more items without advancing, as the listing would never
        // end.
        let last = page.items().last().map(|item| item.key);
        match !page.has_more || last > list.after.as_deref() {
            true => Ok(page),
            false => Err(WatchError::unexpected_reply()),
        }
    }

    /// Returns the events in a reply as they apply to the watched prefixes.
    pub(super) fn events<'a>(&'a self, polled: &'a EventsReply) -> impl Iterator<Item = Event> {
        polled.events().filter_map(|event| {
            self.prefixes
                .iter()
                .find_map(|prefix| event.for_prefix(self.db, prefix))
                .map(Event::from_raw)
        })
    }

    /// Sends a request whose reply may take `wait` longer than usual, and decodes the reply with
    /// `read`.
    async fn request<T>(
        &self,
        transaction: Result<Transaction, Reply>,
        wait: Duration,
        read: fn(&Reply) -> Option<T>,
    ) -> Result<T, WatchError> {
        let transaction = transaction.map_err(|reply| WatchError::from_reply(&reply))?;
        let call = Call::read(encode_transaction(transaction.body()), Expect::Transaction);
        let answer = self.cluster.run(call.with_extra_wait(wait)).await;
        match answer.map_err(WatchError::from_request_error)? {
            Answer::Transaction(reply) => {
                read(&reply).ok_or_else(|| WatchError::from_reply(&reply))
            }
            other => Err(unexpected_reply(&other).into()),
        }
    }
}
