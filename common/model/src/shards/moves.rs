//! What a shard records about the slots that it is giving away or receiving.
//!
//! The shard that gives slots away is the *source*, and the one that receives them is the *target*.
//! [`messages`](super::messages) describes how the two cooperate.

use serde::{Deserialize, Serialize};

use super::map::{Epoch, ShardId};
use super::slots::Slots;

/// The part of a [`Layout`](super::Layout) that is about moving slots.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Moves {
    /// The transfers that an operator has requested from this shard and that are not handed over
    /// yet, in order. Clearing the plan cancels them.
    pub plan: Vec<Transfer>,
    /// The attempt in which this shard is the source.
    pub export: Option<Export>,
    /// The attempt in which this shard is the target.
    pub import: Option<Import>,
    /// The highest epoch of any attempt that the shard knows of. It accepts only later attempts.
    pub last_epoch: Epoch,
    /// Slots that the shard does not serve, and whose items its leader is deleting.
    pub leftovers: Slots,
    /// Slots that the shard does not serve, but whose items it keeps because they came from a
    /// backup.
    pub kept: Slots,
    /// Slots that the shard owns, but received after the backup from which it was restored. It does
    /// not serve them until an operator accepts the loss.
    pub missing: Slots,
    /// Why the last plan was given up.
    pub failure: Option<String>,
    /// When the shard has received slots.
    pub acquired: Acquired,
    /// When the shard last gave away or received slots, in Unix milliseconds, or 0.
    pub moved_at_ms: u64,
}

/// A request to give some slots to another shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transfer {
    /// The target.
    pub to: ShardId,
    /// The slots to move.
    pub slots: Slots,
}

/// The source's record of one attempt to carry out a transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Export {
    /// What is being moved.
    pub transfer: Transfer,
    /// Identifies the attempt, and becomes the epoch of the slots if the attempt succeeds.
    pub epoch: Epoch,
    /// Once the slots are handed over, the number of the last message with their items.
    pub handed_over_at: Option<u64>,
}

/// The target's record of one attempt.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Import {
    /// The source.
    pub from: ShardId,
    /// The source's [generation](super::Member::generation).
    pub generation: u64,
    /// See [`Export::epoch`].
    pub epoch: Epoch,
    /// The slots that are being moved.
    pub slots: Slots,
    /// How far the attempt has come.
    pub stage: ImportStage,
}

/// The progress of an [`Import`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportStage {
    /// Items are arriving. Clients cannot see them.
    Copying,
    /// All items have arrived, and the source may hand the slots over at any moment. Requests for
    /// the slots wait.
    Prepared,
    /// The target serves the slots. The source may still send unacknowledged pops.
    Serving,
}

/// The log indexes at which a shard has received slots. A key's changes before that are unknown to
/// the shard, so a `WATCH` from before it must fail.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Acquired {
    slots: Slots,
    /// When `slots` were received.
    last: u64,
    /// When slots were received before that.
    earlier: u64,
}

impl Acquired {
    pub(super) fn record(&mut self, slots: &Slots, revision: u64) {
        *self = Acquired { slots: slots.clone(), last: revision, earlier: self.last };
    }

    /// Returns whether the shard may have received `slot` after `revision`.
    pub fn is_after(&self, slot: u16, revision: u64) -> bool {
        revision < if self.slots.contains(slot) { self.last } else { self.earlier }
    }
}

impl Moves {
    /// Returns whether the shard has no move to carry out or to clean up after.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.plan.is_empty()
            && self.export.is_none()
            && self.import.is_none()
            && self.leftovers.is_empty()
    }

    /// Returns whether the export, if there is one, has been cancelled or has failed.
    pub fn is_export_called_off(&self) -> bool {
        self.export.as_ref().is_some_and(|export| {
            export.handed_over_at.is_none() && self.plan.first() != Some(&export.transfer)
        })
    }

    /// Returns whether another shard's copy of some items depends on this shard's, or the reverse.
    pub fn is_sharing_items(&self) -> bool {
        self.import.is_some() || (self.export.is_some() && !self.is_export_called_off())
    }

    /// Ends the import, if there is one. Unless the shard serves its slots, their items are deleted.
    pub fn end_import(&mut self) {
        if let Some(import) = self.import.take().filter(|it| it.stage != ImportStage::Serving) {
            self.discard(&import.slots);
        }
    }

    /// Has the leader delete the items of `slots`, which the shard must not be serving.
    pub fn discard(&mut self, slots: &Slots) {
        self.leftovers = &self.leftovers | slots;
        self.kept = &self.kept - slots;
    }

    /// Drops the plan for the reason `why`.
    pub fn fail(&mut self, why: String) {
        self.plan.clear();
        self.failure = Some(why);
    }
}
