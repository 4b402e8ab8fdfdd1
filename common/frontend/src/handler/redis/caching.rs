//! Client-side caching: the handler logic for a client that tracks keys or receives redirected
//! invalidations. The invalidations come from the port's *tracker*, which polls the leader for
//! changed keys.
//!
//! No reply or message may overtake the invalidation of an earlier write. For example, `MULTI; SET
//! k new; RPUSH q job; EXEC` wakes a worker that caches `k`, but the job and the invalidation come
//! from the leader through different requests. The handler therefore puts a *fence* into the output
//! before the job, which holds back everything after it. Once the tracker has caught up, the fence
//! is replaced by the client's invalidations.
//!
//! Conversely, an invalidation must not overtake the reply to the read that it invalidates. The
//! handler therefore reports a read to the tracker only once its reply is in the output with no
//! fence before it.
//!
//! A *footprint* is extra data in a reply from the server: the log index of the state it reflects,
//! and the keys that the transaction read and changed.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use model::commands::acl::KeyUse;
use model::request::Request;
use model::shards::INDEX_MASK;
use model::transaction::{Footprint, Scope, Tracked, Transaction};
use protocol::resp::scan;
use protocol::{Invalidation, Replies, TrackingOptions};

use crate::batch::{BatchOrigin, FinishedBatch};
use crate::commands::RedisDecoder;
use crate::config::SMALL_BUFFER_BYTES;
use crate::connection::Ending;
use crate::handler::batcher::needs_data;
use crate::handler::core::{Core, Delivery};
use crate::polls::channels::{DropReason, Mail};
use crate::polls::tracking::{Cache, Fence};

/// How long invalidations may be held back, which happens in three cases. A write may have caused
/// the invalidations, so its reply should come first. A command such as `HELLO` may change the
/// format in which they must be sent. New settings may change which keys the client may learn of.
const MAX_HOLD_TIME: Duration = Duration::from_secs(1);

/// The state of a handler whose client tracks keys.
pub(super) struct Caching {
    cache: Cache,
    /// The options last given to the tracker. `scope` holds the permissions last given to it.
    options: Option<Arc<TrackingOptions>>,
    scope: Option<Scope>,
    sent: Option<TrackedBatch>,
    /// When the handler started to hold back invalidations (see [`MAX_HOLD_TIME`]).
    held_since: Option<Duration>,
    /// The keys of a blocking pop whose reply is behind a fence.
    popped: BTreeSet<Vec<u8>>,
    /// Whether the tracker knows that the client has selected a database other than 0.
    has_other_database: bool,
}

/// A batch in flight that contains tracked transactions.
struct TrackedBatch {
    /// The cache's epoch when the batch was sent, or `None` if it was sent without footprints.
    epoch: Option<u64>,
    footprints: Arc<OnceLock<Vec<Footprint>>>,
}

/// Wraps the origin of a tracked batch, and extracts the footprints from its replies.
struct FootprintExtractor {
    origin: Arc<dyn BatchOrigin>,
    footprints: Arc<OnceLock<Vec<Footprint>>>,
}

impl BatchOrigin for FootprintExtractor {
    fn finish(&self, mut finished: FinishedBatch) {
        if finished.complete {
            let footprints = scan::take_footprints(&finished.requests, &mut finished.out);
            finished.complete = footprints.is_some();
            self.footprints.get_or_init(|| footprints.unwrap_or_default());
        }
        self.origin.finish(finished);
    }
}

impl Caching {
    /// Returns whether the next batch must wait for the tracker.
    pub(super) fn must_wait(&self) -> bool {
        self.cache.must_wait()
    }

