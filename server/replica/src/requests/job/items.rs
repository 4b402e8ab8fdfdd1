//! Looks up the items that a memcached request asks for, and responds with them. An *item* is a key
//! with its value and expiry time.

use frontend::Responder;
use model::limits::MAX_ITEM_BYTES;
use model::operation::{Fetch, Operation, Outcome};
use model::request::{AckFormat, Keys, Request};
use model::response::{Hit, ItemSource, ItemWithUsage, Lookups, Prefetcher, Refusal, Response};
use protocol::memcached::asks_for_value;

/// The maximum size of an item's reply, excluding its key and value.
const OVERHEAD_BYTES: usize = 64;

/// Returns the approximate size of an item in a reply.
pub(crate) fn reply_size(found: &ItemWithUsage<'_>) -> usize {
    OVERHEAD_BYTES + found.item.key.len() + found.item.string().len()
}

/// Returns whether memcached clients may read the item's value. Copying a longer value would stall
/// the event loop.
#[inline]
fn is_readable(found: &ItemWithUsage<'_>) -> bool {
    found.item.tree.is_none() || found.item.string().len() <= MAX_ITEM_BYTES
}

/// Returns whether the item fits into the reply to a meta command with these flags.
fn fits(found: &ItemWithUsage<'_>, flags: &[u8], limit: usize, to: &Responder<'_>) -> bool {
    match is_readable(found) {
        true => to.has_capacity(found.item.string().len(), limit),
        false => !asks_for_value(flags),
    }
}

/// Answers a read of items by key. The batch's replies may grow to `limit` bytes. A reply that
/// would exceed it is replaced entirely by a refusal.
pub(crate) fn answer_read(
    items: &impl ItemSource,
    limit: usize,
    to: &mut Responder<'_>,
) -> Lookups {
    let request = to.request;
    if let Request::MetaGet { key, peeks, .. } = request {
        return answer_meta_read(items, key, !peeks, limit, to);
    }
    if let Request::Get { keys: Keys::One(key), .. } = request {
        return answer_keys(items, std::iter::once(&key[..]), limit, to);
    }
    let mut prefetcher = Prefetcher::new(request.keys_to_read());
    answer_keys(items, request.keys_to_read().inspect(|_| prefetcher.step(items)), limit, to)
}

/// Answers a write that was applied. `cas` is the stored item's CAS token, or `None` for a retry of
/// a write that was applied earlier. Returns the lookups that the reply required.
pub(crate) fn answer_write(
    outcome: Outcome,
    cas: Option<u64>,
    items: &impl ItemSource,
    limit: usize,
    to: &mut Responder<'_>,
) -> Lookups {
    let mut lookups = Lookups::default();
    let Request::Write { operation, confirm } = to.request else { return lookups };
    if let Operation::Touch(touch) = operation
        && touch.fetch != Fetch::Outcome
    {
        return answer_keys(items, touch.keys(), limit, to);
    }
    if !confirm.needs_item() {
        to.send(Response::Written { outcome, cas, item: None });
        return lookups;
    }
    let key = operation.key().unwrap_or_default();
    let found = lookups.record(items.lookup(key, matches!(operation, Operation::Refresh(_))));
    let returned = found.filter(|_| outcome.returns_item());
    if let AckFormat::Meta(flags) = confirm
        && returned.is_some_and(|found| !fits(&found, flags, limit, to))
    {
        to.send(Response::Refused(Refusal::ReplyTooLarge));
    } else {
        let share = &|| items.share(key);
        let item = found.as_ref().map(|found| Hit { found, share });
        to.send(Response::Written { outcome, cas, item });
    }
    lookups
}

/// Answers a meta read of one item. `uses` is whether the read counts as a use of the item.
fn answer_meta_read(
    items: &impl ItemSource,
    key: &[u8],
    uses: bool,
    limit: usize,
    to: &mut Responder<'_>,
) -> Lookups {
    let mut lookups = Lookups::default();
    let Request::MetaGet { flags, debug, .. } = to.request else { return lookups };
    match &lookups.record(items.lookup(key, uses)) {
        Some(found) if *debug || fits(found, flags, limit, to) => {
            to.send(Response::Item(Hit { found, share: &|| items.share(key) }));
        }
        Some(_) => to.send(Response::Refused(Refusal::ReplyTooLarge)),
        None => to.send(Response::Miss),
    }
    lookups
}

/// Replies with the item or a miss for each key. If any item does not fit, the entire reply is
/// replaced by a refusal, but the remaining keys are still looked up.
fn answer_keys<'k>(
    items: &impl ItemSource,
    keys: impl Iterator<Item = &'k [u8]>,
    limit: usize,
    to: &mut Responder<'_>,
) -> Lookups {
    let before = to.mark();
    let mut lookups = Lookups::default();
    let mut is_complete = true;
    for key in keys {
        match &lookups.record(items.lookup(key, true)) {
            _ if !is_complete => {}
            Some(found) if is_readable(found) && to.has_capacity(reply_size(found), limit) => {
                to.send(Response::Item(Hit { found, share: &|| items.share(key) }));
            }
            Some(_) => is_complete = false,
            None => to.send(Response::Miss),
        }
    }
    if is_complete {
        to.send(Response::End);
    } else {
        to.truncate_to(before);
        to.send(Response::Refused(Refusal::ReplyTooLarge));
    }
    lookups
}
