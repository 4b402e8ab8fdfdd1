//! This process as the one that stands for all nodes of a folder. It holds their
//! [lifelines](crate::process::lifeline), shows their logs, and stops them before it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use anyhow::Context;
use base::os::sync::locked;
use base::os::systemd;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use tracing::{info, warn};

use super::stop::POLL;
use crate::data_dir::{DataDir, Node, Settings};
use crate::output::{CommandResult, Failure};
use crate::process::lifeline::{self, Greeting};
use crate::process::logging;
use crate::process::logging::writer::{self, LogFormat};
use crate::process::{spawn_without_signals, state};

/// A node that is asked to stop ends within five seconds, unless it hangs.
const ENDS_WITHIN: Duration = Duration::from_secs(7);

/// How long the end waits for whoever reads the log.
const LAST_LINES: Duration = Duration::from_secs(1);

/// What the threads of `store up --foreground` share.
pub(crate) struct Foreground {
    pub(crate) data_dir: DataDir,
    pub(super) format: LogFormat,
    /// The first reason to end.
    outcome: OnceLock<CommandResult>,
    /// By the names of the nodes. Each lives as long as its log is being read.
    lifelines: Mutex<BTreeMap<String, Weak<UnixStream>>>,
    /// The nodes that an operator has stopped.
    stopped: Mutex<BTreeSet<String>>,
    /// While it is open, no new folder gets the number after which the socket is named.
    _folder: File,
}

