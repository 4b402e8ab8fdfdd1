//! Follows a starting server for `addsrv`. It reports each step on the way to the server's vote: in
//! sentences for people, or as JSON for programs.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use client::output;
use common::cluster::control::{Role, Waiting};
use common::cluster::ids::ServerId;
use common::os::dns::Remote;
use serde_json::json;
use server::config::{Progress, founder};

use super::background::Background;
use super::registrations::Registrations;
use super::reporter::{Bar, Reporter};
use crate::data_dir::DataDir;
use crate::node::announce::Announcement;
use crate::output::{CommandResult, suggestions};

/// Reading the log-file of a large server takes long. The command then says so.
const RECOVERY: Duration = Duration::from_secs(600);

/// A registered server must learn its role within this time.
const ROLE: Duration = Duration::from_secs(5);

/// A registered member hears from its leader within this time, or there is no leader.
const QUIET: Duration = Duration::from_millis(700);

/// Waits until the server has read its files. Returns its addresses for clients and for servers.
pub(crate) fn wait_serving(
    process: &mut Background,
    reporter: Reporter,
) -> CommandResult<(SocketAddr, SocketAddr)> {
    let name = process.node.name.clone();
    let until = Instant::now() + RECOVERY;
    let mut timeout = Instant::now() + Duration::from_secs(3);
    loop {
        match process.next(timeout.min(until))? {
            Some(Announcement::Server { progress }) => {
                reporter.step(&name, &progress);
                match progress {
                    Progress::Serving { client, peer, .. } => return Ok((client, peer)),
                    progress => tell_repair(reporter, &name, &progress),
                }
            }
            Some(_) => {}
            None if Instant::now() < until => {
                reporter.tell(|| format!("{name} still reads its files ..."));
                timeout = Instant::now() + Duration::from_secs(10);
            }
            None => return Err(process.too_slow(RECOVERY)),
        }
    }
}

/// Reports damage that was found at the start, and what happens about it.
fn tell_repair(reporter: Reporter, name: &str, progress: &Progress) {
    match progress {
        Progress::Repairing { what } => {
            reporter.tell(|| format!("{name} repairs its files: {what}"));
        }
        Progress::SetAside { why, aside } => reporter.tell(|| {
            format!(
                "{name} joins as a new server, because its files are damaged: {why}\n\
                 Its old files are in {}.",
                aside.display()
            )
        }),
        _ => {}
    }
}

/// Follows a serving server until it has its vote.
pub(crate) struct Startup {
    process: Background,
    name: String,
    reporter: Reporter,
    /// The load balancer that may form a cluster with the server. Its answers decide.
    founder: Option<SocketAddr>,
    registrations: Registrations,
    /// The longest time from the membership to the vote.
    timeout: Duration,
    began: Instant,
    until: Instant,
    /// When to report that there is no leader.
    quiet: Option<Instant>,
    registered: Option<Option<Waiting>>,
    member: Option<(ServerId, Role)>,
    bar: Bar,
    /// Whether the command has nothing left to do but to report on this server.
    is_last: bool,
}

impl Startup {
    pub(crate) fn new(
        process: Background,
        reporter: Reporter,
        data_dir: &DataDir,
        lbs: &[Remote],
        was_registered: bool,
        timeout: Duration,
    ) -> Self {
        let (name, now) = (process.node.name.clone(), Instant::now());
        Startup {
            process,
            name,
            reporter,
            founder: founder(lbs),
            registrations: Registrations::new(data_dir, lbs, was_registered),
            timeout,
            began: now,
            until: now,
            quiet: None,
            registered: None,
            member: None,
            bar: Bar::new(reporter),
            is_last: true,
        }
    }

    /// For a command that has more to do, and so must go on if nobody reads its output.
    pub(crate) fn before_more_work(self) -> Self {
        Startup { is_last: false, ..self }
    }

    /// Follows the server until it has its vote, needs something that only others can provide, or
    /// takes too long.
    ///
    /// # Errors
    /// The server ends, or is not registered.
    pub(crate) fn follow(mut self) -> CommandResult {
        loop {
            let until = match self.registrations.is_registered() {
                true => self.until,
                false => self.registrations.until(),
            };
            match self.process.next(self.quiet.map_or(until, |quiet| quiet.min(until))) {
                // This is reported again once a cluster has accepted the server.
                Ok(Some(Announcement::Server { progress: Progress::Serving { .. } })) => {}
                Ok(Some(Announcement::Server { progress })) => {
                    self.reporter.step(&self.name, &progress);
                    self.registrations.note(&progress);
                    if self.step(progress) {
                        return Ok(());
                    }
                }
                Ok(Some(_)) => {}
                Ok(None) if self.quiet.take().is_some_and(|quiet| quiet < until) => {
                    let (name, seconds) = (&self.name, ROLE.as_secs());
                    self.reporter.tell(|| {
                        format!("No server leads: {name} waits up to {seconds} s for a leader.")
                    });
                }
                Ok(None) => return self.too_long(),
                Err(failure) => {
                    self.bar.clear();
                    return Err(failure);
                }
            }
        }
    }

