//! Runs an attempt to move slots from its beginning to the handover, the log entry that makes the
//! target their owner.
//!
//! The leader sends the items to the target in [`Body::Copy`] messages, called *copies*:
//!
//! 1. It asks the target to accept the attempt, and checks that their clocks agree.
//! 2. It sends the items in [rounds](state::keystore::Export). Each round sends the keys that
//!    changed during the previous one, and continues a scan of the table until that scan is
//!    complete.
//! 3. Once a round after the scan is short, it pauses all writes, waits until the earlier ones are
//!    applied, and sends the remaining changes. The last copy of that round is marked as *final*,
//!    which makes the target delay requests for the slots instead of redirecting them.
//! 4. When the target has acknowledged the final copy, the leader proposes the handover.
//!
//! If the pause takes too long, the leader resumes the writes and continues with rounds.
//!
//! Two types are named `Export`. The one imported here, `model::shards::Export`, is the replicated
//! record of the attempt in the shard's layout. `keystore::Export` is local to the leader, and
//! tracks the scan and the keys that remain to be sent.
//!
//! **Invariant.** The leader proposes the handover only while writes are paused, all earlier writes
//! are applied, and the target has acknowledged every change of the moving keys.

use model::collections::types::{CollectionType, Hash};
use model::commands::LIBRARIES;
use model::item::CHANNELS_DB;
use model::shards::messages::{Answer, Body};
use model::shards::{Epoch, Export};
use raft::{Index, Time};
use state::keystore::{self, ExportStop};

use super::log::Log;
use super::mailbox::Mailbox;

/// The maximum difference between the Unix times of the two shards. The move fails if their clocks
/// differ by more.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1000;

/// A round that is at most this long is short enough to pause writes for the next one.
const SHORT_ROUND_US: Time = 10_000;

/// The initial time limit of a pause of writes. A fixed limit would make every move fail with slow
/// disks or distant shards, so the limit grows when pauses exceed it.
const PAUSE_US: Time = 60_000;
/// The number of timed-out pauses after which the time limit doubles.
const PAUSES_PER_DOUBLING: u32 = 3;

/// The number of timed-out pauses after which the move fails.
const MAX_PAUSES: u32 = 6 * PAUSES_PER_DOUBLING;
/// The number of long rounds after which the move fails. Rounds during the scan do not count.
const MAX_LONG_ROUNDS: u32 = 200;

/// The move fails if tracking the changed keys takes more memory than the larger of this size and a
/// tenth of the keystore's memory.
const MIN_CHANGED_BYTES: u64 = 64 * 1024 * 1024;

/// The move fails if the target does not answer for this long.
const MAX_SILENCE_US: Time = 60_000_000;

/// A reason for `Interruption::Failed`.
const CANNOT_CATCH_UP: &str =
    "the keys change faster than they can be copied: try again with fewer slots or less load";

/// Why copying has ended.
pub(super) enum Interruption {
    /// The handover has been proposed at this index. Writes stay paused until it is applied.
    HandedOver(Index),
    /// A new attempt is needed. Its epoch, the number that identifies and orders attempts, must be
    /// above this one.
    Restart(Epoch),
    /// The transfer is impossible, for this reason. The caller puts "the slots ... could not move
    /// to shard N, because" in front of the text, so "it" means the target.
    Failed(String),
}

/// The progress of an attempt before its handover.
#[derive(Default)]
pub(super) struct Copying {
    /// The clock offsets (replicated clock minus Unix time) of the source and the target, once the
    /// target has accepted the attempt. Items' deadlines are stored in terms of the replicated
    /// clock, so they are converted with these offsets. If either changes, the deadlines already
    /// sent are wrong, and the attempt restarts.
    offsets_ms: Option<[u64; 2]>,
    estimated_bytes: u64,
    sent_bytes: u64,
    /// The number of [`Body::Copy`] messages sent.
    number: u64,
    /// Whether the last copy was marked as final, so that the target expects the handover.
    is_prepared: bool,
    /// The encoded items for the next copy.
    records: Vec<u8>,
    /// `None` while `records` is being filled. Afterward, whether that copy is marked as final.
    next_is_final: Option<bool>,
    /// The newest entry that `records` may reflect. They are sent only once it is committed.
    exported_through: Index,
    /// The last CAS token that had been issued as of `exported_through`.
    last_token: u64,
    round: Round,
    long_rounds: u32,
    /// While writes are paused: when the pause times out, and the last log index before it began.
    pause: Option<(Time, Index)>,
    failed_pauses: u32,
    /// When writes may be paused again. After a timed-out pause, they run for twice its time limit.
    next_pause_at: Time,
}

#[derive(Default)]
struct Round {
    is_running: bool,
    /// Whether the scan of the table was complete when the round began.
    follows_scan: bool,
    began_at: Time,
    /// The value of `sent_bytes` when the round began.
    sent_before: u64,
}

