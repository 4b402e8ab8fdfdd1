//! The driver's use of the cluster's time (`time`): stamps for entries, and an operator's reset.

use common::cluster::control::{OrderOutcome, ToPeer};
use model::operation::Stamp;
use raft::NodeId;
use state::command::{Action, Command};

use super::{Clock, Context};
use crate::requests::{Driver, Now};

impl Driver {
    /// The stamp of the newest entry in this server's log, applied or not.
    #[inline]
    pub(crate) fn newest_stamp(&self) -> Stamp {
        let newest = self.node.newest_command().and_then(|it| Command::stamp_of(&it.0).ok());
        newest.unwrap_or_else(|| self.keystore.stamp())
    }

    /// The clock, with the state that it depends on.
    #[inline]
    pub(crate) fn clock(&mut self) -> (&mut Clock, Context<'_>) {
        let newest = self.newest_stamp();
        (&mut self.clock, Context { node: &self.node, versions: &self.versions, newest })
    }

    /// The stamp for entries that are proposed now. `None`: this server does not lead, or does not
    /// know the time yet.
    #[inline]
    pub(crate) fn stamp(&mut self, now: Now) -> Option<Stamp> {
        let (clock, context) = self.clock();
        let Context { node, versions, newest } = context;
        let clock_ms = clock.time_ms(now, context)?;
        Some(Stamp { clock_ms, version: versions.to_write(node, newest), ..newest })
    }

    /// Takes a peer's question or answer about the time. Returns the answer to a question.
    pub fn handle_time_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: &ToPeer,
    ) -> Option<ToPeer> {
        let (clock, context) = self.clock();
        clock.message(now, context, from, message)
    }

    /// As a leader, sets the cluster's time back to that of the voters' wall clocks. Each item keeps
    /// the time that it has left.
    pub fn reset_time(&mut self, now: Now) -> OrderOutcome {
        if !self.node.is_leader() {
            return OrderOutcome::Pending(format!("{} does not lead", self.process().info.name));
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
