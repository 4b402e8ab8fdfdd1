//! Applies the [routing](super::routing) checks of a shard to a [`Draft`].

use super::interpreter::Aborted;
use super::items::Draft;
use super::reply::Reply;
use super::routing::{Routing, SlotPolicy};

impl Draft<'_> {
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

    /// Fails if the shard is not serving clients.
    pub(crate) fn require_serving(&mut self) -> Result<(), Aborted> {
        self.route(|routing| routing.require_serving())
    }

    /// Fails if the transaction's slot belongs to another shard.
    pub(crate) fn require_owned_slot(&mut self) -> Result<(), Aborted> {
        self.route(|routing| routing.require_owned_slot())
    }

    /// Returns the reply that replaces the transaction's own, if the transaction is misrouted.
    #[inline]
    pub(crate) fn take_misrouted(&mut self) -> Option<Reply> {
        self.routing.as_mut()?.error.take()
    }

    fn route(
        &mut self,
        check: impl FnOnce(&mut Routing<'_>) -> Result<(), Reply>,
    ) -> Result<(), Aborted> {
        let Some(routing) = &mut self.routing else { return Ok(()) };
        check(routing).map_err(|error| Aborted(routing.error.insert(error).clone()))
    }
}
