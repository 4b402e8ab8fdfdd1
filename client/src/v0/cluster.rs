//! The client of release b67f1a9.

use std::net::SocketAddr;
use std::time::Duration;

use super::error::Error;
use crate::{Outcome, StoreVerb, Value};

/// The limits of a client. See [`crate::Options`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Time limit for a request with all its repetitions.
    pub deadline: Duration,
    /// Time limit for one attempt.
    pub attempt_timeout: Duration,
    /// Time limit for connecting to one address.
    pub connect_timeout: Duration,
    /// Largest value to send or accept, in bytes.
    pub max_value_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        let crate::Options { deadline, attempt_timeout, connect_timeout, max_value_bytes, .. } =
            crate::Options::default();
        Options { deadline, attempt_timeout, connect_timeout, max_value_bytes }
    }
}

impl From<Options> for crate::Options {
    fn from(options: Options) -> Self {
        let Options { deadline, attempt_timeout, connect_timeout, max_value_bytes } = options;
        Self { deadline, attempt_timeout, connect_timeout, max_value_bytes, ..Self::default() }
    }
}

/// A client that sends one request at a time.
#[derive(Debug)]
pub struct Cluster(crate::Cluster);

/// Defines methods that call today's of the same name, and convert the error.
macro_rules! requests {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty;)*) => {$(
        #[doc = concat!("As [`crate::Cluster::", stringify!($name), "`].")]
        pub async fn $name(&mut self, $($argument: $type),*) -> Result<$answer, Error> {
            Ok(self.0.$name($($argument),*).await?)
        }
    )*};
}

impl Cluster {
    /// As [`crate::Cluster::new`].
    pub fn new(lbs: Vec<SocketAddr>, options: Options) -> Self {
        Cluster(crate::Cluster::new(lbs, options.into()))
    }

    /// As [`crate::Cluster::with_servers`].
    pub fn with_servers(servers: Vec<SocketAddr>, options: Options) -> Self {
        Cluster(crate::Cluster::with_servers(servers, options.into()))
    }

    /// As [`crate::Cluster::another`], with the options of this client.
    pub fn another(&self) -> Self {
        Cluster(self.0.another(self.0.options().clone()))
    }

    /// As [`crate::Cluster::connected_to`].
    pub fn connected_to(&self) -> Option<SocketAddr> {
        self.0.connected_to()
    }

    requests! {
        discover() -> Vec<SocketAddr>;
        get(keys: &[impl AsRef<[u8]>]) -> Vec<Value>;
        gets(keys: &[impl AsRef<[u8]>]) -> Vec<Value>;
        set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> ();
        add(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        replace(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        append(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        prepend(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        cas(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, token: u64) -> Outcome;
        store(verb: StoreVerb, key: &[u8], flags: u32, exptime: i64, value: &[u8]) -> Outcome;
        delete(key: impl AsRef<[u8]>) -> bool;
        incr(key: impl AsRef<[u8]>, delta: u64) -> Option<u64>;
        decr(key: impl AsRef<[u8]>, delta: u64) -> Option<u64>;
        version() -> String;
        stats(what: &str) -> Vec<(String, String)>;
    }
}
