//! A proxy-independent description of how keys are distributed over clusters.

/// A store cluster behind a proxy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Shard {
    pub(super) name: String,
    /// The cluster's addresses, each either `HOST:PORT` or the path of a Unix socket.
    pub(super) addresses: Vec<String>,
}

/// Maps a key to the index of its shard.
pub(super) type Owner = Box<dyn Fn(&[u8]) -> usize>;

/// The information that `store rebalance` extracts from a proxy's configuration.
pub(super) struct Sharding {
    pub(super) shards: Vec<Shard>,
    /// The databases in which the proxy stores keys.
    pub(super) databases: Vec<u8>,
    pub(super) owner: Owner,
}

/// Returns the part of `key` that a proxy hashes: the hash tag between the two `braces`, or the
/// entire key if there is no tag or it is empty.
pub(super) fn hashed_part(key: &[u8], braces: Option<[u8; 2]>) -> &[u8] {
    let hash_tag = |[open, close]: [u8; 2]| {
        let rest = &key[key.iter().position(|byte| *byte == open)? + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == close)?])
    };
    braces.and_then(hash_tag).filter(|tag| !tag.is_empty()).unwrap_or(key)
}
