//! Follows a starting server, and reports each step until it becomes a voter.
//!
//! A server reads its files, begins to serve, registers with its load balancers, becomes a member
//! of the cluster, and catches up. It announces each step as a [`StartupStep`] to the command that
//! started it, which uses [`Startup`] to decide how long to wait and what to print.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::os::dns::Remote;
use client_tools::output;
use cluster::control::Waiting;
use serde_json::json;
use server::config::{StartupStep, founder};

use super::reporter::Bar;
use super::{Background, Reporter};
use crate::data_dir::DataDir;
use crate::node::server::Plan;
use crate::operator::diagnosis;
use crate::output::{CommandResult, Failure, suggestions};

/// How long to wait for a server to read its files, which takes long for a large log. The command
/// reports that it is still waiting.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// How long to wait for a registered server to learn its role.
const ROLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time within which a registered member normally hears from its leader. After that, the
/// command reports that there is no leader.
const NO_LEADER_NOTICE_AFTER: Duration = Duration::from_millis(700);

/// A server that has begun to serve, but may not be a voter yet.
pub struct Startup {
    /// The address where the server serves clients.
    pub client: SocketAddr,
    /// The address where the server listens for other nodes.
    pub peer: SocketAddr,
    process: Background,
    reporter: Reporter,
    registrations: Registrations,
    /// What the server is waiting for, according to its load balancer.
    waiting_for: Option<Waiting>,
    is_member: bool,
}

