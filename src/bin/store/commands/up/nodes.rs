//! Starts the nodes that `store up` finds missing, and lists all of them.

use std::net::{IpAddr, SocketAddr};

use tools::backup::restore::Founder;

use super::host;
use crate::commands::redis_files::FirstStart;
use crate::commands::restore;
use ::host::data_dir::{DataDir, LbSettings, ServerSettings};
use ::host::node::announce::LbAddresses;
use ::host::node::{server, sockets};
use ::host::operator::{diagnosis, hosts, query};
use ::host::options::command_line::UpArgs;
use ::host::options::{LbOptions, OF_ONE_NODE, Origin, RawOptions, ServerOptions};
use ::host::output::{CommandResult, Failure, say, table};
use ::host::process::logging::writer::LogFormat;
use ::host::supervisor::{Background, Reporter, Startup, Supervisor};

/// The default number of servers in a new cluster.
const DEFAULT_SERVERS: usize = 3;

/// The nodes of the data folder, which is locked until [`finish`](Self::finish).
pub(super) struct Nodes<'a> {
    args: &'a UpArgs,
    pub(super) supervisor: Supervisor<'a>,
    rows: Vec<Vec<String>>,
    /// The servers that an operator has removed.
    removed: Vec<String>,
    /// The nodes that run with other options than the typed ones.
    differing: Vec<String>,
    /// The failures of nodes that were refused, or do not answer.
    failures: Vec<Failure>,
}

impl<'a> Nodes<'a> {
    pub(super) fn lock(args: &'a UpArgs, data_dir: &'a DataDir) -> CommandResult<Self> {
        let supervisor = Supervisor::lock(data_dir)?;
        let (rows, removed, differing, failures) = Default::default();
        Ok(Nodes { args, supervisor, rows, removed, differing, failures })
    }

    fn add_row(&mut self, name: &str, pid: Option<u32>, at: Option<[SocketAddr; 2]>, what: &str) {
        let pid = pid.map_or("-".to_owned(), |pid| pid.to_string());
        let [client, peer] = [0, 1].map(|i| at.map_or("-".to_owned(), |at| at[i].to_string()));
        self.rows.push(vec![name.into(), pid, client, peer, what.into()]);
    }

    /// The servers that should run: those in the folder, and new ones up to the requested number, unless
    /// the folder `is_part` of a cluster on several hosts. Removed servers are not part of the cluster.
    pub(super) fn server_names(&mut self, is_part: bool) -> CommandResult<Vec<String>> {
        let (args, data_dir) = (self.args, self.supervisor.data_dir);
        let mut names: Vec<String> = Vec::new();
        for (node, settings) in data_dir.servers()? {
            let runs = node.running().is_some();
            if settings.removed && !runs {
                self.add_row(&node.name, None, Some([settings.client, settings.peer]), "removed");
                self.removed.push(node.name);
            } else if settings.registered || runs {
                if options_differ(args, &settings)? && runs {
                    self.differing.push(node.name.clone());
                }
                names.push(node.name);
            }
        }
        // A server with a damaged record counts too.
        let unreadable = data_dir.unreadable()?;
        let left_out = unreadable.iter().filter(|node| node.name.starts_with("srv-")).count();
        // Removed servers are replaced only on request.
        let wanted = match args.servers.map(usize::from) {
            Some(wanted) if !args.foreground => wanted,
            None if is_part => 0,
            // In the foreground, each start has the same command line, so it is no request.
            wanted => wanted.unwrap_or(DEFAULT_SERVERS).saturating_sub(self.removed.len()),
        };
        let wanted = wanted.saturating_sub(left_out);
        if let Some(host) = host::name(args) {
            let further = (2..).map(|number| format!("srv-{host}_{number}"));
            let all = std::iter::once(format!("srv-{host}")).chain(further);
            let free = all.filter(|name| !names.contains(name) && !self.removed.contains(name));
            let new: Vec<_> = free.take(wanted.saturating_sub(names.len())).collect();
            names.extend(new);
        }
        let taken =
            if names.len() < wanted { hosts::names_elsewhere(data_dir)? } else { Vec::new() };
        while names.len() < wanted {
            args.server.values.server.check()?;
            names.push(data_dir.next_server_name(&[&names[..], &taken].concat())?);
        }
        Ok(names)
    }

