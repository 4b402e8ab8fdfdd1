//! Listings that clients wait for: one at a time, a piece in each turn, so that they hold up nobody.
//!
//! A listing also makes the keystore build an index of its keys, which serves the next pages. Until
//! that is complete, a page that may end early waits for it, and any other page scans all items. The
//! index is freed when nobody lists any more.

use common::port::Batch;
use model::refusal::Refusal;
use model::request::watch::ListItems;
use model::request::{List, Request};
use model::response::Response;
use model::transaction::commands::glob;
use model::transaction::{Reply, Transaction};
use raft::Time;
use state::keystore::{ItemListing, Keystore, Listing, Matching, Page, common_prefix};

use crate::requests::Now;
use crate::requests::job::{Job, Jobs};

/// What is done at a time, for a page and for the index: a fraction of a millisecond of work.
const SLOTS: usize = 4 * 1024;

/// Comparing so many pairs of bytes of a pattern and a key takes about as long as one of these.
const STEPS_PER_SLOT: usize = 256;

/// From one piece to the next one, in microseconds.
const INTERVAL_US: Time = 1000;

/// Those who wait for the index get an empty page after this time, at the latest. It tells them that
/// this server is alive, however long the index takes.
const EMPTY_PAGE_AFTER_US: Time = 500_000;

/// The index is freed unless the listings in such a period have needed all of it.
const PERIOD_US: Time = 30_000_000;

/// Batches that ask for a listing and nothing else.
#[derive(Default)]
pub(crate) struct Lists {
    waiting: Jobs,
    under_way: Option<(Box<Job>, Way)>,
    went_on_at: Time,
    /// Whether the index is being built or freed.
    is_indexing: bool,
    /// When those who wait for the index get an empty page.
    empty_page_at: Option<Time>,
    /// The end of the current period, while there is an index.
    period_ends_at: Option<Time>,
    /// The common prefix of the listings in this period.
    needed: Option<Vec<u8>>,
}

/// The progress of a listing, of a `KEYS`, or of the items for a watch.
enum Way {
    Page(Box<Listing>),
    Keys(Box<Matching>),
    Items(Result<Box<ItemListing>, Reply>),
}

impl Way {
    fn new(job: &Job, keystore: &Keystore) -> Option<Self> {
        if let Some(items) = items_of(job) {
            return Some(Way::Items(items.map(|it| Box::new(ItemListing::new(keystore, it)))));
        }
        match keys_of(job) {
            Some(keys) => Some(Way::Keys(Box::new(Matching::new(keystore, keys.parts().db)))),
            None => Some(Way::Page(Box::new(Listing::new(keystore, list_of(job)?.clone())))),
        }
    }

    /// Does a piece. Returns whether the batch is answered.
    fn go_on(&mut self, job: &mut Job, keystore: &mut Keystore) -> bool {
        let reply = match self {
            Way::Page(listing) => {
                return listing.go_on(keystore, SLOTS, &mut PageOf(&mut job.batch));
            }
            Way::Keys(matching) => keys_of(job).and_then(|keys| {
                let pattern = keys.single("keys")?.last()?;
                matching.go_on(SLOTS, |key| {
                    let is_match =
                        key.starts_with(&keys.scope.prefix) && glob::matches(pattern, key);
                    (is_match, pattern.len() * key.len() / STEPS_PER_SLOT)
                })
            }),
            Way::Items(Ok(listing)) => listing.go_on(SLOTS).map(|page| page.into_reply()),
            Way::Items(Err(error)) => Some(error.clone()),
        };
        reply.map(|reply| job.batch.responder(0).send(Response::Replied(&reply))).is_some()
    }
}

/// The transaction of a batch that asks for `KEYS` and nothing else.
fn keys_of(job: &Job) -> Option<&Transaction> {
    let [Request::Transaction(transaction)] = &job.batch.requests[..] else { return None };
    transaction.lists_keys().then_some(transaction)
}

#[inline]
fn items_of(job: &Job) -> Option<Result<ListItems, Reply>> {
    let [Request::Transaction(transaction)] = &job.batch.requests[..] else { return None };
    ListItems::of(transaction)
}

fn list_of(job: &Job) -> Option<&List> {
    let [Request::List(list)] = &job.batch.requests[..] else { return None };
    Some(list)
}

/// The answer to a batch that asks for a listing and nothing else.
struct PageOf<'a>(&'a mut Batch);

impl Page for PageOf<'_> {
    fn bytes_for(&self, key: &[u8]) -> usize {
        let [Request::List(list)] = &self.0.requests[..] else { return 0 };
        self.0.protocol.listed_bytes(list, key)
    }

    fn send(&mut self, response: Response<'_>) {
        self.0.responder(0).send(response);
    }

    fn clear(&mut self) {
        self.0.out.clear();
    }
}

fn waits_for_index(job: &Job, keystore: &Keystore) -> bool {
    list_of(job).is_some_and(|list| list.may_end_early && !keystore.is_indexed(&list.prefix))
}

