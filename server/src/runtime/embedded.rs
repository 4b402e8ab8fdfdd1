//! A server embedded in another program. It is a member of a fixed cluster, has no client port, and
//! replicates the program's state machine.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use anyhow::Context as _;
use cluster::control::Report;
use cluster::incarnations::FIXED_CLUSTER_ADVICE;
use frontend::Service;
use raft::{Membership, NodeId};
use replica::control::membership::encode_raft_info;
use replica::control::{ExitReason, Input};
use state::keystore::Program;
use storage::identity::Identity;
use storage::legacy;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use transport::ClusterKey;

use super::member::Member;
use super::startup::{self, OpenedDir};
use super::{Addresses, Resources};
use crate::config::{FixedCluster, ServerConfig};

/// The placeholder client address of a server that has no client port.
pub const NO_CLIENTS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The resources that a program provides to its embedded server.
pub struct Embedding {
    /// The key of the cluster.
    pub key: ClusterKey,
    /// The socket for the other servers.
    pub socket: UdpSocket,
    /// The state machine.
    pub program: Box<dyn Program>,
    /// Returns whether all messages from the given peer should be dropped, because a test has cut
    /// the link.
    pub is_cut_from: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
}

/// A server inside another program.
pub struct Embedded(Member);

impl Embedded {
    /// Reads the server's directory and opens its links. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the directory or the socket cannot be used, or the state machine rejects the stored
    /// state.
    pub fn start(config: ServerConfig, embedding: Embedding) -> anyhow::Result<Self> {
        let Embedding { key, socket, program, is_cut_from } = embedding;
        let addresses = Addresses { client: NO_CLIENTS, peer: socket.local_addr()? };
        if let Some(cluster) = &config.fixed {
            convert_old_directory(&config, cluster)?;
        }
        let mut resources = Resources::start(config, &key, socket, addresses, Arc::new(|_| ()))?;
        let (cluster, id) =
            resources.membership()?.context("an embedded server has a fixed cluster")?;
        // Keep all entries after the checkpoint in memory. The program's state machine must apply
        // each of them, but is only attached later.
        let mut disk = match startup::open(&resources, id, u64::MAX)? {
            OpenedDir::Loaded(disk) => *disk,
            OpenedDir::Amnesia(why) => anyhow::bail!("{why}. {FIXED_CLUSTER_ADVICE}"),
        };
        let path = resources.config.keystore_file.display().to_string();
        let taken = disk.keystore.attach_program(program).map_err(anyhow::Error::msg);
        taken.with_context(|| format!("the state machine cannot load its state from {path}"))?;
        let mut member = Member::start(resources, cluster, id, disk)?;
        member.devices.transport.set_link_filter(is_cut_from);
        Ok(Embedded(member))
    }

    /// Returns the service to which the program submits requests.
    pub fn service(&self) -> Arc<dyn Service> {
        Arc::clone(&self.0.devices.resources.inbox) as Arc<dyn Service>
    }

    /// Returns a receiver for the server's reports, which are updated several times a second and
    /// whenever its role changes.
    pub fn reports(&self) -> watch::Receiver<Report> {
        self.0.devices.resources.reports.subscribe()
    }

    /// Runs the server until `stop` is cancelled. It then stops immediately, as in a crash, except
    /// that it closes its links.
    pub async fn run(mut self, stop: CancellationToken) -> ExitReason {
        let resources = &self.0.devices.resources;
        // The configured addresses of the other members may differ from those in the log.
        if let Some(fixed) = &resources.config.fixed {
            let others = fixed.members.iter().filter(|member| member.id != fixed.id);
            resources.inbox.push(Input::AddressesResolved(others.cloned().collect()));
        }
        let endpoint = resources.endpoint.clone();
        let ending = tokio::select! {
            biased;
            () = stop.cancelled() => ExitReason::Stopped,
            ending = self.0.serve() => ending,
        };
        // Dropping the member waits for pending disk I/O.
        drop(self);
        endpoint.close().await;
        ending
    }
}

/// Converts the server's directory if it has the layout of the first embedded replicas.
pub(super) fn convert_old_directory(
    config: &ServerConfig,
    cluster: &FixedCluster,
) -> anyhow::Result<()> {
    let own = cluster.members.iter().find(|member| member.id == cluster.id);
    let own = &own.context("the replica is not a member of its network")?.info;
    let members = cluster.members.iter().map(|it| (NodeId(it.id.0), encode_raft_info(&it.info)));
    legacy::embedded::convert(legacy::embedded::Replica {
        dir: &config.dir,
        log_file: &config.log_file,
        keystore_file: &config.keystore_file,
        log_options: config.log_options(),
        identity: Identity {
            folder: own.folder,
            cluster: Some(cluster.cluster),
            server: Some(cluster.id),
            ..Identity::new(&config.name, own.peer, own.client, Vec::new())
        },
        membership: Membership::from_voters(members),
    })
}