    /// Records that `requests` are being sent, and returns the origin to use for their batch.
    #[inline(never)]
    pub(super) fn send(
        &mut self,
        now: Duration,
        requests: &mut [Request],
        origin: Arc<dyn BatchOrigin>,
    ) -> Arc<dyn BatchOrigin> {
        let holds =
            requests.iter().any(Request::is_write) || ReflectedState::of(requests).is_none();
        self.held_since = holds.then_some(now);

        // Footprints are requested only while the cache has an epoch.
        let epoch = self.cache.epoch();
        let mut is_tracked = false;
        for request in requests {
            if let Request::Transaction(it) = request
                && it.tracked() != Tracked::Nothing
            {
                is_tracked = true;
                if epoch.is_none() {
                    it.track(Tracked::Nothing);
                }
            }
        }
        // If a batch was sent without footprints, its leftover requests have none either.
        let epoch = match self.sent.take() {
            Some(_) => None,
            None if is_tracked => epoch,
            None => return origin,
        };
        let sent = self.sent.insert(TrackedBatch { epoch, footprints: Arc::default() });
        Arc::new(FootprintExtractor { origin, footprints: Arc::clone(&sent.footprints) })
    }

    /// Records that a blocking command received an element. It has no footprint, so all of its keys
    /// count as changed.
    fn handle_unblocked(&mut self, requests: &[Request]) {
        let writes = requests.iter().filter(|it| it.is_write()).filter_map(Request::transaction);
        self.popped.extend(writes.flat_map(Transaction::keys).map(|(_, key)| key.to_vec()));
    }

    /// Returns the footprints of the batch that has just returned.
    pub(super) fn footprints(&self) -> &[Footprint] {
        self.sent.as_ref().and_then(|sent| sent.footprints.get()).map_or(&[], Vec::as_slice)
    }

    /// Takes the invalidations that must precede the last reply. As in Redis, the invalidations
    /// caused by that reply's own commands follow it.
    fn take_earlier<T>(&self, deliver: impl FnOnce(Vec<Invalidation>) -> T) -> T {
        let footprints = self.footprints();
        if footprints.iter().any(|it| it.flushes) {
            return deliver(Vec::new());
        }
        let own = footprints
            .iter()
            .flat_map(|it| it.changed().map(|key| ((it.index & INDEX_MASK) + 1, key)));
        let own = BTreeSet::from_iter(own);
        let is_own =
            |index: u64, key: &[u8]| own.contains(&(index, key)) || self.popped.contains(key);
        self.cache.take_except(is_own, deliver)
    }
}

/// Which state of the cluster the replies to a batch reflect.
#[derive(Clone, Copy)]
pub(super) enum ReflectedState {
    /// The state at the log indexes of their footprints. Holds the minimum number of footprints.
    /// A command that is split among shards has several.
    Footprints(usize),
    /// Any state up to the present.
    Present,
}

impl ReflectedState {
    /// Classifies `requests`, returning `None` if they concern only the connection. `PING` counts
    /// as a read, because clients send it to wait for invalidations.
    pub(super) fn of(requests: &[Request]) -> Option<ReflectedState> {
        let is_pong = |it: &[u8]| it.starts_with(b"+PONG") || it.starts_with(b"*2\r\n$4\r\npong");
        let shows =
            |it: &&Request| needs_data(it) || matches!(it, Request::Replied(it) if is_pong(it));
        let transactions = requests.iter().filter_map(Request::transaction);
        let tracked = transactions.filter(|it| it.tracked() != Tracked::Nothing).count();
        match requests.iter().filter(shows).count() {
            0 => None,
            count if count == tracked => Some(ReflectedState::Footprints(count)),
            _ => Some(ReflectedState::Present),
        }
    }
}

/// Returns whether another connection has ever redirected its invalidations to this one.
#[inline]
pub(super) fn is_redirect_target(core: &Core<RedisDecoder>) -> bool {
    core.batcher.registration.as_ref().is_some_and(|it| it.client.redirected.is_used())
}

/// Puts invalidations and fences into a handler's output. Borrows the parts of the handler that it
/// needs.
pub(super) struct Invalidator<'a> {
    pub(super) core: &'a mut Core<RedisDecoder>,
    pub(super) caching: &'a mut Option<Box<Caching>>,
    /// Whether a blocking command may have taken an element and has not replied yet.
    pub(super) is_popping: bool,
    /// True unless a subscription change is pending, which could change the format of
    /// invalidations.
    pub(super) has_settled_subscriptions: bool,
}

