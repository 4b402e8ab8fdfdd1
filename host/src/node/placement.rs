//! What depends on whether a node has its own process, or is *hosted* in that of `store redis-server`.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::os::handover;
use base::os::sync::locked;
use frontend::Direct;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::announce::Announcement;
use super::auto_restart;
use crate::data_dir::{Node, last_exit};
use crate::process::{reexec, signals};

/// The longest wait for the socket of a hosted node that has ended, and the pause between two looks at it.
const RELEASED_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Where a node runs.
#[derive(Clone)]
pub enum Placement {
    OwnProcess,
    Hosted(Arc<Hosting>),
}

/// What a hosted node gets from its process.
pub struct Hosting {
    /// That of both nodes.
    pub runtime: Handle,
    pub direct: Arc<Direct>,
    /// It stands for SIGTERM.
    pub stop: CancellationToken,
    /// The connection to the command that has started the node.
    pub command: Arc<UnixStream>,
    pub serves_since: Mutex<Option<Instant>>,
}

impl Placement {
    /// The way to the other node of this process.
    pub(super) fn direct(&self) -> Option<Arc<Direct>> {
        let Placement::Hosted(hosting) = self else { return None };
        Some(Arc::clone(&hosting.direct))
    }

    /// Reports to the command that has started the node, if that listens.
    pub(super) fn announce(&self, announcement: &Announcement) {
        match self {
            Placement::OwnProcess => announcement.send(),
            Placement::Hosted(hosting) => announcement.send_to(&*hosting.command),
        }
    }

    /// Notes that the node serves. From now on, it is restarted when it fails.
    pub(super) fn serves(&self, node: &Node) {
        let Placement::Hosted(hosting) = self else { return auto_restart::serves(node) };
        if locked(&hosting.serves_since).replace(Instant::now()).is_none() {
            last_exit::forget(node);
            handover::close_unused();
        }
    }

    /// Runs the node until it ends. Its token is cancelled when it must stop. `udp` is the address of
    /// its socket for other nodes.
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
        // The node starts and ends on this thread, so the other node never waits for its files. It spawns
        // its loop on the shared thread.
        let ended = hosting.runtime.block_on(node(hosting.stop.child_token()));
        if locked(&hosting.serves_since).is_some() {
            reexec::HOSTED_HAS_SERVED.set(true);
        }
        udp.into_iter().for_each(await_release);
        ended
    }
}

/// The runtime of a hosted node goes on. If the node has failed before it could close its endpoint, the tasks
/// of its links hold their socket for a moment longer. Its next start needs that address.
fn await_release(udp: SocketAddr) {
    let until = Instant::now() + RELEASED_WITHIN;
    let is_taken = || UdpSocket::bind(udp).is_err_and(|it| it.kind() == ErrorKind::AddrInUse);
    while is_taken() && Instant::now() < until {
        std::thread::sleep(LOOK_EVERY);
    }
}