impl Startup {
    /// Waits until the server has read its files and begun to serve.
    pub fn wait_serving(
        mut process: Background,
        data_dir: &DataDir,
        plan: &Plan,
        reporter: Reporter,
    ) -> CommandResult<Startup> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        let mut notice = Instant::now() + Duration::from_secs(3);
        let (client, peer) = loop {
            match process.next_step(notice.min(until))? {
                Some(progress) => {
                    reporter.report_server_step(&process.node.name, &progress);
                    if let StartupStep::Serving { client, peer, .. } = progress {
                        break (client, peer);
                    }
                }
                None if Instant::now() < until => {
                    reporter.print_text(&format!(
                        "{} is still reading its files ...",
                        process.node.name
                    ));
                    notice = Instant::now() + Duration::from_secs(10);
                }
                None => return Err(process.timeout_failure(RECOVERY_TIMEOUT)),
            }
        };
        let registrations = Registrations::new(data_dir, &plan.lbs, plan.registered);
        let waiting_for = None;
        let is_member = false;
        Ok(Startup { client, peer, process, reporter, registrations, waiting_for, is_member })
    }

    /// Waits until a load balancer or the cluster accepts the server, without reporting progress.
    ///
    /// # Errors
    /// Fails if the server exits or is not accepted.
    pub(crate) fn wait_accepted(mut self) -> CommandResult<Background> {
        while !self.registrations.is_accepted() {
            match self.process.next_step(self.registrations.until())? {
                Some(progress) => self.registrations.record_progress(&progress),
                None => return Err(self.registrations.abandon(self.process)),
            }
        }
        Ok(self.process)
    }

    /// Like [`wait_accepted`](Self::wait_accepted), but with a longer timeout, for a host with
    /// `--join` or with a load balancer that has just started. That load balancer is running, so a
    /// missing reply only means that the host is slow or that names have changed.
    pub(crate) fn wait_accepted_with_long_timeout(mut self) -> CommandResult<Background> {
        self.registrations.extend_timeout();
        self.wait_accepted()
    }

    /// Reports the server's progress until it becomes a voter, needs more servers, or has been a
    /// non-voting member for `wait`. If `is_last` is true, the command has nothing left to do
    /// afterwards, so it may exit as soon as its standard output is closed.
    ///
    /// # Errors
    /// Fails if the server exits or is not registered.
    pub fn follow(mut self, wait: Duration, is_last: bool) -> CommandResult {
        let name = self.process.node.name.clone();
        let reporter = self.reporter;
        let began = Instant::now();
        let mut bar = Bar::new(reporter);
        // The time of the latest registration, or of becoming a member.
        let mut since = began;
        loop {
            let is_registered = self.registrations.is_registered();
            if is_registered && self.is_member && (self.registrations.has_vote() || wait.is_zero())
            {
                return Ok(());
            }

            // Choose the deadline for the next step. While waiting for a leader, stay quiet at
            // first, because one normally makes contact soon.
            let expects_leader = is_registered && !self.is_member && self.waiting_for.is_none();
            let is_quiet = expects_leader && since.elapsed() < NO_LEADER_NOTICE_AFTER;
            let until = match () {
                () if !is_registered => self.registrations.until(),
                () if is_quiet => since + NO_LEADER_NOTICE_AFTER,
                () => since + if self.is_member { wait } else { ROLE_TIMEOUT },
            };
            let progress = match self.process.next_step(until)? {
                // `Serving` is reported again once a cluster has accepted the server.
                Some(StartupStep::Serving { .. }) => continue,
                Some(progress) => progress,
                None if is_quiet => {
                    let seconds = ROLE_TIMEOUT.as_secs();
                    reporter.print_text(&format!(
                        "No server leads: {name} waits up to {seconds} s for a leader."
                    ));
                    continue;
                }
                None => {
                    bar.clear();
                    return self.stop_waiting(wait);
                }
            };

            reporter.report_server_step(&name, &progress);
            self.registrations.record_progress(&progress);
            match progress {
                // Report the first registration, and every reply from the load balancer that may
                // form the cluster.
                StartupStep::Registered { lb, waiting_for }
                    if !is_registered || self.registrations.is_founder(lb) =>
                {
                    if !is_registered && is_last {
                        // From here on the server continues by itself and this command only
                        // reports, so it may exit when its reader does.
                        output::end_with_reader();
                    }
                    self.waiting_for = waiting_for;
                    if self.report_registration(lb, is_registered) {
                        return Ok(());
                    }
                    since = Instant::now();
                }
                StartupStep::Member { .. } => (self.is_member, since) = (true, Instant::now()),
                StartupStep::Syncing { applied, commit, snapshot } => {
                    bar.show(&name, applied, commit, snapshot);
                }
                StartupStep::Standby { id, .. } => {
                    bar.clear();
                    self.is_member = true;
                    let after = began.elapsed().as_secs_f64();
                    reporter.print_text(&format!(
                        "{name} is a standby: server {id}, in sync after {after:.2} s."
                    ));
                }
                StartupStep::Voter { id, role, replaces, .. } => {
                    bar.clear();
                    self.is_member = true;
                    let role = role.name();
                    let after = began.elapsed().as_secs_f64();
                    reporter.print_text(&format!(
                        "{name} is a voter: server {id}, {role}, in sync after {after:.2} s."
                    ));
                    for before in replaces {
                        reporter.print_text(&format!(
                            "It takes the place of server {before}, which had its address or name."
                        ));
                    }
                }
                _ => {}
            }
        }
    }

    /// Reports the reply of `lb` to the registration. Returns `true` if the cluster cannot form
    /// until more servers are added, so that the command should stop waiting. Any other reason for
    /// waiting goes away by itself soon.
    fn report_registration(&self, lb: SocketAddr, is_repeated: bool) -> bool {
        let name = &self.process.node.name;
        let shown = self.registrations.display_name(lb);
        self.reporter.print_text(&match &self.waiting_for {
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
            self.reporter.print_text(&format!("Add {servers} with `store addsrv`."));
        }
        needs_servers
    }

    /// Reports why the server has made no further progress, and leaves it running if it was
    /// accepted.
    fn stop_waiting(self, waited: Duration) -> CommandResult {
        let is_registered = self.registrations.is_registered();
        let why = match (is_registered, self.is_member, &self.waiting_for) {
            (false, false, _) => return Err(self.registrations.abandon(self.process)),
            (false, true, _) => {
                format!(
                    "no load balancer has registered it: {}",
                    self.registrations.describe_missing()
                )
            }
            (true, true, _) => format!("it has not caught up after {} s", waited.as_secs()),
            (true, false, Some(waiting)) => format!("it waits for {}", waiting.what),
            (true, false, None) => "it has no contact with a leader".to_owned(),
        };
        let name = &self.process.node.name;
        let pid = self.process.pid();
        let more = json!({ "pid": pid, "why": suggestions::complete_commands(&why) });
        self.reporter.report_command_step(name, "goes-on", more);
        self.reporter.print_text(&match is_registered {
            false => format!("{name} is serving (pid {pid}) and its peers know it, but {why}."),
            true => format!(
                "{name} continues in the background (pid {pid}): {why}. `store status` shows its \
                 progress."
            ),
        });
        Ok(())
    }
}

