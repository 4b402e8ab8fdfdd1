//! `store start`: starts stopped nodes as they ran before.

use std::time::Duration;

use super::{addlb, addsrv, stop};
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node, Settings, owner};
use crate::node::{load_balancer, server};
use crate::options::command_line::{LbArgs, ServerArgs, StartArgs};
use crate::options::{LbOptions, OF_ONE_NODE, Origin, Parsed, RawOptions};
use crate::output::{CommandResult, Failure, say};
use crate::process::logging::writer::LogFormat;
use crate::supervisor::reporter::Reporter;
use crate::supervisor::startup::{self, Startup};

/// Runs the command.
pub(crate) fn run(args: &StartArgs) -> CommandResult {
    let data_dir = DataDir::at(args.shared.data_dir.dir())?;
    let nodes = find(&data_dir, &args.names)?;
    let lock = CommandLock::to_start(&data_dir)?;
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
            None => failures.extend(checked.start(&data_dir, &lock, args.shared.wait).err()),
        }
    }
    let message = failures.iter().map(|failure| &*failure.message).collect::<Vec<_>>().join("\n");
    failures.into_iter().next().map_or(Ok(()), |first| Err(Failure { message, ..first }))
}

/// The nodes with these names, each once.
pub(super) fn find(data_dir: &DataDir, names: &[String]) -> CommandResult<Vec<Node>> {
    let mut nodes = Vec::new();
    for name in names {
        let (node, _) = stop::find(data_dir, name)?;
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
            let changed = if is_lb { changed.only::<LbOptions>() } else { changed };
            let checked =
                CheckedNode { log_format: log_format(&settings), node, settings, changed };
            checked.check(data_dir).map_err(|failure| {
                let message = format!("{} could not start: {}", checked.node.name, failure.message);
                Failure { message: message + "\nNothing was changed.", ..failure }
            })?;
            all.push(checked);
        }
        let is_taken = |name: &&str| all.iter().any(|checked| checked.changed.has(name));
        if let Some(name) = changed.names().filter(is_typed).find(|name| !is_taken(name)) {
            let option = name.replace('_', "-");
            return Err(Failure::usage(format!("--{option} is an option of servers: name those")));
        }
        Ok(all)
    }

    pub(super) fn is_lb(&self) -> bool {
        matches!(self.settings, Settings::LoadBalancer(_))
    }

    fn parsed<T: clap::Args>(&self) -> CommandResult<Parsed<T>> {
        Ok(Parsed { values: self.changed.read()?, raw: self.changed.clone() })
    }

    fn check(&self, data_dir: &DataDir) -> CommandResult {
        owner::expect_own(&self.node.dir)?;
        if !data_dir.key_file().exists() {
            return Err(Failure::usage(format!(
                "there is no cluster key at {}; STORE_KEY_FILE names another file",
                data_dir.key_file().display()
            )));
        }
        let port = match self.is_lb() {
            true => load_balancer::plan(&self.parsed::<LbArgs>()?, data_dir, &self.node)?
                .options
                .port
                .read(),
            false => server::plan(&self.parsed::<ServerArgs>()?, data_dir, &self.node)?
                .options
                .port
                .read(),
        };
        port.access.warnings().map_err(Failure::usage_of)?;
        port.unix_socket.map(|socket| socket.check()).transpose().map_err(Failure::usage_of)?;
        Ok(())
    }

    /// Starts the node. A server is followed until it votes, if there is a leader, or for `wait`.
    pub(super) fn start(
        &self,
        data_dir: &DataDir,
        lock: &CommandLock,
        wait: Duration,
    ) -> CommandResult {
        let name = &self.node.name;
        if self.is_lb() {
            let mut process = addlb::start(data_dir, name, &self.changed, self.log_format, lock)?;
            let client = addlb::wait(&mut process)?.client;
            say!("{name} (pid {}) serves clients at {client}.", process.pid());
            return Ok(());
        }
        let lbs = server::plan(&self.parsed()?, data_dir, &self.node)?.lbs;
        let mut process = addsrv::start(data_dir, name, &self.changed, self.log_format, lock)?;
        let (client, _) = startup::wait_serving(&mut process, Reporter::Text)?;
        say!("{name} (pid {}) serves clients at {client}.", process.pid());
        Startup::new(process, Reporter::Text, data_dir, &lbs, true, wait)
            .before_more_work()
            .follow()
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
        Some(Settings::Server(server)) if !server.registered => never_ran(name),
        None => never_ran(name),
        Some(settings) => return Ok(settings),
    };
    Err(Failure::refused(why))
}

fn never_ran(name: &str) -> String {
    format!("{name} has never been part of a cluster: add it with addsrv or addlb")
}

fn log_format(settings: &Settings) -> LogFormat {
    let options = match settings {
        Settings::LoadBalancer(lb) => &lb.options,
        Settings::Server(server) => &server.options,
        Settings::Fixed(_) => return LogFormat::Text,
    };
    options.log_format()
}
