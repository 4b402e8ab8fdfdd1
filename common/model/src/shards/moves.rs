//! The state that a shard stores about the slots that it is giving away or receiving.
//!
//! The shard that gives slots away is the *source*, and the one that receives them is the *target*.
//! A transfer may take several *attempts*, each identified by a new, higher [`Epoch`]. An attempt
//! commits with the *handover*, the entry in the source's log that makes the target the owner.
//! [`messages`](super::messages) describes the protocol.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::map::{Epoch, ShardId};
use super::removal::Departure;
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
    /// The highest epoch of any attempt that the shard knows of. The shard accepts a new import
    /// only if its epoch is higher.
    pub last_epoch: Epoch,
    /// Slots that the shard does not serve, and whose items its leader is deleting. They remain
    /// from a completed export or an aborted import, or were [kept](Moves::kept) before.
    pub leftovers: Slots,
    /// Slots that the shard does not serve, but for which it may still have items, typically from a
    /// backup that predates a move. Unlike [leftovers](Moves::leftovers), the items are only
    /// hidden. They are deleted before the shard imports these slots, and when an operator runs
    /// `store shards form --accept-loss`.
    pub kept: Slots,
    /// Slots that the shard owns but has no current items for, because they moved here after the
    /// backup from which it was restored, or were moving here when it was replaced. The shard does
    /// not serve them until an operator runs `store shards form --accept-loss`, which turns them
    /// into empty slots.
    pub missing: Slots,
    /// The reason why the last plan failed, for the operator.
    pub failure: Option<String>,
    /// The log indexes at which the shard received slots.
    pub acquired: Acquired,
    /// When the shard last gave away or received slots, in Unix milliseconds, or 0.
    pub moved_at_ms: u64,
    /// The epoch of the last import whose slots the shard began to serve, and the Unix time in
    /// milliseconds at which it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub activation: Option<(Epoch, u64)>,
    /// The shards that are being [removed](super::removal). This shard gives them no slots.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub departures: BTreeMap<ShardId, Departure>,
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
    /// The slots and their target.
    pub transfer: Transfer,
    /// Identifies the attempt, and becomes the epoch of the slots if the attempt succeeds.
    pub epoch: Epoch,
    /// `None` until the handover, and then the sequence number of the last
    /// [`Copy`](super::messages::Body::Copy) message.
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
    /// The progress of the attempt.
    pub stage: ImportStage,
}

/// The progress of an [`Import`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportStage {
    /// Items are arriving. Clients cannot see them.
    Copying,
    /// The final copy has arrived, so the source may hand the slots over at any moment. The target
    /// delays requests for the slots instead of redirecting them. If the source resumes its writes
    /// and sends more items, the import returns to `Copying`.
    Prepared,
    /// The target serves the slots. The source may still send the [unacknowledged
    /// pops](crate::commands::UnackedPop) of their keys.
    Serving,
}

/// The log indexes at which a shard received slots. The shard does not know how a key changed while
/// another shard owned it, so a `WATCH` that began before the key's slot arrived must fail.
///
/// Only the most recent acquisition is stored exactly. All other slots are treated as if they had
/// arrived with the acquisition before it. That can make a `WATCH` fail needlessly, but never
/// succeed wrongly.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Acquired {
    /// The slots of the most recent acquisition.
    slots: Slots,
    /// The log index of the most recent acquisition.
    last: u64,
    /// The log index of the acquisition before the most recent one, or 0.
    earlier: u64,
}

impl Acquired {
    pub(super) fn record(&mut self, slots: &Slots, revision: u64) {
        *self = Acquired { slots: slots.clone(), last: revision, earlier: self.last };
    }

    /// Returns whether the shard may have received `slot` after the log index `revision`.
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

    /// Returns the export if its slots have been handed over.
    pub fn handed_over(&self) -> Option<&Export> {
        self.export.as_ref().filter(|export| export.handed_over_at.is_some())
    }

    /// Returns whether the export, if there is one, has been cancelled or has failed. Both clear
    /// the plan, so the export's transfer is then no longer first in it. An export that has been
    /// handed over cannot be called off.
    pub fn is_export_called_off(&self) -> bool {
        self.export.as_ref().is_some_and(|export| {
            export.handed_over_at.is_none() && self.plan.first() != Some(&export.transfer)
        })
    }

    /// Returns whether any of `slots` is being imported, or is in an export that has not been
    /// called off. Both shards then have copies of the same items, and a flush must be refused
    /// because it would affect only one of the copies.
    pub fn is_sharing(&self, slots: &Slots) -> bool {
        let export = self.export.as_ref().filter(|_| !self.is_export_called_off());
        let imported = self.import.as_ref().map(|import| &import.slots);
        export.map(|it| &it.transfer.slots).into_iter().chain(imported).any(|it| it.overlaps(slots))
    }

    /// Ends the import, if there is one. If it has not reached [`ImportStage::Serving`], the items
    /// that have arrived are scheduled for deletion.
    pub fn end_import(&mut self) {
        if let Some(import) = self.import.take().filter(|it| it.stage != ImportStage::Serving) {
            self.discard(&import.slots);
        }
    }

    /// Schedules the items of `slots` for deletion by the leader. The shard must not be serving
    /// these slots.
    pub fn discard(&mut self, slots: &Slots) {
        self.leftovers = &self.leftovers | slots;
        self.kept = &self.kept - slots;
    }

    /// Marks `slots` as missing. They also become kept, because they may have outdated items from
    /// an earlier period in which this shard owned them.
    pub(super) fn mark_missing(&mut self, slots: &Slots) {
        self.missing = &self.missing | slots;
        self.kept = &(&self.kept | slots) - &self.leftovers;
    }

    /// Records that the shard `id` is being removed, and cancels the plan if that gives it slots.
    pub(super) fn close(&mut self, id: ShardId, departure: Departure) {
        let recorded = self.departures.entry(id).or_insert(departure);
        *recorded = departure.max(*recorded);
        self.cancel_plan_for(id);
    }

    /// Cancels all planned transfers if the target of any of them is the shard `id`.
    pub(super) fn cancel_plan_for(&mut self, id: ShardId) {
        if self.plan.iter().any(|transfer| transfer.to == id) {
            self.plan.clear();
        }
    }

    /// Cancels all planned transfers, and records `why` as the reason for the failure.
    pub fn fail(&mut self, why: String) {
        self.plan.clear();
        self.failure = Some(why);
    }
}
