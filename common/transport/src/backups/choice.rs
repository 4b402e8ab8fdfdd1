//! Which server is asked for a backup.

use std::net::SocketAddr;

use cluster::control::Role;
use cluster::status::{self, Status};

/// Chooses the server with that name, or all live servers. Followers that are furthest along come
/// first, because the leader has the most to do.
///
/// # Errors
/// No such server is live.
pub fn choose(status: &Status, name: Option<&str>) -> Result<Vec<SocketAddr>, String> {
    if let Some(name) = name {
        return match status.servers.get(name) {
            None => Err(format!("there is no server {name}")),
            Some(server) if server.state != status::State::Live => {
                Err(format!("{name} is not live"))
            }
            Some(server) => Ok(vec![server.peer]),
        };
    }
    let live = status.servers.values().filter(|server| server.state == status::State::Live);
    let mut found: Vec<_> = live
        .map(|server| {
            let rank = match server.role {
                Some(Role::Follower) => 0,
                Some(Role::Leader) => 1,
                _ => 2,
            };
            let lag = server.said.as_ref().and_then(|said| said.lag).unwrap_or(u64::MAX);
            (rank, lag, server.peer)
        })
        .collect();
    found.sort_unstable();
    match found.is_empty() {
        true => Err("no server is live".to_owned()),
        false => Ok(found.into_iter().map(|(_, _, peer)| peer).collect()),
    }
}

#[cfg(test)]
mod tests {
    use cluster::control::{MemberInfo, MemberRecord, Report};
    use cluster::ids::{ClusterId, FolderId, ServerId};

    use super::*;

    #[test]
    fn followers_that_are_furthest_along_come_first() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let servers = [
            (1, Role::Leader, 9),
            (2, Role::Follower, 1),
            (3, Role::Follower, 7),
            (5, Role::Learner, 9),
        ];
        let info = |number: u16| MemberInfo {
            folder: FolderId(number.into()),
            name: format!("srv-{number}"),
            peer: at(number),
            client: at(number),
            incarnation: None,
        };
        let member = |number: u16| MemberRecord {
            id: ServerId(number.into()),
            voter: true,
            info: info(number),
        };
        let reports = servers.map(|(number, role, last_index)| Report {
            member: Some((ClusterId(1), ServerId(number.into()))),
            role,
            leader: Some(ServerId(1)),
            last_index,
            members: (1..=5).map(member).collect(),
            ..Report::fresh(info(number), 1)
        });
        let status = Status::of_servers(&reports);
        let ports = |name| {
            choose(&status, name)
                .map(|peers| peers.iter().map(SocketAddr::port).collect::<Vec<_>>())
        };
        assert_eq!(ports(None).unwrap(), [3, 2, 1, 5]);
        assert_eq!(ports(Some("srv-1")).unwrap(), [1]);
        assert!(ports(Some("srv-4")).unwrap_err().contains("srv-4 is not live"));
        assert!(ports(Some("x")).unwrap_err().contains("no server x"));
    }
}
