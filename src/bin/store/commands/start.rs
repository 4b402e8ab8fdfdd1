//! `store start`: starts stopped nodes with their previous options.
//!
//! `store restart` also uses [`CheckedNode`] to validate and start nodes.

use std::time::Duration;

use config::options::LOG_FORMAT;
use config::{Config, Definition, NodeKind, Origin, Record};
use host::data_dir::{DataDir, Node, ServerSettings, Settings, owner};
use host::node::preflight::{ClaimedAddresses, StartRequirements};
use host::node::server;
use host::operator::hosts;
use host::output::{CommandResult, Failure, say};
use host::supervisor::{Reporter, Startup, Supervisor};

use crate::command_line::StartArgs;

/// Runs `store start`. `changed` holds the options that the nodes should change.
pub(crate) fn run(args: &StartArgs, changed: &Config) -> CommandResult {
    let data_dir = DataDir::at(&changed.dir())?;
    let nodes = find_nodes(&data_dir, &args.names)?;
    let supervisor = Supervisor::lock(&data_dir)?;
    let mut checked = CheckedNode::check_all(&data_dir, nodes, changed)?;
    // Start the load balancers first, because servers register with them.
    checked.sort_by_key(|checked| !checked.is_lb());
    let mut failures = Vec::new();
    for checked in &checked {
        let name = &checked.node.name;
        match checked.node.running_pid() {
            Some(pid) if command_line_options(changed).next().is_some() => {
                failures.push(Failure::refused(format!(
                    "{name} is already running (pid {pid}) with its previous options: to \
                         change them, pass the same options to `store restart {name}`"
                )));
            }
            Some(pid) => say!("{name} is already running (pid {pid})."),
            // A node that fails to start must not prevent the others from starting.
            None => failures.extend(checked.start(&supervisor, args.shared.wait).err()),
        }
    }
    Failure::combine(failures)
}

/// Iterates over the node options that were given on the command line.
fn command_line_options(options: &Config) -> impl Iterator<Item = &'static Definition> {
    let typed =
        options.iter().filter(|(_, value)| value.origin == Origin::CommandLine).map(|(it, _)| it);
    typed.filter(|it| it.applies_to(NodeKind::Server) || it.applies_to(NodeKind::LoadBalancer))
}

/// Looks up the named nodes, dropping duplicates.
pub(super) fn find_nodes(data_dir: &DataDir, names: &[String]) -> CommandResult<Vec<Node>> {
    let mut nodes = Vec::new();
    for name in names {
        let node = hosts::find_node(data_dir, name)?;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// A node that has run before, and whose next start has passed the checks that are possible in
/// advance.
pub(super) struct CheckedNode {
    pub(super) node: Node,
    pub(super) settings: Settings,
    /// The options that this start changes.
    pub(super) changed: Config,
}

impl CheckedNode {
    /// Checks that all `nodes` can start with the `changed` options. Nothing is started or stopped.
    pub(super) fn check_all(
        data_dir: &DataDir,
        nodes: Vec<Node>,
        changed: &Config,
    ) -> CommandResult<Vec<CheckedNode>> {
        if let Some(option) =
            command_line_options(changed).find(|it| it.is_exclusive).filter(|_| nodes.len() > 1)
        {
            let option = option.name;
            return Err(Failure::usage(format!(
                "nodes cannot share --{option}: name only one node"
            )));
        }
        let mut all = Vec::<CheckedNode>::new();
        let several = nodes.len() > 1;
        for node in nodes {
            let settings = startable_settings(&node)?;
            // As with `store up`, exclusive options such as ports go to the first load balancer.
            let is_lb = matches!(settings, Settings::LoadBalancer(_));
            let is_first = !several || (is_lb && !all.iter().any(CheckedNode::is_lb));
            let mut changed = changed.for_node(settings.kind(), is_first);
            changed.set(LOG_FORMAT, settings.options().map_or_default(Record::log_format));
            let checked = CheckedNode { node, settings, changed };
            checked.check(data_dir).map_err(|failure| checked.with_start_context(failure))?;
            all.push(checked);
        }
        if let Some(option) = command_line_options(changed)
            .find(|option| !all.iter().any(|it| option.applies_to(it.settings.kind())))
        {
            let kind = if option.applies_to(NodeKind::LoadBalancer) {
                "load balancers"
            } else {
                "servers"
            };
            let option = option.name;
            return Err(Failure::usage(format!(
                "--{option} is an option of {kind}: name only nodes of that kind"
            )));
        }
        Ok(all)
    }

    pub(super) fn is_lb(&self) -> bool {
        matches!(self.settings, Settings::LoadBalancer(_))
    }

    /// Checks the owner of the node's directory, the presence of the cluster key, and the user
    /// file, TLS files and Unix socket of the node's client port.
    fn check(&self, data_dir: &DataDir) -> CommandResult {
        owner::ensure_owned(&self.node.dir)?;
        if !data_dir.key_file().exists() {
            return Err(Failure::usage(format!(
                "there is no cluster key at {}; STORE_KEY_FILE names another file",
                data_dir.key_file().display()
            )));
        }
        self.needs(data_dir)?.check_access()
    }

    /// Runs the remaining checks that could make the start fail, so that a running node is not
    /// stopped in vain.
    pub(super) fn check_restart(
        &self,
        data_dir: &DataDir,
        claimed: &mut ClaimedAddresses,
    ) -> CommandResult {
        let checked =
            self.needs(data_dir)?.check_restart(data_dir, (&self.node, &self.settings), claimed);
        checked.map_err(|failure| self.with_start_context(failure))
    }

    fn needs(&self, data_dir: &DataDir) -> CommandResult<StartRequirements> {
        StartRequirements::of(self.settings.kind(), &self.changed, data_dir, &self.node)
    }

    fn with_start_context(&self, mut failure: Failure) -> Failure {
        failure.message = format!(
            "{} could not start: {}\nNothing was changed.",
            self.node.name, failure.message
        );
        failure
    }

    /// Starts the node. For a server, waits up to `wait` for it to become a voter, provided that
    /// the cluster has a leader.
    pub(super) fn start(&self, supervisor: &Supervisor<'_>, wait: Duration) -> CommandResult {
        let name = &self.node.name;
        let data_dir = supervisor.data_dir;
        let report_serving = |pid, client| say!("{name} (pid {pid}) serves clients at {client}.");
        if self.is_lb() {
            let mut process = supervisor.start(NodeKind::LoadBalancer, name, &self.changed)?;
            report_serving(process.pid(), process.wait_for_lb()?.client);
            return Ok(());
        }
        let plan = server::plan(&self.changed, data_dir, &self.node)?;
        let process = supervisor.start(NodeKind::Server, name, &self.changed)?;
        let pid = process.pid();
        let startup = Startup::wait_serving(process, data_dir, &plan, Reporter::Text)?;
        report_serving(pid, startup.client);
        startup.follow(wait, false)
    }
}

/// Returns a node's settings, or fails if `store start` and `store restart` may not start that
/// node.
fn startable_settings(node: &Node) -> CommandResult<Settings> {
    let name = &node.name;
    let why = match node.settings()? {
        Some(Settings::Server(server)) if server.removed => format!(
            "{name} was removed from the cluster: `store addsrv --name {name}` brings it back"
        ),
        Some(Settings::Fixed(_)) => {
            format!("{name} is a server of a fixed cluster: start it with its own command line")
        }
        Some(Settings::Server(ServerSettings { registered: false, .. })) | None => {
            format!("{name} has never been part of a cluster: add it with addsrv or addlb")
        }
        Some(settings) => return Ok(settings),
    };
    Err(Failure::refused(why))
}
