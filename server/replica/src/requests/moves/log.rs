//! A leader's access to its log while it moves slots.

use model::item::{CHANNELS_DB, Stamp};
use model::settings::SHARD_LAYOUT;
use model::shards::{Layout, Stage};
use model::transaction::{Edit, Effect, Effects};
use raft::Index;
use state::command::{Action, HOUSEKEEPING_REPLY};

use crate::requests::local::{LocalState, Now};
use crate::requests::transactions::Executor;

/// The parts of the server's request driver that a move needs to read the state and to propose
/// entries.
pub(super) struct Log<'a> {
    pub(super) now: Now,
    pub(super) local: &'a mut LocalState,
    pub(super) executor: &'a mut Executor,
}

impl Log<'_> {
    /// Applies `change` to the layout as of the end of the log, and proposes the result. Returns
    /// the entry's index, or `None` if the leader cannot write now, the shard is not active, or the
    /// change has no effect.
    ///
    /// The entry may be lost in a failover, so callers must read the outcome from the applied layout.
    pub(super) fn change_layout(&mut self, change: impl FnOnce(&mut Layout)) -> Option<Index> {
        let stamp = self.local.stamp_for_own_transaction(self.now)?;
        self.change_layout_after(stamp, Vec::new(), change)
    }

    /// Like [`Log::change_layout`], but the entry has this `stamp` and begins with the encoded
    /// `changes`.
    pub(super) fn change_layout_after(
        &mut self,
        stamp: Stamp,
        mut changes: Vec<u8>,
        change: impl FnOnce(&mut Layout),
    ) -> Option<Index> {
        self.local.require_state(self.now).then_some(())?;
        let old = self.local.shard_layout().filter(|it| it.stage == Stage::Active)?;
        let mut new = old.clone();
        change(&mut new);
        let json = (new != *old).then(|| new.next(new.stage).to_string())?;

        let edit = Edit::Configure(json.as_bytes());
        Effect { db: CHANNELS_DB, key: SHARD_LAYOUT.as_bytes(), edit }.encode(&mut changes);
        self.propose(stamp, &changes)
    }

    /// Proposes an entry with the encoded `changes`. Returns its index, or `None` if the proposal
    /// was refused.
    pub(super) fn propose(&mut self, stamp: Stamp, changes: &[u8]) -> Option<Index> {
        let effects = Effects { reply: HOUSEKEEPING_REPLY, changes, ..Effects::default() };
        let is_proposed = self.local.propose_stamped(self.now, stamp, Action::Effects(effects));
        is_proposed.then(|| self.local.node.last_index())
    }
}