impl Copying {
    /// Estimates the progress in percent. The result tends to be too low, because an encoded item
    /// is smaller than the item in memory.
    pub(super) fn percent(&self) -> u8 {
        match self.round.follows_scan {
            true => 99,
            false => (100 * self.sent_bytes / self.estimated_bytes.max(1)).min(99) as u8,
        }
    }

    /// Advances as far as is possible without waiting. Returns when the next step is due, or `None`
    /// if only an answer from the target or an applied entry can trigger it. `Some(0)` means in the
    /// next turn of the event loop.
    pub(super) fn advance(
        &mut self,
        export: &Export,
        mailbox: &mut Mailbox,
        log: &mut Log<'_>,
    ) -> Result<Option<Time>, Interruption> {
        if mailbox.silence_us(log.now) >= MAX_SILENCE_US {
            // "It" is the target, which the caller names in a prefix to this message.
            return Err(Interruption::Failed(
                "it has not accepted any write for a minute".to_owned(),
            ));
        }
        let Some([own_ms, offset_ms]) = self.offsets_ms else {
            return self.begin(export, mailbox, log);
        };
        if own_ms != log.local.keystore.stamp().offset_ms {
            return Err(Interruption::Restart(export.epoch));
        }
        match mailbox.take_answer() {
            None => {}
            // For the `outdated` keys, the target lacks the version that the differences it was
            // sent refer to. Send those items in full.
            Some(Answer::Copied { outdated }) => {
                outdated.iter().for_each(|key| log.local.keystore.export_again(key));
            }
            Some(other) => return Err(unexpected(other)),
        }
        self.check_limits(log)?;

        // Prepare one copy while the previous one is in flight.
        loop {
            let is_committed = self.exported_through <= log.local.keystore.applied();
            let may_post = is_committed && mailbox.is_free();
            if let Some(is_final) = self.next_is_final.take_if(|_| may_post) {
                (self.number, self.is_prepared) = (self.number + 1, is_final);
                self.sent_bytes += self.records.len() as u64;
                let (number, last_token) = (self.number, self.last_token);
                let body = Body::Copy { number, offset_ms, last_token, is_final };
                mailbox.post(body, std::mem::take(&mut self.records));
                // Let the turn end, so that the message leaves before the next one is prepared.
                return Ok(Some(0));
            }
            if self.next_is_final.is_some()
                || (!self.round.is_running && !self.begin_round(export, mailbox, log)?)
            {
                let next_pause = Some(self.next_pause_at).filter(|at| *at > log.now.mono_us);
                return Ok(self.pause.map(|(until, _)| until).or(next_pause));
            }
            self.exported_through = self.exported_through.max(log.local.keystore.executed());
            self.last_token = self.last_token.max(log.local.keystore.cas_counter());
            match log.local.keystore.continue_export(&mut self.records) {
                None => return Err(Interruption::Restart(export.epoch)),
                Some(ExportStop::Yielded) => return Ok(Some(0)),
                Some(ExportStop::Full) => self.next_is_final = Some(false),
                Some(ExportStop::RoundEnded) => {
                    self.round.is_running = false;
                    let is_final = self.pause.is_some();
                    self.next_is_final = (is_final || !self.records.is_empty()).then_some(is_final);
                    if self.next_is_final.is_none() {
                        return Ok(Some(0));
                    }
                }
            }
        }
    }

    /// Asks the target to accept the attempt. Once it has, compares the two shards' clocks and
    /// starts the keystore's export.
    fn begin(
        &mut self,
        export: &Export,
        mailbox: &mut Mailbox,
        log: &mut Log<'_>,
    ) -> Result<Option<Time>, Interruption> {
        let Some(stamp) = log.local.stamp(log.now) else { return Ok(None) };
        let (keystore, slots) = (&mut log.local.keystore, &export.transfer.slots);
        let answer = mailbox.ask(|| {
            keystore.rewind();
            let libraries = keystore.get_in(CHANNELS_DB, &LIBRARIES);
            let libraries = libraries.map_or_default(|it| Hash::of(it.collection()));
            let requirements = keystore.settings().move_requirements(&libraries);
            self.estimated_bytes = keystore.estimate_bytes(slots);
            let (slots, bytes) = (slots.clone(), self.estimated_bytes);
            let layout = keystore.settings().shard_layout();
            let databases = layout.map_or_default(|layout| layout.slots.database_grants());
            let is_whole = layout.is_some_and(|layout| layout.is_whole);
            Body::Begin { slots, bytes, format: stamp.version, requirements, databases, is_whole }
        });
        let (offset_ms, unix_ms) = match answer {
            None => return Ok(None),
            Some(Answer::Ready { offset_ms, unix_ms }) => (offset_ms, unix_ms),
            Some(other) => return Err(unexpected(other)),
        };
        // The target read its clock between the sending of the message and now, so only the
        // distance from that interval is certain to be clock skew.
        let difference_ms =
            mailbox.sent_ms.saturating_sub(unix_ms).max(unix_ms.saturating_sub(stamp.unix_ms()));
        if difference_ms > MAX_CLOCK_DIFFERENCE_MS {
            return Err(Interruption::Failed(format!(
                "the clocks of the two shards differ by {difference_ms} ms: synchronize them"
            )));
        }
        let own_ms = keystore.stamp().offset_ms;
        let shift_ms = offset_ms.wrapping_sub(own_ms).cast_signed();
        let message_bytes = log.executor.thresholds.part_bytes;
        keystore.set_export(Some(keystore::Export::new(slots.clone(), shift_ms, message_bytes)));
        self.offsets_ms = Some([own_ms, offset_ms]);
        Ok(Some(0))
    }

