//! Changes of the cluster's settings, and the settings that the driver itself obeys.

use common::cluster::control::OrderOutcome;
use model::settings::{Change, MAX_USERS, SINCE_VERSION, USER};
use raft::NodeId;
use state::command::Action;
use state::keystore::KeystoreLimits;

use crate::requests::{Driver, Now};

impl Driver {
    /// As a leader, proposes a change of the settings.
    ///
    /// # Errors
    /// What an operator is told: the change must wait, or is refused.
    pub fn configure(&mut self, now: Now, change: &Change) -> Result<(), OrderOutcome> {
        let name = self.process().info.name.clone();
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

    /// Whether a member is known to have a program without settings.
    pub fn lacks_settings(&self, peer: NodeId) -> bool {
        !self.versions.may_share(peer, SINCE_VERSION)
    }

    /// Sets the size of the history for the case that the cluster has no such setting.
    pub fn limit_history(&mut self, bytes: u64) {
        self.keystore.limit_history(bytes);
    }

    /// Obeys these settings from now on.
    pub fn set_rules(&mut self, limits: KeystoreLimits, lease_reads: bool) {
        self.keystore.set_limits(limits);
        self.node.set_lease_reads(lease_reads);
    }
}
