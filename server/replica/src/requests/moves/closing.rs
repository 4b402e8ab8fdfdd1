//! Completes an attempt to move slots after its handover, the log entry that makes the target their
//! owner. The progress is kept only in memory, so a new leader repeats all these steps.
//!
//! 1. The source (this shard) asks the target to *activate* the slots, which means to serve them.
//!    If the target declines, the source takes the slots back, and the move fails.
//! 2. The source forwards the slots' unacknowledged pops to the target.
//! 3. The source reports the end of the attempt. The target postpones its reply until its
//!    *standbys*, the non-voting servers that are kept for disaster recovery, have the activation.
//!    The reply names the slots that the target has lost in the meantime.
//! 4. The source removes the attempt from its layout. The same entry takes back the slots that the
//!    target lacks, and marks the items of the others for deletion. It also publishes the
//!    notifications for the keys that expired while neither shard served them.
//!
//! A *pop* is a blocking command's removal of elements, which the source remembers until the node
//! that serves the client *settles* it: that node either acknowledges the delivery or requeues the
//! elements. The unacknowledged pops of the moved slots must follow their keys to the target.

use model::collections::types::{CollectionType, Hash};
use model::commands::{IN_DOUBT_AFTER, UNACKED, UnackedPop};
use model::item::CHANNELS_DB;
use model::request::settlements::Settlements;
use model::settings::{DATABASE_ARRIVALS, presumed_last_revision};
use model::shards::messages::{Answer, Body};
use model::shards::{Export, Layout, Slots};
use model::transaction::{Edit, Effect};
use raft::{Index, Time};

use super::log::Log;
use super::mailbox::Mailbox;

/// How long the source keeps its copy of the items while it waits for the target's standbys to
/// replicate the activation of the slots.
const STANDBY_TIMEOUT_US: Time = 60_000_000;

/// The current step of an attempt whose slots have been handed over.
#[derive(Default)]
pub(super) enum Closing {
    /// The source is asking the target to start serving the slots.
    #[default]
    Activating,
    /// The source is waiting for the unacknowledged pops of the slots to be settled, or is sending
    /// them to the target. `sent` holds the tags of the pops in the message that is in flight.
    /// `since` is when this leader began the step.
    Forwarding { since: Time, sent: Vec<u64> },
    /// The source is reporting the end of the attempt to the target. `awaits_standbys` is cleared
    /// [`STANDBY_TIMEOUT_US`] after `since`, so that a lagging standby cannot block the move
    /// forever.
    Ending { since: Time, awaits_standbys: bool },
    /// The target needs nothing more. The source must still remove the attempt from its layout.
    /// `returned` holds the slots that it takes back. The target has served the others since the
    /// Unix time `activated_at_ms`, which is 0 if that time is unknown.
    Ended { returned: Slots, activated_at_ms: u64 },
}

impl Closing {
    /// Advances as far as is possible without waiting. If an entry was proposed, returns its index.
    /// That entry must be applied before the next call.
    pub(super) fn advance(
        &mut self,
        layout: &Layout,
        export: &Export,
        mailbox: &mut Mailbox,
        log: &mut Log<'_>,
    ) -> Option<Index> {
        let (slots, now_us) = (&export.transfer.slots, log.now.mono_us);
        if layout.is_gone(export.transfer.to) && !matches!(self, Closing::Ended { .. }) {
            // Take back the slots that the target has not passed on to another shard.
            let returned = slots & &layout.slots.slots_where(|grant| grant.epoch == export.epoch);
            *self = Closing::Ended { returned, activated_at_ms: 0 };
        }
        *self = match self {
            Closing::Activating => {
                let (number, unix_ms) =
                    (export.handed_over_at?, log.local.stamp(log.now)?.unix_ms());
                let keystore = &log.local.keystore;
                let revision = (layout.whole_databases_in(slots).next())
                    .map(|_| keystore.history().revision_of(keystore.applied()));
                let activate =
                    || Body::Activate { slots: slots.clone(), number, unix_ms, revision };
                match mailbox.ask(activate)? {
                    Answer::Done => Closing::Forwarding { since: now_us, sent: Vec::new() },
                    Answer::Declined => {
                        Closing::Ended { returned: slots.clone(), activated_at_ms: 0 }
                    }
                    _ => return None,
                }
            }
            Closing::Forwarding { since, sent } => {
                // Forwarding ends when no pop of the slots is left, or when the target declines the
                // pops, which then stay on this shard.
                let is_over = match mailbox.take_answer() {
                    Some(Answer::Done) => return forget_pops(std::mem::take(sent), log),
                    Some(Answer::Declined) => true,
                    Some(_) | None => {
                        mailbox.is_free() && !forward_pops(export, *since, sent, mailbox, log)
                    }
                };
                is_over.then_some(Closing::Ending { since: now_us, awaits_standbys: true })?
            }
            Closing::Ending { since, awaits_standbys } => {
                if *awaits_standbys && now_us >= *since + STANDBY_TIMEOUT_US {
                    *awaits_standbys = false;
                    mailbox.clear();
                }
                let end = || Body::End { slots: slots.clone(), awaits_standbys: *awaits_standbys };
                match mailbox.ask(end)? {
                    Answer::Ended { lacks, activated_at_ms } => {
                        Closing::Ended { returned: slots & &lacks, activated_at_ms }
                    }
                    // A target of format 8 gives no details.
                    Answer::Done => {
                        Closing::Ended { returned: Slots::default(), activated_at_ms: 0 }
                    }
                    // A refusal does not confirm that the target has the slots, so ask again.
                    _ => return None,
                }
            }
            // The cleanup is deleting the items of leftover slots, so this shard must not serve any
            // of them until it has finished.
            Closing::Ended { returned, .. } if layout.moves.leftovers.overlaps(returned) => {
                return None;
            }
            Closing::Ended { returned, activated_at_ms } => {
                return finish(layout, export, returned, *activated_at_ms, log);
            }
        };
        self.advance(layout, export, mailbox, log)
    }
}

