//! Caches the bytecode of sources that are too large to compile on the server's event loop.
//!
//! A separate thread compiles such a source once. The loop and later threads load the result, which
//! takes only linear time. Bytecode is never accepted from a client.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::MAX_CACHE_BYTES;
use crate::source::Kind;

/// The maximum size of a bytecode that a thread shares with the event loop. Anything larger takes
/// too long to load there.
const MAX_SHARED_BYTES: usize = MAX_CACHE_BYTES / 4;

/// The cached bytecodes, keyed by kind and SHA-1, oldest first.
#[derive(Default)]
pub(crate) struct Bytecodes(VecDeque<(Kind, Box<str>, Bytes)>);

impl Bytecodes {
    pub(crate) fn get(&self, kind: Kind, sha: &str) -> Option<&[u8]> {
        self.0.iter().find(|it| (it.0, &*it.1) == (kind, sha)).map(|(.., code)| &code[..])
    }

    /// Caches `code` unless it is too large, evicting the oldest entries to stay within the size
    /// limit.
    pub(crate) fn insert(&mut self, kind: Kind, sha: &str, code: Bytes) {
        if code.len() > MAX_CACHE_BYTES || self.get(kind, sha).is_some() {
            return;
        }
        self.0.push_back((kind, sha.into(), code));
        while self.0.iter().map(|(.., code)| code.len()).sum::<usize>() > MAX_CACHE_BYTES {
            self.0.pop_front();
        }
    }

    /// Adds those bytecodes of `other` that the event loop may load. Both caches share their bytes.
    pub(crate) fn add_from(&mut self, other: &Bytecodes) {
        for (kind, sha, code) in other.0.iter().filter(|it| it.2.len() <= MAX_SHARED_BYTES) {
            self.insert(*kind, sha, code.clone());
        }
    }
}
