//! The target's side of a slot move, which handles the source's
//! [messages](crate::shards::messages).
//!
//! The *source* is the shard that gives slots away, and the *target* imports them. A move may
//! take several *attempts*, each identified by an *epoch* that is higher than that of any earlier
//! one. A *grant* is the record in a shard's [`Layout`] that a shard owns some slots as of an
//! epoch. The grant with the highest epoch wins.
//!
//! The source repeats each message until it gets a reply, so every handler must tolerate
//! duplicates. A successful attempt has these steps:
//!
//! 1. `Begin` checks that the target can take the slots, and records the import as `Copying`.
//! 2. Numbered `Copy` messages store the items, which clients cannot see yet. The final one, sent
//!    while the source's writes are paused, makes the import `Prepared`.
//! 3. The source logs the *handover*, which commits the attempt. Its `Activate` then makes the
//!    target grant itself the slots at the attempt's epoch, and the import becomes `Serving`.
//! 4. `Pops` messages transfer the [unacknowledged pops](super::unacked) of the slots.
//! 5. `End` removes the import. If the attempt did not reach `Serving`, its items are deleted.
//!    Otherwise, the reply tells the source whether it may delete its own items.
//!
//! The layout, which is a setting, records only the stage of an import. The state that changes with
//! every message is stored as items in the internal database [`CHANNELS_DB`], so that the settings
//! change only a few times per move.

mod items;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use collections::types::Hash;
use serde::{Deserialize, Serialize};

use super::functions::LIBRARIES;
use super::{layouts, unacked};
use crate::commands::draft::{CommandResult, Draft, Item, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::item::{CHANNELS_DB, ItemType};
use crate::shards::messages::{Answer, Body, Message};
use crate::shards::{Grant, Import, ImportStage, Layout, Slots, Stage};

/// The key of the import's [`Progress`], as JSON.
static PROGRESS: Bytes = Bytes::from_static(b"import-progress");

/// The key of a hash whose fields are the delivery tags of the unacknowledged pops that the import
/// has taken over. It keeps a repeated message from requeuing a pop twice.
static ADOPTED: Bytes = Bytes::from_static(b"import-pops");

/// The maximum number of CAS tokens that one transaction skips. Effects store tokens as `u32`
/// offsets, and the rest of that range is left for the items that the transaction stores.
const MAX_SKIPPED_TOKENS: u32 = u32::MAX / 2;

/// The sequence number of the last stored `Copy` message, and the keys that the reply asked the
/// source to send again in full. A duplicate of that message gets the same reply.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    number: u64,
    outdated: Vec<Vec<u8>>,
}

/// Implements `shards.receive MESSAGE DATA`, which replies with an [`Answer`] as JSON.
pub(super) fn receive(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let message: Message = serde_json::from_slice(&args[1]).or(Err(SYNTAX_ERROR))?;
    let is_addressed = |it: &&Layout| (it.deployment, it.own) == (message.deployment, message.to);
    let answer = match draft.shard_layout().filter(is_addressed) {
        Some(old) if matches!(old.stage, Stage::Active | Stage::Removed) => {
            let mut target = Target { draft, layout: old.clone(), message: &message };
            let answer = target.handle(&args[2])?;
            let new = target.layout;
            if new != *old {
                layouts::store_layout(draft, &new.next(new.stage).to_string(), new.forwards());
            }
            answer
        }
        Some(_) | None => later("it is not an active shard of this deployment"),
    };
    Ok(Reply::bulk(serde_json::to_string(&answer).expect("an answer serializes to JSON")))
}

/// Asks the source to repeat the message later. In `why`, as in the reasons for a refusal, "it" is
/// the target.
fn later(why: &str) -> Answer {
    Answer::Later(why.to_owned())
}

/// The target shard while it handles one message. `layout` is a working copy, which [`receive`]
/// stores afterward if it has changed.
struct Target<'a, 'b> {
    draft: &'a mut Draft<'b>,
    layout: Layout,
    message: &'a Message,
}

