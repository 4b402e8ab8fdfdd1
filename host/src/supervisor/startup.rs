//! Follows a starting server, and reports each step on the way to its vote.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use client::output;
use cluster::control::Waiting;
use serde_json::json;
use server::config::{Progress, founder};

use super::reporter::Bar;
use super::{Background, Reporter};
use crate::data_dir::DataDir;
use crate::node::server::Plan;
use crate::operator::diagnosis;
use crate::output::{CommandResult, Failure, suggestions};

/// Reading the log-file of a large server takes long. The command then says so.
const RECOVERY: Duration = Duration::from_secs(600);

/// A registered server must learn its role within this time.
const ROLE: Duration = Duration::from_secs(5);

/// A registered member hears from its leader within this time, or there is no leader.
const QUIET: Duration = Duration::from_millis(700);

/// A server that serves, and may not have its vote yet.
pub struct Startup {
    /// Its address for clients.
    pub client: SocketAddr,
    /// Its address for servers.
    pub peer: SocketAddr,
    process: Background,
    reporter: Reporter,
    registrations: Registrations,
    /// What its load balancer has said that it waits for.
    waiting_for: Option<Waiting>,
    is_member: bool,
}

impl Startup {
    /// Waits until the server has read its files.
    pub fn wait_serving(
        mut process: Background,
        data_dir: &DataDir,
        plan: &Plan,
        reporter: Reporter,
    ) -> CommandResult<Startup> {
        let until = Instant::now() + RECOVERY;
        let mut notice = Instant::now() + Duration::from_secs(3);
        let (client, peer) = loop {
            match process.next_step(notice.min(until))? {
                Some(progress) => {
                    reporter.step(&process.node.name, &progress);
                    if let Progress::Serving { client, peer, .. } = progress {
                        break (client, peer);
                    }
                }
                None if Instant::now() < until => {
                    reporter.tell(&format!("{} still reads its files ...", process.node.name));
                    notice = Instant::now() + Duration::from_secs(10);
                }
                None => return Err(process.too_slow(RECOVERY)),
            }
        };
        let registrations = Registrations::new(data_dir, &plan.lbs, plan.registered);
        let (waiting_for, is_member) = (None, false);
        Ok(Startup { client, peer, process, reporter, registrations, waiting_for, is_member })
    }

    /// Waits until the server is accepted, without reports.
    ///
    /// # Errors
    /// The server ends, or is not accepted.
    pub(crate) fn wait_accepted(mut self) -> CommandResult<Background> {
        while !self.registrations.is_accepted() {
            match self.process.next_step(self.registrations.until())? {
                Some(progress) => self.registrations.note(&progress),
                None => return Err(self.registrations.give_up(self.process)),
            }
        }
        Ok(self.process)
    }

    /// Like [`wait_accepted`](Self::wait_accepted), for a host with `--join`. Its own load balancer runs,
    /// so silence only means that the host is slow, or that names have changed.
    pub(crate) fn wait_accepted_patiently(mut self) -> CommandResult<Background> {
        self.registrations.extend();
        self.wait_accepted()
    }

    /// Follows the server until it has its vote, needs further servers, or has been a member without
    /// a vote for `wait`. If this `is_last` that the command does, it ends when nobody reads its output.
    ///
    /// # Errors
    /// The server ends, or is not registered.
    pub fn follow(mut self, wait: Duration, is_last: bool) -> CommandResult {
        let (name, reporter) = (self.process.node.name.clone(), self.reporter);
        let (began, mut bar) = (Instant::now(), Bar::new(reporter));
        // The time of the latest registration, or of the membership.
        let mut since = began;
        loop {
            let is_registered = self.registrations.is_registered();
            if is_registered && self.is_member && (self.registrations.has_vote() || wait.is_zero())
            {
                return Ok(());
            }
            let expects_leader = is_registered && !self.is_member && self.waiting_for.is_none();
            let is_quiet = expects_leader && since.elapsed() < QUIET;
            let until = match () {
                () if !is_registered => self.registrations.until(),
                () if is_quiet => since + QUIET,
                () => since + if self.is_member { wait } else { ROLE },
            };
            let progress = match self.process.next_step(until)? {
                // This is reported again once a cluster has accepted the server.
                Some(Progress::Serving { .. }) => continue,
                Some(progress) => progress,
                None if is_quiet => {
                    let seconds = ROLE.as_secs();
                    reporter.tell(&format!(
                        "No server leads: {name} waits up to {seconds} s for a leader."
                    ));
                    continue;
                }
                None => {
                    bar.clear();
                    return self.leave(wait);
                }
            };
            reporter.step(&name, &progress);
            self.registrations.note(&progress);
            match progress {
                Progress::Registered { lb, waiting_for }
                    if !is_registered || self.registrations.is_founder(lb) =>
                {
                    if !is_registered && is_last {
                        // The server continues by itself from here. This command only reports on it.
                        output::end_with_reader();
                    }
                    self.waiting_for = waiting_for;
                    if self.report_registration(lb, is_registered) {
                        return Ok(());
                    }
                    since = Instant::now();
                }
                Progress::Member { .. } => (self.is_member, since) = (true, Instant::now()),
                Progress::Syncing { applied, commit, snapshot } => {
                    bar.show(&name, applied, commit, snapshot);
                }
                Progress::Standby { id, .. } => {
                    bar.clear();
                    self.is_member = true;
                    let after = began.elapsed().as_secs_f64();
                    reporter.tell(&format!(
                        "{name} is a standby: server {id}, in sync after {after:.2} s."
                    ));
                }
                Progress::Voter { id, role, replaces, .. } => {
                    bar.clear();
                    self.is_member = true;
                    let (role, after) = (role.name(), began.elapsed().as_secs_f64());
                    reporter.tell(&format!(
                        "{name} is a voter: server {id}, {role}, in sync after {after:.2} s."
                    ));
                    for before in replaces {
                        reporter.tell(&format!(
                            "It takes the place of server {before}, which had its address or name."
                        ));
                    }
                }
                _ => {}
            }
        }
    }

