//! The process of `store redis-server` or `store up --foreground`, which represents all nodes of a
//! data directory. It shows their logs, and stops them before it exits.
//!
//! A node is either *hosted* in this process, or runs in its own process and stays connected by a
//! [lifeline](crate::process::lifeline): a Unix socket that carries its log, and whose closing
//! makes it stop.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use anyhow::Context;
use base::os::sync::locked;
use base::os::systemd;
use base::os::time::wait_until;
use config::options::{JOIN, LOG_FORMAT, MEMORY_ONLY};
use config::values::LogFormat;
use config::{Config, HostConfig, NodeKind};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tracing::{info, warn};

use super::one_process::OneProcess;
use super::stop::POLL_INTERVAL;
use crate::data_dir::{DataDir, Node, Settings};
use crate::node::announce::Announcement;
use crate::node::placement::InMemoryState;
use crate::output::{CommandResult, Failure};
use crate::process::lifeline::{self, Greeting};
use crate::process::logging::writer;
use crate::process::program::Program;
use crate::process::reexec;
use crate::process::{logging, spawn_without_signals, state};

/// How long to wait for nodes to stop. A node exits within five seconds of being asked, unless it
/// hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(7);

/// How long the exit waits for the nodes' last log lines to be read.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that the threads of a host's process share.
pub(crate) struct Foreground {
    pub data_dir: DataDir,
    pub(super) format: LogFormat,
    /// The first reason to exit. Setting it begins the shutdown.
    outcome: OnceLock<CommandResult>,
    /// The lifelines, by node name. Each lives as long as its node's log is being read.
    lifelines: Mutex<BTreeMap<String, Weak<UnixStream>>>,
    /// The programs that nodes last ran, by node name. Lists only those that differ from this
    /// process's program, as after an upgrade.
    programs: Mutex<BTreeMap<String, Arc<Program>>>,
    /// The nodes that an operator has stopped.
    stopped: Mutex<BTreeSet<String>>,
    /// The nodes hosted in this process. Set only for `store redis-server`.
    one_process: Option<OneProcess>,
    /// The data directory, held open so that no new directory can reuse its inode number, which is
    /// part of the lifeline socket's name.
    _dir_handle: Option<File>,
}

impl Foreground {
    /// Takes over a data directory in which no node runs. Must be called before other threads
    /// start, because they would receive the signals.
    pub(crate) fn begin(data_dir: &DataDir, config: &HostConfig) -> CommandResult<Arc<Self>> {
        let format = config.options.get(LOG_FORMAT);
        let has_disk = !config.options.get(MEMORY_ONLY);
        let dir = data_dir.dir().display();
        let is_in_use = || {
            Failure::refused(format!(
                "{dir} is in use: `store down` stops its nodes. A second instance needs its own --dir"
            ))
        };
        // The first process of a container receives only the signals that it blocks or handles.
        let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
        signals.thread_block().context("cannot listen to signals")?;
        let listener = match has_disk.then(|| lifeline::listen(data_dir.dir())).transpose() {
            Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(is_in_use()),
            other => other.context("cannot listen for nodes")?,
        };
        // The nodes of a command that was killed may still be stopping.
        let nodes = data_dir.nodes()?;
        if !wait_until_stopped(|| running(&nodes).collect(), |_| ()) {
            return Err(is_in_use());
        }
        logging::start(logging::FOREGROUND, format, None).map_err(Failure::usage)?;
        systemd::extend_start().context("cannot start a thread")?;
        let this = Arc::new(Foreground {
            data_dir: data_dir.clone(),
            format,
            outcome: OnceLock::new(),
            lifelines: Mutex::default(),
            programs: Mutex::default(),
            stopped: Mutex::default(),
            one_process: config
                .redis
                .is_one_process
                .then(|| OneProcess::start(has_disk, config.options.is_set(JOIN)))
                .transpose()?,
            _dir_handle: has_disk
                .then(|| File::open(data_dir.dir()))
                .transpose()
                .with_context(|| format!("cannot read {dir}"))?,
        });
        this.spawn("signals", move |this| this.wait_for_signal(signals));
        if let Some(listener) = listener {
            this.spawn("lifelines", move |this| this.accept(&listener));
        }
        Ok(this)
    }