    /// Finds or starts the load balancers. Returns the address for clients of the first that answers.
    /// It will be asked for the leader. They get `more` options than the typed ones.
    pub(super) fn start_lbs(
        &mut self,
        servers: usize,
        more: &RawOptions,
    ) -> CommandResult<SocketAddr> {
        let (args, data_dir) = (self.args, self.supervisor.data_dir);
        let first = of_first_lb(args, more);
        let further = first.for_further_nodes();
        let known = data_dir.load_balancers()?;
        if known.is_empty() {
            let name = format!("lb-{}", host::name(args).as_deref().unwrap_or("1"));
            if let Some(cluster) =
                super::host::cluster_of_folder(data_dir)?.filter(|_| !args.join.is_empty())
            {
                // It would adopt the cluster of whichever host reports first.
                restore::remember(data_dir, &name, cluster)?;
            }
            return self.start_lb(&name, &first.with("expect", servers.to_string()), "started");
        }
        let mut answers = None;
        for (place, (node, lb)) in known.iter().enumerate() {
            let Some(pid) = node.running() else {
                let raw = if place == 0 { &first } else { &further };
                answers = answers.or(Some(self.start_lb(&node.name, raw, "restarted")?));
                continue;
            };
            if place == 0 {
                stays_where_it_is(args, &node.name, pid, lb)?;
                let raw = &args.server.raw;
                let differs = |name| raw.has(name) && raw.get(name) != lb.options.get(name);
                if OF_ONE_NODE.into_iter().any(differs) {
                    self.differing.push(node.name.clone());
                }
            }
            let asked = query::status_or_errors(&[lb.client]);
            let what = if asked.is_ok() { "runs already" } else { "does not answer" };
            self.add_row(&node.name, Some(pid), Some([lb.client, lb.server]), what);
            match asked {
                Ok(_) => answers = answers.or(Some(lb.client)),
                Err(errors) => {
                    let why = diagnosis::why(data_dir, lb.server, &errors.join(", "));
                    self.failures.push(Failure::unreachable(why));
                }
            }
        }
        answers.ok_or_else(|| Failure::unreachable(Failure::messages(&self.failures)))
    }

    fn start_lb(&mut self, name: &str, raw: &RawOptions, what: &str) -> CommandResult<SocketAddr> {
        let mut process = self.supervisor.start_lb(name, raw, self.args.log_format)?;
        let LbAddresses { client, server, .. } = process.wait_for_lb()?;
        self.add_row(name, Some(process.pid()), Some([client, server]), what);
        Ok(client)
    }

    /// What this start has to load of Redis's files.
    pub(super) fn first_start(&self) -> CommandResult<Option<FirstStart>> {
        let Some(layout) = &self.args.redis_files else { return Ok(None) };
        FirstStart::of(self.supervisor.data_dir, layout, host::count(self.args) > 1)
    }

    /// Makes the first of these servers from Redis's files. Clients wait at the load balancer meanwhile.
    pub(super) fn load(&self, files: Option<FirstStart>, names: &[String]) -> CommandResult {
        let Some((files, name)) = files.zip(names.first()) else { return Ok(()) };
        let data_dir = self.supervisor.data_dir;
        let node = data_dir.node(name);
        if node.running().is_some() {
            return Err(Failure::refused(format!(
                "{name} runs without data: `store down` stops it"
            )));
        }
        let parsed = of_servers(self.args).parse()?;
        let plan = server::plan(&parsed, data_dir, &node)?;
        files.load(|state| {
            // No cluster has had it, so it holds only the log of a start that has failed.
            let _ = std::fs::remove_dir_all(&node.dir);
            let sockets = plan.place.bind(plan.options.listen, sockets::choose_another, &[])?;
            let founder = Founder {
                name: name.clone(),
                peer: sockets.peer_address,
                client: sockets.client_address,
                keeps_revisions: false,
            };
            restore::found(data_dir, &founder, state, |_| Ok(())).map(drop)
        })
    }

    /// Starts the servers that do not run, all at once. Returns the processes that were accepted.
    pub(super) fn start_servers(&mut self, names: &[String]) -> CommandResult<Vec<Background>> {
        let (args, data_dir) = (self.args, self.supervisor.data_dir);
        let raw = of_servers(args);
        let mut starting = Vec::new();
        for name in names {
            let node = data_dir.node(name);
            if let Some(pid) = node.running()
                && let Some(it) = node.settings()?
            {
                self.add_row(name, Some(pid), Some([it.client(), it.peer()]), "runs already");
                continue;
            }
            let parsed = match host::load_balancers(args, data_dir, &node)? {
                Some(lbs) => {
                    raw.clone().with("join", lbs).with_origin("join", Origin::Typed).parse()?
                }
                None => raw.parse()?,
            };
            let plan = server::plan(&parsed, data_dir, &node)?;
            let process = self.supervisor.start_server(name, &parsed.raw, args.log_format)?;
            starting.push((name, plan, process));
        }
        let is_json = args.foreground && args.log_format == LogFormat::Json;
        let reporter = if is_json { Reporter::Json } else { Reporter::Text };
        // All of them read their files at the same time, and then register.
        let serving = starting.into_iter().map(|(name, plan, process)| {
            let what = if plan.registered { "restarted" } else { "started" };
            (name, what, Startup::wait_serving(process, data_dir, &plan, reporter))
        });
        let mut serving: Vec<_> = serving.collect();
        // The first failure decides the exit code, and one that never served may cause the others.
        serving.sort_by_key(|(_, _, startup)| startup.is_ok());
        let mut accepted = Vec::new();
        for (name, what, startup) in serving {
            let at = startup.as_ref().ok().map(|startup| [startup.client, startup.peer]);
            let waited = match args.join.is_empty() {
                true => startup.and_then(Startup::wait_accepted),
                false => startup.and_then(Startup::wait_accepted_patiently),
            };
            match waited {
                Ok(process) => {
                    self.add_row(name, Some(process.pid()), at, what);
                    accepted.push(process);
                }
                Err(failure) => {
                    self.add_row(name, None, at, "is not admitted");
                    self.failures.push(failure);
                }
            }
        }
        Ok(accepted)
    }

