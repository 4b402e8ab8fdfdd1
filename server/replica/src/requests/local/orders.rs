//! Proposes the entries that change the settings, or the offset between cluster time and Unix time.
//!
//! The *cluster time* is derived from the voters' wall clocks, but never goes backward (see
//! `time`). Each entry's *stamp* holds that time, its offset from Unix time, and a format version.

use cluster::control::OrderOutcome;
use model::item::Stamp;
use model::settings::{Change, MAX_USERS, Source, USER};
use state::command::Action;

use super::time::VOTE_OFFSET;
use super::{LocalState, Now};

impl LocalState {
    /// Proposes a settings change, if this server is the leader.
    ///
    /// # Errors
    /// Returns the outcome for the operator if the change must wait or is refused.
    pub fn configure(&mut self, now: Now, change: &Change) -> Result<(), OrderOutcome> {
        let name = self.process.info.name.clone();
        let pending = |why: &str| Err(OrderOutcome::Pending(format!("{name} {why}")));
        let Some(stamp) = self.stamp(now) else { return pending("does not lead yet") };
        if self.obstacles.refusal_for_writes().is_some() {
            return pending("cannot write its log");
        }

        // Limit the number of users that operators' orders store in the settings.
        let settings = self.keystore.settings();
        let is_new_user = |(name, value): (&String, &Option<String>)| {
            name.starts_with(USER) && value.is_some() && settings.entry(name).is_none()
        };
        let is_order = |source: &Source| *source != Source::Options && !source.is_client();
        let added = settings.user_entries().filter(|(_, entry)| is_order(&entry.source)).count();
        if is_order(&change.source) && change.values.iter().any(is_new_user) && added >= MAX_USERS {
            return Err(OrderOutcome::Refused(format!(
                "{MAX_USERS} users were added or removed, which is the limit: keep further ones in \
                 a file that each node gets with --auth-file"
            )));
        }
        let change =
            serde_json::to_vec(change).expect("a settings change always serializes to JSON");
        match self.propose_stamped(now, stamp, Action::Configure { change: &change }) {
            true => Ok(()),
            false => pending("takes no entries now"),
        }
    }

    /// Resets the cluster time to the voters' wall clocks, if this server is the leader. Each item
    /// keeps its remaining lifetime.
    pub fn reset_time(&mut self, now: Now) -> OrderOutcome {
        if !self.node.is_leader() {
            return OrderOutcome::Pending(format!("{} does not lead", self.process.info.name));
        }
        let pending = || OrderOutcome::Pending("the new time is being committed".to_owned());

        // Wait until an earlier change of the offset has been applied.
        if self.newest_stamp().offset_ms != self.keystore.stamp().offset_ms {
            return pending();
        }
        let (clock, context) = self.clock();
        let before_ms = context.vote_offset_ms();
        let offset_ms = match clock.reset(now, context) {
            Ok(Some(offset_ms)) => offset_ms,
            Ok(None) => {
                return OrderOutcome::Done(
                    "The cluster has the time of its servers' clocks".into(),
                );
            }
            Err(outcome) => return outcome,
        };
        let Some(stamp) = self.stamp(now) else { return pending() };
        if self.propose_offsets(now, Stamp { offset_ms, ..stamp }, offset_ms) {
            let by_ms = offset_ms - before_ms;
            tracing::warn!(by_ms, "the cluster's time is set back at an operator's request");
        }
        pending()
    }

    /// On a leader, adjusts the offset between the cluster time and Unix time. The cluster time
    /// never goes backward, so it stays ahead if the voters' wall clocks are set back. The new
    /// offset makes the Unix times that clients use match those clocks anyway.
    pub(crate) fn follow_clocks(&mut self, now: Now) {
        let applied = self.keystore.stamp();
        let (clock, context) = self.clock();
        let vote_offset_ms = context.vote_offset_ms();
        if context.newest.offset_ms == applied.offset_ms
            && let Some(offset_ms) = clock.offset_to_follow(now, context)
            && let Some(stamp) = self.stamp_for_own_transaction(now)
        {
            self.propose_offsets(now, Stamp { offset_ms, ..stamp }, vote_offset_ms);
        }
    }

    /// Proposes an entry that carries the new offset in its timestamp, `stamp`. If necessary, the
    /// entry also updates the `VOTE_OFFSET` setting, so that `vote_offset_ms` is used for the
    /// servers' votes on the cluster time. Returns whether the Raft core accepted the entry.
    fn propose_offsets(&mut self, now: Now, stamp: Stamp, vote_offset_ms: u64) -> bool {
        let value = (vote_offset_ms != stamp.offset_ms).then_some(vote_offset_ms);
        if value == self.keystore.settings().get(VOTE_OFFSET) {
            return self.propose_stamped(now, stamp, Action::Clock);
        }
        let change = Change::of(Source::Membership, VOTE_OFFSET, value.map(|ms| ms.to_string()));
        let change =
            serde_json::to_vec(&change).expect("a settings change always serializes to JSON");
        // Wait while a long write holds the write lock. `propose_stamped` would replace `stamp`
        // with that write's stamp, which has the old offset. The entry would then change the
        // setting without changing the offset.
        !self.blocks_writes()
            && self.propose_stamped(now, stamp, Action::Configure { change: &change })
    }
}
