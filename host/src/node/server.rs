//! Runs a server that registers with load balancers.
//!
//! [`plan`] combines the given options with the settings recorded at the last start. [`run`] runs
//! the server in a process of its own, and `hosted` runs it inside `store redis-server`. As the
//! start progresses, the new settings are recorded in the server's directory.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};

use base::os::dns::Remote;
use client_tools::lbs;
use config::options::*;
use config::values::LB_SERVER_PORT;
use config::{Config, NodeKind, Record};
use model::version::FIRST_FORMAT;
use server::config::{ServerConfig, StartupStep};
use tracing::warn;

use super::announce::Announcement;
use super::placement::Placement;
use super::sockets::{self, LOOPBACK, ListenAddresses, Port};
use super::{auto_restart, configs, lifecycle};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node, ServerSettings, Settings};
use crate::operator;
use crate::output::{CommandResult, Failure, REMOVED};
use crate::process::reexec;

/// The settings with which a server will start.
#[derive(Debug)]
pub struct Plan {
    /// The addresses at which the server will listen.
    pub addresses: ListenAddresses,
    /// The load balancers with which the server registers.
    pub lbs: Vec<Remote>,
    /// The effective options.
    pub options: Config,
    /// Whether a load balancer has accepted the server in this directory before.
    pub registered: bool,
}

/// Chooses the settings of a server. Given values take precedence over recorded ones, and those
/// over the defaults.
pub fn plan(given: &Config, data_dir: &DataDir, node: &Node) -> CommandResult<Plan> {
    let settings = match node.settings_or_warn() {
        None => None,
        Some(Settings::Server(server)) => Some(server),
        Some(Settings::LoadBalancer(_) | Settings::Fixed(_)) => {
            return Err(Failure::usage(format!(
                "{} is not a server's directory: choose another --name",
                node.dir.display()
            )));
        }
    };
    // No other node knows a server that never registered, so its addresses may change.
    let recorded = settings.as_ref().filter(|server| server.registered);
    let options = configs::resolve(given, recorded.map(|it| &it.options), NodeKind::Server)?;
    options.check_server()?;
    let addresses = recorded.map(|server| [server.client, server.peer]);
    let [client, peer] = Port::server_defaults(&node.name);
    let client = if options.is_standalone { sockets::LONE_SERVER_PORT } else { client };
    let mut addresses = ListenAddresses::choose(&options, addresses, data_dir, [client, peer]);
    if options.is_standalone {
        addresses.client.1 = addresses.client.1.with_fallback(options.given(CPORT));
        addresses.peer.1 = addresses.peer.1.with_fallback(options.given(SPORT));
    }
    let lbs = load_balancers(&options, data_dir, recorded)?;
    Ok(Plan { addresses, lbs, options, registered: recorded.is_some() })
}

/// Returns default settings for the server of a single host, for use when its recorded settings are
/// lost. The server starts on the default ports, or moves to others if they are taken.
pub(crate) fn lone_settings(data_dir: &DataDir, name: &str) -> ServerSettings {
    let ports = [sockets::LONE_SERVER_PORT, Port::server_defaults(name)[1]];
    let place = ListenAddresses::choose(&Config::default(), None, data_dir, ports);
    let address = |(ip, port)| {
        let (Port::Exactly(port) | Port::Recorded(port) | Port::FirstFreeFrom(port)) = port;
        SocketAddr::new(ip, port)
    };
    ServerSettings::new(address(place.client), address(place.peer), Vec::new())
}

