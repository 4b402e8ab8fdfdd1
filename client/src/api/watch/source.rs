//! The two requests of a watch. Both are reads, so they have no ids, and any server may get them again.

use std::time::Duration;

use bytes::Bytes;
use model::limits::{LIST_DEADLINE, MAX_LONG_KEY_BYTES};
use model::operation::{DATABASES, EventFormat};
use model::request::poll::{EventsAnswer, EventsPoll};
use model::request::watch::{ListItems, Page};
use model::transaction::{Reply, Transaction};

use super::error::WatchError;
use super::event::{Event, EventId};
use crate::api::cluster::{Cluster, misfit};
use crate::connection::protocol::encode_transaction;
use crate::connection::{Answer, Expect};
use crate::routing::session::Call;

/// What is watched, and by which connections.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) cluster: Cluster,
    pub(super) db: u8,
    /// At least one. Only the first is listed.
    pub(super) prefixes: Vec<Bytes>,
}

impl Source {
    pub(super) fn new(cluster: Cluster, db: u8, prefix: &[u8]) -> Result<Self, WatchError> {
        let why = if db >= DATABASES {
            format!("there is no database {db}: they are 0 to {}", DATABASES - 1)
        } else if prefix.len() > MAX_LONG_KEY_BYTES {
            format!("the prefix is too long: a key has at most {MAX_LONG_KEY_BYTES} bytes")
        } else {
            return Ok(Source { cluster, db, prefixes: vec![Bytes::copy_from_slice(prefix)] });
        };
        Err(WatchError::Refused(why))
    }

    /// Asks for the newest revision and the id of the cluster.
    pub(super) async fn now(&self) -> Result<EventsAnswer, WatchError> {
        self.ask(EventsPoll::default().transaction(), Duration::ZERO, EventsAnswer::of).await
    }

    /// Asks for the events after a place; with a `count` of 0, for as many as an answer has.
    pub(super) async fn poll(
        &self,
        EventId(after): EventId,
        count: u32,
        wait: Duration,
    ) -> Result<EventsAnswer, WatchError> {
        let poll = EventsPoll {
            db: self.db,
            prefixes: self.prefixes.clone(),
            after,
            count,
            wait,
            format: EventFormat::V5,
        };
        let polled = self.ask(poll.transaction(), wait, EventsAnswer::of).await?;
        let mut ids = polled.events().map(|event| event.id);
        let last = ids.try_fold(after, |before, id| (id > before).then_some(id));
        match last.is_some_and(|last| last <= polled.through) {
            true => Ok(polled),
            false => Err(WatchError::misfit()),
        }
    }

    /// Asks for the items after a key.
    pub(super) async fn page(&self, after: Option<Bytes>) -> Result<Page, WatchError> {
        self.list(ListItems { after, ..ListItems::default() }).await
    }

    /// Asks for such a page of its own prefix.
    pub(super) async fn list(&self, like: ListItems) -> Result<Page, WatchError> {
        let list = ListItems { db: self.db, prefix: self.prefixes[0].clone(), ..like };
        let page = self.ask(list.transaction(), LIST_DEADLINE, Page::of).await?;
        let last = page.items().last().map(|item| item.key);
        match !page.has_more || last > list.after.as_deref() {
            true => Ok(page),
            false => Err(WatchError::misfit()),
        }
    }

    /// The events of an answer, as a watcher of these prefixes sees them.
    pub(super) fn events<'a>(&'a self, polled: &'a EventsAnswer) -> impl Iterator<Item = Event> {
        polled.events().filter_map(|event| {
            self.prefixes.iter().find_map(|prefix| event.for_prefix(self.db, prefix)).map(Event::of)
        })
    }

    /// Sends a request whose answer may take `wait` longer than others.
    async fn ask<T>(
        &self,
        transaction: Result<Transaction, Reply>,
        wait: Duration,
        read: fn(&Reply) -> Option<T>,
    ) -> Result<T, WatchError> {
        let transaction = transaction.map_err(|reply| WatchError::of_reply(&reply))?;
        let call = Call::read(encode_transaction(transaction.body()), Expect::Transaction);
        match self.cluster.run(call.waiting(wait)).await.map_err(WatchError::of_request)? {
            Answer::Transaction(reply) => read(&reply).ok_or_else(|| WatchError::of_reply(&reply)),
            other => Err(misfit(&other).into()),
        }
    }
}
