//! Lets `EVALSHA` run a script on a shard that has not seen it.
//!
//! `EVAL` caches its script only on the shard of its keys. Clients such as ioredis send `EVAL` once,
//! and then `EVALSHA` with other keys, which a pipeline cannot repeat after `NOSCRIPT`. The load
//! balancer therefore remembers the sources of `EVAL` in a spread database, and turns an `EVALSHA`
//! of such a script into `EVAL`.

use std::collections::HashMap;
use std::sync::Mutex;

use base::os::sync::locked;
use frontend::Batch;
use model::commands::script_sha;
use model::limits::MAX_BATCH_BYTES;
use model::request::{DeferredCount, Request};
use model::transaction::{Args, ClientKind};

use super::Directory;

/// All sources are forgotten once there are this many, or once they have this total size.
const MAX_SCRIPTS: usize = 1000;
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// The sources of scripts, by their SHA-1 in lowercase hexadecimal digits.
#[derive(Default, Debug)]
pub(super) struct Scripts {
    sources: HashMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

impl Scripts {
    pub(super) fn clear(&mut self) {
        *self = Scripts::default();
    }

    /// Returns whether the script with this SHA-1 can be supplied to any shard.
    pub(super) fn contains(&self, sha: &[u8]) -> bool {
        self.sources.contains_key(&sha.to_ascii_lowercase())
    }

    /// Remembers the source of an `EVAL`. Returns the `EVAL` to run in place of an `EVALSHA`.
    fn handle(&mut self, mut args: Args<'_>) -> Option<Vec<Vec<u8>>> {
        let name = args.next()?.to_ascii_lowercase();
        let eval = match &name[..] {
            b"evalsha" => &b"eval"[..],
            b"evalsha_ro" => b"eval_ro",
            b"eval" | b"eval_ro" => {
                self.remember(args.next()?);
                return None;
            }
            _ => return None,
        };
        let source = self.sources.get(&args.next()?.to_ascii_lowercase())?;
        Some(
            [eval, source]
                .into_iter()
                .map(<[u8]>::to_vec)
                .chain(args.map(<[u8]>::to_vec))
                .collect(),
        )
    }

    fn remember(&mut self, source: &[u8]) {
        let sha = script_sha(source);
        if source.len() > MAX_BYTES / 16 || self.sources.contains_key(&sha[..]) {
            return;
        }
        if self.sources.len() == MAX_SCRIPTS || self.bytes > MAX_BYTES {
            self.clear();
        }
        self.bytes += source.len();
        self.sources.insert(sha.to_vec(), source.to_vec());
    }
}

/// Replaces each `EVALSHA` in database 0 whose script is known with an `EVAL`. If that makes the
/// batch too large, its remaining requests are deferred.
#[inline]
pub(super) fn supply_sources(scripts: &Mutex<Scripts>, directory: &Directory, batch: &mut Batch) {
    for position in 0..batch.requests.len() {
        if let Request::Transaction(transaction) = &mut batch.requests[position]
            && transaction.needs().interpreter
            && transaction.parts().db == 0
            && transaction.client_kind(directory.serves_cluster_clients()) == ClientKind::Plain
            && let Some(replaced) = transaction.with_replaced(|args| locked(scripts).handle(args))
        {
            batch.bytes += replaced.body().len().saturating_sub(transaction.body().len());
            *transaction = replaced;
            if batch.bytes > MAX_BATCH_BYTES {
                let requests = batch.requests.len() - position - 1;
                return batch.defer(DeferredCount { requests, keys: 0 });
            }
        }
    }
}