impl Foreground {
    /// Takes over a folder on which nothing runs. Must be called before other threads start, because
    /// they would receive the signals.
    pub(crate) fn begin(data_dir: &DataDir, format: LogFormat) -> CommandResult<Arc<Self>> {
        let dir = data_dir.dir().display();
        let is_in_use =
            || Failure::refused(format!("{dir} is in use: `store down` stops its nodes"));
        // The first process of a container gets only the signals that it blocks or handles.
        let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
        signals.thread_block().context("cannot listen to signals")?;
        let listener = match lifeline::listen(data_dir.dir()) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(is_in_use()),
            other => other.context("cannot listen for nodes")?,
        };
        // Those of a command that was killed may still be stopping.
        if !wait_for(&data_dir.nodes()?, |_| ()) {
            return Err(is_in_use());
        }
        logging::start("up", format, None).map_err(Failure::usage)?;
        systemd::extend_start().context("cannot start a thread")?;
        let this = Arc::new(Foreground {
            data_dir: data_dir.clone(),
            format,
            outcome: OnceLock::new(),
            lifelines: Mutex::default(),
            stopped: Mutex::default(),
            _folder: File::open(data_dir.dir()).with_context(|| format!("cannot read {dir}"))?,
        });
        this.spawn("signals", move |this| this.wait_for_signal(signals));
        this.spawn("lifelines", move |this| this.accept(&listener));
        Ok(this)
    }

    /// Runs `work` on a thread until it fails, or a signal or `store down` comes. So the end never
    /// waits for a start that takes long. Then stops all nodes.
    pub(crate) fn run(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> CommandResult + Send + 'static,
    ) -> CommandResult {
        self.spawn("watchdog", move |this| this.end(work(this)));
        let outcome = self.outcome.wait().clone();
        systemd::stopping();
        self.stop_nodes();
        let until = Instant::now() + LAST_LINES;
        let is_read = || locked(&self.lifelines).values().all(|it| it.strong_count() == 0);
        while !is_read() && Instant::now() < until {
            std::thread::sleep(POLL);
        }
        writer::flush();
        outcome
    }

    /// Whether nothing must be started any more.
    pub(crate) fn is_ending(&self) -> bool {
        self.outcome.get().is_some()
    }

    pub(super) fn is_stopped_by_operator(&self, node: &Node) -> bool {
        locked(&self.stopped).contains(&node.name)
    }

    /// Stops the load balancers first, as they need the servers to answer their last requests.
    pub(crate) fn stop_nodes(&self) {
        let nodes = self.data_dir.nodes().unwrap_or_default().into_iter();
        let (lbs, servers): (Vec<_>, Vec<_>) = nodes
            .partition(|node| matches!(node.readable_settings(), Some(Settings::LoadBalancer(_))));
        let lifeline = |node: &Node| locked(&self.lifelines).get(&node.name)?.upgrade();
        for nodes in [lbs, servers] {
            // Again and again, as a node may be starting just now.
            wait_for(&nodes, |node| drop(lifeline(node).map(|it| it.shutdown(Shutdown::Write))));
            for node in nodes.iter().filter(|node| lifeline(node).is_some()) {
                if let Some(pid) = node.running().filter(|pid| node.elsewhere(*pid).is_none()) {
                    warn!("{} (pid {pid}) does not stop, and is killed", node.name);
                    let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
                }
            }
        }
    }

    fn end(&self, outcome: CommandResult) {
        let _ = self.outcome.set(outcome);
    }

    fn spawn(self: &Arc<Self>, name: &str, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let this = Arc::clone(self);
        if !spawn_without_signals(name, move || work(&this)) {
            self.end(Err(Failure::refused("cannot start a thread: raise the limit of processes")));
        }
    }

    fn wait_for_signal(&self, signals: SigSet) {
        let ends_with_terminal = io::stdin().is_terminal() && !state::ignores(Signal::SIGHUP);
        while let Ok(signal) = signals.wait() {
            if signal != Signal::SIGHUP || ends_with_terminal {
                info!("stopping all nodes: {signal}");
                return self.end(Ok(()));
            }
        }
    }

    fn accept(self: &Arc<Self>, listener: &UnixListener) {
        for stream in listener.incoming() {
            match stream {
                Ok(stream) if lifeline::is_trusted(&stream, self.data_dir.dir()) => {
                    self.spawn("lifeline", move |this| this.serve(&Arc::new(stream)));
                }
                _ => std::thread::sleep(POLL),
            }
        }
    }

    fn serve(&self, stream: &Arc<UnixStream>) {
        let mut lines = BufReader::new(&**stream).split(b'\n').map_while(Result::ok);
        match lines.next().and_then(|line| serde_json::from_slice(&line).ok()) {
            Some(Greeting::Node(name)) => {
                locked(&self.stopped).remove(&name);
                locked(&self.lifelines).insert(name.clone(), Arc::downgrade(stream));
                for line in lines {
                    let line = labelled(&name, &String::from_utf8_lossy(&line), self.format);
                    let _ = io::stderr().write_all(line.as_bytes());
                }
            }
            Some(Greeting::Stop(name)) => drop(locked(&self.stopped).insert(name)),
            Some(Greeting::Down) => {
                info!("stopping all nodes: an operator asks for it");
                self.end(Ok(()));
                // The connection stays open until this process ends.
                lines.for_each(drop);
            }
            None => {}
        }
    }
}

/// Waits until these nodes have ended, and `nudge`s those that run. Returns whether they have.
fn wait_for(nodes: &[Node], nudge: impl Fn(&Node)) -> bool {
    let until = Instant::now() + ENDS_WITHIN;
    loop {
        let running: Vec<_> = nodes.iter().filter(|node| node.running().is_some()).collect();
        if running.is_empty() || Instant::now() > until {
            return running.is_empty();
        }
        running.into_iter().for_each(&nudge);
        std::thread::sleep(POLL);
    }
}

/// A line of a node's log, with the node's name.
fn labelled(name: &str, line: &str, format: LogFormat) -> String {
    match (format, line.strip_prefix('{')) {
        (LogFormat::Text, _) => format!("{name:<5} | {line}\n"),
        (LogFormat::Json, Some(rest)) => format!("{{\"node\":\"{name}\",{rest}\n"),
        (LogFormat::Json, None) => {
            format!("{}\n", serde_json::json!({ "node": name, "fields": { "message": line } }))
        }
    }
}
