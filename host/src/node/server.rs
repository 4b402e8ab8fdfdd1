//! The process of a server that registers with load balancers.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};

use base::os::dns::Remote;
use client::lbs;
use server::config::{Progress, ServerConfig};
use tracing::warn;

use super::announce::Announcement;
use super::placement::Placement;
use super::sockets::{self, LOOPBACK, ListenAddresses, Port, Reserved};
use super::{auto_restart, lifecycle};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::settings::keep_private;
use crate::data_dir::{DataDir, Node, ServerSettings, Settings};
use crate::operator;
use crate::options::command_line::{AddSrvArgs, ServerArgs};
use crate::options::sources::{self, Table};
use crate::options::values::{self, LB_SERVER_PORT};
use crate::options::{Parsed, RawOptions, ServerOptions};
use crate::output::{CommandResult, Failure, REMOVED};
use crate::process::reexec;

/// The settings for the start of a server.
#[derive(Debug)]
pub struct Plan {
    pub place: ListenAddresses,
    pub lbs: Vec<Remote>,
    pub options: ServerOptions,
    /// The options in the form in which they are recorded.
    pub(super) raw: RawOptions,
    /// Whether a load balancer has accepted this folder before.
    pub registered: bool,
}

/// Chooses the settings. Given values come first, then the recorded ones of the node, then the
/// defaults.
pub fn plan(parsed: &Parsed<ServerArgs>, data_dir: &DataDir, node: &Node) -> CommandResult<Plan> {
    let settings = match node.readable_settings() {
        None => None,
        Some(Settings::Server(server)) => Some(server),
        Some(Settings::LoadBalancer(_) | Settings::Fixed(_)) => {
            return Err(Failure::usage(format!(
                "{} is the folder of something else: choose another --name",
                node.dir.display()
            )));
        }
    };
    // A server that was never registered is unknown to all others, so it may move.
    let recorded = settings.as_ref().filter(|server| server.registered);
    let before = recorded.map_or_else(RawOptions::default, |server| server.options.clone());
    let parsed = &sources::combine(parsed, &before, Table::Server)?;
    let raw = parsed.raw.only::<ServerOptions>().without_alone();
    let options: ServerOptions = raw.read()?;
    options.check()?;
    let place = recorded.map(|server| [server.client, server.peer]);
    let [client, peer] = Port::of_server(&node.name);
    let client = if parsed.raw.is_alone() { sockets::LONE_SERVER_PORT } else { client };
    let asked = &parsed.values.place;
    let mut place = ListenAddresses::choose(asked, place, data_dir, [client, peer]);
    if parsed.raw.is_alone() {
        place.client.1 = place.client.1.giving_way(asked.cport);
        place.peer.1 = place.peer.1.giving_way(asked.sport);
    }
    let lbs = load_balancers(&parsed.values, data_dir, recorded)?;
    Ok(Plan { place, lbs, options, raw, registered: recorded.is_some() })
}

/// Chooses the load balancers: those on the command line; otherwise the recorded ones and those of
/// the same data folder or its servers; otherwise those of the variable, or the default.
pub fn load_balancers(
    args: &ServerArgs,
    data_dir: &DataDir,
    recorded: Option<&ServerSettings>,
) -> CommandResult<Vec<Remote>> {
    let recorded = recorded.map_or(&[][..], |server| &server.lbs);
    if !args.join.is_empty() {
        let mut named: Vec<_> =
            args.join.iter().map(|lb| found(lb, recorded)).collect::<CommandResult<_>>()?;
        // A server that restarts by itself also keeps those that were introduced to it.
        for lb in recorded.iter().filter(|_| reexec::has_served()) {
            // A name may have another address by now.
            let is_it = |known: &Remote| {
                known.address() == lb.address() || known.to_string() == lb.to_string()
            };
            if !named.iter().any(is_it) {
                named.push(lb.clone());
            }
        }
        return Ok(named);
    }
    if args.lbip.is_some() || args.lbport.is_some() {
        let host = args.lbip.as_deref().unwrap_or("127.0.0.1");
        let lb = values::load_balancer(host, args.lbport.unwrap_or(LB_SERVER_PORT));
        return Ok(vec![found(&lb.map_err(Failure::usage)?, recorded)?]);
    }
    let mut known: Vec<_> = recorded.iter().cloned().map(Remote::looked_up).collect();
    // Load balancers of this folder may have been added or moved since.
    for (_, lb) in data_dir.load_balancers()? {
        if !known.iter().any(|known| known.address() == lb.server) {
            known.push(lb.server.into());
        }
    }
    if recorded.is_empty() {
        known.extend(operator::hosts::lbs_in_use(data_dir)?);
    }
    if !known.is_empty() {
        return Ok(known);
    }
    match lbs::each_of_environment().map_err(Failure::usage)? {
        Some(named) => Ok(operator::registration(&named)?.into_iter().map(Remote::from).collect()),
        None => Ok(vec![SocketAddr::new(LOOPBACK, LB_SERVER_PORT).into()]),
    }
}

