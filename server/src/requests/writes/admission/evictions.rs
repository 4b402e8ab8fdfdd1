//! A leader evicts in steps, so that no turn takes long however much has to go.
//!
//! A write chooses its own victims while the turn has time. Otherwise it is admitted on credit, and
//! later turns pay that debt. Writes wait only while the debt is large, so they cannot outrun the
//! eviction. After the limit was lowered, the same steps go on until the keystore is within it.

use model::version::LONG_WORK;
use raft::Time;
use state::command::Action;
use state::keystore::{Keystore, Share, Victims};

use crate::requests::{Driver, Now};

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
    fn go_on(&mut self, now: Now, keystore: &mut Keystore) -> bool {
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
}

impl Driver {
    /// Goes on with evicting, and proposes the victims that were chosen since the last call.
    #[inline]
    pub(crate) fn evict(&mut self, now: Now) {
        let Evictions { victims, balance, next } = &self.admission.evictions;
        let is_under_way = !victims.is_empty() || *balance != 0 || next.is_some();
        if is_under_way || self.keystore.excess_after(0) > 0 || self.keystore.has_too_many_scripts()
        {
            self.evict_more(now);
        }
    }

    fn may_evict(&self) -> bool {
        self.node.is_leader() && self.obstacles.to_writes().is_none()
    }

    fn evict_more(&mut self, now: Now) {
        if self.holds_writes() {
            self.admission.evictions.next = None;
            return;
        }
        let may_evict = self.may_evict();
        if may_evict && self.keystore.has_too_many_scripts() && self.version() >= LONG_WORK {
            self.admission.evictions.victims.push(self.keystore.choose_scripts());
        }
        let (evictions, keystore) = (&mut self.admission.evictions, &mut self.keystore);
        let owed = (-evictions.balance).clamp(0, self.proposals.cost().growth.cast_signed());
        if may_evict && keystore.excess_after(owed) > 0 && keystore.may_find_victims() {
            if evictions.go_on(now, keystore) && evictions.is_behind() {
                self.note_progress(now);
            }
        } else {
            (evictions.balance, evictions.next) = (0, None);
        }
        for Victims { up_to, keys, .. } in std::mem::take(&mut self.admission.evictions.victims) {
            if !self.propose_own(now, Action::Evict { up_to, keys: &keys }) {
                self.keystore.forget_victims();
            }
        }
    }
}