/// Chooses the load balancers that a server registers with, from the first of these sources that
/// has any:
///
/// 1. `--join`;
/// 2. the server's recorded load balancers, together with those in the same data directory. A
///    server without recorded ones also adopts those that the directory's running servers use;
/// 3. the environment variable `STORE_LB`;
/// 4. the default address.
pub fn load_balancers(
    options: &Config,
    data_dir: &DataDir,
    recorded: Option<&ServerSettings>,
) -> CommandResult<Vec<Remote>> {
    let recorded = recorded.map_or(&[][..], |server| &server.lbs);
    if let Some(join) = options.given(JOIN) {
        let mut named: Vec<_> = join
            .iter()
            .map(|lb| resolved_or_recorded(lb, recorded))
            .collect::<CommandResult<_>>()?;
        // A server that restarts by itself also keeps the load balancers that were introduced to
        // it.
        for lb in recorded.iter().filter(|_| reexec::has_served()) {
            // Compare names too, because a name may now resolve to a different address.
            let is_same_lb = |known: &Remote| {
                known.address() == lb.address() || known.to_string() == lb.to_string()
            };
            if !named.iter().any(is_same_lb) {
                named.push(lb.clone());
            }
        }
        return Ok(named);
    }
    let mut known: Vec<_> = recorded.iter().cloned().map(Remote::resolved).collect();
    // Load balancers in this data directory may have been added or moved since the last start.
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
        Some(named) => {
            Ok(operator::registration_addresses(&named)?.into_iter().map(Remote::from).collect())
        }
        None => Ok(vec![SocketAddr::new(LOOPBACK, LB_SERVER_PORT).into()]),
    }
}

/// Returns `lb` with an address. If its name does not resolve now, the `recorded` address is used:
/// a member must be able to serve without its load balancers and without DNS.
fn resolved_or_recorded(lb: &Remote, recorded: &[Remote]) -> CommandResult<Remote> {
    if lb.is_resolved() {
        return Ok(lb.clone());
    }
    let before = recorded.iter().find(|known| known.to_string() == lb.to_string());
    before.cloned().ok_or_else(|| {
        Failure::usage(format!(
            "the name in {lb} cannot be looked up: write it like 192.168.1.10:{LB_SERVER_PORT}"
        ))
    })
}

/// Runs the server in this process. Releases `lock` once the server has claimed its name and bound
/// its ports.
pub fn run(
    given: &Config,
    data_dir: &DataDir,
    node: &Node,
    lock: Option<CommandLock>,
) -> CommandResult {
    lifecycle::run(node, given.get(LOG_FORMAT), given.get(ANNOUNCE), || {
        lifecycle::claim_dir(node)?;
        match serve(given, data_dir, node, &Placement::OwnProcess, lock) {
            Err(failure) if given.get(IDLE_WHEN_REMOVED) && failure.code == REMOVED => {
                auto_restart::stay_idle(node, &failure)
            }
            ended => ended,
        }
    })
}

