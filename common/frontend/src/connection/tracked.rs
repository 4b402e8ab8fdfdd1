//! A connection whose client keeps a cache, or gets the invalidations of others.
//!
//! The tracker learns of a read only once its reply is in the output, with no fence before it. So the
//! invalidation that this reply needs always comes behind it.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use model::request::Request;
use model::transaction::{Footprint, Tracked, Transaction};
use protocol::{Codec, Invalidation, TrackingOptions, resp};

use super::fenced::Shown;
use super::{Connection, Ending};
use crate::batch::{Finish, Finished};
use crate::config::KEEP_BYTES;
use crate::polls::channels::{Dismissal, Mail};
use crate::polls::tracking::Cache;

/// Invalidations wait for up to this long for the reply to a write, which may have caused them, and for
/// that to a command such as `HELLO`, which may change their form.
const HOLD: Duration = Duration::from_secs(1);

/// What a connection keeps while its client tracks keys.
pub(super) struct Caching {
    cache: Cache,
    /// The options and the user's prefix that the tracker has.
    options: Option<Arc<TrackingOptions>>,
    scope: Option<Bytes>,
    sent: Option<Sent>,
    /// Since when such a reply is awaited.
    held_since: Option<Duration>,
    /// The keys of a blocking pop whose reply is behind a fence.
    popped: BTreeSet<Vec<u8>>,
}

/// A batch with tracked transactions.
struct Sent {
    epoch: Option<u64>,
    footprints: Arc<OnceLock<Vec<Footprint>>>,
}

/// The origin of such a batch.
struct Unwrapping {
    origin: Arc<dyn Finish>,
    footprints: Arc<OnceLock<Vec<Footprint>>>,
}

impl Finish for Unwrapping {
    fn finish(&self, mut finished: Finished) {
        if finished.complete {
            let footprints = resp::take_footprints(&finished.requests, &mut finished.out);
            finished.complete = footprints.is_some();
            self.footprints.get_or_init(|| footprints.unwrap_or_default());
        }
        self.origin.finish(finished);
    }
}

impl Caching {
    /// Whether the next batch must wait for the tracker.
    pub(super) fn must_wait(&self) -> bool {
        self.cache.must_wait()
    }

    /// Notes that these requests leave, and returns their new origin.
    #[inline(never)]
    pub(super) fn send(
        &mut self,
        now: Duration,
        requests: &mut [Request],
        origin: Arc<dyn Finish>,
    ) -> Arc<dyn Finish> {
        let holds = requests.iter().any(Request::is_write) || Shown::by(requests).is_none();
        self.held_since = holds.then_some(now);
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
        // What is left of a batch without footprints has none either.
        let epoch = match self.sent.take() {
            Some(_) => None,
            None if is_tracked => epoch,
            None => return origin,
        };
        let sent = self.sent.insert(Sent { epoch, footprints: Arc::default() });
        Arc::new(Unwrapping { origin, footprints: Arc::clone(&sent.footprints) })
    }

    /// A blocking command has got an element. It has no footprint, so all of its keys count as changed.
    pub(super) fn handle_unblocked(&mut self, requests: &[Request]) {
        let writes = requests.iter().filter(|it| it.is_write()).filter_map(Request::transaction);
        self.popped.extend(writes.flat_map(Transaction::keys).map(|(_, key)| key.to_vec()));
    }

    /// Those of the batch that has just come back.
    pub(super) fn footprints(&self) -> &[Footprint] {
        self.sent.as_ref().and_then(|sent| sent.footprints.get()).map_or(&[], Vec::as_slice)
    }

    /// Takes the invalidations that go before the last reply. As with Redis, its own follow it.
    fn take_earlier<T>(&self, deliver: impl FnOnce(Vec<Invalidation>) -> T) -> T {
        let footprints = self.footprints();
        if footprints.iter().any(|it| it.flushes) {
            return deliver(Vec::new());
        }
        let own = footprints
            .iter()
            .flat_map(|it| it.changed().map(|key| (it.index.saturating_add(1), key)));
        let own = BTreeSet::from_iter(own);
        let is_own =
            |index: u64, key: &[u8]| own.contains(&(index, key)) || self.popped.contains(key);
        self.cache.take_except(is_own, deliver)
    }
}

