//! `store start`: starts stopped nodes as they ran before.

use std::time::Duration;

use host::data_dir::{DataDir, Node, ServerSettings, Settings, owner};
use host::node::preflight::{Claimed, Needs};
use host::node::server;
use host::operator::hosts;
use host::options::command_line::StartArgs;
use host::options::{LbOptions, OF_ONE_NODE, Origin, RawOptions, ServerOptions};
use host::output::{CommandResult, Failure, say};
use host::process::logging::writer::LogFormat;
use host::supervisor::{Reporter, Startup, Supervisor};

/// Runs the command.
pub(crate) fn run(args: &StartArgs) -> CommandResult {
    let data_dir = DataDir::at(args.shared.data_dir.dir())?;
    let nodes = find(&data_dir, &args.names)?;
    let supervisor = Supervisor::lock(&data_dir)?;
    let changed = &args.shared.changed.raw;
    let mut checked = CheckedNode::all(&data_dir, nodes, changed)?;
    // Servers register with the load balancers.
    checked.sort_by_key(|checked| !checked.is_lb());
    let mut failures = Vec::new();
    for checked in &checked {
        let name = &checked.node.name;
        match checked.node.running() {
            Some(pid) if changed.names().any(|name| changed.origin(name) == Origin::Typed) => {
                failures.push(Failure::refused(format!(
                    "{name} runs already (pid {pid}), with the options that it had: \
                     `store restart {name}` takes the same ones as this command"
                )));
            }
            Some(pid) => say!("{name} runs already (pid {pid})."),
            // One that does not start must not keep the others down.
            None => failures.extend(checked.start(&supervisor, args.shared.wait).err()),
        }
    }
    let message = Failure::messages(&failures);
    failures.into_iter().next().map_or(Ok(()), |first| Err(Failure { message, ..first }))
}

/// The nodes with these names, each once.
pub(super) fn find(data_dir: &DataDir, names: &[String]) -> CommandResult<Vec<Node>> {
    let mut nodes = Vec::new();
    for name in names {
        let node = hosts::find_node(data_dir, name)?;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// A node that has run before, and whose next start has been checked as far as that is possible.
pub(super) struct CheckedNode {
    pub(super) node: Node,
    pub(super) settings: Settings,
    /// The options that change.
    changed: RawOptions,
    pub(super) log_format: LogFormat,
}

impl CheckedNode {
    /// Checks that all `nodes` can start with the `changed` options. Nothing is started or stopped.
    pub(super) fn all(
        data_dir: &DataDir,
        nodes: Vec<Node>,
        changed: &RawOptions,
    ) -> CommandResult<Vec<CheckedNode>> {
        let is_typed = |name: &&str| changed.has(name) && changed.origin(name) == Origin::Typed;
        if let Some(name) = OF_ONE_NODE.into_iter().find(is_typed).filter(|_| nodes.len() > 1) {
            let option = name.replace('_', "-");
            return Err(Failure::usage(format!("nodes cannot share --{option}: name only one")));
        }
        let (mut all, several) = (Vec::<CheckedNode>::new(), nodes.len() > 1);
        for node in nodes {
            let settings = settings(&node)?;
            // As with `store up`, what only one node can have is the first load balancer's.
            let is_lb = matches!(settings, Settings::LoadBalancer(_));
            let is_first = !several || (is_lb && !all.iter().any(CheckedNode::is_lb));
            let changed = if is_first { changed.clone() } else { changed.for_further_nodes() };
            let changed =
                if is_lb { changed.only::<LbOptions>() } else { changed.only::<ServerOptions>() };
            let log_format = settings.options().map(RawOptions::log_format).unwrap_or_default();
            let checked = CheckedNode { node, settings, changed, log_format };
            checked.check(data_dir).map_err(|failure| checked.refusal(failure))?;
            all.push(checked);
        }
        let is_taken = |name: &&str| all.iter().any(|checked| checked.changed.has(name));
        if let Some(name) = changed.names().filter(is_typed).find(|name| !is_taken(name)) {
            let option = name.replace('_', "-");
            let kind =
                if changed.only::<LbOptions>().has(name) { "load balancers" } else { "servers" };
            return Err(Failure::usage(format!("--{option} is an option of {kind}: name those")));
        }
        Ok(all)
    }

    pub(super) fn is_lb(&self) -> bool {
        matches!(self.settings, Settings::LoadBalancer(_))
    }

    fn check(&self, data_dir: &DataDir) -> CommandResult {
        owner::expect_own(&self.node.dir)?;
        if !data_dir.key_file().exists() {
            return Err(Failure::usage(format!(
                "there is no cluster key at {}; STORE_KEY_FILE names another file",
                data_dir.key_file().display()
            )));
        }
        self.needs(data_dir)?.check_access()
    }

    /// Checks all else that a start can refuse, before a node is stopped for it.
    pub(super) fn check_restart(&self, data_dir: &DataDir, claimed: &mut Claimed) -> CommandResult {
        let checked =
            self.needs(data_dir)?.check_restart(data_dir, (&self.node, &self.settings), claimed);
        checked.map_err(|failure| self.refusal(failure))
    }

    fn needs(&self, data_dir: &DataDir) -> CommandResult<Needs> {
        match self.is_lb() {
            true => Needs::of_lb(&self.changed, data_dir, &self.node),
            false => Needs::of_server(&self.changed, data_dir, &self.node),
        }
    }

    fn refusal(&self, mut failure: Failure) -> Failure {
        failure.message = format!(
            "{} could not start: {}\nNothing was changed.",
            self.node.name, failure.message
        );
        failure
    }

    /// Starts the node. A server is followed until it votes, if there is a leader, or for `wait`.
    pub(super) fn start(&self, supervisor: &Supervisor<'_>, wait: Duration) -> CommandResult {
        let (name, data_dir) = (&self.node.name, supervisor.data_dir);
        let serves = |pid, client| say!("{name} (pid {pid}) serves clients at {client}.");
        if self.is_lb() {
            let mut process = supervisor.start_lb(name, &self.changed, self.log_format)?;
            serves(process.pid(), process.wait_for_lb()?.client);
            return Ok(());
        }
        let plan = server::plan(&self.changed.parse()?, data_dir, &self.node)?;
        let process = supervisor.start_server(name, &self.changed, self.log_format)?;
        let pid = process.pid();
        let startup = Startup::wait_serving(process, data_dir, &plan, Reporter::Text)?;
        serves(pid, startup.client);
        startup.follow(wait, false)
    }
}

/// The settings of a node that these commands may start.
fn settings(node: &Node) -> CommandResult<Settings> {
    let name = &node.name;
    let why = match node.settings()? {
        Some(Settings::Server(server)) if server.removed => format!(
            "{name} was removed from the cluster: `store addsrv --name {name}` brings it back"
        ),
        Some(Settings::Fixed(_)) => {
            format!("{name} is a server of a fixed cluster: start it by its own command line")
        }
        Some(Settings::Server(ServerSettings { registered: false, .. })) | None => {
            format!("{name} has never been part of a cluster: add it with addsrv or addlb")
        }
        Some(settings) => return Ok(settings),
    };
    Err(Failure::refused(why))
}
