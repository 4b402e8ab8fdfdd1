//! `store redis-server` hosts a load balancer and a server in its own process, on one thread. Each starts
//! and stops by itself, so commands treat them like any other node. Further nodes get their own processes.

use std::ffi::OsString;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use base::os::folder_lock::NodeLock;
use base::os::sync::locked;
use base::os::systemd;
use frontend::Direct;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

use super::Supervisor;
use super::stop::POLL;
use crate::data_dir::{DataDir, Node};
use crate::node::auto_restart::{CALM, log_panic, pause_after};
use crate::node::hosted;
use crate::node::placement::Hosting;
use crate::output::{CommandResult, Failure};
use crate::process::lifeline::{self, Greeting};
use crate::process::logging::hosted::NodeKind;
use crate::process::logging::{FOREGROUND, writer};
use crate::process::{handover, open_files, program, reexec, spawn_without_signals};

/// A process that starts no node must listen within this time.
const LISTENS_WITHIN: Duration = Duration::from_secs(10);

/// The two places for nodes in this process.
pub(super) struct OneProcess {
    runtime: Handle,
    direct: Arc<Direct>,
    /// By [`NodeKind`]. The first node of a kind keeps the place.
    places: Mutex<[Option<Place>; 2]>,
}

struct Place {
    node: Node,
    /// Set while the node runs.
    stop: Option<CancellationToken>,
}

impl OneProcess {
    /// Starts the thread for both nodes.
    pub(super) fn start() -> CommandResult<Self> {
        open_files::raise_limit().map_err(Failure::usage)?;
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the runtime")?;
        let this = OneProcess {
            runtime: runtime.handle().clone(),
            direct: Arc::default(),
            places: Mutex::default(),
        };
        match spawn_without_signals("nodes", move || runtime.block_on(std::future::pending())) {
            true => Ok(this),
            false => Err(Failure::refused("cannot start a thread: raise the limit of processes")),
        }
    }

    /// Runs a node for `command` until it ends. Returns at once if its place or its folder is taken.
    pub(super) fn host(
        &self,
        data_dir: &DataDir,
        (node, kind): (&Node, NodeKind),
        words: Vec<OsString>,
        command: &Arc<UnixStream>,
    ) {
        let stop = CancellationToken::new();
        let Some(lock) = self.take_place(node, kind, &stop) else { return };
        writer::host(kind, &node.name, node.log_path());
        // The node also runs if the command is gone.
        let _ = (&**command).write_all(b"\n");
        let hosting = Hosting {
            runtime: self.runtime.clone(),
            direct: Arc::clone(&self.direct),
            stop,
            command: Arc::clone(command),
            serves_since: Mutex::default(),
        };
        hosted::run(words, data_dir, node, &Arc::new(hosting));
        // Whoever sees the folder free finds the place free.
        let mut places = locked(&self.places);
        places[kind as usize] = Some(Place { node: node.clone(), stop: None });
        drop(lock);
    }

    fn take_place(
        &self,
        node: &Node,
        kind: NodeKind,
        stop: &CancellationToken,
    ) -> Option<NodeLock> {
        let place = &mut locked(&self.places)[kind as usize];
        if place.as_ref().is_some_and(|it| it.node != *node || it.stop.is_some()) {
            return None;
        }
        let lock = NodeLock::acquire(&node.dir).ok()?;
        *place = Some(Place { node: node.clone(), stop: Some(stop.clone()) });
        Some(lock)
    }

    /// Asks a node to end, if it is hosted.
    pub(super) fn end(&self, name: &str) {
        for place in locked(&self.places).iter().flatten().filter(|it| it.node.name == name) {
            if let Some(stop) = place.stop.as_ref().filter(|it| !it.is_cancelled()) {
                handover::give_listeners(&place.node.dir);
                stop.cancel();
            }
        }
    }

    /// How many nodes run in this process.
    pub(super) fn running(&self) -> usize {
        locked(&self.places).iter().flatten().filter(|it| it.stop.is_some()).count()
    }
}

/// From now on, a panic of any thread starts this program anew, and its watchdog then starts the nodes. If
/// this is such a start, it first waits, the longer the more panics there were.
pub fn restart_on_panic() {
    let panics = reexec::began_empty().unwrap_or(0);
    if let Some(earlier) = panics.checked_sub(1) {
        std::thread::sleep(pause_after(earlier));
    }
    let began = Instant::now();
    std::panic::set_hook(Box::new(move |panicked| {
        log_panic(FOREGROUND, panicked);
        writer::flush();
        let panics = if began.elapsed() < CALM { panics + 1 } else { 1 };
        // If that fails, the process ends, as it would have without this hook.
        let _ = program::own().map(|program| reexec::empty(&program, panics).exec());
    }));
}

/// Starts a process in the background that will host the nodes which this command starts. It shares the
/// folder's lock until it listens, so `store down` finds it even if this command is killed.
pub fn daemonize(Supervisor { data_dir, lock }: &Supervisor<'_>) -> CommandResult {
    let program = program::own().context("cannot find this program's own file")?;
    reexec::empty(&program, 0)
        .env_remove(systemd::SOCKET)
        .stdin(lock.share().context("cannot share the lock")?)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .context("cannot start a background process")?;
    await_listener(data_dir, "start it with --daemonize no, which shows why")
}

/// Lets the process that has hosted the folder's nodes go on as this program.
pub fn upgrade(data_dir: &DataDir) -> CommandResult {
    let program = program::own_for_others().context("cannot find this program's own file")?;
    lifeline::tell(data_dir.dir(), &Greeting::Become(program.into()));
    await_listener(data_dir, "its output shows why; start it again")
}

fn await_listener(data_dir: &DataDir, advice: &str) -> CommandResult {
    let until = Instant::now() + LISTENS_WITHIN;
    while !lifeline::answers(data_dir.dir()) {
        if Instant::now() > until {
            return Err(Failure::unreachable(format!(
                "the process of redis-server has not come up: {advice}"
            )));
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}
