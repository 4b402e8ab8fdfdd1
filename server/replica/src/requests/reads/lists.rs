//! Runs key listings one at a time, a slice per turn, so that they do not delay other requests.
//!
//! A listing also makes the keystore build an *index* of its keys, from which the following pages
//! are served. Two kinds of listing wait until the index is complete: those for watches, and those
//! whose client accepts a page that ends early. Other listings scan all items in the meantime. The
//! index is freed once it is no longer used.

use std::collections::VecDeque;

use frontend::Batch;
use model::request::watch::ListItems;
use model::request::{List, Request};
use model::response::{Refusal, Response};
use model::transaction::Reply;
use raft::Time;
use state::keystore::{ItemListing, Keystore, Listing, Page, WorkShare, common_prefix, index_key};

use crate::requests::job::{Job, Jobs};
use crate::requests::local::Now;
use crate::requests::placement::{is_misplaced, refusal_of_database};

/// The size of one slice of work on a page or on the index. It takes a fraction of a millisecond.
const SLOTS_PER_SLICE: usize = 4 * 1024;

/// The interval between slices while other clients are active, or while no listing waits.
const INTERVAL_US: Time = 1000;

/// A listing that waits for the index receives an empty page after this time. That shows the client
/// that the server is alive, however long indexing takes.
const EMPTY_PAGE_AFTER_US: Time = 500_000;

/// The interval at which the index's usage is checked. The index covers the keys under one prefix.
/// It is freed if there were no listings in the last period, or if they all used a longer prefix
/// and so needed only part of it.
const PERIOD_US: Time = 30_000_000;

/// The batches that consist of a single listing request.
#[derive(Default)]
pub(crate) struct Lists {
    waiting: VecDeque<Waiting>,
    in_progress: Option<(Waiting, Scan)>,
    next_slice_at: Time,
    /// Whether the index is being built or freed.
    is_indexing: bool,
    /// When the listings that wait for the index receive an empty page.
    empty_page_at: Option<Time>,
    /// The end of the current period, while there is an index.
    period_ends_at: Option<Time>,
    /// The common prefix of the listings in this period.
    needed_prefix: Option<Vec<u8>>,
}

/// A batch that waits for a listing.
struct Waiting {
    job: Box<Job>,
    /// The prefix to list, in the index's key encoding.
    prefix: Vec<u8>,
    /// The request, if the listing is for a watch.
    items: Option<ListItems>,
}

impl Waiting {
    /// Sends the page, unless it may lack keys because they are on another shard.
    fn finish(mut self, keystore: &Keystore) {
        let db = self.items.as_ref().map_or(0, |items| items.db.into());
        let layout = keystore.settings().shard_layout().filter(|layout| layout.forwards());
        if is_misplaced(keystore, &self.job) {
            self.job.batch.out.clear();
            self.job.batch.defer_all();
        } else if let Some(why) = layout.and_then(|layout| refusal_of_database(layout, db)) {
            self.job.batch.out.clear();
            self.job.abandon(why);
        } else {
            self.job.batch.finish();
        }
    }

    fn waits_for_index(&self, keystore: &Keystore) -> bool {
        list_of(&self.job).is_none_or(|list| list.may_end_early)
            && !keystore.is_indexed(&self.prefix)
    }
}

/// The progress of a listing, or of the items for a watch.
enum Scan {
    Page(Box<Listing>),
    Items(Box<ItemListing>),
}

impl Scan {
    fn new(waiting: &Waiting, keystore: &mut Keystore) -> Option<Self> {
        Some(match &waiting.items {
            Some(items) => Scan::Items(Box::new(ItemListing::new(keystore, items.clone()))),
            None => Scan::Page(Box::new(Listing::new(keystore, list_of(&waiting.job)?.clone()))),
        })
    }

    /// Performs one slice of the scan. Returns whether the batch is answered.
    fn advance(&mut self, batch: &mut Batch, keystore: &mut Keystore, slots: usize) -> bool {
        match self {
            Scan::Page(listing) => listing.advance(keystore, slots, &mut PageWriter(batch)),
            Scan::Items(listing) => {
                let Some(page) = listing.advance(keystore, slots) else { return false };
                batch.responder(0).send(Response::Replied(&page.into_reply()));
                true
            }
        }
    }
}

