//! Starts nodes as background processes, follows their startup, and stops them.
//!
//! A node restarts itself after a failure, and the lock on its directory shows whether it is
//! running. Only a host's process, such as `store up --foreground`, stays to watch the nodes.
//!
//! | module | contents |
//! | --- | --- |
//! | `background` | one started process, and its announcements |
//! | `startup` | a server's progress from its start until it votes |
//! | `reporter` | how a start is reported: as text, or as JSON |
//! | `foreground` | shows the nodes' logs, and stops the nodes when this process exits |
//! | `watchdog` | restarts dead nodes |
//! | `one_process` | the two nodes in the process of `store redis-server` |
//! | `stop` | stops processes |

mod background;
mod foreground;
pub mod one_process;
mod reporter;
mod startup;
pub mod stop;
mod watchdog;

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::Context;
pub use background::Background;
use base::os::files;
use config::options::LOG_FORMAT;
use config::{Config, NodeKind, Record};
pub(crate) use foreground::Foreground;
pub use reporter::Reporter;
pub use startup::Startup;
pub(crate) use watchdog::Watchdog;

use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node};
use crate::node::placement::InMemoryState;
use crate::output::{CommandResult, Failure};
use crate::process::lifeline;
use crate::process::lifeline::Greeting;
use crate::process::logging::writer::append_to;
use crate::process::program::{self, Program};

/// Starts the nodes of a data directory. No other command changes the directory until this is
/// dropped.
pub struct Supervisor<'a> {
    /// The data directory whose nodes are started.
    pub data_dir: &'a DataDir,
    /// The directory's lock. A host without a disk has none.
    lock: Option<CommandLock>,
    /// The foreground process, if this process is the host of the data directory.
    host: Option<&'a Foreground>,
}

impl<'a> Supervisor<'a> {
    /// Waits for the directory's lock; see [`CommandLock::acquire_for_start`].
    pub fn lock(data_dir: &'a DataDir) -> CommandResult<Self> {
        Ok(Supervisor {
            data_dir,
            lock: Some(CommandLock::acquire_for_start(data_dir)?),
            host: None,
        })
    }

    /// Creates the supervisor within a host's own process. Waits for the directory's lock, if the
    /// host has a disk.
    pub(crate) fn of_host(host: &'a Foreground) -> CommandResult<Self> {
        let data_dir = &host.data_dir;
        let lock = host
            .memory()
            .is_none()
            .then(|| CommandLock::acquire_for_start(data_dir))
            .transpose()?;
        Ok(Supervisor { data_dir, lock, host: Some(host) })
    }

    pub(crate) fn is_host(&self) -> bool {
        self.host.is_some()
    }

    pub(crate) fn memory(&self) -> Option<&InMemoryState> {
        self.host?.memory()
    }

    /// Starts a node in its host's process if that accepts it, or else in a process of its own.
    /// [`Background::wait_for_lb`] or [`Startup`] follows the start.
    pub fn start(&self, kind: NodeKind, name: &str, options: &Config) -> CommandResult<Background> {
        let node = self.data_dir.node(name);
        if self.memory().is_none() {
            if kind == NodeKind::LoadBalancer {
                // Create the key here, so that it exists before the first server needs it.
                self.data_dir.ensure_key()?;
            }
            open_log(&node)?;
        }

        // Try to run the node in the host's process, which may be this one or another.
        let hosted = match self.host {
            Some(host) => {
                host.host_node(kind, name, options.clone()).map(|it| (it, std::process::id()))
            }
            None => {
                let greeting = Greeting::Host {
                    name: name.to_owned(),
                    kind,
                    options: Record::of_start(options),
                };
                let asked = lifeline::ask_to_host(self.data_dir.dir(), &greeting);
                asked.map(|(stream, pid)| (background::read_announcements(stream), pid))
            }
        };
        match hosted {
            Some((announcements, pid)) => Ok(Background::hosted(node, pid, announcements)),
            None => self.spawn(kind, node, options, None),
        }
    }

    /// Spawns a process for a node, running this program or the `other` one. The process shares the
    /// command lock until it holds the lock on its own directory.
    fn spawn(
        &self,
        kind: NodeKind,
        node: Node,
        options: &Config,
        other: Option<&Program>,
    ) -> CommandResult<Background> {
        let lock = self.lock.as_ref().context("cannot start a thread: raise the process limit")?;
        let mut dir = OsString::from("--dir=");
        dir.push(self.data_dir.dir());
        let command = if kind == NodeKind::Server { "addsrv" } else { "addlb" };
        let mut options = options.clone();
        options.set(LOG_FORMAT, options.get(LOG_FORMAT));
        let mut process = match other {
            Some(program) => program.command(),
            None => {
                Command::new(program::own_path().context("cannot find this program's own file")?)
            }
        };
        let child = process
            .args([command, "--foreground", "--announce"])
            .arg(dir)
            .arg(format!("--name={}", node.name))
            .args(Record::of_start(&options).flags())
            // systemd did not start this node, so the node must not notify it.
            .env_remove(base::os::systemd::SOCKET)
            .envs(lifeline::child_env_var())
            .stdin(lock.share().context("cannot share the lock")?)
            .stdout(Stdio::piped())
            .stderr(open_log(&node)?)
            // Use a separate process group, so that the node does not receive the terminal's
            // Ctrl-C.
            .process_group(0)
            .spawn()
            .context("cannot start a background process")?;
        Background::new(node, child)
    }
}

/// Creates a node's directory, and opens its log file.
fn open_log(node: &Node) -> CommandResult<File> {
    files::create_dirs(&node.dir).map_err(|error| {
        Failure::usage(format!("cannot create the directory {}: {error}", node.dir.display()))
    })?;
    let path = node.log_path();
    Ok(append_to(&path).with_context(|| format!("cannot write {}", path.display()))?)
}
