//! The differences between a node in its own process and one that is *hosted* in the process of
//! `store redis-server`.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::os::handover;
use base::os::sockets::Sockets;
use base::os::sync::locked;
use base::os::time::wait_until;
use frontend::Direct;
use storage::replay::ReplayedState;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use transport::ClusterKey;

use super::announce::Announcement;
use super::auto_restart;
use super::sockets::{ListenAddresses, Reserved};
use crate::data_dir::settings::restrict_permissions;
use crate::data_dir::{DataDir, Node, Settings, last_exit};
use crate::output::CommandResult;
use crate::process::{reexec, signals};

/// How long to wait for a hosted node to release its socket after it has ended, and how often to
/// check.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Where a node runs.
#[derive(Clone)]
pub enum Placement {
    /// In a process of its own.
    OwnProcess,
    /// In the process of its host.
    Hosted(Arc<Hosting>),
}

/// The resources that the host's process provides to a hosted node.
pub struct Hosting {
    /// The runtime that both nodes share.
    pub(crate) runtime: Handle,
    /// The in-process connection between the load balancer and the server.
    pub(crate) direct: Arc<Direct>,
    /// Cancelled to stop the node: a hosted node's equivalent of SIGTERM.
    pub(crate) stop: CancellationToken,
    /// Carries the node's announcements to whoever started it.
    pub(crate) announcements: Sender<Announcement>,
    /// The substitute for the data directory, if the host has no disk.
    pub(crate) memory: Option<Arc<InMemoryState>>,
    /// Whether the host was started with `--join`.
    pub(crate) has_join: bool,
    /// When the node began to serve, or `None` if it has not served since its latest start.
    pub(crate) serving_since: Mutex<Option<Instant>>,
}

/// The state that a host without a disk keeps in memory instead of in a data directory.
pub struct InMemoryState {
    /// The cluster key, which only this process knows.
    pub(crate) key: ClusterKey,
    initial_state: Mutex<Option<ReplayedState>>,
}

impl InMemoryState {
    pub(crate) fn new() -> Self {
        InMemoryState { key: ClusterKey::generate(), initial_state: Mutex::default() }
    }

    /// Sets the server's initial data.
    pub(crate) fn set_initial_state(&self, state: ReplayedState) {
        *locked(&self.initial_state) = Some(state);
    }

    pub(super) fn take_state(&self) -> ReplayedState {
        locked(&self.initial_state).take().unwrap_or_else(ReplayedState::empty)
    }
}

impl Placement {
    pub(super) fn memory(&self) -> Option<&InMemoryState> {
        let Placement::Hosted(hosting) = self else { return None };
        hosting.memory.as_deref()
    }

    /// Binds a node's ports, and returns the sockets and the path of its cluster key.
    pub(super) fn bind_sockets(
        &self,
        (data_dir, node): (&DataDir, &Node),
        place: &ListenAddresses,
        listen: Option<IpAddr>,
        advice: impl Fn(&str) -> String,
    ) -> CommandResult<(Sockets, PathBuf)> {
        if self.memory().is_some() {
            return Ok((place.bind_memory_only(listen)?, PathBuf::new()));
        }
        restrict_permissions(&node.dir);
        let key_file = data_dir.ensure_key()?;
        Ok((place.bind(listen, advice, &Reserved::others(data_dir, node)?)?, key_file))
    }

    /// Records the node's settings for its next start, unless the host has no disk.
    pub(super) fn record(&self, node: &Node, settings: &Settings) {
        if self.memory().is_none()
            && let Err(error) = node.save_settings(settings)
        {
            tracing::warn!(
                "cannot record the node's settings, so a restart will need its addresses on \
                 the command line: {error:#}"
            );
        }
    }

    /// Returns the in-process connection to the other node, if this node is hosted.
    pub(super) fn direct(&self) -> Option<Arc<Direct>> {
        let Placement::Hosted(hosting) = self else { return None };
        Some(Arc::clone(&hosting.direct))
    }

    /// Reports to the command that started the node, if it is listening.
    pub(super) fn announce(&self, announcement: Announcement) {
        match self {
            Placement::OwnProcess => announcement.send(),
            Placement::Hosted(hosting) => drop(hosting.announcements.send(announcement)),
        }
    }

    /// Records that the node has begun to serve. From now on, it is restarted when it fails.
    pub(super) fn mark_serving(&self, node: &Node) {
        let Placement::Hosted(hosting) = self else { return auto_restart::mark_serving(node) };
        if locked(&hosting.serving_since).replace(Instant::now()).is_none() {
            last_exit::clear(node);
            handover::close_unused();
        }
    }

    /// Runs the node until it ends. The token passed to `node` is cancelled when it must stop.
    /// `udp` is the address of its socket for other nodes.
    pub(super) fn block_on<F>(
        &self,
        udp: Option<SocketAddr>,
        node: impl FnOnce(CancellationToken) -> F,
    ) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let Placement::Hosted(hosting) = self else {
            return signals::block_on(|shutdown| signals::as_task(node(shutdown)));
        };
        // The node starts and ends on this thread, so its file IO never blocks the other node. It
        // spawns its loop on the shared thread.
        let ended = hosting.runtime.block_on(node(hosting.stop.child_token()));
        if locked(&hosting.serving_since).is_some() {
            reexec::HOSTED_HAS_SERVED.set(true);
        }
        udp.into_iter().for_each(await_release);
        ended
    }
}

/// Waits until the address `udp` is free for the node's next start. The runtime survives a hosted
/// node. If the node failed before it could close its endpoint, the tasks of its links hold the
/// socket for a moment longer.
fn await_release(udp: SocketAddr) {
    let is_taken = || UdpSocket::bind(udp).is_err_and(|it| it.kind() == ErrorKind::AddrInUse);
    wait_until(RELEASE_TIMEOUT, POLL_INTERVAL, || !is_taken());
}