/// Runs the server in a directory that this process has locked.
pub(super) fn serve(
    given: &Config,
    data_dir: &DataDir,
    node: &Node,
    placement: &Placement,
    lock: Option<CommandLock>,
) -> CommandResult {
    let plan = plan(given, data_dir, node)?;

    // Suggest `addsrv`: the command may have been `store up`, which cannot set a server's ports.
    let port_advice = |option: &str| {
        format!("`store addsrv --name {} {option}=0` starts it on a free port", node.name)
    };
    let listen = plan.options.given(LISTEN);
    let (sockets, key_file) =
        placement.bind_sockets((data_dir, node), &plan.addresses, listen, port_advice)?;
    let listen = listen.unwrap_or(plan.addresses.client.0);
    let sockets = sockets.with_http(sockets::bind_http(plan.options.get(HTTP), listen)?);

    // A host whose `--join` lists only itself is also alone, since it has no other server to fetch
    // lost data from.
    let may_be_alone = given.is_standalone
        || placement.direct().is_some()
            && placement.memory().is_none()
            && operator::hosts::has_started_single(data_dir);
    let mut config = ServerConfig {
        lbs: plan.lbs.clone(),
        goes_on: reexec::has_served(),
        is_alone: may_be_alone && operator::hosts::is_single(data_dir)?,
        lacks_join: matches!(placement, Placement::Hosted(hosting) if !hosting.has_join),
        direct: placement.direct(),
        data_dir: placement.memory().is_none().then(|| data_dir.dir().to_owned()),
        ..configs::server(&plan.options, &node.name, &node.dir, key_file)
    };
    if let Some(direct) = &config.direct {
        // Besides the load balancer's port, which replaces Redis's, the server has a client port of
        // its own. A firewall that was set up for Redis does not cover that port. On a single host,
        // therefore, other machines must present the cluster key there, unless the user chose the
        // port with `--cport`.
        let is_single = plan
            .lbs
            .iter()
            .all(|lb| [LOOPBACK, plan.addresses.peer.0].contains(&lb.address().ip()));
        let is_internal = is_single && !listen.is_loopback() && !plan.options.is_set(CPORT);
        config.clients.entrances.is_internal = is_internal;
        direct.set_internal_port(is_internal);
    }
    let mut recorder = Recorder {
        node: node.clone(),
        placement: placement.clone(),
        plan,
        serving: None,
        format: FIRST_FORMAT,
        recorded: None,
        lock,
    };
    // Progress is recorded on its own thread, so that heartbeats do not wait for a slow disk.
    let (steps, next) = mpsc::channel();
    let progress_thread = std::thread::spawn(move || {
        while let Ok(Some(progress)) = next.recv() {
            recorder.record_progress(&progress);
            recorder.placement.announce(Announcement::Server { progress });
        }
    });
    let end = steps.clone();
    let progress = Arc::new(move |progress: StartupStep| drop(steps.send(Some(progress))));
    let udp = sockets.peer.local_addr().ok();
    let ended = match placement.memory() {
        Some(memory) => placement.block_on(udp, |shutdown| {
            server::run_in_memory(
                config,
                sockets,
                (memory.key.clone(), memory.take_state()),
                progress,
                shutdown,
            )
        }),
        None => {
            placement.block_on(udp, |shutdown| server::run(config, sockets, progress, shutdown))
        }
    };
    // Report all progress before the reason for the exit.
    let _ = end.send(None);
    let _ = progress_thread.join();
    Ok(ended?)
}

/// Records the server's settings in its directory. New settings are recorded only once a load
/// balancer or the cluster has accepted the server with them. A server that was never accepted
/// records them as soon as it serves, to claim its directory.
struct Recorder {
    node: Node,
    placement: Placement,
    plan: Plan,
    /// The server's addresses for clients and for other nodes, once it serves.
    serving: Option<(SocketAddr, SocketAddr)>,
    /// The newest format that the cluster is known to have reached. After a rollback, any release
    /// that supports this format must be able to read the settings.
    format: u32,
    /// The settings in the directory, if this start has written them.
    recorded: Option<ServerSettings>,
    /// The command lock. Released once the server has claimed its name and bound its ports.
    lock: Option<CommandLock>,
}

impl Recorder {
    fn record_progress(&mut self, progress: &StartupStep) {
        match progress {
            StartupStep::Serving { client, peer, format, .. } => {
                // `Serving` is reported again once a cluster has accepted the server.
                self.serving = Some((*client, *peer));
                self.format = *format;
                self.placement.mark_serving(&self.node);
                self.record(self.recorded.as_ref().is_some_and(|settings| settings.registered));
                self.lock = None;
            }
            StartupStep::Registered { lb, .. } => {
                // This load balancer may be unknown so far, if another load balancer introduced it.
                let is_known = self.plan.lbs.iter().any(|known| known.address() == *lb);
                if !is_known && !lb.ip().is_unspecified() {
                    self.plan.lbs.push((*lb).into());
                }
                self.record(true);
            }
            StartupStep::Voter { format, .. } | StartupStep::Standby { format, .. } => {
                self.format = *format;
                self.record(true);
            }
            StartupStep::Removed => {
                if let Err(error) = self.node.record_removed() {
                    warn!(
                        "cannot record that this server was removed, so `store up` will start \
                         it again: {error}"
                    );
                }
            }
            StartupStep::NotRegistered { .. }
            | StartupStep::Member { .. }
            | StartupStep::Rejoins { .. }
            | StartupStep::Syncing { .. }
            | StartupStep::Repairing { .. }
            | StartupStep::SetAside { .. } => {}
        }
    }

