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
    /// The process id, shown to people.
    pub pid: u32,
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The UDP address for servers to register at, and for operators' commands.
    pub peer: SocketAddr,
    /// The TCP address of its dashboard and metrics, if it serves them.
    pub http: Option<SocketAddr>,
    /// How many fresh servers form a new cluster.
    pub expect: usize,
    /// The id of the cluster, if this load balancer forms one. Drawn at random.
    pub cluster_to_form: ClusterId,
    /// The first version of the rotation. It must not fall over a restart, because clients of
    /// `config get cluster` accept only higher versions, and get it from a cluster of an earlier release.
    pub config_version: u64,
}

/// An event from outside.
#[derive(Debug)]
pub enum Input {
    /// A link was opened.
    Opened {
        /// The id that the link gets. It was never used before.
        link: LinkId,
        /// The address of the other end.
        remote: SocketAddr,
        /// The first frame of the other end. It has our protocol version: a peer with another
        /// version gets no link.
        hello: Hello,
    },
    /// A message arrived.
    Message {
        /// The link that it came over.
        link: LinkId,
        /// The message.
        message: Box<ToLb>,
    },
    /// A link was closed.
    Closed {
        /// The closed link.
        link: LinkId,
        /// The reason, in words.
        reason: String,
    },
    /// An [`Output::Probe`] was carried out.
    Probed {
        /// The folder of the probed server.
        folder: FolderId,
        /// The probed address.
        peer: SocketAddr,
        /// `Ok` if that server answered there, otherwise what happened instead.
        result: Result<(), String>,
    },
    /// An [`Output::Persist`] was carried out.
    Persisted(
        /// `Ok` if the saved state is durable, otherwise the reason why not.
        Result<(), String>,
    ),
    /// The master's process seems to have ended, or has turned out to run.
    MasterWatched {
        /// Its address for clients.
        client: SocketAddr,
        /// Whether it seems to have ended.
        is_gone: bool,
    },
    /// Time has passed. Due several times per second.
    Tick,
}

/// An action for the outside. Actions are carried out in the given order.
#[derive(Debug, PartialEq)]
pub enum Output {
    /// Send a message. A failure needs no handling.
    Send {
        /// The link to send it over.
        link: LinkId,
        /// The message.
        message: ToServer,
    },
    /// Find out whether the server with this folder answers at this address, then report
    /// [`Input::Probed`].
    Probe {
        /// The folder of the server.
        folder: FolderId,
        /// The address to dial.
        peer: SocketAddr,
    },
    /// Make the saved state durable, then report [`Input::Persisted`].
    Persist(SavedState),
    /// Close a link.
    Close {
        /// The link to close.
        link: LinkId,
        /// The reason, which the other end is told.
        reason: String,
    },
    /// Log an event.
    Log(Event),
    /// Note an act of an administrator in the audit log.
    Audit {
        /// The administrator, as the command says itself.
        who: String,
        /// The address of the command or of the server that is concerned.
        from: SocketAddr,
        /// What is done, in the words of the command line.
        act: String,
    },
}
