//! `store start`: starts stopped nodes as they ran before.

use std::time::Duration;

use super::{addlb, addsrv, stop};
use crate::data_dir::command_lock::Turn;
use crate::data_dir::{Home, Node, Settings, owner};
use crate::node::{load_balancer, server};
use crate::options::command_line::{LbArgs, ServerArgs, StartArgs};
use crate::options::{LbOptions, OF_ONE_NODE, Origin, Told, Typed};
use crate::output::{CommandResult, Failure, say};
use crate::process::logging::writer::LogFormat;
use crate::supervisor::reporter::Voice;
use crate::supervisor::startup::{self, Following};

/// Runs the command.
pub(crate) fn run(args: &StartArgs) -> CommandResult {
    let home = Home::at(args.again.home.dir())?;
    let nodes = find(&home, &args.names)?;
    let turn = Turn::to_start(&home)?;
    let changed = &args.again.changed.typed;
    let mut known = Known::all(&home, nodes, changed)?;
    // Servers register with the load balancers.
    known.sort_by_key(|known| !known.is_lb());
    let mut failures = Vec::new();
    for known in &known {
        let name = &known.node.name;
        match known.node.running() {
            Some(pid) if changed.names().any(|name| changed.origin(name) == Origin::Typed) => {
                failures.push(Failure::refused(format!(
                    "{name} runs already (pid {pid}), with the options that it had: \
                     `store restart {name}` takes the same ones as this command"
                )));
            }
            Some(pid) => say!("{name} runs already (pid {pid})."),
            // One that does not start must not keep the others down.
            None => failures.extend(known.start(&home, &turn, args.again.wait).err()),
        }
    }
    let message = failures.iter().map(|failure| &*failure.message).collect::<Vec<_>>().join("\n");
    failures.into_iter().next().map_or(Ok(()), |first| Err(Failure { message, ..first }))
}

/// The nodes with these names, each once.
pub(super) fn find(home: &Home, names: &[String]) -> CommandResult<Vec<Node>> {
    let mut nodes = Vec::new();
    for name in names {
        let (node, _) = stop::find(home, name)?;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// A node that has run before, and whose next start has been checked as far as that is possible.
pub(super) struct Known {
    pub(super) node: Node,
    pub(super) settings: Settings,
    /// The options that change.
    changed: Typed,
    pub(super) log_format: LogFormat,
}

impl Known {
    /// Checks that all `nodes` can start with the `changed` options. Nothing is started or stopped.
    pub(super) fn all(home: &Home, nodes: Vec<Node>, changed: &Typed) -> CommandResult<Vec<Known>> {
        let is_typed = |name: &&str| changed.has(name) && changed.origin(name) == Origin::Typed;
        if let Some(name) = OF_ONE_NODE.into_iter().find(is_typed).filter(|_| nodes.len() > 1) {
            let option = name.replace('_', "-");
            return Err(Failure::usage(format!("nodes cannot share --{option}: name only one")));
        }
        let (mut all, several) = (Vec::<Known>::new(), nodes.len() > 1);
        for node in nodes {
            let settings = settings(&node)?;
            // As with `store up`, what only one node can have is the first load balancer's.
            let is_lb = matches!(settings, Settings::LoadBalancer(_));
            let is_first = !several || (is_lb && !all.iter().any(Known::is_lb));
            let changed = if is_first { changed.clone() } else { changed.for_further_nodes() };
            let changed = if is_lb { changed.only::<LbOptions>() } else { changed };
            let known = Known { log_format: log_format(&settings), node, settings, changed };
            known.check(home).map_err(|failure| {
                let message = format!("{} could not start: {}", known.node.name, failure.message);
                Failure { message: message + "\nNothing was changed.", ..failure }
            })?;
            all.push(known);
        }
        let is_taken = |name: &&str| all.iter().any(|known| known.changed.has(name));
        if let Some(name) = changed.names().filter(is_typed).find(|name| !is_taken(name)) {
            let option = name.replace('_', "-");
            return Err(Failure::usage(format!("--{option} is an option of servers: name those")));
        }
        Ok(all)
    }

    pub(super) fn is_lb(&self) -> bool {
        matches!(self.settings, Settings::LoadBalancer(_))
    }

    fn told<T: clap::Args>(&self) -> CommandResult<Told<T>> {
        Ok(Told { values: self.changed.read()?, typed: self.changed.clone() })
    }

    fn check(&self, home: &Home) -> CommandResult {
        owner::expect_own(&self.node.dir)?;
        if !home.key_file().exists() {
            return Err(Failure::usage(format!(
                "there is no cluster key at {}; STORE_KEY_FILE names another file",
                home.key_file().display()
            )));
        }
        let port = match self.is_lb() {
            true => {
                load_balancer::plan(&self.told::<LbArgs>()?, home, &self.node)?.options.port.read()
            }
            false => {
                server::plan(&self.told::<ServerArgs>()?, home, &self.node)?.options.port.read()
            }
        };
        port.access.warnings().map_err(Failure::usage_of)?;
        port.unix_socket.map(|socket| socket.check()).transpose().map_err(Failure::usage_of)?;
        Ok(())
    }

    /// Starts the node. A server is followed until it votes, if there is a leader, or for `wait`.
    pub(super) fn start(&self, home: &Home, turn: &Turn, wait: Duration) -> CommandResult {
        let name = &self.node.name;
        if self.is_lb() {
            let mut process = addlb::start(home, name, &self.changed, self.log_format, turn)?;
            let client = addlb::wait(&mut process)?.client;
            say!("{name} (pid {}) serves clients at {client}.", process.pid());
            return Ok(());
        }
        let lbs = server::plan(&self.told()?, home, &self.node)?.lbs;
        let mut process = addsrv::start(home, name, &self.changed, self.log_format, turn)?;
        let (client, _) = startup::wait_serving(&mut process, Voice::People)?;
        say!("{name} (pid {}) serves clients at {client}.", process.pid());
        Following::new(process, Voice::People, home, &lbs, true, wait).before_more_work().follow()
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
