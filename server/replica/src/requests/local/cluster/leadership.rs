//! Records changes of the leader, for this server's log and for the events of load balancers.

use cluster::control::{Cause, HandOver};
use cluster::ids::ServerId;
use raft::{NodeId, RoleKind, Term, Time};

use crate::requests::local::{Node, Now};

/// While there is no leader, this is logged so often.
const REMINDER_US: Time = 60_000_000;

/// Logs the changes of this server's role. Without a majority, it campaigns several times a second,
/// for hours perhaps. Only the first time is logged, and then a reminder now and then.
#[derive(Default)]
pub(crate) struct RoleLog {
    /// Since when there is no leader, and when that was logged last.
    leaderless: Option<(Time, Time)>,
}

impl RoleLog {
    /// Notes a change. Returns whether it was logged.
    pub(crate) fn note(
        &mut self,
        now: Now,
        role: RoleKind,
        term: Term,
        leader: Option<NodeId>,
    ) -> bool {
        let now = now.mono_us;
        match &mut self.leaderless {
            Some((since, logged)) if leader.is_none() => {
                if now < *logged + REMINDER_US {
                    return false;
                }
                *logged = now;
                let for_s = (now - *since) / 1_000_000;
                tracing::warn!(term, for_s, "there is still no leader");
            }
            leaderless => {
                *leaderless = leader.is_none().then_some((now, now));
                tracing::info!(?role, term, leader = leader.map(|leader| leader.0), "raft role");
            }
        }
        true
    }
}

/// How this server came to lead, and how it ceased to, for the events of load balancers. It only
/// has what the server knows for certain.
#[derive(Default)]
pub(crate) struct Succession {
    /// The last other leader, unless this server has led since.
    followed: Option<NodeId>,
    /// Why this server campaigns, or has won.
    cause: Option<Cause>,
    /// The term in which it last handed over, and why.
    handed_over: Option<(Term, HandOver)>,
    /// That has just changed. Load balancers hear of it before another server leads.
    pub(crate) is_news: bool,
}

impl Succession {
    /// Notes a change of role or leader.
    pub(crate) fn note(&mut self, now: Now, node: &Node, role: RoleKind, leader: Option<NodeId>) {
        match (role, leader) {
            (RoleKind::Candidate, _) => self.cause = self.cause_now(now, node).or(self.cause),
            (RoleKind::Leader, _) => self.followed = None,
            (RoleKind::Follower, Some(_)) => (self.followed, self.cause) = (leader, None),
            // The core soon forgets that the leader's process has ended. If this server itself has
            // led, its next election has another cause.
            (RoleKind::Follower, None) => {
                self.cause = gone(node).or(self.cause).filter(|_| self.followed.is_some());
            }
        }
    }

    /// Why this server campaigns at this moment. `None` if that is not known, or no longer.
    fn cause_now(&self, now: Now, node: &Node) -> Option<Cause> {
        let followed = self.followed?;
        if node.takes_over() {
            return Some(Cause::HandOver(ServerId(followed.0)));
        }
        let silence = |at| Cause::Silence(now.mono_us.saturating_sub(at) / 1000);
        gone(node).or_else(|| node.heard_at().map(silence))
    }

    /// Why this server was elected, if it leads.
    pub(crate) fn elected(&self, node: &Node) -> Option<Cause> {
        self.cause.filter(|_| node.is_leader())
    }

    pub(crate) fn handed_over(&self) -> Option<(Term, HandOver)> {
        self.handed_over
    }

    pub(crate) fn hand_over(&mut self, term: Term, why: HandOver) {
        self.handed_over = Some((term, why));
        self.is_news = true;
    }
}

fn gone(node: &Node) -> Option<Cause> {
    node.gone_leader().map(|(leader, _)| Cause::Gone(ServerId(leader.0)))
}