impl Lists {
    /// Takes a batch whose turn it is, if it asks for a listing, or for the `KEYS` of a large
    /// keystore.
    pub(crate) fn take(&mut self, job: Box<Job>, keystore: &Keystore) -> Option<Box<Job>> {
        let is_large = || keystore.len().saturating_add(keystore.dead()) > SLOTS as u64;
        if list_of(&job).is_none()
            && items_of(&job).is_none()
            && !(keys_of(&job).is_some() && is_large())
        {
            return Some(job);
        }
        self.waiting.push_back(job);
        None
    }

    /// Takes out all batches. What is listed so far is dropped.
    pub(crate) fn take_all(&mut self) -> Jobs {
        let mut jobs = std::mem::take(&mut self.waiting);
        if let Some((mut job, _)) = self.under_way.take() {
            job.batch.out.clear();
            jobs.push_front(job);
        }
        jobs
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.under_way.is_none() && self.waiting.is_empty()
    }

    /// When the next piece is to be done, if there is anything to do.
    pub(crate) fn next(&self) -> Option<Time> {
        match self.is_idle() && !self.is_indexing {
            true => self.period_ends_at,
            false => Some(self.went_on_at + INTERVAL_US),
        }
    }

    /// Does a piece if it is time, and answers whose listing is done.
    pub(crate) fn tick(&mut self, now: Now, keystore: &mut Keystore) {
        if self.next().is_none_or(|at| at > now.mono_us) {
            return;
        }
        self.went_on_at = now.mono_us;
        // Whoever has passed these on no longer waits.
        self.waiting.retain(|job| job.forwarded.is_none() || now.mono() < job.deadline);
        // A watcher asks again after its deadline, so late listings would only pile up.
        let is_late = |job: &Job| job.deadline <= now.mono() && items_of(job).is_some();
        while let Some(at) = self.waiting.iter().position(|job| is_late(job)) {
            self.waiting.remove(at).into_iter().for_each(|job| job.give_up(Refusal::Busy));
        }
        if self.under_way.is_none() {
            self.choose_index(now, keystore);
        }
        self.is_indexing = keystore.work_on_index(SLOTS);
        self.send_empty_pages(now, keystore);
        if self.under_way.is_none()
            && let Some(at) = self.waiting.iter().position(|job| !waits_for_index(job, keystore))
            && let Some(job) = self.waiting.remove(at)
            && let Some(way) = Way::new(&job, keystore)
        {
            self.under_way = Some((job, way));
        }
        if let Some((job, way)) = &mut self.under_way
            && way.go_on(job, keystore)
            && let Some((job, _)) = self.under_way.take()
        {
            job.batch.finish();
        }
    }

    /// Asks for the index that the waiting listings need, and gives up one that is not needed.
    fn choose_index(&mut self, now: Now, keystore: &mut Keystore) {
        for list in self.waiting.iter().filter_map(|job| list_of(job)) {
            let needed = self.needed.get_or_insert_with(|| list.prefix.to_vec());
            needed.truncate(common_prefix(&list.prefix, needed).len());
        }
        if self.period_ends_at.take_if(|at| *at <= now.mono_us).is_some()
            && self.needed.take().as_deref() != keystore.index_prefix()
        {
            keystore.discard_index();
        }
        for list in self.waiting.iter().filter_map(|job| list_of(job)) {
            keystore.index_keys(&list.prefix);
        }
        if keystore.index_prefix().is_some() {
            self.period_ends_at.get_or_insert(now.mono_us + PERIOD_US);
        }
    }

    /// Answers those who have long waited for the index with a page that ends where it begins.
    fn send_empty_pages(&mut self, now: Now, keystore: &Keystore) {
        if !self.waiting.iter().any(|job| waits_for_index(job, keystore)) {
            self.empty_page_at = None;
            return;
        }
        if now.mono_us < *self.empty_page_at.get_or_insert(now.mono_us + EMPTY_PAGE_AFTER_US) {
            return;
        }
        self.empty_page_at = None;
        for mut job in std::mem::take(&mut self.waiting) {
            match list_of(&job).filter(|_| waits_for_index(&job, keystore)).cloned() {
                Some(list) => {
                    job.batch.responder(0).send(Response::PageEnd(Some(&list.after)));
                    job.batch.finish();
                }
                None => self.waiting.push_back(job),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::BytesMut;
    use common::cluster::forward::WriteIds;
    use common::port::{Batch, Finish, Finished};

    use super::*;
    use crate::requests::tests::requests;
    use crate::requests::{ForwardId, Forwarder};
    use state::keystore::KeystoreLimits;

    struct Nobody;

    impl Finish for Nobody {
        fn finish(&self, _: Finished) {}
    }

    #[test]
    fn nothing_is_listed_for_those_who_gave_up() {
        let mut lists = Lists::default();
        let lb = ForwardId { from: Forwarder::LoadBalancer(1), number: 1 };
        for forwarded in [Some(lb), None] {
            let batch = Batch::new(requests("ml a/\r\n"), BytesMut::new(), 7, Arc::new(Nobody));
            let job = Job::new(batch, WriteIds::default(), Duration::from_secs(1), forwarded);
            assert!(lists.take(job, &Keystore::new(KeystoreLimits::default())).is_none());
        }
        let now = Now { mono_us: 2_000_000, wall_ms: 0 };
        lists.tick(now, &mut Keystore::new(KeystoreLimits::default()));
        assert!(lists.waiting.is_empty(), "the client still waits, and it is its turn");
    }
}