    /// Runs `work` until it ends, or until a signal or `store down` arrives, and then stops all
    /// nodes. `work` has its own thread, so a shutdown never waits for a slow start.
    pub(crate) fn run(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        self.spawn("watchdog", move |this| this.begin_shutdown(work(this)));
        let outcome = self.outcome.wait().clone();
        systemd::stopping();
        // Load balancers need the servers to answer their last requests.
        self.stop_nodes([NodeKind::LoadBalancer, NodeKind::Server]);
        wait_until(LOG_DRAIN_TIMEOUT, POLL_INTERVAL, || !self.has_lifelines());
        systemd::flush();
        writer::flush();
        outcome
    }

    /// Returns whether the process is shutting down, in which case no node may be started.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.outcome.get().is_some()
    }

    /// Returns whether all nodes run in this process, in which case none can die on its own.
    pub(crate) fn hosts_all(&self) -> bool {
        self.one_process.as_ref().is_some_and(|it| it.running_count() == 2) && !self.has_lifelines()
    }

    /// Returns whether any node runs in this process, or is connected to it by a lifeline.
    pub(crate) fn has_nodes_running(&self) -> bool {
        self.one_process.as_ref().is_some_and(|hosted| hosted.running_count() > 0)
            || self.has_lifelines()
    }

    /// Returns the in-memory substitute for the data directory, if the host has no disk.
    pub(crate) fn memory(&self) -> Option<&InMemoryState> {
        self.one_process.as_ref()?.memory.as_deref()
    }

    /// Starts a node in this process and returns its announcements, or returns `None` if the
    /// process cannot host it.
    pub(super) fn host_node(
        &self,
        kind: NodeKind,
        name: &str,
        options: Config,
    ) -> Option<Receiver<Announcement>> {
        let one_process = self.one_process.as_ref()?;
        locked(&self.stopped).remove(name);
        locked(&self.programs).remove(name);
        one_process.host_node(&self.data_dir, kind, name, options)
    }

    /// Returns the program that a node last ran, or `None` if that is this process's program.
    pub(super) fn program_of(&self, node: &Node) -> Option<Arc<Program>> {
        locked(&self.programs).get(&node.name).cloned()
    }

    fn has_lifelines(&self) -> bool {
        locked(&self.lifelines).values().any(|it| it.strong_count() > 0)
    }

    pub(super) fn is_stopped_by_operator(&self, node: &Node) -> bool {
        locked(&self.stopped).contains(&node.name)
    }

    /// Stops all nodes, one kind at a time in the given order.
    pub(crate) fn stop_nodes(&self, order: [NodeKind; 2]) {
        let lifeline = |node: &Node| locked(&self.lifelines).get(&node.name)?.upgrade();
        for kind in order {
            let mut nodes = self.data_dir.nodes().unwrap_or_default();
            nodes.retain(|node| is_lb(node) == (kind == NodeKind::LoadBalancer));
            let hosted = || self.one_process.as_ref()?.node(kind);
            // Keep asking the nodes to stop, because one may be starting just now.
            wait_until_stopped(
                || running(&nodes).chain(hosted()).collect(),
                |node| {
                    let _ = lifeline(node).map(|it| it.shutdown(Shutdown::Write));
                    self.one_process.iter().for_each(|it| it.stop_node(&node.name));
                },
            );

            // Kill the local nodes that are still connected after the timeout.
            for node in nodes.iter().filter(|node| lifeline(node).is_some()) {
                if let Some(pid) =
                    node.running_pid().filter(|pid| node.explain_foreign_holder(*pid).is_none())
                {
                    warn!("{} (pid {pid}) did not stop, so it is being killed", node.name);
                    let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
                }
            }
        }
    }

    /// Begins the shutdown, with `outcome` as the result of the process. Only the first call
    /// counts.
    pub(super) fn begin_shutdown(&self, outcome: CommandResult) {
        let _ = self.outcome.set(outcome);
    }

    fn spawn(self: &Arc<Self>, name: &str, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let this = Arc::clone(self);
        if !spawn_without_signals(name, move || work(&this)) {
            self.begin_shutdown(Err(Failure::refused(
                "cannot start a thread: raise the process limit",
            )));
        }
    }

    /// Begins the shutdown when a signal arrives. If standard input is not a terminal, or the
    /// process was started with SIGHUP ignored, SIGHUP reopens the log files instead.
    fn wait_for_signal(&self, signals: SigSet) {
        let ends_with_terminal =
            io::stdin().is_terminal() && !state::is_signal_ignored(Signal::SIGHUP);
        while let Ok(signal) = signals.wait() {
            if signal != Signal::SIGHUP || ends_with_terminal {
                info!("stopping all nodes: {signal}");
                return self.begin_shutdown(Ok(()));
            }
            writer::reopen();
        }
    }

    fn accept(self: &Arc<Self>, listener: &UnixListener) {
        for stream in listener.incoming() {
            match stream {
                Ok(stream) if lifeline::is_trusted(&stream, self.data_dir.dir()) => {
                    self.spawn("lifeline", move |this| this.handle_connection(&Arc::new(stream)));
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Remembers which executable the node behind `stream` runs, so that the watchdog restarts the
    /// node with the same one. After an upgrade, this process's own executable may be older, and
    /// unable to read the node's data.
    fn record_program(&self, name: &str, stream: &UnixStream) {
        let pid = lifeline::peer_pid(stream).filter(|_| lifeline::is_own_user(stream));
        match pid.and_then(Program::open_if_different) {
            Some(program) => locked(&self.programs).insert(name.to_owned(), Arc::new(program)),
            None => locked(&self.programs).remove(name),
        };
    }

    /// Handles one connection to the lifeline socket. Its first line is a `Greeting`: either a node
    /// that goes on to send its log, or a request from another command.
    fn handle_connection(&self, stream: &Arc<UnixStream>) {
        let mut lines = BufReader::new(&**stream).split(b'\n').map_while(Result::ok);

        // Only this user or root may make this process host a node or re-execute itself.
        let one_process = self.one_process.as_ref().filter(|_| lifeline::is_own_user(stream));
        match lines.next().and_then(|line| serde_json::from_slice(&line).ok()) {
            Some(Greeting::Node(name)) => {
                self.record_program(&name, stream);
                locked(&self.stopped).remove(&name);
                locked(&self.lifelines).insert(name.clone(), Arc::downgrade(stream));
                for line in lines {
                    let line =
                        writer::labelled(self.format, &name, &String::from_utf8_lossy(&line));
                    logging::logfile::copy(line.as_bytes());
                    let _ = io::stderr().write_all(line.as_bytes());
                }
            }
            Some(Greeting::Stop(name)) => drop(locked(&self.stopped).insert(name)),
            Some(Greeting::Down) => {
                info!("stopping all nodes: an operator requested it");
                self.begin_shutdown(Ok(()));
                // Keep the connection open until this process exits, so that `store down` waits for
                // that.
                lines.for_each(drop);
            }
            Some(Greeting::Host { name, kind, options }) => {
                let options = one_process.and(options.config().ok());
                if let Some(announcements) = options.and_then(|it| self.host_node(kind, &name, it))
                {
                    // The node keeps running even if the command has disconnected.
                    let _ = (&**stream).write_all(b"\n");
                    announcements.iter().for_each(|it| it.send_to(&**stream));
                }
            }
            Some(Greeting::End(name)) => self.one_process.iter().for_each(|it| it.stop_node(&name)),
            Some(Greeting::Become(program))
                if one_process.is_some_and(|it| it.running_count() == 0)
                    && !self.has_lifelines()
                    && !self.is_shutting_down() =>
            {
                writer::flush();
                let error = reexec::command_without_nodes(program.as_ref(), 0).exec();
                warn!(%error, "cannot re-execute this process as {}", program.display());
            }
            Some(Greeting::Ping) => drop((&**stream).write_all(b"\n")),
            Some(Greeting::Become(_)) | None => {}
        }
    }
}

pub(super) fn is_lb(node: &Node) -> bool {
    matches!(node.settings_or_warn(), Some(Settings::LoadBalancer(_)))
}

fn running(nodes: &[Node]) -> impl Iterator<Item = Node> {
    nodes.iter().filter(|node| node.running_pid().is_some()).cloned()
}

/// Waits until `running` returns no nodes, calling `nudge` on the remaining ones at each poll.
/// Returns `false` on timeout.
fn wait_until_stopped(running: impl Fn() -> Vec<Node>, nudge: impl Fn(&Node)) -> bool {
    wait_until(STOP_TIMEOUT, POLL_INTERVAL, || {
        let running = running();
        running.iter().for_each(&nudge);
        running.is_empty()
    })
}
