//! Connections to the two servers that are compared.

use std::net::SocketAddr;

use super::reply::Reply;
use support::resp::{Redis, command};

/// A connection to one server.
pub(crate) struct Side(Redis);

impl Side {
    pub(super) fn open(address: SocketAddr, protocol: &str) -> Side {
        let mut connection = Redis::open(address).unwrap();
        let hello = connection.call(&["hello", protocol]);
        assert!(hello.contains(&format!("proto, :{protocol}")), "{hello}");
        Side(connection)
    }

    /// Each character is sent as one byte, as in a [`Reply`].
    pub(super) fn ask(&mut self, words: &[impl AsRef<str>]) -> Reply {
        let bytes = |word: &str| Vec::from_iter(word.chars().map(|it| u8::try_from(it).unwrap()));
        let words: Vec<_> = words.iter().map(|word| bytes(word.as_ref())).collect();
        self.0.send(command(&words)).unwrap();
        Reply::take(&mut &self.0.reply_with_bytes().expect("a reply").1[..])
    }
}

/// Ours, then that of Redis.
pub(super) type Sides = [Side; 2];

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}