/// The load balancer with an address. If its name cannot be looked up now, that is the one that the
/// server has `recorded`: a member serves without its load balancers, and without a name service.
fn found(lb: &Remote, recorded: &[Remote]) -> CommandResult<Remote> {
    if lb.is_found() {
        return Ok(lb.clone());
    }
    let before = recorded.iter().find(|known| known.to_string() == lb.to_string());
    before.cloned().ok_or_else(|| {
        Failure::usage(format!(
            "the name in {lb} cannot be looked up: write it like 192.168.1.10:{LB_SERVER_PORT}"
        ))
    })
}

/// Runs the server in this process. It releases `lock` once it has taken its name and its ports.
pub fn run(
    args: &AddSrvArgs,
    data_dir: &DataDir,
    node: &Node,
    lock: Option<CommandLock>,
) -> CommandResult {
    lifecycle::run(node, args.node.log_format, args.node.announce, || {
        lifecycle::claim(node)?;
        match serve(args, data_dir, node, &Placement::OwnProcess, lock) {
            Err(failure) if args.idle_when_removed && failure.code == REMOVED => {
                auto_restart::stay_idle(node, &failure)
            }
            ended => ended,
        }
    })
}

/// Serves on a folder that this process has locked.
pub(super) fn serve(
    args: &AddSrvArgs,
    data_dir: &DataDir,
    node: &Node,
    placement: &Placement,
    lock: Option<CommandLock>,
) -> CommandResult {
    keep_private(&node.dir);
    let mut plan = plan(&args.server, data_dir, node)?;
    plan.raw = plan.raw.with_log_format(args.node.log_format);
    let key_file = data_dir.ensure_key()?;
    let reserved = Reserved::others(data_dir, node)?;
    // The command may have been `store up`, which chooses no ports for servers.
    let moved = |option: &str| {
        format!("`store addsrv --name {} {option}=0` starts it at a free one", node.name)
    };
    let sockets = plan.place.bind(plan.options.listen, moved, &reserved)?;
    let listen = plan.options.listen.unwrap_or(plan.place.client.0);
    let sockets = sockets.with_http(sockets::bind_http(plan.options.http, listen)?);
    let config = plan.options.config(&node.name, &node.dir, key_file);
    let goes_on = reexec::has_served();
    let options = plan.raw.settings()?;
    let config = ServerConfig {
        lbs: plan.lbs.clone(),
        options,
        goes_on,
        direct: placement.direct(),
        data_dir: Some(data_dir.dir().to_owned()),
        ..config
    };
    let mut recorder = Recorder {
        node: node.clone(),
        placement: placement.clone(),
        plan,
        serving: None,
        recorded: None,
        lock,
    };
    // On its own thread, so that heartbeats do not wait for a slow disk.
    let (steps, next) = mpsc::channel();
    let telling = std::thread::spawn(move || {
        while let Ok(Some(progress)) = next.recv() {
            recorder.note(&progress);
            recorder.placement.announce(&Announcement::Server { progress });
        }
    });
    let end = steps.clone();
    let progress = Arc::new(move |progress: Progress| drop(steps.send(Some(progress))));
    let udp = sockets.peer.local_addr().ok();
    let ended =
        placement.block_on(udp, |shutdown| server::run(config, sockets, progress, shutdown));
    // All steps are reported before the reason for the end.
    let _ = end.send(None);
    let _ = telling.join();
    Ok(ended?)
}

/// Records in the folder how the server runs. New settings count only once a load balancer or the
/// cluster has accepted the server with them. A folder that was never accepted is claimed as soon
/// as its server serves.
struct Recorder {
    node: Node,
    placement: Placement,
    plan: Plan,
    serving: Option<(SocketAddr, SocketAddr)>,
    /// The settings in the folder, if this start has written them.
    recorded: Option<ServerSettings>,
    /// Given back once the name and the ports are taken.
    lock: Option<CommandLock>,
}