    /// Writes the settings if they have changed. `accepted` says whether a load balancer or the
    /// cluster has accepted them. Unaccepted settings never replace accepted ones from an earlier
    /// start.
    fn record(&mut self, accepted: bool) {
        let Some((client, peer)) = self.serving else { return };
        if !accepted && self.plan.registered {
            return;
        }
        let settings = ServerSettings {
            options: Record::for_node(&self.plan.options, NodeKind::Server)
                .readable_in(self.format),
            registered: accepted,
            ..ServerSettings::new(client, peer, self.plan.lbs.clone())
        };
        if self.recorded.as_ref() == Some(&settings) {
            return;
        }
        self.placement.record(&self.node, &Settings::Server(settings.clone()));
        self.recorded = Some(settings);
    }
}

#[cfg(test)]
mod tests {
    use cluster::control::Role;
    use cluster::ids::ServerId;

    use super::*;

    fn recorder(node: &Node, registered: bool) -> Recorder {
        let plan = Plan {
            addresses: ListenAddresses::at(lb(), lb()),
            lbs: vec![lb().into()],
            options: Config::default(),
            registered,
        };
        Recorder {
            node: node.clone(),
            placement: Placement::OwnProcess,
            plan,
            serving: None,
            format: FIRST_FORMAT,
            recorded: None,
            lock: None,
        }
    }

    fn lb() -> SocketAddr {
        SocketAddr::new(LOOPBACK, 5001)
    }

    fn serving(port: u16) -> StartupStep {
        let client = SocketAddr::new(LOOPBACK, port);
        let peer = SocketAddr::new(LOOPBACK, port);
        StartupStep::Serving { client, peer, replayed: 0, format: FIRST_FORMAT }
    }

    /// Returns the recorded client port, and whether a load balancer has accepted the server.
    fn recorded(node: &Node) -> Option<(u16, bool)> {
        match node.settings().unwrap() {
            Some(Settings::Server(server)) => Some((server.client.port(), server.registered)),
            _ => None,
        }
    }

    #[test]
    fn unresolvable_load_balancer_keeps_its_recorded_address() {
        let lost = Remote::named("lb.test", 5001);
        let known = Remote::Named { name: "lb.test:5001".to_owned(), address: lb() };
        assert_eq!(resolved_or_recorded(&lost, &[lb().into(), known.clone()]).unwrap(), known);
        assert!(resolved_or_recorded(&lost, &[lb().into()]).is_err());
        assert_eq!(resolved_or_recorded(&lb().into(), &[]).unwrap(), lb().into());
    }

    #[test]
    fn new_settings_are_recorded_once_the_server_is_accepted() {
        let temp = tempfile::tempdir().unwrap();
        let node = DataDir::create(temp.path()).unwrap().node("srv-1");
        std::fs::create_dir(&node.dir).unwrap();
        let registered = StartupStep::Registered { lb: lb(), waiting_for: None };
        // A new server claims its ports at once.
        let mut first = recorder(&node, false);
        first.record_progress(&serving(1));
        assert_eq!(recorded(&node), Some((1, false)));
        first.record_progress(&registered);
        assert_eq!(recorded(&node), Some((1, true)));
        // A restart does not change the record until the server is accepted again.
        let mut second = recorder(&node, true);
        second.record_progress(&serving(2));
        let why = "another key".to_owned();
        second.record_progress(&StartupStep::NotRegistered { lb: lb(), refuses: true, why });
        assert_eq!(recorded(&node), Some((1, true)));
        second.record_progress(&registered);
        second.record_progress(&serving(2));
        assert_eq!(recorded(&node), Some((2, true)));
        // Without a load balancer, acceptance by the server's peers is enough.
        let mut third = recorder(&node, true);
        third.record_progress(&serving(3));
        third.record_progress(&StartupStep::Voter {
            id: ServerId(1),
            role: Role::Leader,
            replaces: vec![],
            format: FIRST_FORMAT,
        });
        assert_eq!(recorded(&node), Some((3, true)));
    }
}
