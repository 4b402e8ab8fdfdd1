//! Checks that a batch belongs on this [shard](model::shards).
//!
//! A load balancer chooses the shard of a batch by that shard's layout, and sends the layout's
//! [version](Layout::version) along. If the layout has changed since, the batch is *outdated*. The
//! shard then gives it back unexecuted, and the load balancer chooses again. Because this applies to
//! the batch as a whole, its requests stay in order across a move.
//!
//! An outdated batch may be the retry of an attempt that ran before the change. Its applied writes
//! must get their recorded replies here, because no other shard knows of them.
//!
//! Batches from a server's own clients have no version, so each request is checked by its keys too.
//! Transactions make that check when they run, and this module makes it for memcached's requests.
//!
//! Changes of the layout are never executed ahead of their commit, so the keystore's layout is
//! always a committed one.

use cluster::forward::PROBE;
use frontend::Batch;
use model::commands::Place;
use model::item::{Db, Stamp};
use model::operation::{Operation, Target, packed_keys};
use model::request::Request;
use model::response::Refusal;
use model::settings::ClusterSettings;
use model::shards::{Layout, Slots, Stage, first_slot_of, slot_of};
use model::transaction::ClientKind;
use state::keystore::Keystore;
use state::keystore::sessions::WriteStatus;

use super::job::{Job, Step};

fn current_version(keystore: &Keystore) -> u64 {
    keystore.settings().shard_layout().map_or(0, Layout::version)
}

/// Returns whether the batch was routed by a layout other than the keystore's.
#[inline]
pub(super) fn is_misplaced(keystore: &Keystore, job: &Job) -> bool {
    job.batch.layout_version != 0 && job.batch.layout_version != current_version(keystore)
}

/// Like [`is_misplaced`], for a server that may not have caught up with the load balancer yet.
#[inline]
pub(super) fn is_outdated(keystore: &Keystore, job: &Job) -> bool {
    job.batch.layout_version != 0 && job.batch.layout_version < current_version(keystore)
}

/// Refuses the requests of a server's own client that are for all keys of several shards. Only a
/// load balancer can carry them out, and here they would silently cover just one shard.
#[inline]
pub(super) fn refuse_partial_covers(settings: &ClusterSettings, batch: &mut Batch) {
    let Some(layout) = settings.shard_layout().filter(|it| it.forwards()) else { return };
    let has_cluster_clients = settings.serves_cluster_clients();
    let lacks = |slots: Slots| !(&slots - &layout.slots.slots_of(layout.own)).is_empty();
    let lacks_database_0 = || lacks(Slots::of_database(0));
    batch.refuse_where(Refusal::OtherShard, |request| match request {
        Request::Transaction(transaction) => {
            transaction.client_kind(has_cluster_clients) == ClientKind::Plain
                && match transaction.home(has_cluster_clients) {
                    Some(Place::Contents(0) | Place::Cursor(0, _)) => lacks_database_0(),
                    Some(Place::Everything) => lacks(Slots::all()),
                    _ => false,
                }
        }
        Request::Write { operation, .. } => {
            matches!(operation.target(), Target::Prefix(_) | Target::All(_)) && lacks_database_0()
        }
        Request::List(_) => lacks_database_0(),
        Request::Get { .. }
        | Request::MetaGet { .. }
        | Request::Poll(_)
        | Request::Replied(_)
        | Request::Version
        | Request::Stats { .. }
        | Request::Verbosity { .. }
        | Request::Discover { .. }
        | Request::Quit
        | Request::Answered { .. } => false,
    });
}

/// Leaves the batch's unanswered requests to its sender. None of them may have been executed.
#[cold]
pub(super) fn give_back(job: Box<Job>) -> Step {
    match job.batch.is_split() {
        false => job.finish_in_part(),
        // The forwarder sends the request again in one piece, and then gets it back.
        true if job.forwarded.is_some() => return Step::Retry(job),
        true => job.abandon(Refusal::Busy),
    }
    Step::Done
}

/// Returns the batch if the leader may propose its writes, which may be fewer than before. The
/// keystore must have executed the entire log.
#[inline]
pub(super) fn admit_writes(
    keystore: &Keystore,
    stamp: Stamp,
    job: Box<Job>,
) -> Result<Box<Job>, Step> {
    if is_misplaced(keystore, &job) { keep_applied_writes(keystore, stamp, job) } else { Ok(job) }
}