impl Target<'_, '_> {
    fn handle(&mut self, data: &[u8]) -> Result<Answer, Reply> {
        let Message { from, generation, .. } = *self.message;
        match self.layout.member(from) {
            None => return Ok(later("it does not know the source shard yet")),
            // A shard's generation increases when it is readmitted, replaced or removed, so this
            // message comes from a cluster that no longer acts as the source.
            Some(source) if source.generation > generation => {
                return Ok(Answer::Refused("the source shard has been replaced".to_owned()));
            }
            Some(_) => {}
        }
        match &self.message.body {
            Body::Begin { format, .. } if *format != self.draft.version() => {
                Ok(later("the two shards use different formats until their upgrade is complete"))
            }
            Body::Begin { slots, bytes, requirements, databases, is_whole, .. } => {
                if !self.layout.forwards() {
                    self.layout.learn_grants(databases);
                }
                self.layout.is_whole &= is_whole;
                self.begin(slots, *bytes, requirements)
            }
            // The source converts the items' deadlines with the clock offset from the reply to
            // `Begin`. If the offset has changed since, the items would expire at the wrong time.
            Body::Copy { offset_ms, .. } if *offset_ms != self.offset_ms() => Ok(self.restart()),
            Body::Copy { number, last_token, is_final, .. } => {
                self.copy(*number, *last_token, *is_final, data)
            }
            Body::Activate { slots, number, unix_ms, revision } => {
                Ok(self.activate(slots, *number, *unix_ms, revision.unwrap_or(0)))
            }
            Body::Pops if self.stage() == Some(ImportStage::Serving) => {
                unacked::adopt(self.draft, data, &ADOPTED).map(|()| Answer::Done)
            }
            // This shard does not know the attempt as activated, so the source keeps the pops.
            Body::Pops => Ok(Answer::Declined),
            Body::End { slots, awaits_standbys } => Ok(self.end(slots, *awaits_standbys)),
        }
    }

    /// Returns the import, if it is the attempt that the message is about.
    fn import(&self) -> Option<&Import> {
        let Message { from, epoch, .. } = *self.message;
        self.layout.moves.import.as_ref().filter(|it| (it.from, it.epoch) == (from, epoch))
    }

    fn stage(&self) -> Option<ImportStage> {
        self.import().map(|import| import.stage)
    }

    fn set_stage(&mut self, stage: ImportStage) {
        self.layout.moves.import.iter_mut().for_each(|import| import.stage = stage);
    }

    fn unix_ms(&self) -> u64 {
        self.draft.now_ms().cast_unsigned()
    }

    /// Returns this shard's replicated clock, on which deadlines are stored, minus Unix time.
    fn offset_ms(&self) -> u64 {
        // `deadline_after(t)` is `t + 1 + offset`.
        self.draft.deadline_after(0) - 1
    }

    /// Asks the source to begin a new attempt with a higher epoch.
    fn restart(&self) -> Answer {
        Answer::Restart(self.layout.last_epoch())
    }

