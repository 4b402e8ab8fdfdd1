//! The list of servers for clients with auto discovery.

use std::net::SocketAddr;

use model::response::Response;

use super::control::MemberRecord;

/// What clients with auto discovery are told: all voters, in the order of their ids.
///
/// Such a client spreads its keys over the whole list, and asks its members in turn for a newer one,
/// by default once a minute. It takes only a higher version, and fails on an empty list. So the list
/// is the same at all nodes, and depends neither on who leads nor on whom a node can reach.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerList {
    /// Higher after each change of the servers.
    pub version: u64,
    /// Their addresses for clients.
    pub servers: Vec<SocketAddr>,
}

impl ServerList {
    /// The list of a committed membership, whose `members` are sorted by id.
    pub fn of(version: u64, members: &[MemberRecord]) -> Self {
        let voters = members.iter().filter(|member| member.voter);
        ServerList { version, servers: voters.map(|member| member.info.client).collect() }
    }

    /// The answer to a client.
    pub fn response(&self) -> Response<'_> {
        Response::Voters { version: self.version, servers: &self.servers }
    }
}
