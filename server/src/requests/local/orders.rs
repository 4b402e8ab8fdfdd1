//! An operator's orders that become entries: a change of the settings, and a reset of the time.

use common::cluster::control::OrderOutcome;
use model::operation::Stamp;
use model::settings::{Change, MAX_USERS, USER};
use state::command::Action;

use super::{LocalState, Now};

impl LocalState {
    /// As a leader, proposes a change of the settings.
    ///
    /// # Errors
    /// What an operator is told: the change must wait, or is refused.
    pub fn configure(&mut self, now: Now, change: &Change) -> Result<(), OrderOutcome> {
        let name = self.process.info.name.clone();
        let pending = |why: &str| Err(OrderOutcome::Pending(format!("{name} {why}")));
        let Some(stamp) = self.stamp(now) else { return pending("does not lead yet") };
        let needed = change.least_version();
        if stamp.version < needed {
            if self.node.membership().members.keys().all(|id| self.versions.may_share(*id, needed))
            {
                return pending("has not met all servers since their upgrade");
            }
            let why = "a server has an older program: start all servers with the new one first";
            return Err(OrderOutcome::Refused(why.to_owned()));
        }
        if self.obstacles.to_writes().is_some() {
            return pending("cannot write its log");
        }
        let settings = self.keystore.settings();
        let is_new_user = |(name, value): (&String, &Option<String>)| {
            name.starts_with(USER) && value.is_some() && settings.entry(name).is_none()
        };
        if change.values.iter().any(is_new_user) && settings.user_entries().count() >= MAX_USERS {
            return Err(OrderOutcome::Refused(format!(
                "{MAX_USERS} users were added or removed, which is the limit: keep further ones in \
                 a file that each node gets with --auth-file"
            )));
        }
        let change = serde_json::to_vec(change).expect("a change is plain data");
        match self.propose_stamped(now, stamp, Action::Configure { change: &change }) {
            true => Ok(()),
            false => pending("takes no entries now"),
        }
    }

    /// As a leader, sets the cluster's time back to that of the voters' wall clocks. Each item keeps
    /// the time that it has left.
    pub fn reset_time(&mut self, now: Now) -> OrderOutcome {
        if !self.node.is_leader() {
            return OrderOutcome::Pending(format!("{} does not lead", self.process.info.name));
        }
        let pending = || OrderOutcome::Pending("the new time is being committed".to_owned());
        if self.newest_stamp().offset_ms != self.keystore.stamp().offset_ms {
            return pending();
        }
        let (clock, context) = self.clock();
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
        if stamp.version < 2 {
            return OrderOutcome::Refused(
                "a server has an older program, or was not seen since the upgrade: start all \
                 servers with the new program first"
                    .to_owned(),
            );
        }
        if self.propose_stamped(now, Stamp { offset_ms, ..stamp }, Action::Clock) {
            let by_ms = offset_ms - stamp.offset_ms;
            tracing::warn!(by_ms, "the cluster's time is set back at an operator's request");
        }
        pending()
    }
}