    /// Handles one step. Returns whether this was the last one to wait for.
    fn step(&mut self, progress: Progress) -> bool {
        let name = &self.name;
        match progress {
            Progress::Registered { lb, waiting_for } => return self.registered(lb, waiting_for),
            Progress::Member { id, role, .. } => {
                self.member = Some((id, role));
                self.quiet = None;
                if self.registered.is_some() {
                    self.until = Instant::now() + self.timeout;
                }
                let role = role.name();
                self.reporter.tell(|| format!("{name} is server {id}, {role}."));
                return self.registered.is_some() && self.timeout.is_zero();
            }
            Progress::Rejoins { before, id } => self.reporter.tell(|| {
                format!(
                    "{name} was removed from the cluster, as server {before}: it returns as \
                     server {id} with its data."
                )
            }),
            Progress::Syncing { applied, commit, snapshot } => {
                self.bar.show(name, applied, commit, snapshot);
            }
            Progress::Voter { id, role, replaces } => {
                self.bar.clear();
                let after = self.began.elapsed().as_secs_f64();
                let role = role.name();
                self.reporter.tell(|| {
                    format!("{name} is a voter: server {id}, {role}, in sync after {after:.2} s.")
                });
                for before in replaces {
                    self.reporter.tell(|| {
                        format!("It takes the place of server {before}, which had its address.")
                    });
                }
                self.member = Some((id, Role::Follower));
                self.timeout = Duration::ZERO;
                return self.registered.is_some();
            }
            progress => tell_repair(self.reporter, name, &progress),
        }
        false
    }

    fn registered(&mut self, lb: SocketAddr, waiting_for: Option<Waiting>) -> bool {
        if Some(lb) != self.founder && self.registered.is_some() {
            return false;
        }
        let (name, now) = (&self.name, Instant::now());
        let shown = self.registrations.name_of(lb);
        let again = self.registered.is_some();
        if !again && self.is_last {
            // The server continues by itself from here. This command only reports on it.
            output::end_with_reader();
        }
        self.reporter.tell(|| match &waiting_for {
            Some(Waiting { what, .. }) if again => format!("It waits for {what}."),
            Some(Waiting { what, .. }) => {
                format!("{name} is registered with {shown} and waits for {what}.")
            }
            None => format!("{name} is registered with {shown}."),
        });
        // Nothing happens until more servers are added. Everything else that a server waits for
        // comes soon and by itself.
        let missing = waiting_for.as_ref().map_or(0, |waiting| waiting.missing_servers);
        let is_quiet = waiting_for.is_none() && self.member.is_none();
        self.quiet = is_quiet.then_some(now + QUIET);
        self.registered = Some(waiting_for);
        if Some(lb) == self.founder && missing > 0 && self.member.is_none() {
            self.reporter.tell(|| {
                let servers = if missing == 1 { "a server" } else { "servers" };
                format!("Add {servers} with `store addsrv`.")
            });
            return true;
        }
        let timeout = if self.member.is_some() { self.timeout } else { ROLE };
        self.until = now + timeout;
        // The server had its vote before a load balancer registered it.
        self.member.is_some() && self.timeout.is_zero()
    }

    fn too_long(mut self) -> CommandResult {
        self.bar.clear();
        let (name, waited) = (&self.name, self.timeout.as_secs());
        let why = match (&self.registered, self.member) {
            (None, Some(_)) => {
                format!("no load balancer has registered it: {}", self.registrations.missing())
            }
            (None, _) => return Err(self.registrations.give_up(self.process)),
            (Some(_), Some(_)) => format!("it has no vote after {waited} s"),
            (Some(Some(waiting)), None) => format!("it waits for {}", waiting.what),
            (Some(None), None) => "it has no contact with a leader".to_owned(),
        };
        let pid = self.process.pid();
        self.reporter.own_step(
            name,
            "goes-on",
            json!({ "pid": pid, "why": suggestions::typeable(&why) }),
        );
        self.reporter.tell(|| match &self.registered {
            None => format!("{name} serves (pid {pid}), its peers know it, but {why}."),
            Some(_) => format!(
                "{name} continues in the background (pid {pid}): {why}. `store status` shows its \
                 progress."
            ),
        });
        Ok(())
    }
}