#[inline]
fn items_of(job: &Job) -> Option<Result<ListItems, Reply>> {
    ListItems::from_transaction(job.only_transaction()?)
}

fn list_of(job: &Job) -> Option<&List> {
    let [Request::List(list)] = &job.batch.requests[..] else { return None };
    Some(list)
}

/// Writes a page of keys into the replies of a listing batch.
struct PageWriter<'a>(&'a mut Batch);

impl Page for PageWriter<'_> {
    fn bytes_for(&self, key: &[u8]) -> usize {
        let [Request::List(list)] = &self.0.requests[..] else { return 0 };
        self.0.protocol.max_list_entry_bytes(list, key)
    }

    fn send(&mut self, response: Response<'_>) {
        self.0.responder(0).send(response);
    }

    fn clear(&mut self) {
        self.0.out.clear();
    }
}

/// Returns whether the batch asks for a page of a listing.
#[inline]
pub(crate) fn is_listing(job: &Job) -> bool {
    list_of(job).is_some() || items_of(job).is_some()
}

impl Lists {
    /// Queues a confirmed batch if it is a listing, and otherwise returns it.
    pub(crate) fn queue_if_listing(&mut self, job: Box<Job>) -> Option<Box<Job>> {
        let (prefix, items) = match (list_of(&job), items_of(&job)) {
            (None, None) => return Some(job),
            (Some(list), _) => (index_key(0, &list.prefix), None),
            (None, Some(Ok(items))) => (index_key(items.db, &items.prefix), Some(items)),
            (None, Some(Err(error))) => {
                job.finish_with(&error);
                return None;
            }
        };
        self.waiting.push_back(Waiting { job, prefix, items });
        None
    }

    /// Removes and returns all batches, discarding any partial output.
    pub(crate) fn take_all(&mut self) -> Jobs {
        let mut jobs: Jobs = self.waiting.drain(..).map(|waiting| waiting.job).collect();
        if let Some((Waiting { mut job, .. }, _)) = self.in_progress.take() {
            job.batch.out.clear();
            jobs.push_front(job);
        }
        jobs
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_progress.is_none() && self.waiting.is_empty()
    }

    /// Returns when the next slice of work is due, if there is any.
    pub(crate) fn next_deadline(&self) -> Option<Time> {
        match self.is_idle() && !self.is_indexing {
            true => self.period_ends_at,
            false => Some(self.next_slice_at),
        }
    }

    /// Performs a slice of work if one is due, and answers the listings that complete. If `pauses`
    /// is set or no listing is waiting, the next slice is due after [`INTERVAL_US`]. Otherwise it
    /// is due in the next turn.
    pub(crate) fn tick(&mut self, now: Now, keystore: &mut Keystore, pauses: bool) {
        if self.next_deadline().is_none_or(|at| at > now.mono_us) {
            return;
        }
        self.next_slice_at = now.mono_us + if pauses || self.is_idle() { INTERVAL_US } else { 0 };
        self.refuse_overdue(now);
        // A snapshot or a database swap has discarded the index, so restart the scan.
        let is_lost =
            |scan: &Scan| matches!(scan, Scan::Items(_)) && keystore.index_prefix().is_none();
        if let Some((waiting, _)) = self.in_progress.take_if(|(_, scan)| is_lost(scan)) {
            self.waiting.push_front(waiting);
        }
        if self.in_progress.is_none() {
            self.choose_index(now, keystore);
        }
        self.is_indexing = keystore.work_on_index(SLOTS_PER_SLICE);
        self.send_empty_pages(now, keystore);
        // The index cannot be changed while a page is in progress, so `choose_index` was skipped
        // above. After that page, stop for this slice, so that the index is chosen again before the
        // next page starts.
        let is_last = self.in_progress.is_some();

        // Scan until this slice has used its slots from the turn's budget for background work.
        let end = keystore.slots_left(WorkShare::Background).saturating_sub(SLOTS_PER_SLICE);
        while let slots @ 1.. = keystore.slots_left(WorkShare::Background).saturating_sub(end)
            && let Some((mut waiting, mut scan)) =
                self.in_progress.take().or_else(|| self.begin(keystore))
        {
            if !scan.advance(&mut waiting.job.batch, keystore, slots) {
                self.in_progress = Some((waiting, scan));
                return;
            }
            waiting.finish(keystore);
            if is_last {
                return;
            }
        }
    }

