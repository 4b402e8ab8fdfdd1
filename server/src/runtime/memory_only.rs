//! A server without files. It founds a new cluster at each start, and is its only member.
//!
//! Raft is not safe with a voter that loses its state. So the caller generates a cluster key that
//! never leaves its process, and no other server can join. Without peers, nothing reads old
//! entries: the Raft core drops them once they are applied, and there is no checkpoint.

use std::pin::Pin;
use std::sync::Arc;

use base::os::sockets::Sockets;
use base::os::time::unix_ms;
use cluster::ids::{ClusterId, ServerId};
use raft::{HardState, Membership, NodeId, RestoredState, SnapshotMeta};
use replica::control::StartupFiles;
use replica::control::membership::encode_raft_info;
use storage::identity::ServerDir;
use storage::replay::ReplayedState;
use tokio_util::sync::CancellationToken;
use tools::backup::restore::first_entry;
use transport::ClusterKey;

use super::member::Member;
use super::startup::{self, LoadedState};
use super::{Addresses, ProgressFn, Resources, spawn, stop_on};
use crate::config::ServerConfig;

const ID: ServerId = ServerId(1);

/// Runs a memory-only server with the initial `state` until it is asked to stop. The paths in
/// `config` are ignored.
///
/// # Errors
/// Fails if the sockets, the users file or the certificates cannot be used.
pub fn run_in_memory(
    config: ServerConfig,
    sockets: Sockets,
    (key, state): (ClusterKey, ReplayedState),
    progress: ProgressFn,
    shutdown: CancellationToken,
) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> {
    Box::pin(async move {
        let Sockets { client, peer, http, client_address, peer_address, .. } = sockets;
        let addresses = Addresses { client: client_address, peer: peer_address };
        let dir = ServerDir::in_memory();
        let mut resources =
            Resources::with_server_dir(dir, config, &key, peer, addresses, progress)?;
        resources.serve_clients(client, http, key)?;
        let stopping =
            stop_on(shutdown, Arc::clone(&resources.inbox), resources.config.direct.clone());
        resources.tasks.push(spawn(stopping));
        let cluster = ClusterId(rand::random());
        resources.server_dir.record_membership(cluster, ID, None)?;
        resources.endpoint.set_hello(None);
        resources.access.prepare_options(cluster).await;
        resources.register();
        let first = initial_state(&resources, state);
        let mut member = Member::start(resources, cluster, ID, first)?;
        let ending = member.serve().await;
        member.end(ending).await
    })
}

/// Builds the Raft node and the keystore of the new cluster. As after a restore, revisions start
/// above those of earlier runs, which clients may still hold.
fn initial_state(resources: &Resources, state: ReplayedState) -> LoadedState {
    let ReplayedState { mut keystore, meta } = state;
    startup::apply_limits(&mut keystore, &resources.config);
    let membership = Membership::from_voters([(NodeId(ID.0), encode_raft_info(&resources.info))]);
    let entry = first_entry(&keystore, None, meta.term + 1, unix_ms());
    let restored = RestoredState {
        hard_state: HardState { term: entry.term, vote: None },
        commit: meta.index,
        snapshot: SnapshotMeta { membership, ..meta },
        spans: vec![(entry.index, entry.term)],
        memberships: Vec::new(),
        entries: vec![entry],
        floor: None,
    };
    // Leases are off: there is no earlier leader whose lease this server would have to wait for.
    let config = raft::Config { lease_us: 0, ..startup::raft_config(resources, ID) };
    let now = resources.clock.now().mono_us;
    let mut node = raft::Node::new(now, config, restored);
    node.campaign(now);
    LoadedState { node, keystore, log: None, replayed: 0, found: StartupFiles::default() }
}