    /// Reports the answer of `lb`. Returns whether nothing happens until more servers are added.
    /// Everything else that a server waits for comes soon and by itself.
    fn report_registration(&self, lb: SocketAddr, is_repeated: bool) -> bool {
        let (name, shown) = (&self.process.node.name, self.registrations.name_of(lb));
        self.reporter.tell(&match &self.waiting_for {
            Some(Waiting { what, .. }) if is_repeated => format!("It waits for {what}."),
            Some(Waiting { what, .. }) => {
                format!("{name} is registered with {shown} and waits for {what}.")
            }
            None => format!("{name} is registered with {shown}."),
        });
        let missing = self.waiting_for.as_ref().map_or(0, |waiting| waiting.missing_servers);
        let needs_servers = missing > 0 && self.registrations.is_founder(lb) && !self.is_member;
        if needs_servers {
            let servers = if missing == 1 { "a server" } else { "servers" };
            self.reporter.tell(&format!("Add {servers} with `store addsrv`."));
        }
        needs_servers
    }

    /// Says why the server has not got further, and leaves it running if it was accepted.
    fn leave(self, waited: Duration) -> CommandResult {
        let is_registered = self.registrations.is_registered();
        let why = match (is_registered, self.is_member, &self.waiting_for) {
            (false, false, _) => return Err(self.registrations.give_up(self.process)),
            (false, true, _) => {
                format!("no load balancer has registered it: {}", self.registrations.missing())
            }
            (true, true, _) => format!("it has not caught up after {} s", waited.as_secs()),
            (true, false, Some(waiting)) => format!("it waits for {}", waiting.what),
            (true, false, None) => "it has no contact with a leader".to_owned(),
        };
        let (name, pid) = (&self.process.node.name, self.process.pid());
        let more = json!({ "pid": pid, "why": suggestions::typeable(&why) });
        self.reporter.own_step(name, "goes-on", more);
        self.reporter.tell(&match is_registered {
            false => format!("{name} serves (pid {pid}), its peers know it, but {why}."),
            true => format!(
                "{name} continues in the background (pid {pid}): {why}. `store status` shows its \
                 progress."
            ),
        });
        Ok(())
    }
}

// The state of a starting server's registrations: which load balancers have accepted it, and why
// others have not. If none accepts it, the start is given up.

/// A load balancer must answer within this time. Then the whole command fails within five seconds.
const REGISTRATION: Duration = Duration::from_millis(4500);

/// The same on a host with `--join`.
const REGISTRATION_OF_HOST: Duration = Duration::from_secs(60);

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
    /// Whether only refusals end the wait early.
    ignores_silence: bool,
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
            ignores_silence: false,
            until: Instant::now() + REGISTRATION,
        }
    }

    fn extend(&mut self) {
        self.ignores_silence = true;
        self.until = Instant::now() + REGISTRATION_OF_HOST;
    }

    /// Records a step of the server's start.
    pub(super) fn note(&mut self, progress: &Progress) {
        let now = Instant::now();
        match progress {
            Progress::Registered { lb, .. } => {
                self.registered.insert(*lb);
            }
            Progress::NotRegistered { refuses: false, .. } if self.ignores_silence => {}
            Progress::NotRegistered { lb, refuses, why } => {
                self.others.insert(*lb, Rejection { refuses: *refuses, why: why.clone() });
                if self.was_registered && self.is_out() {
                    self.until = self.until.min(now + PEERS);
                }
            }
            Progress::Voter { .. } | Progress::Standby { .. } => {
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
    fn is_founder(&self, lb: SocketAddr) -> bool {
        founder(&self.lbs) == Some(lb)
    }

    fn has_vote(&self) -> bool {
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
    fn a_host_outwaits_silence_but_not_refusals() {
        for refuses in [false, true] {
            let mut host = registrations(false);
            host.extend();
            host.note(&no(1, refuses));
            host.note(&no(2, refuses));
            assert_eq!(waits(&host) > REGISTRATION, !refuses);
        }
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
        let vote =
            Progress::Voter { id: ServerId(1), role: Role::Follower, replaces: vec![], format: 1 };
        member.note(&vote);
        assert!(member.is_accepted() && !member.is_registered());
        assert_eq!(waits(&member), Duration::ZERO);
    }

    #[test]
    fn one_that_votes_waits_only_a_moment_for_load_balancers_that_are_away() {
        let began = Instant::now();
        let mut member = registrations(true);
        member.note(&Progress::Voter {
            id: ServerId(1),
            role: Role::Leader,
            replaces: vec![],
            format: 1,
        });
        assert!(member.until() >= began + VOTES_ALREADY && waits(&member) <= VOTES_ALREADY);
        assert!(member.missing().contains("127.0.0.1:1"), "{}", member.missing());
    }
}