// Tracks a starting server's registrations: which load balancers have accepted it, and why others
// have not. If none accepts it, the start is abandoned.

/// How long to wait for a load balancer's reply. It is chosen so that the entire command fails
/// within five seconds.
const REGISTRATION_TIMEOUT: Duration = Duration::from_millis(4500);

/// How long to wait for a load balancer's reply if the host's own one is known to be running.
const HOST_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the other servers have to accept a known server after all load balancers have rejected
/// it.
const PEER_ACCEPT_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to wait for the load balancers once the server is already a voter.
const VOTER_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a load balancer has not registered the server.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rejection {
    /// Whether the load balancer replied with a refusal, as opposed to not replying.
    refuses: bool,
    why: String,
}

/// The state of a starting server's registrations with its load balancers.
#[derive(Debug)]
pub(super) struct Registrations {
    data_dir: DataDir,
    lbs: Vec<Remote>,
    /// Whether a load balancer has accepted this server before. If so, the server may hold data,
    /// and other nodes may know it.
    was_registered: bool,
    registered: BTreeSet<SocketAddr>,
    /// The load balancers that have refused the server or have not replied.
    rejections: BTreeMap<SocketAddr, Rejection>,
    /// Whether the server has become a voter or a standby, so that the cluster has accepted it.
    has_vote: bool,
    /// If true, a load balancer that does not reply is not counted as having rejected the server.
    /// Only explicit refusals can then end the wait early.
    ignores_silence: bool,
    until: Instant,
}

impl Registrations {
    /// Creates the state for a server that has just begun to serve.
    pub(super) fn new(data_dir: &DataDir, lbs: &[Remote], was_registered: bool) -> Self {
        Registrations {
            data_dir: data_dir.clone(),
            lbs: lbs.to_vec(),
            was_registered,
            registered: BTreeSet::new(),
            rejections: BTreeMap::new(),
            has_vote: false,
            ignores_silence: false,
            until: Instant::now() + REGISTRATION_TIMEOUT,
        }
    }

    /// Switches to `HOST_REGISTRATION_TIMEOUT`.
    fn extend_timeout(&mut self) {
        self.ignores_silence = true;
        self.until = Instant::now() + HOST_REGISTRATION_TIMEOUT;
    }

    /// Records a step of the server's start.
    pub(super) fn record_progress(&mut self, progress: &StartupStep) {
        let now = Instant::now();
        match progress {
            StartupStep::Registered { lb, .. } => {
                self.registered.insert(*lb);
            }
            StartupStep::NotRegistered { refuses: false, .. } if self.ignores_silence => {}
            StartupStep::NotRegistered { lb, refuses, why } => {
                self.rejections.insert(*lb, Rejection { refuses: *refuses, why: why.clone() });
                if self.was_registered && self.is_rejected_by_all() {
                    self.until = self.until.min(now + PEER_ACCEPT_TIMEOUT);
                }
            }
            StartupStep::Voter { .. } | StartupStep::Standby { .. } => {
                self.has_vote = true;
                self.until = self.until.min(now + VOTER_REGISTRATION_TIMEOUT);
            }
            _ => {}
        }
    }

    /// Returns the load balancer's name or address as it was given on the command line.
    pub(super) fn display_name(&self, lb: SocketAddr) -> String {
        let given = self.lbs.iter().find(|given| given.address() == lb);
        given.map_or_else(|| lb.to_string(), Remote::to_string)
    }

    /// Returns whether `lb` is the load balancer that may form a cluster with the server, and whose
    /// replies are therefore authoritative.
    fn is_founder(&self, lb: SocketAddr) -> bool {
        founder(&self.lbs) == Some(lb)
    }

    fn has_vote(&self) -> bool {
        self.has_vote
    }

    /// Returns whether a load balancer, or the cluster itself, has accepted the server.
    pub(super) fn is_accepted(&self) -> bool {
        self.is_registered() || self.has_vote
    }

    /// Returns whether a load balancer has accepted the server.
    pub(super) fn is_registered(&self) -> bool {
        !self.registered.is_empty()
    }

    /// Returns whether every load balancer has either refused the server or failed to reply for a
    /// long time.
    fn is_rejected_by_all(&self) -> bool {
        self.lbs.iter().all(|lb| self.rejections.contains_key(&lb.address()))
            && !self.is_registered()
    }

