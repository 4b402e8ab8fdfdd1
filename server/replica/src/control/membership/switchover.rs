//! Performs a *switchover*, a planned change in which the chosen members become the voters and all
//! others become standbys.
//!
//! ```text
//! voters   A B C  ->  A B C D  ->  ..  ->  A B C D E F  ->  B C D E F  ->  ..  ->  D E F
//! leader   A                               A, then D                               D
//! ```
//!
//! Each step changes one member, so no committed entry is lost. The leader first records the chosen
//! members in the cluster settings. Any leader can derive the next step from that record and the
//! membership, and removes the record after the last step. An order that names different members
//! replaces the record.

use cluster::control::{HandOver, MemberRecord, OrderOutcome};
use model::settings::{Change, SWITCHOVER, Source, VOTERS};
use raft::{NodeId, PeerState, Time};

use super::MIN_VOTERS;
use super::operator::{is_live, resolve_member};
use super::standbys::LagMeter;
use crate::control::settings::SettingsHandler;
use crate::requests::{Driver, Now};

/// The maximum lag at which a server is promoted. Commits that need the server would be delayed by
/// its lag.
const MAX_LAG_MS: u64 = 1_000;

/// The interval between attempts to transfer leadership. Writes wait during each attempt.
const HAND_OVER_EVERY_US: Time = 3_000_000;

/// The progress message shown to the operator between steps.
const COMMITTING: &str = "each step waits for a majority";

/// Tracks this server's attempts to transfer leadership, which rotate through the chosen members.
#[derive(Default, Debug)]
pub(crate) struct HandOvers {
    count: usize,
    next_at: Time,
}

/// The parts of a replica that a switchover needs.
pub(in crate::control) struct Switchover<'a> {
    pub(in crate::control) settings: SettingsHandler<'a>,
    pub(in crate::control) lags: &'a LagMeter,
    pub(in crate::control) hand_overs: &'a mut HandOvers,
}

impl Switchover<'_> {
    /// Continues the recorded switchover, if this server leads. Call it several times a second.
    pub(crate) fn tick(&mut self, now: Now) {
        let is_recorded = self.settings.driver.keystore().settings().switchover().is_some();
        if !is_recorded || !self.settings.are_settled(now) {
            return;
        }
        let Some(record) = self.record() else {
            // The record names another cluster, so this cluster inherited it through a restore or a
            // recovery. Drop the record. If that fails, the next tick retries.
            let _ = self.settings.propose(now, &Change::of(Source::Membership, SWITCHOVER, None));
            return;
        };
        if let Ok(chosen) = self.find(now, record.split(' ')) {
            self.step(now, &chosen);
        }
    }

    /// Starts or continues a switchover. Returns a message for the operator once it has finished.
    ///
    /// # Errors
    /// Returns the progress while the switchover is pending, or the reason why it was refused.
    pub(crate) fn order(
        &mut self,
        now: Now,
        to: &[String],
        force: bool,
    ) -> Result<String, OrderOutcome> {
        let leader = self.settings.driver.process().info.name.clone();
        if !self.settings.driver.node().is_leader() {
            return Err(OrderOutcome::Pending(format!("{leader} does not lead")));
        }
        let chosen = self.find(now, to.iter().map(String::as_str))?;
        let members = self.settings.driver.roster().effective();
        if chosen.is_empty() {
            return Err(OrderOutcome::Refused(ask_for_names(&members)));
        }
        if chosen.len() < MIN_VOTERS && members.len() > MIN_VOTERS && !force {
            return Err(OrderOutcome::Refused(format!(
                "only {} would vote, so its loss would stop the cluster: name all servers \
                     that should vote, or add --force",
                chosen[0].info.name
            )));
        }
        if !self.settings.are_settled(now) {
            return Err(OrderOutcome::Pending(COMMITTING.to_owned()));
        }

        // If this switchover is already recorded, the order is a repetition, so continue it.
        let record = record_of(&chosen, &members);
        if self.record().as_ref() == Some(&record) {
            return Err(OrderOutcome::Pending(self.step(now, &chosen)));
        }
        if let Some(why) = self.obstacle(now, &chosen) {
            return Err(OrderOutcome::Pending(why));
        }

        // The switchover is complete if no record remains and every member has its wanted role.
        // Otherwise, start it by proposing the record.
        let has_role =
            |it: &MemberRecord| if chosen.contains(it) { it.voter } else { it.info.standby };
        let wanted = self.settings.driver.keystore().settings().get(VOTERS);
        if self.record().is_none() && wanted == Some(chosen.len()) && members.iter().all(has_role) {
            let names = Vec::from_iter(chosen.iter().map(|member| member.info.name.as_str()));
            return Ok(format!("Voters: {}. {leader} leads", names.join(", ")));
        }
        let record = format!("{record} in {}", self.settings.driver.process().cluster);
        self.settings.propose(now, &Change::of(Source::Membership, SWITCHOVER, Some(record)))?;
        Err(OrderOutcome::Pending("the switchover begins".to_owned()))
    }

    /// Returns the recorded names of the future voters, or `None` if there is no record or it
    /// belongs to another cluster.
    fn record(&self) -> Option<String> {
        let driver = &*self.settings.driver;
        let (voters, cluster) = driver.keystore().settings().switchover()?;
        (cluster == driver.process().cluster.to_string()).then(|| voters.to_owned())
    }

    /// Returns the members with these names or IDs, deduplicated and sorted by ID.
    fn find<'n>(
        &self,
        now: Now,
        names: impl Iterator<Item = &'n str>,
    ) -> Result<Vec<MemberRecord>, OrderOutcome> {
        let named = names.map(|name| resolve_member(self.settings.driver, now, name));
        let mut named: Vec<_> = named.collect::<Result<_, _>>()?;
        named.sort_by_key(|member| member.id);
        named.dedup();
        Ok(named)
    }

    /// Returns a description of what the next step is waiting for, if anything.
    fn obstacle(&self, now: Now, chosen: &[MemberRecord]) -> Option<String> {
        let driver = &*self.settings.driver;
        let is_committing = driver.roster().effective() != driver.roster().committed();
        let unfit =
            chosen.iter().find_map(|member| not_ready_reason(now, member, driver, self.lags));
        unfit.or_else(|| is_committing.then(|| COMMITTING.to_owned()))
    }

    /// Takes the next step if it can. Returns a progress message for the operator.
    fn step(&mut self, now: Now, chosen: &[MemberRecord]) -> String {
        if let Some(why) = self.obstacle(now, chosen) {
            return why;
        }
        let driver = &mut *self.settings.driver;

        // First promote the chosen members, and then move leadership to one of them.
        if let Some(member) = chosen.iter().find(|member| !member.voter) {
            return assign_role(now, member, false, driver);
        }
        if chosen.iter().all(|member| member.id.0 != driver.node().id().0) {
            return self.hand_over(now, chosen);
        }

        // Turn all other members into standbys.
        let members = driver.roster().effective();
        let to_demote = members.iter().filter(|it| !it.info.standby && !chosen.contains(it));
        // Demote the silent members first, so that the live voters stay a majority.
        if let Some(member) = to_demote.min_by_key(|member| is_live(driver, now, member)) {
            return assign_role(now, member, true, driver);
        }

        // Finally, remove the record and store the new number of voters.
        let mut end = Change::of(Source::Membership, SWITCHOVER, None);
        end.values.insert(VOTERS.to_owned(), Some(chosen.len().to_string()));
        // If this fails, the next tick tries again.
        let _ = self.settings.propose(now, &end);
        COMMITTING.to_owned()
    }

    fn hand_over(&mut self, now: Now, chosen: &[MemberRecord]) -> String {
        let HandOvers { count, next_at } = self.hand_overs;
        let to = NodeId(chosen[*count % chosen.len()].id.0);
        if now.mono_us >= *next_at
            && self.settings.driver.local.transfer(now, Some(to), HandOver::Operator).is_ok()
        {
            *count += 1;
            *next_at = now.mono_us + HAND_OVER_EVERY_US;
        }
        "leadership goes to the new voters".to_owned()
    }
}