    /// Starts the first queued listing that does not have to wait for the index.
    fn begin(&mut self, keystore: &mut Keystore) -> Option<(Waiting, Scan)> {
        let at = self.waiting.iter().position(|waiting| !waiting.waits_for_index(keystore))?;
        let waiting = self.waiting.remove(at)?;
        Scan::new(&waiting, keystore).map(|scan| (waiting, scan))
    }

    /// Refuses overdue listings, which would only pile up. A forwarder no longer waits for them,
    /// and a watcher asks again.
    fn refuse_overdue(&mut self, now: Now) {
        let is_late = |Waiting { job, items, .. }: &Waiting| {
            job.deadline <= now.mono() && (job.forwarded.is_some() || items.is_some())
        };
        while let Some(at) = self.waiting.iter().position(is_late) {
            self.waiting.remove(at).into_iter().for_each(|late| late.job.abandon(Refusal::Busy));
        }
    }

    /// Requests the index that the waiting listings need, and discards an index that is no longer
    /// needed.
    fn choose_index(&mut self, now: Now, keystore: &mut Keystore) {
        for Waiting { prefix, .. } in &self.waiting {
            let needed = self.needed_prefix.get_or_insert_with(|| prefix.clone());
            needed.truncate(common_prefix(prefix, needed).len());
        }

        // At the end of a period, keep the index only if its prefix is the one that was needed.
        if self.period_ends_at.take_if(|at| *at <= now.mono_us).is_some()
            && self.needed_prefix.take().as_deref() != keystore.index_prefix()
        {
            keystore.discard_index();
        }
        self.waiting.iter().for_each(|waiting| keystore.index_keys(&waiting.prefix));
        if keystore.index_prefix().is_some() {
            self.period_ends_at.get_or_insert(now.mono_us + PERIOD_US);
        }
    }

    /// Answers the listings that have waited too long for the index with an empty page and an
    /// unchanged cursor.
    fn send_empty_pages(&mut self, now: Now, keystore: &Keystore) {
        if !self.waiting.iter().any(|waiting| waiting.waits_for_index(keystore)) {
            self.empty_page_at = None;
            return;
        }
        if now.mono_us < *self.empty_page_at.get_or_insert(now.mono_us + EMPTY_PAGE_AFTER_US) {
            return;
        }
        self.empty_page_at = None;
        for mut waiting in std::mem::take(&mut self.waiting) {
            match list_of(&waiting.job).filter(|_| waiting.waits_for_index(keystore)).cloned() {
                Some(list) => {
                    waiting.job.batch.responder(0).send(Response::PageEnd(Some(&list.after)));
                    waiting.job.batch.finish();
                }
                None => self.waiting.push_back(waiting),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::BytesMut;
    use cluster::forward::WriteIds;
    use frontend::{Batch, BatchOrigin, FinishedBatch};
    use state::keystore::KeystoreLimits;

    use super::*;
    use crate::requests::tests::requests;
    use crate::requests::{ForwardId, Forwarder};

    struct Nobody;

    impl BatchOrigin for Nobody {
        fn finish(&self, _: FinishedBatch) {}
    }

    #[test]
    fn overdue_forwarded_listing_is_dropped() {
        let mut lists = Lists::default();
        let lb = ForwardId { from: Forwarder::LoadBalancer(1), number: 1 };
        for forwarded in [Some(lb), None] {
            let batch = Batch::new(requests("ml a/\r\n"), BytesMut::new(), 7, Arc::new(Nobody));
            let job = Job::new(batch, WriteIds::default(), Duration::from_secs(1), forwarded);
            assert!(lists.queue_if_listing(job).is_none());
        }
        let now = Now { mono_us: 2_000_000, wall_ms: 0 };
        lists.tick(now, &mut Keystore::new(KeystoreLimits::default()), true);
        assert!(lists.waiting.is_empty(), "the client still waits, and it is its turn");
    }
}
