//! The members of a cluster, and simulated partitions between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use base::auth::cluster_key::ClusterKey;
use base::os::sync::locked;
use cluster::control::{MemberInfo, MemberRecord};
use cluster::ids::{ClusterId, FolderId, ServerId};
use raft::NodeId;
use server::config::FixedCluster;
use server::{Embedding, NO_CLIENTS, Program};

use crate::error::StartError;

/// The members of a cluster and their addresses. Clones refer to the same network.
///
/// Tests can cut and heal links. Messages on a cut link are dropped by the receiver, so a cut only
/// affects replicas that were started with this network or a clone of it.
#[derive(Clone)]
pub struct Network(Arc<Inner>);

struct Inner {
    key: ClusterKey,
    members: BTreeMap<NodeId, SocketAddr>,
    /// The sockets of the members in this process. They keep a replica's port reserved while it is
    /// stopped.
    sockets: BTreeMap<NodeId, UdpSocket>,
    /// The members that run in this process.
    running: Mutex<BTreeSet<NodeId>>,
    /// The links that are cut, as pairs of sender and receiver.
    cuts: RwLock<BTreeSet<(NodeId, NodeId)>>,
}

impl Network {
    /// Creates a network for replicas in a single process, using free loopback ports.
    ///
    /// # Errors
    /// Fails if a UDP port cannot be bound.
    pub fn in_process(members: impl IntoIterator<Item = NodeId>) -> io::Result<Self> {
        let bind = |id| Ok((id, UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?));
        let sockets: BTreeMap<_, _> = members.into_iter().map(bind).collect::<io::Result<_>>()?;
        let address = |(id, socket): (&NodeId, &UdpSocket)| Ok((*id, socket.local_addr()?));
        let members = sockets.iter().map(address).collect::<io::Result<_>>()?;
        Ok(Self::new(ClusterKey::generate(), members, sockets))
    }

    /// Creates a network of replicas at the given UDP addresses, in one or more processes. All
    /// replicas must use the same key.
    pub fn udp(key: ClusterKey, members: impl IntoIterator<Item = (NodeId, SocketAddr)>) -> Self {
        Self::new(key, members.into_iter().collect(), BTreeMap::new())
    }

    fn new(
        key: ClusterKey,
        members: BTreeMap<NodeId, SocketAddr>,
        sockets: BTreeMap<NodeId, UdpSocket>,
    ) -> Self {
        let (running, cuts) = Default::default();
        Network(Arc::new(Inner { key, members, sockets, running, cuts }))
    }

    /// Returns the ids of the members in ascending order.
    pub fn members(&self) -> Vec<NodeId> {
        self.0.members.keys().copied().collect()
    }

    /// Cuts the link between two replicas, in both directions.
    pub fn cut(&self, a: NodeId, b: NodeId) {
        self.change(|cuts| cuts.extend([(a, b), (b, a)]));
    }

    /// Drops everything that `from` sends to `to`, but not the other direction.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.change(|cuts| cuts.extend([(from, to)]));
    }

    /// Cuts all links of a replica.
    pub fn isolate(&self, id: NodeId) {
        self.members().into_iter().for_each(|other| self.cut(id, other));
    }

    /// Heals the link between two replicas, in both directions.
    pub fn heal(&self, a: NodeId, b: NodeId) {
        self.change(|cuts| cuts.retain(|link| *link != (a, b) && *link != (b, a)));
    }

    /// Heals all links.
    pub fn heal_all(&self) {
        self.change(BTreeSet::clear);
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<(NodeId, NodeId)>)) {
        change(&mut self.0.cuts.write().unwrap_or_else(PoisonError::into_inner));
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.0.cuts.read().unwrap_or_else(PoisonError::into_inner).contains(&(from, to))
    }

    /// Builds the cluster configuration for the server of member `id`.
    pub(crate) fn cluster(&self, id: NodeId) -> FixedCluster {
        let members = self.0.members.iter().map(|(id, peer)| MemberRecord {
            id: ServerId(id.0),
            voter: true,
            info: MemberInfo {
                folder: FolderId(id.0.into()),
                name: id.to_string(),
                peer: *peer,
                client: NO_CLIENTS,
                incarnation: None,
                standby: false,
            },
        });
        let members: Vec<_> = members.collect();
        // Derive the cluster id from the members, to distinguish clusters that share a key.
        // In-process networks omit the addresses, because they get different ports on each run and
        // must still be able to open their directories.
        let describe = |member: &MemberRecord| match self.0.sockets.is_empty() {
            true => format!("{}={} ", member.id, member.info.peer),
            false => format!("{} ", member.id),
        };
        let text: String = members.iter().map(describe).collect();
        let cluster = ClusterId(crc32c::crc32c(text.as_bytes()).into());
        FixedCluster { cluster, id: ServerId(id.0), members, named: Vec::new() }
    }

    /// Builds the key, socket and state machine for the server of member `id`.
    pub(crate) fn embedding(
        &self,
        id: NodeId,
        program: Box<dyn Program>,
    ) -> Result<Embedding, StartError> {
        let address = self.0.members[&id];
        let network = self.clone();
        let socket = match self.0.sockets.get(&id) {
            Some(socket) => socket.try_clone(),
            None => UdpSocket::bind(address),
        };
        Ok(Embedding {
            key: self.0.key.clone(),
            socket: socket.map_err(|source| StartError::Socket { address, source })?,
            program,
            is_cut_from: Box::new(move |peer| network.is_cut(peer, id)),
        })
    }

    /// Reserves `id` for a replica, so that it cannot be started twice in this process.
    pub(crate) fn reserve_id(&self, id: NodeId) -> Result<IdReservation, StartError> {
        if !self.0.members.contains_key(&id) {
            return Err(StartError::NotAMember(id));
        }
        if !locked(&self.0.running).insert(id) {
            return Err(StartError::Running(id));
        }
        Ok(IdReservation { network: self.clone(), id })
    }
}

/// A reservation of a member id, which is released on drop.
pub(crate) struct IdReservation {
    network: Network,
    id: NodeId,
}

impl Drop for IdReservation {
    fn drop(&mut self) {
        locked(&self.network.0.running).remove(&self.id);
    }
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Network").field(&self.0.members).finish()
    }
}
