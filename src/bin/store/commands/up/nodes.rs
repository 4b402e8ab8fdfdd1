//! The report that `store up` prints about the nodes that it found or started.

use std::net::SocketAddr;

use config::options::{ALL, CPORT, IP, SERVERS, SPORT};
use config::{Config, Definition, NodeKind, Record};
use host::data_dir::{DataDir, LbSettings};
use host::launch::Started;
use host::operator::{diagnosis, query};
use host::output::{CommandResult, Failure, say, table};
use host::supervisor::Background;

/// The rows of the node table, and the problems to report after it.
#[derive(Default)]
pub(super) struct NodeReport {
    rows: Vec<(NodeKind, Vec<String>)>,
    /// The client address of the first load balancer that replies.
    pub(super) lb: Option<SocketAddr>,
    /// The servers that an operator has removed.
    removed: Vec<String>,
    /// The running nodes whose options differ from the given ones.
    differing: Vec<String>,
    /// The failures of nodes that were rejected or do not reply.
    failures: Vec<Failure>,
}

impl NodeReport {
    /// Collects the state of the existing nodes, before any node is started.
    pub(super) fn find(options: &Config, data_dir: &DataDir) -> CommandResult<Self> {
        let mut nodes = NodeReport::default();
        nodes.find_servers(options, data_dir)?;
        let kind = NodeKind::LoadBalancer;
        let lbs = data_dir.load_balancers()?;
        for (index, (node, lb)) in lbs.iter().enumerate() {
            let Some(pid) = node.running_pid() else { continue };

            // Options that only one node can have, such as ports, apply to the first load balancer.
            if index == 0 {
                check_address_unchanged(options, &node.name, pid, lb)?;
                let given = options
                    .iter()
                    .map(|(it, _)| it)
                    .filter(|it| it.is_exclusive && it.applies_to(kind));
                nodes
                    .differing
                    .extend(options_differ(options, &lb.options, given).then(|| node.name.clone()));
            }
            let reply = query::status_or_errors(&[lb.client]);
            let state = if reply.is_ok() { "already running" } else { "does not answer" };
            nodes.add_row(kind, &node.name, Some(pid), Some([lb.client, lb.server]), state);
            match reply {
                Ok(_) => nodes.lb = nodes.lb.or(Some(lb.client)),
                Err(errors) => {
                    let why = diagnosis::explain_no_reply(data_dir, lb.server, &errors.join(", "));
                    nodes.failures.push(Failure::unreachable(why));
                }
            }
        }

        // Fail at once if every load balancer is running but does not reply.
        match !lbs.is_empty() && nodes.failures.len() == lbs.len() {
            true => Err(Failure::unreachable(Failure::join_messages(&nodes.failures))),
            false => Ok(nodes),
        }
    }

    fn find_servers(&mut self, options: &Config, data_dir: &DataDir) -> CommandResult {
        let kind = NodeKind::Server;
        for (node, server) in data_dir.servers()? {
            let pid = node.running_pid();
            let addresses = Some([server.client, server.peer]);
            if server.removed && pid.is_none() {
                self.add_row(kind, &node.name, None, addresses, "removed");
                self.removed.push(node.name);
            } else if server.registered || pid.is_some() {
                let wanted = config::resume(&options.for_node(kind, false), &server.options, kind)?;
                wanted.check_server()?;
                if pid.is_some() {
                    self.add_row(kind, &node.name, pid, addresses, "already running");
                    let all = ALL.iter().copied().filter(|it| it.applies_to(kind));
                    self.differing
                        .extend(options_differ(&wanted, &server.options, all).then_some(node.name));
                }
            }
        }
        Ok(())
    }