    /// Ends a pause that has reached its time limit, and fails if the move is not making progress.
    fn check_limits(&mut self, log: &mut Log<'_>) -> Result<(), Interruption> {
        if self.pause.take_if(|(until, _)| *until <= log.now.mono_us).is_some() {
            log.local.is_handing_over = false;
            self.next_pause_at = log.now.mono_us + 2 * self.pause_us();
            self.failed_pauses += 1;
        }
        let max_bytes = MIN_CHANGED_BYTES.max(log.local.keystore.memory_bytes() / 10);
        let is_hopeless = self.failed_pauses >= MAX_PAUSES
            || self.long_rounds >= MAX_LONG_ROUNDS
            || log.local.keystore.export().is_some_and(|it| it.changed_bytes() > max_bytes);
        if is_hopeless { Err(Interruption::Failed(CANNOT_CATCH_UP.to_owned())) } else { Ok(()) }
    }

    fn pause_us(&self) -> Time {
        PAUSE_US << (self.failed_pauses / PAUSES_PER_DOUBLING)
    }

    /// Decides what follows a round: another one, a pause, or the handover. Returns whether a round
    /// has begun.
    fn begin_round(
        &mut self,
        export: &Export,
        mailbox: &Mailbox,
        log: &mut Log<'_>,
    ) -> Result<bool, Interruption> {
        let now_us = log.now.mono_us;
        let items = log.local.keystore.export().ok_or(Interruption::Restart(export.epoch))?;
        let (has_scanned, has_changes) = (items.has_scanned_all(), items.changed_bytes() > 0);
        // After the scan, wait for the answer to the last copy. A round's duration then includes
        // its delivery, and the handover cannot precede the acknowledgment.
        if has_scanned && !mailbox.is_free() {
            return Ok(false);
        }
        if self.pause.is_none() && self.round.follows_scan {
            // A round that fits into one message counts as short, because it cannot shrink further.
            let is_short = now_us <= self.round.began_at + SHORT_ROUND_US
                || self.sent_bytes
                    <= self.round.sent_before + log.executor.thresholds.part_bytes as u64;
            if (is_short || !has_changes)
                && now_us >= self.next_pause_at
                && !log.local.blocks_writes()
            {
                self.pause = Some((now_us + self.pause_us(), log.local.node.last_index()));
                log.local.is_handing_over = true;
            } else if !has_changes {
                return Ok(false);
            }
            self.long_rounds += u32::from(!is_short);
        }
        if let Some((_, last_write)) = self.pause {
            if log.local.keystore.applied() < last_write {
                return Ok(false);
            }
            // The target has acknowledged a final copy, and no key has changed since. Otherwise,
            // another round is needed, which ends with a final copy.
            if self.is_prepared && !has_changes {
                return self
                    .hand_over(export, log)
                    .map_or(Ok(false), |index| Err(Interruption::HandedOver(index)));
            }
        }
        log.local.keystore.export().into_iter().for_each(keystore::Export::begin_round);
        let (began_at, sent_before) = (now_us, self.sent_bytes);
        self.round = Round { is_running: true, follows_scan: has_scanned, began_at, sent_before };
        Ok(true)
    }

    /// Proposes the entry that gives the slots to the target, unless the move has been cancelled.
    fn hand_over(&self, export: &Export, log: &mut Log<'_>) -> Option<Index> {
        let unix_ms = log.local.clock.cluster_ms();
        // The pause blocks the leader's own writes too, so lift it for this one entry.
        log.local.is_handing_over = false;
        let index = log.change_layout(|layout| {
            let moves = &mut layout.moves;
            if moves.export.as_ref() == Some(export) && !moves.is_export_called_off() {
                moves.plan.remove(0);
                // `handed_over_at` is not a time, but the sequence number of the final copy.
                moves.export = Some(Export { handed_over_at: Some(self.number), ..export.clone() });
                moves.moved_at_ms = unix_ms;
                layout.slots.grant(&export.transfer.slots, export.transfer.to, export.epoch);
            }
        });
        log.local.is_handing_over = true;
        index
    }
}

/// Converts an answer that does not confirm the message into the reason for ending the attempt.
fn unexpected(answer: Answer) -> Interruption {
    match answer {
        Answer::Restart(epoch) => Interruption::Restart(epoch),
        Answer::Refused(why) => Interruption::Failed(why),
        other => Interruption::Failed(format!("it sent the unexpected reply {other:?}")),
    }
}