    /// Prints all nodes, and what the user may not expect about them. `names` are the servers.
    pub(super) fn list(&self, names: &[String]) {
        let header = ["NODE", "PID", "CLIENTS", "SERVERS", ""];
        say!("{}", table::render(&header, &[false, true, false, false, false], &self.rows));
        for name in &self.removed {
            say!(
                "{name} was removed from the cluster, so it stays down: `store addsrv --name {name}` \
                 brings it back."
            );
        }
        let are_more = self.args.servers.is_some_and(|wanted| usize::from(wanted) < names.len());
        if let Some(last) = names.last().filter(|_| are_more) {
            say!(
                "The folder holds {} servers, and all of them run: `store removesrv {last}` takes one \
                 out of the cluster.",
                names.len()
            );
        }
    }

    /// The failures of nodes that were refused, or do not answer.
    pub(super) fn into_failures(self) -> Vec<Failure> {
        self.failures
    }

    /// Fails if a node that should run does not, or runs with other options than the typed ones.
    pub(super) fn finish(self) -> CommandResult {
        if let Some(first) = self.failures.first() {
            let each = Failure::messages(&self.failures);
            let message = format!("{each}\nThe others go on: `store status` shows them.");
            return Err(Failure { message, ..*first });
        }
        let which = match self.differing.as_slice() {
            [] => return Ok(()),
            [one] => format!("{one} runs"),
            several => format!("{} run", several.join(", ")),
        };
        Err(Failure::refused(format!(
            "{which} with other options than these: `store down`, then this command again, changes \
             them. While the cluster runs, `store config set NAME VALUE` changes its settings"
        )))
    }
}

/// Whether the typed options differ from those of a server.
///
/// # Errors
/// The server could not run with them.
fn options_differ(args: &UpArgs, settings: &ServerSettings) -> CommandResult<bool> {
    let (raw, before) = args.server.raw.for_further_nodes().take_resets(&settings.options);
    let options: ServerOptions = raw.or(&before).read()?;
    options.check()?;
    Ok(options != settings.options.read()?)
}

/// The options of the first load balancer, with `more` than the typed ones. It gets the requested ports.
pub(super) fn of_first_lb(args: &UpArgs, more: &RawOptions) -> RawOptions {
    // Load balancers must accept the same value sizes as the servers.
    let mut first = at(args.ip, more.or(&args.server.raw.only::<LbOptions>()));
    for (name, port) in [("cport", args.cport), ("sport", args.sport)] {
        first = port.into_iter().fold(first, |raw, port| raw.with(name, port.to_string()));
    }
    first
}

/// The options of each server.
pub(super) fn of_servers(args: &UpArgs) -> RawOptions {
    at(args.ip, args.server.raw.for_further_nodes())
}

/// Adds the IP address for everything that listens.
fn at(ip: Option<IpAddr>, raw: RawOptions) -> RawOptions {
    match ip {
        Some(ip) => raw.with("cip", ip.to_string()).with("sip", ip.to_string()),
        None => raw,
    }
}

/// Fails if another address is requested for a running load balancer, because it cannot move.
fn stays_where_it_is(args: &UpArgs, name: &str, pid: u32, settings: &LbSettings) -> CommandResult {
    let port = |asked: Option<u16>| asked.filter(|port| *port != 0).map(|port| port.to_string());
    let (client, server) = (settings.client, settings.server);
    for (asked, is, option) in [
        (args.ip.map(|ip| ip.to_string()), client.ip().to_string(), "--ip"),
        (port(args.cport), client.port().to_string(), "--cport"),
        (port(args.sport), server.port().to_string(), "--sport"),
    ] {
        if asked.is_some_and(|asked| asked != is) {
            return Err(Failure::usage(format!(
                "{name} already runs with {option} {is} (pid {pid}): \
                 stop it first with `store stop {name}` to move it"
            )));
        }
    }
    Ok(())
}
