//! The methods of [`Draft`] for shards. They apply the [routing](super::routing) checks, and store
//! the items of slots that the shard is importing.
//!
//! A *slot* here is a Redis Cluster hash slot. The [`Layout`] records which shard owns each slot,
//! and a shard *holds* the slots that it owns and has the items of.

use super::budget::BYTES_PER_ITEM;
use super::effects::Effect;
use super::interpreter::Aborted;
use super::items::Draft;
use super::reply::Reply;
use super::routing::{Routing, SlotPolicy};
use crate::shards::{Layout, slot_of};

impl<'a> Draft<'a> {
    /// Returns the layout before this transaction, if the cluster is a shard.
    #[inline]
    pub(crate) fn shard_layout(&self) -> Option<&'a Layout> {
        self.routing.as_ref().map(|routing| routing.layout)
    }

    /// Returns whether the cluster is a shard that does not hold the slot of `key`.
    pub(crate) fn is_foreign(&self, key: &[u8]) -> bool {
        self.shard_layout().is_some_and(|layout| !layout.holds(slot_of(key)))
    }

    /// Returns whether the cluster is a shard.
    #[inline]
    pub fn is_shard(&self) -> bool {
        self.routing.is_some()
    }

    /// Records that the transaction accesses `keys`. The caller must then call
    /// [`Draft::require_owned_slot`] before it runs any command.
    pub(crate) fn claim_keys<'k>(
        &mut self,
        mut keys: impl Iterator<Item = &'k [u8]>,
        policy: SlotPolicy,
    ) -> Result<(), Aborted> {
        self.route(|routing| keys.try_for_each(|key| routing.claim(key, policy)))
    }

    /// Fails with `CLUSTERDOWN` if the cluster is reserved (still becoming a shard) or suspended
    /// (restored, recovered or replaced, and not yet readmitted by an operator).
    pub(crate) fn require_serving(&mut self) -> Result<(), Aborted> {
        self.route(|routing| routing.require_serving())
    }

    /// Fails with `MOVED` if another shard owns the transaction's slot, and with `CLUSTERDOWN` if
    /// the slot is [missing](crate::shards::Moves::missing).
    pub(crate) fn require_owned_slot(&mut self) -> Result<(), Aborted> {
        self.route(|routing| routing.require_owned_slot())
    }

    /// Returns the reply that replaces the transaction's own, if the transaction is misrouted.
    #[inline]
    pub(crate) fn take_misrouted(&mut self) -> Option<Reply> {
        self.routing.as_mut()?.error.take()
    }

    /// Adds `effect` directly to the transaction's effects, bypassing the draft's record of changed
    /// items. Later reads would not see the change, so the transaction must not access the item
    /// afterward.
    pub(crate) fn push_effect(&mut self, effect: Effect<'_>) {
        // `messages` holds the effects that are already encoded. They follow the draft's own
        // changes in the log.
        let before = self.messages.len();
        effect.encode(&mut self.messages);
        self.charge(BYTES_PER_ITEM / 2 + self.messages.len() - before);
    }

    /// Skips `count` CAS tokens and allocates the next one. Returns that token as an offset from
    /// [`Draft::last_token`], which is how an [`Effect`] stores it.
    pub(crate) fn token_after(&mut self, count: u32) -> u32 {
        self.tokens += count + 1;
        self.tokens
    }

    /// Runs `check` if the cluster is a shard. A failure aborts the transaction, and is also saved
    /// for [`Draft::take_misrouted`], so that the client gets the routing error itself even if a
    /// script was running.
    fn route(
        &mut self,
        check: impl FnOnce(&mut Routing<'_>) -> Result<(), Reply>,
    ) -> Result<(), Aborted> {
        let Some(routing) = &mut self.routing else { return Ok(()) };
        check(routing).map_err(|error| Aborted(routing.error.insert(error).clone()))
    }
}
