//! The methods of [`Draft`] for shards. They apply the [routing](super::routing) checks, and store
//! the items of slots that the shard is importing.
//!
//! The [`Layout`] records which shard owns each slot, and a shard *holds* the slots that it owns and
//! has the items of.

use super::budget::BYTES_PER_ITEM;
use super::effects::Effect;
use super::interpreter::Aborted;
use super::items::Draft;
use super::reply::Reply;
use super::routing::{ClientKind, Routing, SlotPolicy};
use crate::commands::{Place, Spec};
use crate::item::Db;
use crate::shards::{Layout, Slots};

const MOVING: Reply = Reply::static_error(
    "ERR slots are moving between shards, not executed: wait until the move has ended, or run \
     `store shards cancel`",
);

impl<'a> Draft<'a> {
    /// Returns the layout before this transaction, if the cluster is a shard.
    #[inline]
    pub(crate) fn shard_layout(&self) -> Option<&'a Layout> {
        self.routing.as_ref().map(|routing| routing.layout)
    }

    /// Returns whether the cluster is a shard that does not hold the slot of `key`.
    pub(crate) fn is_foreign(&self, db: Db, key: &[u8]) -> bool {
        self.shard_layout().is_some_and(|layout| !layout.holds_key(db, key))
    }

    /// Returns whether the client sees the selected database divided by hash slot.
    pub(crate) fn is_spread(&self) -> bool {
        self.routing.as_ref().is_some_and(|routing| routing.is_spread(self.db()))
    }

    /// Returns whether the cluster is a shard, and the client sees all shards as one store.
    pub(crate) fn has_plain_client(&self) -> bool {
        self.routing.as_ref().is_some_and(|routing| routing.client == ClientKind::Plain)
    }

    /// Fails if any of `slots` is moving to or from this shard. A change of an entire database
    /// would then reach only one of the two copies.
    pub(crate) fn require_at_rest(&self, slots: &Slots) -> Result<(), Reply> {
        self.shard_layout().is_none_or(|layout| !layout.moves.is_sharing(slots)).ok_or(MOVING)
    }

    /// Returns the number that sets this shard's log indexes apart from those of other shards. See
    /// [`Layout::index_tag`].
    pub(crate) fn index_tag(&self) -> u64 {
        self.shard_layout().map_or(0, Layout::index_tag)
    }

    /// Returns whether the cluster is a shard.
    #[inline]
    pub fn is_shard(&self) -> bool {
        self.routing.is_some()
    }

    /// Records who has sent the transaction, and whether it is a lone command.
    pub(crate) fn set_client(&mut self, client: ClientKind, is_lone: bool) {
        if let Some(routing) = &mut self.routing {
            (routing.client, routing.is_lone) = (client, is_lone);
        }
    }

    /// Records that the transaction uses `place`. The caller must then call
    /// [`Draft::require_owned_slot`] before it runs any command.
    #[inline]
    pub(crate) fn claim(&mut self, place: Place<'_>, policy: SlotPolicy) -> Result<(), Aborted> {
        self.route(|routing| routing.claim(place, policy))
    }

    /// Checks that this shard may run a script in the selected database.
    pub(crate) fn begin_script(&mut self) -> Result<(), Aborted> {
        let db = self.db();
        self.route(|routing| {
            routing.is_lone = false;
            if !routing.is_spread(db) {
                routing.claim(Place::Database(db), SlotPolicy::Declared)?;
            }
            routing.require_owned_slot()
        })
    }

    /// Checks that this shard may run a command that a script calls.
    pub(crate) fn claim_call(
        &mut self,
        spec: &Spec,
        args: &[bytes::Bytes],
        policy: SlotPolicy,
    ) -> Result<(), Aborted> {
        let (db, args) = (self.db(), args.iter().map(|arg| &arg[..]));
        self.route(|routing| {
            spec.try_places(db, args, |place| routing.claim_in_script(place, policy))?;
            routing.require_owned_slot()
        })
    }

    /// Fails with `CLUSTERDOWN` if the cluster is reserved (still becoming a shard) or suspended
    /// (restored, recovered or replaced, and not yet readmitted by an operator).
    pub(crate) fn require_serving(&mut self) -> Result<(), Aborted> {
        self.route(|routing| routing.require_serving())
    }

    /// Fails if another shard owns the transaction's slot, or if the slot is
    /// [missing](crate::shards::Moves::missing).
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
