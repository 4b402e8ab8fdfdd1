//! The state of a starting server's registrations: which load balancers have accepted it, and why
//! others have not. If none accepts it, the start is given up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use server::config::{Progress, founder};

use super::background::Background;
use crate::cluster::diagnosis;
use crate::data_dir::DataDir;
use crate::output::Failure;

/// A load balancer must answer within this time. Then the whole command fails within five seconds.
pub(super) const REGISTRATION: Duration = Duration::from_millis(4500);

/// If all load balancers turn a known server away, the other servers have this long to accept it.
const PEERS: Duration = Duration::from_millis(1500);

/// A server that has its vote waits this long for its load balancers.
const VOTES_ALREADY: Duration = Duration::from_secs(1);

/// The reason why a load balancer has not registered the server.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rejection {
    /// Whether the load balancer was reached and refuses the server.
    refuses: bool,
    why: String,
}

/// The state of the registrations.
#[derive(Debug)]
pub(super) struct Registrations {
    data_dir: DataDir,
    lbs: Vec<Remote>,
    /// Whether a load balancer has accepted the folder before. The server may then hold data, and
    /// others may know it.
    was_registered: bool,
    registered: BTreeSet<SocketAddr>,
    others: BTreeMap<SocketAddr, Rejection>,
    has_vote: bool,
    until: Instant,
}

impl Registrations {
    /// The state for a server that has just begun to serve.
    pub(super) fn new(data_dir: &DataDir, lbs: &[Remote], was_registered: bool) -> Self {
        Registrations {
            data_dir: data_dir.clone(),
            lbs: lbs.to_vec(),
            was_registered,
            registered: BTreeSet::new(),
            others: BTreeMap::new(),
            has_vote: false,
            until: Instant::now() + REGISTRATION,
        }
    }

    /// Records a step of the server's start.
    pub(super) fn note(&mut self, progress: &Progress) {
        let now = Instant::now();
        match progress {
            Progress::Registered { lb, .. } => {
                self.registered.insert(*lb);
            }
            Progress::NotRegistered { lb, refuses, why } => {
                self.others.insert(*lb, Rejection { refuses: *refuses, why: why.clone() });
                if self.was_registered && self.is_out() {
                    self.until = self.until.min(now + PEERS);
                }
            }
            Progress::Voter { .. } => {
                self.has_vote = true;
                self.until = self.until.min(now + VOTES_ALREADY);
            }
            _ => {}
        }
    }

    /// The load balancer as it was given on the command line: by its address or by a name.
    pub(super) fn name_of(&self, lb: SocketAddr) -> String {
        let given = self.lbs.iter().find(|given| given.address() == lb);
        given.map_or_else(|| lb.to_string(), Remote::to_string)
    }

    /// Whether this is the load balancer that may form a cluster with the server. Its answers decide.
    pub(super) fn is_founder(&self, lb: SocketAddr) -> bool {
        founder(&self.lbs) == Some(lb)
    }

    pub(super) fn has_vote(&self) -> bool {
        self.has_vote
    }

    /// Whether a load balancer, or the cluster itself, has accepted the server.
    pub(super) fn is_accepted(&self) -> bool {
        self.is_registered() || self.has_vote
    }

    /// Whether a load balancer has accepted the server.
    pub(super) fn is_registered(&self) -> bool {
        !self.registered.is_empty()
    }

    /// Whether all load balancers have refused, or have been silent for a long time.
    fn is_out(&self) -> bool {
        self.lbs.iter().all(|lb| self.others.contains_key(&lb.address())) && !self.is_registered()
    }

    /// When to stop waiting for a load balancer.
    pub(super) fn until(&self) -> Instant {
        let is_over = self.is_out() && (self.has_vote || !self.was_registered);
        if is_over { Instant::now() } else { self.until }
    }

    /// Lists the load balancers that have not registered the server, with the reasons.
    pub(super) fn missing(&self) -> String {
        let missing = self.lbs.iter().map(Remote::address);
        let missing = missing.filter(|lb| !self.registered.contains(lb));
        let each = missing.map(|lb| match self.others.get(&lb) {
            Some(Rejection { refuses: true, why }) => why.clone(),
            _ => diagnosis::why(&self.data_dir, lb, diagnosis::BY_UDP),
        });
        each.collect::<Vec<_>>().join("; ")
    }

    /// Gives up, because the server was not accepted. A server with data keeps running and trying,
    /// unless all load balancers have refused it.
    pub(super) fn give_up(&self, process: Background) -> Failure {
        let (name, log) = (process.node.name.clone(), process.node.log_path());
        let (log, why) = (log.display(), self.missing());
        let refused = self.is_out() && self.others.values().all(|no| no.refuses);
        if self.was_registered && !refused {
            return Failure::unreachable(format!(
                "{name} is not registered: {why}.\nIt holds data, so it keeps running (pid {}) \
                 and trying; its log: {log}",
                process.pid()
            ));
        }
        process.terminate();
        Failure::unreachable(format!(
            "{name} is not registered and stopped again: {why}.\nIts log: {log}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use cluster::control::Role;
    use cluster::ids::ServerId;

    use super::*;

    fn lb(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn registrations(was_registered: bool) -> Registrations {
        let data_dir = DataDir::at(Path::new("/nowhere")).unwrap();
        Registrations::new(&data_dir, &[lb(1).into(), lb(2).into()], was_registered)
    }

    fn no(port: u16, refuses: bool) -> Progress {
        Progress::NotRegistered { lb: lb(port), refuses, why: format!("{port} says no") }
    }

    fn waits(registrations: &Registrations) -> Duration {
        registrations.until().saturating_duration_since(Instant::now())
    }

    #[test]
    fn a_fresh_server_waits_until_everybody_has_said_no() {
        let began = Instant::now();
        let mut fresh = registrations(false);
        fresh.note(&no(1, true));
        assert!(fresh.until() > began + Duration::from_secs(4), "the other one may take it");
        fresh.note(&no(2, true));
        assert_eq!(waits(&fresh), Duration::ZERO);
        assert_eq!(fresh.missing(), "1 says no; 2 says no");
    }

    #[test]
    fn one_that_takes_it_is_enough() {
        let mut server = registrations(false);
        server.note(&no(1, true));
        server.note(&Progress::Registered { lb: lb(2), waiting_for: None });
        assert!(server.is_accepted());
        assert_eq!(server.missing(), "1 says no");
    }

    #[test]
    fn a_member_waits_a_moment_for_its_peers_and_then_for_nobody() {
        let began = Instant::now();
        let mut member = registrations(true);
        for port in [1, 2] {
            member.note(&no(port, true));
        }
        assert!(member.until() >= began + PEERS && waits(&member) <= PEERS);
        let vote = Progress::Voter { id: ServerId(1), role: Role::Follower, replaces: vec![] };
        member.note(&vote);
        assert!(member.is_accepted() && !member.is_registered());
        assert_eq!(waits(&member), Duration::ZERO);
    }

    #[test]
    fn one_that_votes_waits_only_a_moment_for_load_balancers_that_are_away() {
        let began = Instant::now();
        let mut member = registrations(true);
        member.note(&Progress::Voter { id: ServerId(1), role: Role::Leader, replaces: vec![] });
        assert!(member.until() >= began + VOTES_ALREADY && waits(&member) <= VOTES_ALREADY);
        assert!(member.missing().contains("127.0.0.1:1"), "{}", member.missing());
    }
}
