//! Determines which server is the leader and how the load balancer can reach it.
//!
//! Usually the leader reports to the load balancer directly. If a network fault cuts only that
//! link, the followers' reports still identify the leader, and a follower relays messages to it.
//! Followers always relay client requests, but relay operators' orders only when asked to.
//!
//! See `balancer/failover.rs` for how the followers' reports are used to detect that the leader has
//! exited.

use std::fmt;
use std::net::SocketAddr;

use cluster::control::{Cause, HandOver, MemberRecord, Role, Trouble};
use cluster::ids::{ClusterId, ServerId};

use super::registry::{Entry, LinkId, Registry};

/// The leader, according to the newest term among the servers in contact.
#[derive(Debug)]
pub(crate) struct KnownLeader<'a> {
    pub(crate) id: ServerId,
    pub(crate) term: u64,
    /// The leader's entry, if the leader is in contact.
    pub(crate) entry: Option<&'a Entry>,
    /// The members that follow the leader and have its log, sorted by id. The leader is not among
    /// them.
    pub(crate) followers: Vec<(ServerId, &'a Entry)>,
    members: &'a [MemberRecord],
}

/// Finds the leader of `cluster`, or returns `None` if no leader is known.
///
/// A server follows a leader only after hearing from it in that term, so the leader with the
/// highest reported term is the current one.
pub(crate) fn known_leader(registry: &Registry, cluster: ClusterId) -> Option<KnownLeader<'_>> {
    let members = registry.membership(cluster);
    let follower = |entry: &&Entry| {
        let is_there = entry.is_live() && entry.link.is_some();
        is_there && entry.report.role == Role::Follower && entry.is_member(cluster, members)
    };

    // Take the newest `(term, leader)` from the leader's own report and from the followers'.
    let seen = registry.leader(cluster).filter(|leader| leader.link.is_some());
    let own = seen.and_then(|leader| Some((leader.report.term, leader.id_in(cluster)?)));
    let named = registry
        .iter()
        .filter(follower)
        .filter_map(|entry| Some((entry.report.term, entry.report.leader?)))
        .max();
    let (term, id) = own.max(named)?;
    let seen = seen.filter(|leader| leader.id_in(cluster) == Some(id));

    // Don't trust the followers about an unreachable leader if there is evidence against it.
    // If one server has seen the leader's process exit, the others soon will too.
    let is_gone = |entry: &Entry| {
        entry.is_live() && entry.report.gone_leader.is_some_and(|gone| gone == (id, term))
    };
    // The supposed leader itself reports a later term, so it no longer leads in this one.
    let denies = |entry: &Entry| {
        let is_there = entry.is_live() && entry.link.is_some();
        is_there && entry.id_in(cluster) == Some(id) && entry.report.term > term
    };
    if seen.is_none() && registry.iter().any(|entry| is_gone(entry) || denies(entry)) {
        return None;
    }
    let mut followers: Vec<_> = registry
        .iter()
        .filter(follower)
        .filter(|entry| entry.report.leader == Some(id))
        .filter_map(|entry| Some((entry.id_in(cluster)?, entry)))
        .filter(|(own, _)| *own != id)
        .collect();
    followers.sort_by_key(|(own, _)| *own);
    Some(KnownLeader { id, term, entry: seen, followers, members })
}

impl<'a> KnownLeader<'a> {
    /// Returns the servers that can serve clients and forward requests to the leader, sorted by id.
    /// These are the followers, plus the leader once it reports itself as the leader. Slow servers
    /// are included only if all servers are slow.
    pub(crate) fn servers(&self) -> Vec<&'a Entry> {
        let claims_to_lead = |leader: &&Entry| leader.report.leader == Some(self.id);
        let leader = self.entry.filter(claims_to_lead).map(|leader| (self.id, leader));
        let mut servers: Vec<_> = self.followers.iter().copied().chain(leader).collect();
        servers.retain(|(_, entry)| entry.report.trouble != Some(Trouble::DataDiffer));
        if !servers.iter().all(|(_, entry)| entry.is_slow()) {
            servers.retain(|(_, entry)| !entry.is_slow());
        }
        servers.sort_unstable_by_key(|(id, _)| *id);
        servers.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Returns the server that relays messages to a leader that is not directly reachable. The
    /// server with the highest commit index is chosen.
    pub(crate) fn relay(&self) -> Option<&'a Entry> {
        let others = if self.entry.is_some() { Vec::new() } else { self.servers() };
        // Ties go to the smallest id.
        others.into_iter().rev().max_by_key(|entry| entry.report.commit_index)
    }

    /// Returns the link for messages to the leader: the leader's own link, or the relay's.
    pub(crate) fn link(&self) -> Option<LinkId> {
        self.entry.or_else(|| self.relay())?.link
    }

    /// Returns the leader's record in the membership, if it is known.
    fn record(&self) -> Option<&'a MemberRecord> {
        self.members.iter().find(|member| member.id == self.id)
    }

    pub(crate) fn name(&self) -> String {
        match (self.entry, self.record()) {
            (Some(leader), _) => leader.name().to_owned(),
            (None, Some(record)) => record.info.name.clone(),
            (None, None) => format!("server {}", self.id),
        }
    }

    /// Describes why this leader took over, based on its own report and the previous leader's.
    /// `registry` must be the registry in which the leader was found.
    pub(crate) fn describe_election_cause(
        &self,
        registry: &Registry,
        cluster: ClusterId,
    ) -> Option<String> {
        let name = |id| {
            let record = self.members.iter().find(|member| member.id == id);
            record.map_or_else(|| format!("server {id}"), |record| record.info.name.clone())
        };
        let before = match self.entry?.report.elected? {
            Cause::Gone(before) => {
                return Some(format!("the process of {} has ended", name(before)));
            }
            Cause::Silence(ms) => return Some(format!("it had heard no leader for {ms} ms")),
            Cause::HandOver(before) => before,
        };
        let entry = registry.iter().find(|entry| entry.id_in(cluster) == Some(before));
        let why = entry.and_then(|entry| entry.report.handed_over);
        let why = match why.filter(|(term, _)| term + 1 == self.term).map(|(_, why)| why) {
            None => String::new(),
            Some(HandOver::Operator) => ": an operator requested it".to_owned(),
            Some(HandOver::Stop) => ": it was asked to stop".to_owned(),
            Some(HandOver::Trouble(trouble)) => format!(": it had {}", trouble.name()),
        };
        Some(format!("{} has handed over{why}", name(before)))
    }

    /// Returns the leader's client address if this load balancer cannot reach the leader but a
    /// majority of the voters follows it. Clients may still be able to reach that address.
    pub(crate) fn address_if_unreachable(&self) -> Option<SocketAddr> {
        let voters = self.members.iter().filter(|member| member.voter);
        let follows = |member: &&MemberRecord| {
            let is_it = |(id, entry): &(ServerId, &Entry)| {
                *id == member.id && entry.report.info.folder == member.info.folder
            };
            self.followers.iter().any(is_it)
        };
        let is_majority = 2 * voters.clone().filter(follows).count() > voters.count();
        let record = self.record().filter(|_| self.entry.is_none() && is_majority)?;
        Some(record.info.client)
    }
}

impl fmt::Display for KnownLeader<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} leads in term {}", self.name(), self.term)?;
        if self.entry.is_some() {
            return Ok(());
        }
        f.write_str(", but this load balancer cannot reach it; ")?;
        match self.relay() {
            None => f.write_str("no server relays requests to it"),
            Some(relay) => write!(f, "{} relays requests to it", relay.name()),
        }
    }
}
