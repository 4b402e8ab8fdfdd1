//! A leader evicts in steps, so that no turn takes long however much has to go.
//!
//! A write chooses its own victims while the turn has time. Otherwise it is admitted on credit, and
//! later turns pay that debt. Writes wait only while the debt is large, so they cannot outrun the
//! eviction. After the limit was lowered, the same steps go on until the keystore is within it.

use model::version::LONG_WORK;
use raft::Time;
use state::command::Action;
use state::keystore::{Keystore, Share, Victims};

use crate::requests::local::{LocalState, Now};
use crate::requests::writes::proposals::Cost;

/// Writes wait while they owe more bytes. No more are saved up for them either.
const MOST_DEBT_BYTES: i64 = 1 << 20;

/// No more victims are chosen in the background while so many are not applied yet.
const MOST_CHOSEN: usize = 16 * 1024;

/// From one step to the next, in microseconds.
const INTERVAL_US: Time = 1000;

/// See the top of this file.
#[derive(Default)]
pub(crate) struct Evictions {
    /// Chosen, and not yet proposed.
    victims: Vec<Victims>,
    /// Since the keystore was last within its limit: the chosen bytes minus the admitted ones.
    balance: i64,
    /// The time of the next step, while the keystore exceeds its limit.
    next: Option<Time>,
}

impl Evictions {
    /// Whether a write of `key` may add `growth` bytes, beside those `under_way`.
    pub(super) fn make_room(
        &mut self,
        keystore: &mut Keystore,
        key: &[u8],
        growth: i64,
        under_way: i64,
    ) -> bool {
        loop {
            let missing = keystore.excess_after(growth + under_way);
            if missing == 0 {
                self.balance = 0;
                return true;
            }
            let has_time = keystore.slots_left(Share::Choosing) > 0;
            if self.balance >= growth || (!has_time && keystore.may_find_victims()) {
                self.balance -= growth;
                return true;
            }
            let needed = missing.min(growth.unsigned_abs());
            if !self.choose(keystore, needed, key) && !keystore.may_find_victims() {
                // What is under way can be evicted as soon as it is there.
                return keystore.excess_after(growth) == 0;
            }
        }
    }

    /// Returns whether it has found victims.
    fn choose(&mut self, keystore: &mut Keystore, bytes: u64, spared: &[u8]) -> bool {
        let Some(victims) = keystore.choose_victims(bytes, spared) else { return false };
        self.balance = self.balance.saturating_add_unsigned(victims.bytes).min(MOST_DEBT_BYTES);
        self.victims.push(victims);
        true
    }

    /// Chooses further victims if that is due. Returns whether it has found some.
    fn choose_if_due(&mut self, now: Now, keystore: &mut Keystore) -> bool {
        if self.next.is_some_and(|at| at > now.mono_us) {
            return false;
        }
        self.next = Some(now.mono_us + INTERVAL_US);
        // The sweep may find that a deleted prefix has made room.
        (keystore.is_settled() || self.is_behind())
            && keystore.chosen_victims() < MOST_CHOSEN
            && self.choose(keystore, 1, b"")
    }

    /// Whether writes have to wait.
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.balance < -MOST_DEBT_BYTES
    }

    /// When the next step is due.
    #[inline]
    pub(crate) fn next(&self) -> Option<Time> {
        self.next
    }

    /// Continues evicting, and proposes the victims that were chosen since the last call.
    #[inline]
    pub(crate) fn evict(&mut self, now: Now, local: &mut LocalState, under_way: Cost) {
        let keystore = &local.keystore;
        let has_begun = !self.victims.is_empty() || self.balance != 0 || self.next.is_some();
        if has_begun || keystore.excess_after(0) > 0 || keystore.has_too_many_scripts() {
            self.evict_more(now, local, under_way);
        }
    }

    fn evict_more(&mut self, now: Now, local: &mut LocalState, under_way: Cost) {
        if local.blocks_writes() {
            self.next = None;
            return;
        }
        let may_evict = local.node.is_leader() && local.obstacles.to_writes().is_none();
        if may_evict && local.keystore.has_too_many_scripts() && local.version() >= LONG_WORK {
            self.victims.push(local.keystore.choose_scripts());
        }
        let keystore = &mut local.keystore;
        let owed = (-self.balance).clamp(0, under_way.growth.cast_signed());
        if may_evict && keystore.excess_after(owed) > 0 && keystore.may_find_victims() {
            if self.choose_if_due(now, keystore) && self.is_behind() {
                local.note_progress(now);
            }
        } else {
            (self.balance, self.next) = (0, None);
        }
        for Victims { up_to, keys, .. } in std::mem::take(&mut self.victims) {
            if !local.propose_own(now, Action::Evict { up_to, keys: &keys }) {
                local.keystore.forget_victims();
            }
        }
    }
}