impl Invalidator<'_> {
    /// Passes the client's tracking options and permissions to the tracker if they have changed.
    #[inline(never)]
    pub(super) fn update_tracking(&mut self) {
        let Some(options) = self.core.batcher.decoder.tracking() else {
            *self.caching = None;
            return;
        };
        let scope = self.scope();
        let caching = self.caching.get_or_insert_with(|| {
            let cache =
                self.core.connection.config.tracker.join(
                    self.core.connection.waker.clone(),
                    &self.core.connection.config.counters,
                );
            Box::new(Caching {
                cache,
                options: None,
                scope: None,
                sent: None,
                held_since: None,
                popped: BTreeSet::new(),
                has_other_database: false,
            })
        });
        if !caching.has_other_database && self.core.batcher.decoder.database() != 0 {
            caching.has_other_database = true;
            caching.cache.note_other_database();
        }

        // While the permissions are unconfirmed, keep the previous ones. No key is sent during that
        // time.
        let scope = scope.or_else(|| caching.scope.clone());
        let has_options = caching.options.as_ref().is_some_and(|old| Arc::ptr_eq(old, options));
        if !has_options || caching.scope != scope {
            caching.options = Some(Arc::clone(options));
            if let Some((id, node)) = options.redirect.zip(self.core.batcher.registration.as_ref())
            {
                // An empty redirect tells the other connection that it is now a target.
                node.redirect(id, Vec::new());
            }

            // Flush the client's cache if its permissions have changed.
            if std::mem::replace(&mut caching.scope, scope.clone())
                .is_some_and(|old| Some(old) != scope)
            {
                caching.cache.invalidate_everything();
            }
            if !caching.cache.configure(options, scope.unwrap_or_default()) {
                self.core.connection.ending = Some(Ending::Dismissed(DropReason::TooManyPrefixes));
            }
        }
    }

    /// Passes the footprints of the last batch to the tracker, and moves pending invalidations to
    /// the output.
    #[inline(never)]
    pub(super) fn take_invalidations(&mut self, now: Duration) {
        let redirects =
            self.core.batcher.decoder.tracking().is_some_and(|it| it.redirect.is_some());
        // If tracking is on but there is no `Caching` yet, the connection was inherited from the
        // previous process. This process does not know which keys the client has cached, so it must
        // flush the client's cache. With `REDIRECT`, the target connection sends that flush
        // instead.
        let has_moved = self.caching.is_none() && !redirects;
        self.update_tracking();

        let Some(caching) = &mut self.caching else { return };
        if has_moved {
            caching.cache.invalidate_everything();
        }

        // Report the last batch to the tracker, but only once no fence precedes its replies.
        // Otherwise an invalidation could overtake the read that it invalidates.
        if self.core.connection.outbox.fences_before_reply > 0 {
            return;
        }
        std::mem::take(&mut caching.popped).iter().for_each(|key| caching.cache.handle_write(key));
        let returned = caching.sent.as_ref().filter(|_| !self.core.exchange.is_in_flight);
        let has_replies = returned.is_some_and(|sent| sent.footprints.get().is_some());
        if let Some(sent) = caching.sent.take_if(|_| has_replies) {
            caching
                .cache
                .handle_replies(sent.epoch, sent.footprints.get().map_or(&[], Vec::as_slice));
            let is_continued = sent.epoch.is_none() && self.core.exchange.is_rest;
            caching.sent =
                is_continued.then(|| TrackedBatch { epoch: None, footprints: Arc::default() });
        }

        // Hold the invalidations back while a fence is closed, or briefly for a pending reply or
        // for the settings. Without confirmed permissions, they would have to flush the cache.
        if !self.core.exchange.is_in_flight {
            let awaits_settings =
                !has_replies && !self.core.connection.config.access.is_confirmed();
            caching.held_since =
                (self.is_popping || awaits_settings).then(|| caching.held_since.unwrap_or(now));
        }
        let held_until = caching.held_since.map(|since| since + MAX_HOLD_TIME);
        if self.core.connection.is_fenced()
            || held_until.is_some_and(|until| !self.core.connection.is_due(now, until))
        {
            return;
        }

        // Deliver the invalidations. Redirected ones need no space in this client's output.
        let has_space = has_replies || self.has_output_space();
        let Some(caching) = self.caching.as_ref().filter(|_| has_space || redirects) else {
            return;
        };
        let own = caching.cache.take_except(|_, _| false, |all| self.redirect(all));
        if has_space && !own.is_empty() {
            self.push_invalidations(now, own, false);
        }
    }

    /// Moves redirected invalidations to the output, unless a pending reply may change their
    /// format.
    #[cold]
    pub(super) fn take_redirected(&mut self, now: Duration) {
        let is_settled = !self.core.exchange.is_in_flight
            && !self.core.connection.is_fenced()
            && self.has_settled_subscriptions;
        if let Some(node) = self.core.batcher.registration.as_ref().filter(|_| is_settled)
            && self.has_output_space()
        {
            self.push_invalidations(now, node.client.redirected.take(), true);
        }
    }

    /// Ends tracking when the connection closes. Unless the client closed it deliberately, the
    /// redirect target is told to flush its cache, because nobody tracks those keys any more.
    #[cold]
    pub(super) fn end_tracking(&self) {
        let has_quit = self.core.connection.has_input_ended || self.core.batcher.ending.is_some();
        if !has_quit || self.core.connection.ending != Some(Ending::Orderly) {
            self.redirect(vec![Invalidation::Everything]);
        }
    }

    /// Holds back further output until the tracker has seen the changes up to the present.
    #[cold]
    pub(super) fn fence(&mut self, now: Duration) {
        let fence = self.new_fence(None);
        self.push_fence(now, fence);
    }

    /// Creates a fence after the entries that `footprints` reflect, or else after the present.
    fn new_fence(&self, footprints: Option<&[Footprint]>) -> Fence {
        // The target of a `REDIRECT` gets the invalidations of other connections' caches too.
        let caching = self.caching.as_ref().filter(|_| !is_redirect_target(self.core));
        let connection = &self.core.connection;
        connection.config.tracker.fence(footprints, caching.map(|it| &it.cache), &connection.waker)
    }

    fn push_fence(&mut self, now: Duration, fence: Fence) {
        self.core.connection.outbox.push_fence(
            now,
            fence,
            self.core.connection.config.counters.replaced_bytes(),
        );
    }

    /// Puts a fence before the replies to a batch. The fence waits for the log indexes in the
    /// footprints or, if some replies have none, for all changes up to the present. Waiting for the
    /// present requires a leader, so a batch with refusals waits only for the footprints that it
    /// has. A refusal reveals no data.
    #[cold]
    pub(super) fn fence_replies(
        &mut self,
        now: Duration,
        shown: ReflectedState,
        delivery: Delivery,
    ) {
        let footprints = self.caching.as_ref().map_or(&[][..], |it| it.footprints());
        let is_known = delivery == Delivery::HasRefusals
            || matches!(shown, ReflectedState::Footprints(count) if count <= footprints.len());
        let fence = self.new_fence(is_known.then_some(footprints));
        self.push_fence(now, fence);
        self.core.connection.outbox.fences_before_reply = self.core.connection.outbox.fences();
    }

    /// Puts a fence before the reply to a blocking command if that reply contains an element.
    #[cold]
    pub(super) fn fence_unblocked(&mut self, now: Duration, requests: &[Request], reply: &Replies) {
        // Nil replies (`_`, `*-1` and `$-1`) and errors (`-`) contain no element.
        if !matches!(reply.chunk(), [b'_' | b'-', ..] | [b'*' | b'$', b'-', ..]) {
            self.caching.iter_mut().for_each(|it| it.handle_unblocked(requests));
            self.fence_replies(now, ReflectedState::Present, Delivery::Pending);
        }
    }

    /// Opens the fences that the tracker has caught up with. Returns whether any was opened.
    #[cold]
    pub(super) fn open_fences(&mut self, now: Duration) -> bool {
        let before = self.core.connection.outbox.fences();
        while let Some((at, fence)) = self.core.connection.outbox.first_fence() {
            let mut out = BytesMut::new();
            if self.core.connection.config.tracker.has_passed(fence) {
                self.put_earlier_invalidations(&mut out);
            } else if self.core.connection.is_stopping() {
                // The tracker may have stopped, so flush the entire cache instead of waiting.
                self.put_invalidations(
                    vec![Invalidation::Everything],
                    is_redirect_target(self.core),
                    &mut out,
                );
            } else {
                break;
            }
            self.core.connection.outbox.open_fence(at, out);

            if self.caching.is_some() || self.core.batcher.decoder.tracking().is_some() {
                self.take_invalidations(now);
            }
        }
        self.core.connection.outbox.fences() < before
    }

    /// Sends `all` to the `REDIRECT` target, if there is one. Returns the invalidations for this
    /// client itself.
    fn redirect(&self, all: Vec<Invalidation>) -> Vec<Invalidation> {
        let target = self.core.batcher.decoder.tracking().and_then(|it| it.redirect);
        match target.zip(self.core.batcher.registration.as_ref()) {
            Some((id, node)) if !all.is_empty() => {
                Vec::from_iter((!node.redirect(id, all)).then_some(Invalidation::Undeliverable(id)))
            }
            _ => all,
        }
    }

    /// Appends the invalidations for a fence that the tracker has passed.
    fn put_earlier_invalidations(&mut self, out: &mut BytesMut) {
        if let Some(caching) = &self.caching {
            let own = caching.take_earlier(|all| self.redirect(all));
            self.put_invalidations(own, false, out);
        }
        if let Some(node) = self
            .core
            .batcher
            .registration
            .as_ref()
            .filter(|_| is_redirect_target(self.core) && self.has_settled_subscriptions)
        {
            // Take them directly from the tracker, because the redirecting connections may not have
            // run yet.
            let mut all = self.core.connection.config.tracker.take_redirected(node.client.id);
            all.extend(node.client.redirected.take());
            self.put_invalidations(all, true, out);
        }
    }

    /// Returns whether the output has space for invalidations. While the client is not reading,
    /// they stay in their queues, whose size is bounded.
    fn has_output_space(&self) -> bool {
        self.core.connection.outbox.bytes() <= SMALL_BUFFER_BYTES
    }

    /// Encodes invalidations into `out`. One that names a key that the client may not access is
    /// replaced by a flush of the entire cache.
    fn put_invalidations(
        &mut self,
        all: Vec<Invalidation>,
        is_redirected: bool,
        out: &mut BytesMut,
    ) {
        let scope = self.scope();
        let is_allowed = |key: &Bytes| {
            scope.as_ref().is_some_and(|scope| scope.permits_key(key, KeyUse::default()))
        };
        for mut invalidation in all {
            if matches!(&invalidation, Invalidation::Keys(keys) if !keys.iter().all(is_allowed)) {
                invalidation = Invalidation::Everything;
            }
            self.core.batcher.decoder.put_invalidation(&invalidation, is_redirected, out);
        }
    }

    fn push_invalidations(&mut self, now: Duration, all: Vec<Invalidation>, is_redirected: bool) {
        let mut out = BytesMut::new();
        self.put_invalidations(all, is_redirected, &mut out);
        if !out.is_empty() && self.core.connection.ending.is_none() {
            let mail =
                Mail { share_bytes: out.len(), pieces: vec![out.freeze()], ..Mail::default() };
            self.core.connection.push_mail(now, mail);
        }
    }

    /// Returns the permissions that determine which keys the client may learn of, or `None` while
    /// they are unconfirmed.
    fn scope(&self) -> Option<Scope> {
        // Check the confirmation first. Settings are applied before they are marked as confirmed,
        // so this order cannot miss their rules.
        let is_confirmed = self.core.connection.config.access.is_confirmed();
        self.core.batcher.gate.current_scope().filter(|_| is_confirmed).cloned()
    }
}
