//! The inputs and outputs of a [`Balancer`](super::Balancer).

use std::net::SocketAddr;

use cluster::control::{Hello, ToLb, ToServer};
use cluster::ids::{ClusterId, FolderId};

use crate::cluster::events::Event;
use crate::cluster::registry::LinkId;
use crate::cluster::saved_state::SavedState;

/// The settings of a balancer, fixed at its creation.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The load balancer's name, e.g. `lb-1`.
    pub name: String,
    /// The process id, for display only.
    pub pid: u32,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The UDP address at which servers register and operators send commands.
    pub peer: SocketAddr,
    /// The TCP address of the dashboard and metrics, if they are enabled.
    pub http: Option<SocketAddr>,
    /// The number of fresh servers (servers that belong to no cluster yet) needed to form a new
    /// cluster.
    pub expect: usize,
    /// The randomly generated id to use if this load balancer forms a cluster.
    pub cluster_to_form: ClusterId,
    /// The initial version of the rotation, the list of servers that clients should use.
    ///
    /// The version must not decrease across restarts. Until a server has reported its list,
    /// `config get cluster` returns this version, and its clients ignore a list unless its version
    /// is higher than the last one they saw.
    pub config_version: u64,
}

/// An external event for the balancer to handle.
#[derive(Debug)]
pub enum Input {
    /// A link was opened.
    Opened {
        /// The id assigned to the link. Ids are never reused.
        link: LinkId,
        /// The address of the other end.
        remote: SocketAddr,
        /// The peer's first frame. Its protocol version matches ours, because a link is never
        /// opened to a peer with a different version.
        hello: Hello,
    },
    /// A message arrived.
    Message {
        /// The link on which the message arrived.
        link: LinkId,
        /// The message.
        message: Box<ToLb>,
    },
    /// A link was closed.
    Closed {
        /// The closed link.
        link: LinkId,
        /// A human-readable reason.
        reason: String,
    },
    /// An [`Output::Probe`] has completed.
    Probed {
        /// The id of the probed server's data directory.
        dir_id: FolderId,
        /// The probed address.
        peer: SocketAddr,
        /// `Ok` if the expected server replied at the address, or a description of the failure.
        result: Result<(), String>,
    },
    /// An [`Output::Persist`] has completed.
    Persisted(
        /// `Ok` if the saved state is durable, or a description of the failure.
        Result<(), String>,
    ),
    /// The process of the master load balancer appears to have exited, or was found to be running.
    MasterWatched {
        /// The master's client address.
        client: SocketAddr,
        /// Whether the master appears to have exited.
        is_gone: bool,
    },
    /// A timer tick. The caller must deliver several per second.
    Tick,
}

/// An action that the caller must perform. Actions must be performed in order.
#[derive(Debug, PartialEq)]
pub enum Output {
    /// Send a message. Failures can be ignored.
    Send {
        /// The link to send it over.
        link: LinkId,
        /// The message.
        message: ToServer,
    },
    /// Check whether the server with the given data directory replies at the given address, then
    /// report [`Input::Probed`].
    Probe {
        /// The id of the server's data directory.
        dir_id: FolderId,
        /// The address to dial.
        peer: SocketAddr,
    },
    /// Make the saved state durable, then report [`Input::Persisted`].
    Persist(SavedState),
    /// Close a link.
    Close {
        /// The link to close.
        link: LinkId,
        /// The reason, which is sent to the peer.
        reason: String,
    },
    /// Log an event.
    Log(Event),
    /// Record an administrative action in the audit log.
    Audit {
        /// The administrator's name, as reported by the command itself.
        who: String,
        /// The address of the command, or of the affected server.
        from: SocketAddr,
        /// The action, written as it would be on the command line.
        act: String,
    },
}
