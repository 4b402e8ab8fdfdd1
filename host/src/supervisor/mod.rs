//! Starts nodes as background processes, follows their start, and stops them.
//!
//! A node restarts itself after a failure, and the lock of its folder tells whether it runs. Only
//! `store up --foreground` stays to watch them.
//!
//! | module | contents |
//! | --- | --- |
//! | `background` | one started process, and its announcements |
//! | `startup` | a server's way from its start to its vote |
//! | `reporter` | how a start is reported: as text, or as JSON |
//! | `foreground` | shows the logs of a folder's nodes, and ends them with this process |
//! | `one_process` | the two nodes in the process of `store redis-server` |
//! | `stop` | the end of processes |

mod background;
mod foreground;
pub mod one_process;
mod reporter;
mod startup;
pub mod stop;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::Context;
use base::os::files;

use crate::data_dir::DataDir;
use crate::data_dir::command_lock::CommandLock;
use crate::options::RawOptions;
use crate::output::{CommandResult, Failure};
use crate::process::lifeline;
use crate::process::lifeline::Greeting;
use crate::process::logging::hosted::NodeKind;
use crate::process::logging::writer::{LogFormat, append_to};
use crate::process::program::{self, Program};

pub use background::Background;
pub use foreground::{Foreground, Watchdog};
pub use reporter::Reporter;
pub use startup::Startup;

/// Starts the nodes of a data folder. No other command changes the folder until this is dropped.
pub struct Supervisor<'a> {
    pub data_dir: &'a DataDir,
    lock: CommandLock,
}

impl<'a> Supervisor<'a> {
    /// Waits for the folder's lock; see [`CommandLock::to_start`].
    pub fn lock(data_dir: &'a DataDir) -> CommandResult<Self> {
        Ok(Supervisor { data_dir, lock: CommandLock::to_start(data_dir)? })
    }

    /// Starts a load balancer. [`Background::wait_for_lb`] waits until it serves.
    pub fn start_lb(
        &self,
        name: &str,
        options: &RawOptions,
        log: LogFormat,
    ) -> CommandResult<Background> {
        self.start(NodeKind::LoadBalancer, name, options, log, None)
    }

    /// Starts a server. [`Startup`] follows it.
    pub fn start_server(
        &self,
        name: &str,
        options: &RawOptions,
        log: LogFormat,
    ) -> CommandResult<Background> {
        self.start(NodeKind::Server, name, options, log, None)
    }

    /// Has the node hosted, or else starts this program as its process. That shares the lock until it holds
    /// that of its own folder. With an `other` program, the node always gets a process, which runs that.
    fn start(
        &self,
        kind: NodeKind,
        name: &str,
        options: &RawOptions,
        log: LogFormat,
        other: Option<&Program>,
    ) -> CommandResult<Background> {
        if kind == NodeKind::LoadBalancer {
            // The command creates the key, so it exists before the first server needs it.
            self.data_dir.ensure_key()?;
        }
        let node = self.data_dir.node(name);
        files::make_dirs(&node.dir).map_err(|error| {
            Failure::usage(format!("cannot make the folder {}: {error}", node.dir.display()))
        })?;
        let path = node.log_path();
        let stderr =
            append_to(&path).with_context(|| format!("cannot write {}", path.display()))?;
        let mut dir = OsString::from("--dir=");
        dir.push(self.data_dir.dir());
        let command = if kind == NodeKind::Server { "addsrv" } else { "addlb" };
        let mut words =
            Vec::from(["store", command, "--foreground", "--announce"].map(OsString::from));
        words.extend([
            dir,
            format!("--name={name}").into(),
            format!("--log-format={}", log.as_str()).into(),
        ]);
        words.extend(options.words());
        let greeting = Greeting::Host { name: name.to_owned(), kind, words: words.clone() };
        if other.is_none()
            && let Some((announcements, pid)) =
                lifeline::ask_to_host(self.data_dir.dir(), &greeting)
        {
            return Ok(Background::hosted(node, pid, announcements));
        }
        let mut process = match other {
            Some(program) => program.command(),
            None => Command::new(program::own().context("cannot find this program's own file")?),
        };
        let child = process
            .args(&words[1..])
            // systemd has not started this node, and hears nothing of it.
            .env_remove(base::os::systemd::SOCKET)
            .envs(lifeline::variable())
            .stdin(self.lock.share().context("cannot share the lock")?)
            .stdout(Stdio::piped())
            .stderr(stderr)
            // Its own process group, so Ctrl-C in the terminal does not reach it.
            .process_group(0)
            .spawn()
            .context("cannot start a background process")?;
        Background::new(node, child)
    }
}