    /// Handles `Begin`. `bytes` is the estimated size of the items, and `requirements` has hashes
    /// of the source's users, item size limit and functions, which must equal this shard's.
    fn begin(
        &mut self,
        slots: &Slots,
        bytes: u64,
        requirements: &BTreeMap<String, u64>,
    ) -> Result<Answer, Reply> {
        let Message { from, generation, epoch, .. } = *self.message;
        let ready = Answer::Ready { offset_ms: self.offset_ms(), unix_ms: self.unix_ms() };
        if self.import().is_some() {
            // The message is a duplicate.
            return Ok(ready);
        }
        if self.layout.moves.import.as_ref().is_some_and(|it| it.from != from) {
            return Ok(later("it is receiving slots from another shard"));
        }
        if epoch <= self.layout.last_epoch() {
            return Ok(self.restart());
        }
        if let Some(why) = self.obstacle(slots, requirements)? {
            return Ok(Answer::Refused(why));
        }

        // Any import that is still recorded is an earlier attempt of the same source. The source
        // logs a new attempt before it sends `Begin`, and from then on never commits an earlier
        // one, so that import can be ended.
        let moves = &mut self.layout.moves;
        moves.end_import();
        if moves.export.as_ref().is_some_and(|export| export.transfer.slots.overlaps(slots)) {
            return Ok(later("it is completing an earlier move of these slots"));
        }

        // Stale items must not mix with the imported ones. Schedule those that a restore has left
        // in these slots (`kept`) for deletion, and wait until the leader has deleted all items
        // that are so scheduled (`leftovers`).
        moves.discard(&(&moves.kept & slots));
        if !moves.leftovers.is_empty() {
            return Ok(later("it is deleting the keys of an earlier move"));
        }
        self.forget_progress();
        let evictable = evictable_bytes(self.draft);
        if let Some(why) = capacity_error(self.draft, bytes, evictable) {
            return Ok(Answer::Refused(why));
        }
        let (slots, stage) = (slots.clone(), ImportStage::Copying);
        self.layout.moves.import = Some(Import { from, generation, epoch, slots, stage });
        self.layout.moves.last_epoch = epoch;
        Ok(ready)
    }

    /// Returns the reason why this shard cannot take `slots` from a source with these
    /// `requirements`, or `None` if it can.
    fn obstacle(
        &mut self,
        slots: &Slots,
        requirements: &BTreeMap<String, u64>,
    ) -> Result<Option<String>, Reply> {
        if self.layout.stage == Stage::Removed {
            return Ok(Some("it has been removed".to_owned()));
        }
        if self.layout.held_slots().overlaps(slots) {
            let why = "it already serves some of these slots: run `store shards form` to update \
                       the shards' layouts";
            return Ok(Some(why.to_owned()));
        }
        // The flush would delete the imported keys. No new one is accepted during the import.
        if self.draft.facts().has_delayed_flush && !slots.hash_slots().is_empty() {
            let why = "it has a delayed `flush_all` pending: wait for that, or run FLUSHALL there";
            return Ok(Some(why.to_owned()));
        }
        let libraries = self.draft.within(CHANNELS_DB, |draft| draft.open::<Hash>(&LIBRARIES))?;
        let own = self.draft.settings().move_requirements(&libraries);
        let names = BTreeSet::from_iter(own.keys().chain(requirements.keys()));
        let differing = names.into_iter().filter(|name| own.get(*name) != requirements.get(*name));
        let differing = Vec::from_iter(differing.map(String::as_str)).join(" and ");
        Ok((!differing.is_empty())
            .then(|| format!("the two shards differ in {differing}: configure both alike")))
    }

    /// Handles the `Copy` with sequence number `number`, whose items are in `data`. `last_token` is
    /// the last CAS token that the source has issued.
    fn copy(
        &mut self,
        number: u64,
        last_token: u64,
        is_final: bool,
        data: &[u8],
    ) -> Result<Answer, Reply> {
        let Some(import) = self.import().filter(|it| it.stage != ImportStage::Serving).cloned()
        else {
            return Ok(self.restart());
        };
        let mut progress = self.progress();
        if number <= progress.number {
            return Ok(Answer::Copied { outdated: progress.outdated });
        }
        if number != progress.number + 1 {
            return Ok(self.restart());
        }

        // A CAS token that a client has received from the source must not match any item here, so
        // raise this shard's token counter past the source's. One transaction can skip only so many
        // tokens, so for a larger gap the source is asked to repeat the message. Skipping takes
        // effect only if the transaction stores an item, so it stores the progress record again.
        let behind = last_token.saturating_sub(self.draft.last_token());
        self.draft.token_after(behind.min(MAX_SKIPPED_TOKENS.into()) as u32);
        if behind > MAX_SKIPPED_TOKENS.into() {
            return self.save(&progress).map(|()| later("it is raising its CAS tokens"));
        }
        // Refusing an import after evicting keys for it would lose those keys for nothing. If the
        // size in `Begin` was too low, a shard that evicts therefore exceeds its memory limit until
        // it serves the imported keys, and can evict them too. Protected keys must fit now.
        let mut databases =
            import.slots.databases().chain((!import.slots.hash_slots().is_empty()).then_some(0));
        let evictable = self.draft.facts().evict_databases;
        let evicts = evicts(self.draft) && databases.all(|db| evictable.contains(db));
        let reclaimable = if evicts { u64::MAX } else { evictable_bytes(self.draft) };
        if let Some(why) = capacity_error(self.draft, data.len() as u64, reclaimable) {
            return Ok(Answer::Refused(why));
        }
        // Otherwise, let the limits reject these effects, as they would a client's write.
        self.draft.needs_memory = !evicts;
        progress = Progress { number, outdated: items::store(self.draft, &import.slots, data)? };
        self.save(&progress)?;
        self.set_stage(if is_final { ImportStage::Prepared } else { ImportStage::Copying });
        Ok(Answer::Copied { outdated: progress.outdated })
    }

