//! Hosts a load balancer and a server inside the process of `store redis-server`. Their
//! event loops share one thread, and the server has further threads for its files and background
//! work. Each starts and stops independently, so commands treat them like any other node.
//! Additional nodes get their own processes.

use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use base::os::folder_lock::NodeLock;
use base::os::sync::locked;
use base::os::time::wait_until;
use config::{Config, NodeKind};
use frontend::Direct;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

use super::stop::POLL_INTERVAL;
use crate::data_dir::{DataDir, Node};
use crate::node::announce::Announcement;
use crate::node::hosted;
use crate::node::placement::{Hosting, InMemoryState};
use crate::output::{CommandResult, Failure};
use crate::process::lifeline::{self, Greeting};
use crate::process::logging::writer;
use crate::process::{handover, open_files, program, spawn_without_signals};

/// How long to wait after an upgrade for the re-executed process, which starts no node itself, to
/// reply on its lifeline socket.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// The two slots for hosted nodes in this process: one for a load balancer and one for a server.
pub(super) struct OneProcess {
    runtime: Handle,
    direct: Arc<Direct>,
    /// The slots, indexed by [`NodeKind`]. The first node of a kind keeps its slot, even while it
    /// is stopped.
    slots: Arc<Mutex<[Option<Slot>; 2]>>,
    pub(super) memory: Option<Arc<InMemoryState>>,
    /// Whether the host was started with `--join`.
    has_join: bool,
}

/// The node to which a slot belongs.
struct Slot {
    node: Node,
    /// The token that stops the node. Set only while the node runs.
    stop: Option<CancellationToken>,
}

impl OneProcess {
    /// Starts the runtime thread that both nodes share.
    pub(super) fn start(has_disk: bool, has_join: bool) -> CommandResult<Self> {
        open_files::raise_limit().map_err(Failure::usage)?;
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the runtime")?;
        let this = OneProcess {
            runtime: runtime.handle().clone(),
            direct: Arc::default(),
            slots: Arc::default(),
            memory: (!has_disk).then(|| Arc::new(InMemoryState::new())),
            has_join,
        };
        match spawn_without_signals("nodes", move || runtime.block_on(std::future::pending())) {
            true => Ok(this),
            false => Err(Failure::refused("cannot start a thread: raise the process limit")),
        }
    }

    /// Starts a node on a new thread, and returns its announcements. Returns `None` if its slot or
    /// its directory is in use.
    pub(super) fn host_node(
        &self,
        data_dir: &DataDir,
        kind: NodeKind,
        name: &str,
        options: Config,
    ) -> Option<Receiver<Announcement>> {
        let node = data_dir.node(name);
        let slot = &mut locked(&self.slots)[kind as usize];
        if slot.as_ref().is_some_and(|it| it.node != node || it.stop.is_some()) {
            return None;
        }
        let lock = self.memory.is_none().then(|| NodeLock::acquire(&node.dir)).transpose().ok()?;
        let (announcements, receiver) = mpsc::channel();
        let hosting = Arc::new(Hosting {
            runtime: self.runtime.clone(),
            direct: Arc::clone(&self.direct),
            stop: CancellationToken::new(),
            announcements,
            memory: self.memory.clone(),
            has_join: self.has_join,
            serving_since: Mutex::default(),
        });
        let taken = Slot { node: node.clone(), stop: Some(hosting.stop.clone()) };
        let places = Arc::clone(&self.slots);
        let data_dir = data_dir.clone();
        let has_thread = spawn_without_signals("node", move || {
            if lock.is_some() {
                writer::register_hosted_node(kind, &node.name, node.log_path());
            }
            hosted::run(kind, &options, &data_dir, &node, &hosting);
            // Hold the mutex while unlocking the directory, so that a command that finds the
            // directory free also finds the slot free.
            let mut places = locked(&places);
            places[kind as usize] = Some(Slot { node, stop: None });
            drop(lock);
        });
        *slot = has_thread.then_some(taken).or(slot.take());
        has_thread.then_some(receiver)
    }

    /// Returns the node of this kind that is running in this process, if any.
    pub(super) fn node(&self, kind: NodeKind) -> Option<Node> {
        locked(&self.slots)[kind as usize]
            .as_ref()
            .filter(|it| it.stop.is_some())
            .map(|it| it.node.clone())
    }

    /// Asks the named node to stop, if it is hosted here.
    pub(super) fn stop_node(&self, name: &str) {
        for place in locked(&self.slots).iter().flatten().filter(|it| it.node.name == name) {
            if let Some(stop) = place.stop.as_ref().filter(|it| !it.is_cancelled()) {
                handover::give_listeners(&place.node.dir);
                stop.cancel();
            }
        }
    }

    /// Returns the number of nodes running in this process.
    pub(super) fn running_count(&self) -> usize {
        locked(&self.slots).iter().flatten().filter(|it| it.stop.is_some()).count()
    }
}

/// Makes the process that hosted the data directory's nodes re-execute itself as this program, and
/// waits until it answers.
pub fn upgrade(data_dir: &DataDir) -> CommandResult {
    let program = program::own_path_for_others().context("cannot find this program's own file")?;
    lifeline::send_request(data_dir.dir(), &Greeting::Become(program.into()));
    if !wait_until(UPGRADE_TIMEOUT, POLL_INTERVAL, || lifeline::is_responsive(data_dir.dir())) {
        return Err(Failure::unreachable(
            "the redis-server process did not start: check its output for the reason, \
                 then start it again",
        ));
    }
    Ok(())
}
