//! Carries an attempt from its handover to its end. A new leader repeats these steps from the first.

use model::collections::types::{CollectionType, Hash};
use model::commands::{IN_DOUBT_AFTER, UNACKED, UnackedPop};
use model::operation::CHANNELS_DB;
use model::request::settlements::Settlements;
use model::shards::messages::{Answer, Body};
use model::shards::{Export, Layout, slot_of};
use raft::{Index, Time};

use super::log::Log;
use super::mailbox::Mailbox;

/// How long the source keeps its items for standbys of the target that lack the activation.
const STANDBY_TIMEOUT_US: Time = 60_000_000;

#[derive(Default)]
pub(super) enum Closing {
    /// The target is being told to serve the slots.
    #[default]
    Activating,
    /// The target has declined the slots, so they return to this shard.
    TakingBack,
    /// The unacknowledged pops of the slots are being settled or sent. `sent` are the tags in flight.
    Forwarding { since: Time, sent: Vec<u64> },
    /// The target is being told that the attempt is over.
    Ending { since: Time, awaits_standbys: bool },
    /// Only this shard's record of the attempt remains.
    Ended,
}

impl Closing {
    /// Takes the steps that are possible now. Returns the index of an entry that must be applied
    /// before the next step.
    pub(super) fn advance(
        &mut self,
        layout: &Layout,
        export: &Export,
        mailbox: &mut Mailbox,
        log: &mut Log<'_>,
    ) -> Option<Index> {
        let (slots, now_us) = (&export.transfer.slots, log.now.mono_us);
        if layout.member(export.transfer.to).is_none_or(|target| target.is_removed) {
            *self = Closing::Ended;
        }
        *self = match self {
            Closing::Activating => {
                let (number, unix_ms) =
                    (export.handed_over_at?, log.local.stamp(log.now)?.unix_ms());
                match mailbox.ask(|| Body::Activate { slots: slots.clone(), number, unix_ms })? {
                    Answer::Done => Closing::Forwarding { since: now_us, sent: Vec::new() },
                    Answer::Declined => Closing::TakingBack,
                    _ => return None,
                }
            }
            Closing::TakingBack if layout.moves.leftovers.overlaps(slots) => return None,
            Closing::TakingBack => {
                let revision = log.local.node.last_index() + 1;
                return log.change_layout(|layout| {
                    layout.acquire(slots, export.epoch + 1, revision);
                    layout.moves.export = None;
                    layout.moves.fail(format!(
                        "the slots {slots} have returned from shard {}, which was restored or replaced \
                         during their move: repeat the move",
                        export.transfer.to
                    ));
                });
            }
            Closing::Forwarding { since, sent } => {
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
                mailbox.ask(|| Body::End { awaits_standbys: *awaits_standbys })?;
                Closing::Ended
            }
            Closing::Ended => {
                return log.change_layout(|layout| {
                    layout.moves.export = None;
                    layout.moves.discard(&(slots - &layout.held_slots()));
                });
            }
        };
        self.advance(layout, export, mailbox, log)
    }
}

/// Sends the pops of the moved slots that their nodes have requeued or can no longer be expected to
/// settle, and records their tags in `sent`. Returns whether this shard has any pop of those slots.
fn forward_pops(
    export: &Export,
    since: Time,
    sent: &mut Vec<u64>,
    mailbox: &mut Mailbox,
    log: &Log<'_>,
) -> bool {
    let Some(item) = log.local.keystore.get_in(CHANNELS_DB, &UNACKED) else { return false };
    let unacked = Hash::of(item.collection());
    let is_moved = |pop: &UnackedPop<'_>| export.transfer.slots.contains(slot_of(pop.key));
    let mut pops = UnackedPop::all(&unacked).filter(is_moved).peekable();
    let has_pops = pops.peek().is_some();

    // An outage may have kept a node from settling a pop, so count only this leader's time. The epoch
    // is about the time at which the attempt began.
    let has_waited = log.now.mono_us >= since + IN_DOUBT_AFTER.as_micros() as Time;
    let mut data = Vec::new();
    sent.clear();
    for pop in pops.filter(|pop| has_waited || pop.is_requeued || pop.is_in_doubt(export.epoch)) {
        pop.export(&mut data);
        sent.push(pop.tag);
        if data.len() >= log.executor.thresholds.part_bytes {
            break;
        }
    }
    if !sent.is_empty() {
        mailbox.post(Body::Pops, data);
    }
    has_pops
}

/// Removes the pops that the target has taken over. If this fails, they are sent again.
fn forget_pops(acked: Vec<u64>, log: &mut Log<'_>) -> Option<Index> {
    let stamp = log.local.stamp_for_own_transaction(log.now)?;
    let transaction = Settlements { acked, requeued: Vec::new() }.transaction();
    log.executor.propose_internal(log.now, log.local, stamp, &transaction)?;
    Some(log.local.node.last_index())
}