    /// Handles `Activate`. `number` is the sequence number of the source's last `Copy`.
    /// `unix_ms` and `revision` are the source's time and revision after the handover.
    fn activate(&mut self, slots: &Slots, number: u64, unix_ms: u64, revision: u64) -> Answer {
        let epoch = self.message.epoch;
        if self.stage() == Some(ImportStage::Prepared) && self.progress().number == number {
            // Wait for this clock to catch up, or keys that expired on the source could reappear.
            if self.unix_ms() < unix_ms {
                return later("its clock is behind");
            }
            self.set_stage(ImportStage::Serving);
            // `revision() + 1` is the index of this transaction's own log entry.
            self.layout.acquire(slots, epoch, self.draft.revision() + 1);
            layouts::record_arrival(self.draft, (&self.layout, slots), revision);
            self.layout.moves.moved_at_ms = self.unix_ms();
            self.layout.moves.activation = Some((epoch, self.unix_ms()));
            return Answer::Done;
        }
        // The import is not prepared. That is expected if the message is a duplicate, and this
        // shard has activated the slots already. If it lacks only some of them, the reply to `End`
        // names those.
        if self.undelivered(slots) != *slots {
            return Answer::Done;
        }

        // The source handed the slots over only after the import was prepared. Since then, either
        // this shard has been restored, recovered or replaced, or it has ended the import because
        // the source was being readmitted (put back into service after a restore or recovery).
        // Decline, so that the source takes the slots back.
        if self.import().is_some() {
            self.layout.moves.end_import();
        }
        Answer::Declined
    }

    /// Returns those of the attempt's `slots` that this shard neither holds nor has passed on.
    ///
    /// After an activation, the layout shows an owner from this attempt, or from a later one if the
    /// slots have moved again. Two cases look the same, but are no proof of a delivery:
    ///
    /// - The source owns the slots at the attempt's epoch plus 1, because it has taken them back.
    /// - This shard owns the slots at the attempt's epoch, but is missing their items because it
    ///   was restored, recovered or replaced.
    fn undelivered(&self, slots: &Slots) -> Slots {
        let (Message { from, epoch, .. }, layout) = (self.message, &self.layout);
        let is_returned = |it: &Grant| (it.shard, it.epoch) == (*from, epoch + 1);
        let moved_again = layout.slots.slots_where(|it| it.epoch > *epoch && !is_returned(it));
        let held = &layout.slots.slots_where(|it| it.epoch == *epoch) & &layout.held_slots();
        slots - &(&held | &moved_again)
    }