/// Proposes the entry that ends the attempt, and returns its index. See [`Closing::Ended`] for the
/// arguments.
fn finish(
    layout: &Layout,
    export: &Export,
    returned: &Slots,
    activated_at_ms: u64,
    log: &mut Log<'_>,
) -> Option<Index> {
    let stamp = log.local.stamp_for_own_transaction(log.now)?;
    let delivered = &export.transfer.slots - returned;
    // The entry advances the clock before it takes slots back, so their keys are foreign up to and
    // including its time.
    let mut changes = Vec::new();
    for (slots, until_ms) in [(&delivered, activated_at_ms), (returned, stamp.unix_ms())] {
        log.local.keystore.encode_unreported_expiries(slots, until_ms, &mut changes);
    }
    // `revision` is the index that the proposed entry will have.
    let revision = log.local.node.last_index() + 1;
    // The target may have served watches of the databases that return.
    let (settings, last) = (log.local.keystore.settings(), presumed_last_revision(stamp.unix_ms()));
    if let Some(value) = settings.with_arrival((layout, returned), revision, last) {
        let edit = Edit::Configure(value.as_bytes());
        Effect { db: CHANNELS_DB, key: DATABASE_ARRIVALS.as_bytes(), edit }.encode(&mut changes);
    }
    log.change_layout_after(stamp, changes, |layout| {
        layout.moves.export = None;
        layout.moves.discard(&(&delivered - &layout.held_slots()));
        if !returned.is_empty() {
            // The handover assigned the slots to the target at the attempt's epoch. An assignment
            // with a higher epoch wins, and `epoch + 1` is reserved for this one.
            layout.acquire(returned, export.epoch + 1, revision);
            layout.moves.fail(format!(
                "{} returned from shard {}, because one of the two shards \
                 was lost, restored, recovered or replaced during the move: repeat the move",
                returned.describe(),
                export.transfer.to
            ));
        }
    })
}

/// Sends the target the next unacknowledged pops of the moved slots, and records their tags in
/// `sent`. A pop is sent once it has been requeued, or once its node can no longer be expected to
/// settle it. Returns whether this shard still has any pop of those slots, sent or not.
fn forward_pops(
    export: &Export,
    since: Time,
    sent: &mut Vec<u64>,
    mailbox: &mut Mailbox,
    log: &mut Log<'_>,
) -> bool {
    let item = log.local.keystore.get_in(CHANNELS_DB, &UNACKED);
    let unacked = item.map_or_else(Hash::default, |item| Hash::of(item.collection()));
    let is_moved = |pop: &UnackedPop<'_>| export.transfer.slots.contains_key(pop.db, pop.key);
    let mut pops = UnackedPop::all(&unacked).filter(is_moved).peekable();
    let has_pops = pops.peek().is_some();

    // A pop is *in doubt* if its node has not settled it within `IN_DOUBT_AFTER`. An outage may
    // have kept the node from doing so, so measure that timeout from `since`, when this leader
    // began to wait. A pop that was already in doubt when the attempt began need not wait again.
    // The attempt's epoch is approximately the time at which it began, in Unix milliseconds.
    let has_waited = log.now.mono_us >= since + IN_DOUBT_AFTER.as_micros() as Time;
    let mut data = Vec::new();
    sent.clear();
    let due = pops.filter(|pop| has_waited || pop.is_requeued || pop.is_in_doubt(export.epoch));
    for pop in UnackedPop::in_export_order(due) {
        pop.export(&mut data);
        sent.push(pop.tag);
        if data.len() >= log.executor.thresholds.part_bytes {
            break;
        }
    }
    if (!sent.is_empty() || !has_pops) && log.local.keystore.is_ahead() {
        // An uncommitted entry may have requeued one of these pops, or settled the last one.
        log.local.keystore.rewind();
        return forward_pops(export, since, sent, mailbox, log);
    }
    if !sent.is_empty() {
        mailbox.post(Body::Pops, data);
    }
    has_pops
}

/// Proposes to remove the pops that the target has taken over, and returns the entry's index. If
/// this fails, the pops are sent again.
fn forget_pops(acked: Vec<u64>, log: &mut Log<'_>) -> Option<Index> {
    let stamp = log.local.stamp_for_own_transaction(log.now)?;
    let transaction = Settlements { acked, requeued: Vec::new() }.transaction();
    log.executor.propose_internal(log.now, log.local, stamp, &transaction)?;
    Some(log.local.node.last_index())
}