    /// Returns the deadline for a load balancer's reply.
    pub(super) fn until(&self) -> Instant {
        // Stop waiting once all have rejected the server, unless the other servers may still
        // accept it.
        let is_over = self.is_rejected_by_all() && (self.has_vote || !self.was_registered);
        if is_over { Instant::now() } else { self.until }
    }

    /// Lists the load balancers that have not registered the server, with the reasons.
    pub(super) fn describe_missing(&self) -> String {
        let missing = self.lbs.iter().map(Remote::address);
        let missing = missing.filter(|lb| !self.registered.contains(lb));
        let each = missing.map(|lb| match self.rejections.get(&lb) {
            Some(Rejection { refuses: true, why }) => why.clone(),
            _ => diagnosis::explain_no_reply(&self.data_dir, lb, diagnosis::NO_UDP_REPLY),
        });
        each.collect::<Vec<_>>().join("; ")
    }

    /// Returns the failure for a server that was not accepted, and normally stops the server. A
    /// server that holds data is left running to keep trying, unless every load balancer has
    /// explicitly refused it.
    pub(super) fn abandon(&self, process: Background) -> Failure {
        let name = process.node.name.clone();
        let log = process.node.log_path();
        let log = log.display();
        let why = self.describe_missing();
        let refused = self.is_rejected_by_all() && self.rejections.values().all(|it| it.refuses);
        if self.was_registered && !refused {
            return Failure::unreachable(format!(
                "{name} is not registered: {why}.\nIt holds data, so it keeps running (pid {}) \
                 and trying; its log: {log}",
                process.pid()
            ));
        }
        process.terminate();
        Failure::unreachable(format!(
            "{name} is not registered and was stopped again: {why}.\nIts log: {log}"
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

    fn no(port: u16, refuses: bool) -> StartupStep {
        StartupStep::NotRegistered { lb: lb(port), refuses, why: format!("{port} says no") }
    }

    fn waits(registrations: &Registrations) -> Duration {
        registrations.until().saturating_duration_since(Instant::now())
    }

    #[test]
    fn new_server_waits_until_all_load_balancers_refuse() {
        let began = Instant::now();
        let mut fresh = registrations(false);
        fresh.record_progress(&no(1, true));
        assert!(fresh.until() > began + Duration::from_secs(4), "the other one may take it");
        fresh.record_progress(&no(2, true));
        assert_eq!(waits(&fresh), Duration::ZERO);
        assert_eq!(fresh.describe_missing(), "1 says no; 2 says no");
    }

    #[test]
    fn host_keeps_waiting_after_timeouts_but_not_after_refusals() {
        for refuses in [false, true] {
            let mut host = registrations(false);
            host.extend_timeout();
            host.record_progress(&no(1, refuses));
            host.record_progress(&no(2, refuses));
            assert_eq!(waits(&host) > REGISTRATION_TIMEOUT, !refuses);
        }
    }

    #[test]
    fn one_registration_is_enough_to_be_accepted() {
        let mut server = registrations(false);
        server.record_progress(&no(1, true));
        server.record_progress(&StartupStep::Registered { lb: lb(2), waiting_for: None });
        assert!(server.is_accepted());
        assert_eq!(server.describe_missing(), "1 says no");
    }

    #[test]
    fn refused_member_waits_briefly_for_its_peers() {
        let began = Instant::now();
        let mut member = registrations(true);
        for port in [1, 2] {
            member.record_progress(&no(port, true));
        }
        assert!(
            member.until() >= began + PEER_ACCEPT_TIMEOUT && waits(&member) <= PEER_ACCEPT_TIMEOUT
        );
        let vote = StartupStep::Voter {
            id: ServerId(1),
            role: Role::Follower,
            replaces: vec![],
            format: 1,
        };
        member.record_progress(&vote);
        assert!(member.is_accepted() && !member.is_registered());
        assert_eq!(waits(&member), Duration::ZERO);
    }

    #[test]
    fn voter_waits_only_briefly_for_unreachable_load_balancers() {
        let began = Instant::now();
        let mut member = registrations(true);
        member.record_progress(&StartupStep::Voter {
            id: ServerId(1),
            role: Role::Leader,
            replaces: vec![],
            format: 1,
        });
        assert!(
            member.until() >= began + VOTER_REGISTRATION_TIMEOUT
                && waits(&member) <= VOTER_REGISTRATION_TIMEOUT
        );
        assert!(member.describe_missing().contains("127.0.0.1:1"), "{}", member.describe_missing());
    }
}