impl<C: Codec> Connection<C> {
    /// Whether its client has a cache, or listens for one.
    #[inline]
    pub(super) fn gets_invalidations(&self) -> bool {
        self.caching.is_some() || self.is_target()
    }

    /// Whether another connection has ever redirected its invalidations to this one.
    #[inline]
    pub(super) fn is_target(&self) -> bool {
        self.decoder.registration.as_ref().is_some_and(|it| it.client.redirected.is_used())
    }

    /// The connection closes, so nobody tracks its keys any more. Unless its client has asked for that,
    /// the listening connection must hear of it.
    #[cold]
    pub(super) fn end_tracking(&self) {
        let has_quit = self.has_input_ended || self.decoder.ending.is_some();
        if !has_quit || self.ending != Some(Ending::Orderly) {
            self.redirect(vec![Invalidation::Everything]);
        }
    }

    /// Passes invalidations to the target of `REDIRECT`. Returns what is left for this client.
    fn redirect(&self, all: Vec<Invalidation>) -> Vec<Invalidation> {
        let target = self.decoder.codec.tracking().and_then(|it| it.redirect);
        match target.zip(self.decoder.registration.as_ref()) {
            Some((id, node)) if !all.is_empty() => {
                Vec::from_iter((!node.redirect(id, all)).then_some(Invalidation::Undeliverable(id)))
            }
            _ => all,
        }
    }

    /// Appends the invalidations for a fence that the tracker has passed.
    pub(super) fn put_earlier_invalidations(&mut self, out: &mut BytesMut) {
        if let Some(caching) = &self.caching {
            let own = caching.take_earlier(|all| self.redirect(all));
            self.put_invalidations(own, false, out);
        }
        if let Some(node) = self
            .decoder
            .registration
            .as_ref()
            .filter(|_| self.is_target() && self.has_settled_subscriptions())
        {
            // Their connections may not have run yet.
            let mut all = self.config.tracker.take_redirected(node.client.id);
            all.extend(node.client.redirected.take());
            self.put_invalidations(all, true, out);
        }
    }

    fn has_settled_subscriptions(&self) -> bool {
        !self.is_changing_subscriptions()
            && self.is_subscribed() == self.decoder.codec.has_subscriptions()
    }
    #[inline]
    pub(super) fn is_tracking(&self) -> bool {
        self.caching.is_some() || self.decoder.codec.tracking().is_some()
    }

    /// Whether other connections have invalidations for this one.
    #[inline]
    pub(super) fn has_redirected(&self) -> bool {
        self.decoder.registration.as_ref().is_some_and(|it| !it.client.redirected.is_empty())
    }

    /// Tells the tracker the client's options and its user's prefix, if they have changed.
    #[inline(never)]
    pub(super) fn update_tracking(&mut self) {
        let Some(options) = self.decoder.codec.tracking() else {
            self.caching = None;
            return;
        };
        let scope = self.scope();
        let caching = self.caching.get_or_insert_with(|| {
            let cache = self.config.tracker.join(self.waker.clone(), &self.config.counters);
            Box::new(Caching {
                cache,
                options: None,
                scope: None,
                sent: None,
                held_since: None,
                popped: BTreeSet::new(),
            })
        });
        // While its rights are in doubt, no key is sent.
        let scope = scope.or_else(|| caching.scope.clone());
        let has_options = caching.options.as_ref().is_some_and(|old| Arc::ptr_eq(old, options));
        if !has_options || caching.scope != scope {
            caching.options = Some(Arc::clone(options));
            if let Some((id, node)) = options.redirect.zip(self.decoder.registration.as_ref()) {
                // From now on, that connection knows that it is a target.
                node.redirect(id, Vec::new());
            }
            if std::mem::replace(&mut caching.scope, scope.clone())
                .is_some_and(|old| Some(old) != scope)
            {
                caching.cache.invalidate_everything();
            }
            if !caching.cache.configure(options, scope.unwrap_or_default()) {
                self.ending = Some(Ending::Dismissed(Dismissal::TooManyPrefixes));
            }
        }
    }

