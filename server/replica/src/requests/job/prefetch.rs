//! Prefetches items into the CPU cache before they are needed.
//!
//! A turn often has dozens of writes to apply or reads to answer. Without prefetching, each would
//! stall on memory separately, which accounts for about a third of the time of a set when there are
//! 100,000 items.

use model::request::Request;
use raft::{Body, Entry};
use state::command::{Command, CommandError, Payload};
use state::keystore::{ItemPrefetch, Keystore, PREFETCH_KEYS};

use super::{Job, Jobs};

/// The result of decoding an entry's command, or `None` if the entry has no command.
pub(crate) type DecodedCommand<'a> = Option<Result<Command<'a>, CommandError>>;

/// Decodes the command of an entry.
pub(crate) fn decode(entry: &Entry<Payload>) -> DecodedCommand<'_> {
    match &entry.body {
        Body::Command(payload) => Some(Command::decode(&payload.0)),
        Body::Noop | Body::Membership(_) => None,
    }
}

/// Prefetches the items that at most [`PREFETCH_KEYS`] commands write. Returns the hashes of their
/// keys.
pub(crate) fn of_writes(
    keystore: &Keystore,
    commands: &[DecodedCommand<'_>],
) -> [u64; PREFETCH_KEYS] {
    let mut hashes = [0; PREFETCH_KEYS];
    for (hash, command) in hashes.iter_mut().zip(commands) {
        if let Some(Ok(command)) = command {
            *hash = keystore.first_key_hash(command);
        }
    }
    keystore.prefetch_hashes(&hashes[..commands.len()]);
    let all = commands.iter().zip(&hashes);
    keystore
        .prefetch_trees(all.filter_map(|(it, hash)| Some((it.as_ref()?.as_ref().ok()?, *hash))));
    hashes
}

/// Prefetches for the first transactions of a bundle, and returns the hashes of their keys.
pub(crate) fn of_bundle(keystore: &Keystore, bundle: &[Command<'_>]) -> [u64; PREFETCH_KEYS] {
    let mut hashes = [0; PREFETCH_KEYS];
    for (hash, bundled) in hashes.iter_mut().zip(bundle) {
        *hash = keystore.first_key_hash(bundled);
    }
    keystore.prefetch_hashes(&hashes[..bundle.len().min(PREFETCH_KEYS)]);
    keystore.prefetch_trees(bundle.iter().zip(hashes));
    hashes
}

/// Prefetches the items of the batches at the front of `jobs`, and stops once [`PREFETCH_KEYS`]
/// keys or batches have been covered. Returns the number of batches covered.
pub(crate) fn of_reads(keystore: &Keystore, jobs: &Jobs) -> usize {
    let mut items = ItemPrefetch::new(keystore);
    let mut count = 0;
    for job in jobs.iter().take(PREFETCH_KEYS) {
        add_requests(&mut items, job.remaining());
        count += 1;
        if items.count() >= PREFETCH_KEYS {
            break;
        }
    }
    items.finish();
    count
}

/// Prefetches the items of the first [`PREFETCH_KEYS`] of `requests`. This is used for the
/// transactions that a leader runs, for reads between writes, and for long batches.
pub(crate) fn of_requests(keystore: &Keystore, requests: &[Request]) {
    let mut items = ItemPrefetch::new(keystore);
    add_requests(&mut items, requests);
    items.finish();
}

#[inline]
fn add_requests(items: &mut ItemPrefetch<'_>, requests: &[Request]) {
    for request in requests.iter().take(PREFETCH_KEYS) {
        match request.transaction() {
            Some(transaction) => transaction.visit_likely_keys(|db, key| items.add(db.into(), key)),
            // A memcached `get` with more keys prefetches the rest while it is being answered.
            None => request.keys_to_read().take(PREFETCH_KEYS).for_each(|key| items.add(0, key)),
        }
    }
}

impl Job {
    /// Returns the keys that the batch's memcached requests read.
    pub(crate) fn keys_to_read(&self) -> impl Iterator<Item = &[u8]> {
        self.batch.requests.iter().flat_map(Request::keys_to_read)
    }
}
