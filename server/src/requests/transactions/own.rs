//! Transactions without a client, which the leader runs for the cluster.

use model::limits::DEFAULT_SCRIPT_TIME;
use model::operation::Stamp;
use model::transaction::{Budget, Facts, Reply, Transaction};
use state::command::Action;
use state::keystore::View;

use super::Transactions;
use crate::requests::{Driver, Now};

impl Driver {
    /// The stamp for such a transaction, if this leader can write now.
    pub(crate) fn stamp_for_own_transaction(&mut self, now: Now) -> Option<Stamp> {
        let obstacle = self.obstacles.to_writes().or(self.obstacles.to_all());
        if obstacle.is_some() || self.holds_writes() { None } else { self.stamp(now) }
    }

    /// Runs a transaction that limits its own work. Returns whether its effects are proposed.
    pub(crate) fn propose_own_transaction(
        &mut self,
        now: Now,
        stamp: Stamp,
        transaction: &Transaction,
    ) -> bool {
        if !self.look_ahead() {
            return false;
        }
        let Transactions { lookahead, scripts, .. } = &mut self.transactions;
        let guard = Some(lookahead.guard());
        let lookahead = Some(&*lookahead);
        let view = View { keystore: &self.keystore, lookahead, now: stamp, facts: &Facts::default };
        // A turn's budget would refuse a field with a huge name.
        let done =
            transaction.run(&view, scripts, Budget::whole(stamp.version, DEFAULT_SCRIPT_TIME));
        self.propose_stamped(now, stamp, Action::Effects(done.effects(guard, Reply::ENCODED_OK)))
    }
}
