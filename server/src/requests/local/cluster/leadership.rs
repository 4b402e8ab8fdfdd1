//! Changes of the leader: what follows from the events of the core, and from what others tell. How
//! this server hands over.

use common::cluster::control::{Cause, HandOver};
use common::cluster::forward::Ended;
use common::cluster::ids::ServerId;
use raft::{Event, NodeId, RoleKind, Term, Time, TransferError};

use crate::requests::driver::actions::Actions;
use crate::requests::job::Job;
use crate::requests::{Driver, Node, Now};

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
}

fn gone(node: &Node) -> Option<Cause> {
    node.gone_leader().map(|(leader, _)| Cause::Gone(ServerId(leader.0)))
}

impl Driver {
    /// Takes the events of this turn.
    pub(crate) fn note_events(&mut self, now: Now, actions: &mut Actions) {
        actions.changed |= std::mem::take(&mut self.telemetry.succession.is_news);
        let mut leads = None;
        let mut roles = Vec::new();
        for event in self.output.events.drain(..) {
            match event {
                Event::Role { role, term, leader } => {
                    self.telemetry.roles.note(now, role, term, leader);
                    self.telemetry.succession.note(now, &self.node, role, leader);
                    actions.changed = true;
                    self.forwarding.unpark |= leader.is_some();
                    leads = leader.or(leads);
                    roles.push((role, term, leader));
                }
                Event::Membership { index, membership } => {
                    tracing::info!(
                        index,
                        voters = ?membership.voters().map(|id| id.0).collect::<Vec<_>>(),
                        members = membership.members.len(),
                        "membership"
                    );
                    actions.changed = true;
                }
                Event::Truncated { from } => tracing::info!(from, "log suffix replaced"),
                Event::FloorReached { last } => {
                    tracing::info!(index = last.index, term = last.term, "lost entries are back");
                    actions.changed = true;
                }
                Event::Rejected { from, why } => {
                    if why == raft::COMMITTED_DIFFERS {
                        actions.contradicted_by = Some(from);
                    } else {
                        tracing::warn!(from = from.0, why, "message of a peer refused");
                    }
                }
            }
        }
        if !roles.is_empty() {
            self.keystore.forget_victims();
        }
        for role in roles {
            self.obstacles.cut_off.note_role(now, &self.node, role);
        }
        if let Some(leader) = leads {
            self.admission.activity.note_leading(now, &self.node, &self.keystore);
            self.leader_is(now, leader);
        }
    }

    /// A new leader is known. Forwarded batches no longer wait for another server. Proposals from
    /// this server's own time as leader may stay undecided for long. So all batches with ids go to
    /// the new leader, where they take effect once.
    fn leader_is(&mut self, now: Now, leader: NodeId) {
        self.forwarding.session.ask_only(leader);
        for (_, job) in self.forwarding.sent.take_if(|to, _| to != leader) {
            self.ended(now, job, Ended::Unanswered);
        }
        if leader != self.node.id() {
            let commit = self.node.commit();
            let goes_on = |job: &Job| job.forwarded.is_some() || job.attempt.is_named();
            for job in self.proposals.take_if(|last, job| last > commit && goes_on(job)) {
                self.ended(now, job, Ended::Unanswered);
            }
        }
    }

    /// Hands leadership over to `to`, by default to the voter that is furthest along.
    ///
    /// # Errors
    /// The core's reason.
    pub fn transfer(
        &mut self,
        now: Now,
        to: Option<NodeId>,
        why: HandOver,
    ) -> Result<(), TransferError> {
        self.node.transfer(now.mono_us, to)?;
        let succession = &mut self.telemetry.succession;
        (succession.handed_over, succession.is_news) = (Some((self.node.term(), why)), true);
        Ok(())
    }

    /// Whether another server leads, and has received all parked requests.
    pub fn has_handed_over(&self) -> bool {
        let led = self.node.leader().is_some_and(|leader| leader != self.node.id());
        led && self.forwarding.parked.is_empty()
    }
}
