//! Waits until all servers follow the same leader and have applied the entire log. Tests use this
//! barrier before they begin and before they compare servers.

use std::net::SocketAddr;

use super::cluster::PATIENCE;
use super::eventually;
use super::memcached::Connection;

/// What all servers of a settled cluster say.
#[derive(PartialEq, Debug)]
pub struct Settled {
    term: u64,
    leader: u64,
    /// The last entry, which is committed and applied.
    pub index: u64,
    pub items: u64,
    bytes: u64,
}

/// Waits until the servers follow one leader, and each has applied the whole log.
#[track_caller]
pub fn wait(servers: &[SocketAddr]) -> Settled {
    eventually("the cluster settles", PATIENCE, || look(servers))
}

/// Whether that is so now.
pub fn look(servers: &[SocketAddr]) -> Result<Settled, String> {
    let said = servers.iter().map(|&at| said_by(at).map_err(|why| format!("{at}: {why}")));
    let mut said = said.collect::<Result<Vec<_>, _>>()?;
    said.dedup();
    if said.len() == 1 { Ok(said.remove(0)) } else { Err(format!("{said:?}")) }
}

fn said_by(server: SocketAddr) -> Result<Settled, String> {
    let stats = Connection::open(server).and_then(|mut connection| connection.stats());
    let stats = stats.map_err(|error| error.to_string())?;
    let number = |name: &str| {
        let number = stats.get(name).and_then(|value| value.parse::<u64>().ok());
        number.ok_or_else(|| format!("it says no {name}"))
    };
    let said = Settled {
        term: number("raft_term")?,
        leader: number("raft_leader")?,
        index: number("raft_last_index")?,
        items: number("curr_items")?,
        bytes: number("bytes")?,
    };
    match number("raft_applied")? {
        _ if said.leader == 0 => Err("it knows no leader".to_owned()),
        applied if applied == said.index => Ok(said),
        applied => Err(format!("it has applied {applied} of {}", said.index)),
    }
}