impl Recorder {
    fn note(&mut self, progress: &Progress) {
        match progress {
            Progress::Serving { client, peer, .. } => {
                // This is reported again once a cluster has accepted the server.
                self.serving = Some((*client, *peer));
                self.placement.serves(&self.node);
                self.record(self.recorded.as_ref().is_some_and(|settings| settings.registered));
                self.lock = None;
            }
            Progress::Registered { lb, .. } => {
                // Another load balancer may have introduced this one.
                let is_known = self.plan.lbs.iter().any(|known| known.address() == *lb);
                if !is_known && !lb.ip().is_unspecified() {
                    self.plan.lbs.push((*lb).into());
                }
                self.record(true);
            }
            Progress::Voter { .. } | Progress::Standby { .. } => self.record(true),
            Progress::Removed => {
                if let Err(error) = self.node.record_removed() {
                    warn!("`store up` will start it again: {error}");
                }
            }
            Progress::NotRegistered { .. }
            | Progress::Member { .. }
            | Progress::Rejoins { .. }
            | Progress::Syncing { .. }
            | Progress::Repairing { .. }
            | Progress::SetAside { .. } => {}
        }
    }

    fn record(&mut self, accepted: bool) {
        let Some((client, peer)) = self.serving else { return };
        if !accepted && self.plan.registered {
            return;
        }
        let settings = ServerSettings {
            options: self.plan.raw.clone(),
            registered: accepted,
            ..ServerSettings::new(client, peer, self.plan.lbs.clone())
        };
        if self.recorded.as_ref() == Some(&settings) {
            return;
        }
        if let Err(error) = self.node.record(&Settings::Server(settings.clone())) {
            warn!("a restart will need its addresses on the command line: {error:#}");
        }
        self.recorded = Some(settings);
    }
}

#[cfg(test)]
mod tests {
    use cluster::control::Role;
    use cluster::ids::ServerId;

    use super::*;

    fn recorder(node: &Node, registered: bool) -> Recorder {
        let raw = RawOptions::default();
        let plan = Plan {
            place: ListenAddresses::at(lb(), lb()),
            lbs: vec![lb().into()],
            options: raw.read().unwrap(),
            raw,
            registered,
        };
        Recorder {
            node: node.clone(),
            placement: Placement::OwnProcess,
            plan,
            serving: None,
            recorded: None,
            lock: None,
        }
    }

    fn lb() -> SocketAddr {
        SocketAddr::new(LOOPBACK, 5001)
    }

    fn serving(port: u16) -> Progress {
        let (client, peer) = (SocketAddr::new(LOOPBACK, port), SocketAddr::new(LOOPBACK, port));
        Progress::Serving { client, peer, replayed: 0 }
    }

    /// The port for clients that is recorded, and whether a load balancer has taken it.
    fn recorded(node: &Node) -> Option<(u16, bool)> {
        match node.settings().unwrap() {
            Some(Settings::Server(server)) => Some((server.client.port(), server.registered)),
            _ => None,
        }
    }

    #[test]
    fn a_load_balancer_without_a_name_service_is_where_it_was() {
        let lost = Remote::named("lb.test", 5001);
        let known = Remote::Named { name: "lb.test:5001".to_owned(), address: lb() };
        assert_eq!(found(&lost, &[lb().into(), known.clone()]).unwrap(), known);
        assert!(found(&lost, &[lb().into()]).is_err());
        assert_eq!(found(&lb().into(), &[]).unwrap(), lb().into());
    }

    #[test]
    fn what_a_start_asked_for_counts_once_it_is_taken_in() {
        let temp = tempfile::tempdir().unwrap();
        let node = DataDir::create(temp.path()).unwrap().node("srv-1");
        std::fs::create_dir(&node.dir).unwrap();
        let registered = Progress::Registered { lb: lb(), waiting_for: None };
        // A new one claims its ports at once.
        let mut first = recorder(&node, false);
        first.note(&serving(1));
        assert_eq!(recorded(&node), Some((1, false)));
        first.note(&registered);
        assert_eq!(recorded(&node), Some((1, true)));
        // Starting it again changes nothing by itself.
        let mut second = recorder(&node, true);
        second.note(&serving(2));
        let why = "another key".to_owned();
        second.note(&Progress::NotRegistered { lb: lb(), refuses: true, why });
        assert_eq!(recorded(&node), Some((1, true)));
        second.note(&registered);
        second.note(&serving(2));
        assert_eq!(recorded(&node), Some((2, true)));
        // Its peers will do, when no load balancer is there.
        let mut third = recorder(&node, true);
        third.note(&serving(3));
        third.note(&Progress::Voter { id: ServerId(1), role: Role::Leader, replaces: vec![] });
        assert_eq!(recorded(&node), Some((3, true)));
    }
}