    /// Handles `End`. With `awaits_standbys`, the reply is `Later` until this shard's standby
    /// servers have the log entry that activated `slots`. The source keeps its copy of the items
    /// until then.
    fn end(&mut self, slots: &Slots, awaits_standbys: bool) -> Answer {
        let lacks = self.undelivered(slots);
        // A readmission ends the import, so use its slots only if the message names none.
        let imported = self.import().map(|import| &import.slots);
        let delivered = imported.filter(|_| slots.is_empty()).cloned().unwrap_or(slots - &lacks);
        // All slots of an import are activated by one entry, so it is enough to check one.
        let (slot, index) = (delivered.ranges().first(), self.draft.facts().standbys_index);
        let acquired = &self.layout.moves.acquired;
        if awaits_standbys
            && slot.zip(index).is_some_and(|(it, index)| acquired.is_after(it.first, index))
        {
            return later("its standbys are behind");
        }

        // The import may belong to an earlier attempt, if the source called off the current one
        // before its `Begin` arrived.
        let Message { from, epoch, .. } = *self.message;
        let moves = &mut self.layout.moves;
        moves.last_epoch = epoch.max(moves.last_epoch);
        if moves.import.as_ref().is_none_or(|it| it.from == from && it.epoch <= epoch) {
            moves.end_import();
            self.forget_progress();
        }
        if slots.is_empty() {
            return Answer::Done;
        }
        let activation = self.layout.moves.activation.filter(|(activated, _)| *activated == epoch);
        Answer::Ended { lacks, activated_at_ms: activation.map_or(0, |(_, unix_ms)| unix_ms) }
    }

    fn progress(&mut self) -> Progress {
        let stored = self.draft.within(CHANNELS_DB, |draft| draft.peek(&PROGRESS));
        stored.and_then(|item| serde_json::from_slice(&item.value).ok()).unwrap_or_default()
    }

    fn save(&mut self, progress: &Progress) -> Result<(), Reply> {
        let json = serde_json::to_vec(progress).expect("the progress serializes to JSON");
        let item = Item::new(ItemType::String, json);
        self.draft.within(CHANNELS_DB, |draft| draft.put(&PROGRESS, item))
    }

    fn forget_progress(&mut self) {
        for key in [&PROGRESS, &ADOPTED, &items::STAGED] {
            self.draft.within(CHANNELS_DB, |draft| draft.remove(key));
        }
    }
}

/// Returns whether the shard evicts keys to stay within a memory limit.
fn evicts(draft: &Draft<'_>) -> bool {
    draft.facts().memory_limit_bytes > 0 && draft.facts().policy.evicts()
}

/// Estimates the memory that the shard can free for an import. Only its own keys count, because the
/// imported ones cannot be evicted until the shard serves them.
fn evictable_bytes(draft: &mut Draft<'_>) -> u64 {
    if !evicts(draft) {
        return 0;
    }
    let facts = draft.facts();
    let databases = draft.databases_in_use().filter(|db| facts.evict_databases.contains(*db));
    let evictable =
        databases.map(|db| draft.size(db)).map(|size| match facts.policy.is_volatile() {
            true => size.bytes / size.items.max(1) * size.expiring,
            false => size.bytes,
        });
    evictable.sum()
}

/// Returns a message that names the exceeded memory or disk limit if `bytes` more bytes of items do
/// not fit on this shard, or `None` if they fit. Evictions can free `evictable` bytes for the memory
/// limit.
fn capacity_error(draft: &Draft<'_>, bytes: u64, evictable: u64) -> Option<String> {
    let facts = draft.facts();
    let limit = Some(facts.memory_limit_bytes).filter(|it| *it > 0);
    let place = match evictable {
        0 => "under its memory limit",
        _ => "under its memory limit, even if it evicts all the keys that it may",
    };
    // A shard with a memory limit reaches its machine's memory only if an import exceeds the limit.
    let is_within_limit = limit.is_some_and(|limit| facts.memory_bytes <= limit);
    let limits = [
        (place, limit.map(|limit| limit.saturating_add(evictable))),
        (
            "of its machine's memory",
            Some(facts.usable_bytes).filter(|it| *it > 0 && !is_within_limit),
        ),
        ("on its disks", facts.disk_limit_bytes),
    ];
    limits.into_iter().find_map(|(place, limit)| {
        let free = limit?.saturating_sub(facts.memory_bytes);
        (bytes > free).then(|| {
            let [needed, free] = [bytes.div_ceil(1024), free / 1024];
            format!("it needs another {needed} KiB, but has only {free} KiB free {place}")
        })
    })
}
