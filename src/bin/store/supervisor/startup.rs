//! Follows a starting server, and reports each step on the way to its vote.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use client::output;
use cluster::control::Waiting;
use serde_json::json;
use server::config::Progress;

use super::registrations::Registrations;
use super::reporter::Bar;
use super::{Background, Reporter};
use crate::data_dir::DataDir;
use crate::node::server::Plan;
use crate::output::{CommandResult, suggestions};

/// Reading the log-file of a large server takes long. The command then says so.
const RECOVERY: Duration = Duration::from_secs(600);

/// A registered server must learn its role within this time.
const ROLE: Duration = Duration::from_secs(5);

/// A registered member hears from its leader within this time, or there is no leader.
const QUIET: Duration = Duration::from_millis(700);

/// A server that serves, and may not have its vote yet.
pub(crate) struct Startup {
    /// Its address for clients.
    pub(crate) client: SocketAddr,
    /// Its address for servers.
    pub(crate) peer: SocketAddr,
    process: Background,
    reporter: Reporter,
    registrations: Registrations,
    /// What its load balancer has said that it waits for.
    waiting_for: Option<Waiting>,
    is_member: bool,
}

impl Startup {
    /// Waits until the server has read its files.
    pub(crate) fn wait_serving(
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

    /// Follows the server until it has its vote, needs further servers, or has been a member without
    /// a vote for `wait`. If this `is_last` that the command does, it ends when nobody reads its output.
    ///
    /// # Errors
    /// The server ends, or is not registered.
    pub(crate) fn follow(mut self, wait: Duration, is_last: bool) -> CommandResult {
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
                Progress::Voter { id, role, replaces } => {
                    bar.clear();
                    self.is_member = true;
                    let (role, after) = (role.name(), began.elapsed().as_secs_f64());
                    reporter.tell(&format!(
                        "{name} is a voter: server {id}, {role}, in sync after {after:.2} s."
                    ));
                    for before in replaces {
                        reporter.tell(&format!(
                            "It takes the place of server {before}, which had its address."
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
            (true, true, _) => format!("it has no vote after {} s", waited.as_secs()),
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