/// Formats the record of a switchover. Members are listed by name, because a server that loses its
/// disk during the switchover returns under a new ID. The ID is used only if the name is ambiguous.
fn record_of(chosen: &[MemberRecord], members: &[MemberRecord]) -> String {
    let names = chosen.iter().map(|MemberRecord { id, info, .. }| {
        match members.iter().any(|other| other.id != *id && other.info.name == info.name) {
            true => format!("#{}", id.0),
            false => info.name.clone(),
        }
    });
    Vec::from_iter(names).join(" ")
}

/// Returns the error for an order that names no servers. The order does not default to the
/// standbys, because running the command twice would then move the voters back.
fn ask_for_names(members: &[MemberRecord]) -> String {
    let standbys = members.iter().filter(|member| member.info.standby);
    let names: Vec<&str> = standbys.map(|member| member.info.name.as_str()).collect();
    match names.is_empty() {
        true => "name the servers that should vote; the cluster has no standby".to_owned(),
        false => format!("name the servers that should vote; the standbys are {}", names.join(" ")),
    }
}

/// Returns the reason why the cluster cannot rely on this member yet, if any.
fn not_ready_reason(
    now: Now,
    member: &MemberRecord,
    driver: &Driver,
    lags: &LagMeter,
) -> Option<String> {
    let name = &member.info.name;
    if !is_live(driver, now, member) {
        return Some(format!("waiting for {name}, which does not answer the leader"));
    }
    let peer = driver.node().status().peers.into_iter().find(|peer| peer.id.0 == member.id.0)?;
    let keeps_up = peer.state == PeerState::Replicate
        && lags.lag_of(&peer, driver).is_some_and(|lag| lag.ms <= MAX_LAG_MS);
    (!keeps_up).then(|| format!("waiting for {name} to catch up"))
}

/// Proposes making `member` a standby or a voter. Returns a progress message for the operator.
fn assign_role(now: Now, member: &MemberRecord, standby: bool, driver: &mut Driver) -> String {
    let change = driver.roster().assignment_of(member, standby);
    if driver.node_mut().change(now.mono_us, change).is_err() {
        return COMMITTING.to_owned();
    }
    let name = &member.info.name;
    let role = if standby { "standby" } else { "voter" };
    tracing::info!(server = member.id.0, name, "becomes a {role} at an operator's request");
    format!("{name} becomes a {role}")
}