/// Ends a misplaced batch after the last write that an earlier attempt has applied.
#[cold]
fn keep_applied_writes(
    keystore: &Keystore,
    stamp: Stamp,
    mut job: Box<Job>,
) -> Result<Box<Job>, Step> {
    if !job.attempt.may_have_executed() {
        return Err(give_back(job));
    }
    // A leader that lacks the sender's layout has been deposed, and may lack the earlier attempt.
    if current_version(keystore) < job.batch.layout_version & !PROBE {
        return Err(Step::Retry(job));
    }
    let is_probe = job.batch.layout_version & PROBE != 0;
    let may_be_applied = |position: &usize| match status(keystore, stamp, &job, *position) {
        WriteStatus::New => false,
        // A client's session is open only at the shards that it has recently written to.
        WriteStatus::NoSession => !is_probe,
        WriteStatus::Applied(_) | WriteStatus::Forgotten => true,
    };
    let last = job.entries().map(|(position, _)| position).filter(may_be_applied).last();
    let Some(last) = last else { return Err(give_back(job)) };
    if is_probe && job.batch.requests.len() > 1 {
        job.abandon(Refusal::Busy);
        return Err(Step::Done);
    }
    job.split_before(last + 1);
    Ok(job)
}

fn status(keystore: &Keystore, stamp: Stamp, job: &Job, position: usize) -> WriteStatus {
    job.request_id_at(position).map_or(WriteStatus::New, |id| keystore.look_up_write(id, stamp))
}

/// Refuses those of the batch's next memcached writes that the shard with `layout` must not apply.
/// Returns whether there are any.
pub(super) fn refuse_foreign_writes(
    (keystore, layout): (&Keystore, &Layout),
    stamp: Stamp,
    job: &mut Job,
) -> bool {
    let is_exposed = job.attempt.may_have_executed();
    let refusals = job.writes().filter_map(|(position, write)| {
        let why = refusal_of_write(layout, write)?;
        if !is_exposed {
            return Some((position, why));
        }
        // An applied write is skipped, and gets its recorded outcome. But an item in its reply
        // would be looked up again, and the shard no longer has the current one.
        let request = &job.batch.requests[position];
        let needs_item = request.touched_items() > 0
            || matches!(request, Request::Write { confirm, .. } if confirm.needs_item());
        let is_applied = matches!(status(keystore, stamp, job, position), WriteStatus::Applied(_));
        (!is_applied || needs_item).then_some((position, Refusal::OutcomeUnknown))
    });
    let refusals = Vec::from_iter(refusals);
    refusals.iter().for_each(|(position, why)| job.refuse(vec![*position], *why));
    !refusals.is_empty()
}

fn refusal_of_write(layout: &Layout, write: &Operation<bytes::Bytes>) -> Option<Refusal> {
    match write.target() {
        // Transactions rely on sessions too.
        Target::Session(_) => None,
        Target::Item(key) => refusal_of_keys(layout, [key].into_iter()),
        Target::Items(keys) => refusal_of_keys(layout, packed_keys(keys)),
        Target::Prefix(_) | Target::All(_) => refusal_of_database(layout, 0)
            .or_else(|| layout.moves.is_sharing(&Slots::of_database(0)).then_some(Refusal::Moving)),
    }
}

/// Returns why the shard with `layout` does not serve a memcached request for `keys`, if it does
/// not.
#[inline]
pub(super) fn refusal_of_keys<'k>(
    layout: &Layout,
    mut keys: impl Iterator<Item = &'k [u8]>,
) -> Option<Refusal> {
    match layout.is_whole {
        true => refusal_of_slot(layout, 0),
        false => keys.find_map(|key| refusal_of_slot(layout, slot_of(key))),
    }
}

/// Returns why the shard with `layout` does not serve a request for all its keys of `db`, if it
/// does not.
pub(super) fn refusal_of_database(layout: &Layout, db: Db) -> Option<Refusal> {
    match layout.is_whole(db) {
        true => refusal_of_slot(layout, first_slot_of(db)),
        false => refusal_of_stage(layout),
    }
}

fn refusal_of_slot(layout: &Layout, slot: u16) -> Option<Refusal> {
    refusal_of_stage(layout).or_else(|| match layout.holds(slot) {
        true => None,
        false if layout.moves.missing.contains(slot) => Some(Refusal::NotServing),
        false => Some(Refusal::OtherShard),
    })
}

fn refusal_of_stage(layout: &Layout) -> Option<Refusal> {
    match layout.stage {
        _ if !layout.forwards() => Some(Refusal::Sharded),
        Stage::Active | Stage::Removed => None,
        Stage::Proposed | Stage::Reserved | Stage::Suspended => Some(Refusal::NotServing),
    }
}
