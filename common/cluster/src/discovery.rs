//! The list of servers for clients with auto discovery.

use std::net::SocketAddr;

use model::response::Response;

use super::control::MemberRecord;

/// The server list sent to clients that use auto discovery: all voters, ordered by id.
///
/// Such a client shards its keys across the whole list, and polls the listed servers in turn for a
/// newer list, by default once a minute. It only accepts a higher version, and fails on an empty
/// list. The list must therefore be the same on all nodes, regardless of who the leader is and
/// which servers a node can reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerList {
    /// A number that increases whenever the list changes.
    pub version: u64,
    /// The client addresses of the voters.
    pub servers: Vec<SocketAddr>,
}

/// The first version of a shard's list, which is above those of the cluster's earlier lists. Some
/// clients need versions to fit into a signed 32-bit number.
const FIRST_SHARD_VERSION: u64 = 2_100_000_000;

impl ServerList {
    /// Builds the list from a committed membership, whose `members` must be sorted by id.
    pub fn from_members(version: u64, members: &[MemberRecord]) -> Self {
        let voters = members.iter().filter(|member| member.voter);
        ServerList { version, servers: voters.map(|member| member.info.client).collect() }
    }

    /// Returns the list for a shard, or `None` unless the cluster is a shard that forwards
    /// requests. A shard lists its load balancers, because its servers have only some of the keys.
    pub fn of_shard(settings: &model::settings::ClusterSettings) -> Option<Self> {
        let layout = settings.joined_layout().filter(|layout| layout.forwards())?;
        let mut servers = Vec::from_iter(layout.own_member().hosts.iter().map(|host| host.client));
        servers.sort_unstable();
        Some(ServerList { version: FIRST_SHARD_VERSION + layout.revision, servers })
    }

    /// Returns the list as a response to a client.
    pub fn response(&self) -> Response<'_> {
        Response::Voters { version: self.version, servers: &self.servers }
    }
}