    /// Gives the footprints of the last batch to the tracker, and moves invalidations to the output.
    #[inline(never)]
    pub(super) fn take_invalidations(&mut self, now: Duration) {
        let redirects = self.decoder.codec.tracking().is_some_and(|it| it.redirect.is_some());
        // It has moved here from a process that knew its keys. A target empties the cache by itself.
        let has_moved = self.caching.is_none() && !redirects;
        self.update_tracking();
        let is_popping = self.is_popping();
        let Some(caching) = &mut self.caching else { return };
        if has_moved {
            caching.cache.invalidate_everything();
        }
        if self.fences_before_reply > 0 {
            return;
        }
        std::mem::take(&mut caching.popped).iter().for_each(|key| caching.cache.handle_write(key));
        let back = caching.sent.as_ref().filter(|_| !self.exchange.is_out);
        let has_replies = back.is_some_and(|sent| sent.footprints.get().is_some());
        if let Some(sent) = caching.sent.take_if(|_| has_replies) {
            caching
                .cache
                .handle_replies(sent.epoch, sent.footprints.get().map_or(&[], Vec::as_slice));
            let goes_on = sent.epoch.is_none() && self.exchange.is_rest;
            caching.sent = goes_on.then(|| Sent { epoch: None, footprints: Arc::default() });
        }
        if !self.exchange.is_out {
            caching.held_since = is_popping.then(|| caching.held_since.unwrap_or(now));
        }
        let held_until = caching.held_since.map(|since| since + HOLD);
        if self.is_fenced() || held_until.is_some_and(|until| !self.is_due(now, until)) {
            return;
        }
        let has_room = has_replies || self.takes_invalidations();
        let Some(caching) = self.caching.as_ref().filter(|_| has_room || redirects) else { return };
        let own = caching.cache.take_except(|_, _| false, |all| self.redirect(all));
        if has_room && !own.is_empty() {
            self.tell(now, own, false);
        }
    }

    /// Moves the invalidations of others to the output, unless a reply is due that may change their form.
    #[cold]
    pub(super) fn take_redirected(&mut self, now: Duration) {
        let is_settled =
            !self.exchange.is_out && !self.is_fenced() && self.has_settled_subscriptions();
        if let Some(node) = self.decoder.registration.as_ref().filter(|_| is_settled)
            && self.takes_invalidations()
        {
            self.tell(now, node.client.redirected.take(), true);
        }
    }

    /// While the client does not read, its invalidations wait where they are bounded.
    fn takes_invalidations(&self) -> bool {
        self.outbox.bytes() <= KEEP_BYTES
    }

    pub(super) fn put_invalidations(
        &mut self,
        all: Vec<Invalidation>,
        is_redirected: bool,
        out: &mut BytesMut,
    ) {
        let scope = self.scope();
        let is_allowed = |key: &Bytes| scope.as_ref().is_some_and(|scope| key.starts_with(scope));
        for mut invalidation in all {
            if matches!(&invalidation, Invalidation::Keys(keys) if !keys.iter().all(is_allowed)) {
                invalidation = Invalidation::Everything;
            }
            self.decoder.codec.put_invalidation(&invalidation, is_redirected, out);
        }
    }

    fn tell(&mut self, now: Duration, all: Vec<Invalidation>, is_redirected: bool) {
        let mut out = BytesMut::new();
        self.put_invalidations(all, is_redirected, &mut out);
        if !out.is_empty() && self.ending.is_none() {
            let mail =
                Mail { share_bytes: out.len(), pieces: vec![out.freeze()], ..Mail::default() };
            self.outbox.push_mail(now, mail, self.config.counters.replaced_bytes());
        }
    }

    /// The prefix of the keys that the client may know of. `None` while its rights are in doubt.
    fn scope(&self) -> Option<Bytes> {
        let gate = &self.decoder.gate;
        // In this order: settings are in force before they count as confirmed.
        let is_known = self.config.access.is_confirmed() && !gate.is_outdated();
        let prefix = gate.user().map(|(_, it)| it.prefix).or(gate.is_open().then(Bytes::new));
        prefix.filter(|_| is_known)
    }
}