    /// Adds the nodes that were just started. Returns the processes of the servers that were
    /// accepted.
    pub(super) fn add_started(&mut self, started: Vec<Started>) -> Vec<Background> {
        let mut servers = Vec::new();
        for Started { name, kind, is_new, addresses, process } in started {
            let what = match process {
                Ok(_) if is_new => "started",
                Ok(_) => "restarted",
                Err(_) => "is not admitted",
            };
            self.add_row(kind, &name, process.as_ref().ok().map(Background::pid), addresses, what);
            match process {
                Ok(process) if kind == NodeKind::Server => servers.push(process),
                Ok(_) => self.lb = self.lb.or(addresses.map(|[client, _]| client)),
                Err(failure) => self.failures.push(failure),
            }
        }
        servers
    }

    fn add_row(
        &mut self,
        kind: NodeKind,
        name: &str,
        pid: Option<u32>,
        at: Option<[SocketAddr; 2]>,
        what: &str,
    ) {
        let pid = pid.map_or("-".to_owned(), |pid| pid.to_string());
        let [client, peer] = [0, 1].map(|i| at.map_or("-".to_owned(), |at| at[i].to_string()));
        self.rows.push((kind, vec![name.into(), pid, client, peer, what.into()]));
        self.rows.sort_by_key(|(kind, _)| *kind);
    }

    /// Prints the table of nodes, with notes on anything that the user may not expect. `names` are
    /// the names of the servers.
    pub(super) fn print(&self, options: &Config, names: &[String]) {
        let rows = Vec::from_iter(self.rows.iter().map(|(_, row)| row.clone()));
        let header = ["NODE", "PID", "CLIENTS", "SERVERS", ""];
        say!("{}", table::render(&header, &[false, true, false, false, false], &rows));
        for name in &self.removed {
            say!(
                "{name} was removed from the cluster, so it stays down: `store addsrv --name {name}` \
                 brings it back."
            );
        }
        let are_more = options.given(SERVERS).is_some_and(|wanted| wanted < names.len());
        if let Some(last) = names.last().filter(|_| are_more) {
            say!(
                "The directory holds {} servers, and all of them run: `store removesrv {last}` takes one \
                 out of the cluster.",
                names.len()
            );
        }
    }

    /// Fails if a node did not start or reply, or if a running node has options other than the
    /// given ones.
    pub(super) fn finish(self) -> CommandResult {
        if let Some(first) = self.failures.first() {
            let each = Failure::join_messages(&self.failures);
            let message =
                format!("{each}\nThe other nodes keep running: `store status` shows them.");
            return Err(Failure { message, ..*first });
        }
        let which = match self.differing.as_slice() {
            [] => return Ok(()),
            [one] => format!("{one} runs"),
            several => format!("{} run", several.join(", ")),
        };
        Err(Failure::refused(format!(
            "{which} with other options than these: to change them, run `store down` and \
                 then this command again. While the cluster runs, `store config set NAME \
                 VALUE` changes its settings"
        )))
    }
}

/// Returns whether any of `options` has a different value in `wanted` than in a node's record.
fn options_differ<'a>(
    wanted: &Config,
    record: &Record,
    mut options: impl Iterator<Item = &'a Definition>,
) -> bool {
    record.config().ok().is_none_or(|before| options.any(|it| wanted.differs(&before, it)))
}

/// Fails if the options request a different address for a running load balancer, which cannot move.
fn check_address_unchanged(
    options: &Config,
    name: &str,
    pid: u32,
    settings: &LbSettings,
) -> CommandResult {
    let port =
        |requested: Option<u16>| requested.filter(|port| *port != 0).map(|port| port.to_string());
    let client = settings.client;
    let server = settings.server;
    for (requested, current, option) in [
        (options.given(IP).map(|ip| ip.to_string()), client.ip().to_string(), "--ip"),
        (port(options.given(CPORT)), client.port().to_string(), "--cport"),
        (port(options.given(SPORT)), server.port().to_string(), "--sport"),
    ] {
        if requested.is_some_and(|requested| requested != current) {
            return Err(Failure::usage(format!(
                "{name} already runs with {option} {current} (pid {pid}): \
                 stop it first with `store stop {name}` to move it"
            )));
        }
    }
    Ok(())
}
