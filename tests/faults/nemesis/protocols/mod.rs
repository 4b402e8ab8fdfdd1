//! Sends the same actions in either protocol, so that a single model can check all replies.

pub(super) mod memcached;
mod redis;

use std::io;
use std::net::SocketAddr;

use super::history::{Action, Answer, Protocol};
use crate::workload::Failure;

pub(super) enum Connection {
    Memcached(support::memcached::Connection),
    Redis(support::resp::Redis),
}

impl Connection {
    pub(super) fn open(node: SocketAddr, protocol: Protocol) -> io::Result<Connection> {
        match protocol {
            Protocol::Memcached => support::memcached::Connection::open(node).map(Self::Memcached),
            Protocol::Redis => support::resp::Redis::open(node).map(Self::Redis),
        }
    }

    pub(super) fn protocol(&self) -> Protocol {
        match self {
            Self::Memcached(_) => Protocol::Memcached,
            Self::Redis(_) => Protocol::Redis,
        }
    }

    /// Sends actions with their keys, as one pipeline.
    pub(super) fn send(&mut self, requests: &[(String, Action)]) -> io::Result<()> {
        match self {
            Self::Memcached(connection) => {
                let lines = requests.iter().map(|(key, action)| memcached::encode(key, action));
                connection.send(String::from_iter(lines))
            }
            Self::Redis(connection) => {
                let bytes = requests.iter().flat_map(|(key, action)| redis::encode(key, action));
                connection.send(Vec::from_iter(bytes))
            }
        }
    }

    pub(super) fn read_answer(&mut self, key: &str, action: &Action) -> io::Result<Answer> {
        match self {
            Self::Memcached(connection) => memcached::read_answer(connection, key, action),
            Self::Redis(connection) => redis::read_answer(connection, action),
        }
    }
}

/// The meaning of a reply that is none of the usual ones.
fn error(reply: String) -> Answer {
    match Failure::of(&reply) {
        Some(Failure::Refused(why)) => Answer::NotExecuted(why),
        Some(Failure::Unknown(why)) => Answer::Unknown(why),
        None => Answer::Unexpected(reply),
    }
}
