//! Prefetches items into the CPU cache before they are needed.
//!
//! A turn often has dozens of writes to apply or reads to answer. Without prefetching, each would
//! stall on memory separately, which accounts for about a third of the time of a set when there are
//! 100,000 items.

use model::request::Request;
use model::response::ItemSource as _;
use raft::{Body, Entry};
use state::command::{Command, CommandError, Payload};
use state::keystore::{Keystore, PREFETCH_KEYS};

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

/// Prefetches up to [`PREFETCH_KEYS`] items that the first of these batches read. Returns how many.
pub(crate) fn of_reads(keystore: &Keystore, jobs: &Jobs) -> usize {
    let mut hashes = [0; PREFETCH_KEYS];
    let mut count = 0;
    let jobs = jobs.iter().take(PREFETCH_KEYS);
    for (hash, key) in hashes.iter_mut().zip(jobs.flat_map(|job| job.keys_to_read())) {
        *hash = keystore.hash(key);
        count += 1;
    }
    keystore.prefetch_hashes(&hashes[..count]);
    count
}

/// Prefetches the items that the batch's next [`PREFETCH_KEYS`] requests read. This is used for
/// reads between writes, and for long batches.
pub(crate) fn of_next_reads(keystore: &Keystore, job: &Job) {
    if let next @ [_, _, ..] = &job.batch.requests[job.cursor..] {
        keystore.prefetch(next.iter().take(PREFETCH_KEYS).flat_map(Request::keys_to_read));
    }
}

impl Job {
    /// Returns the keys of all reads in the batch.
    pub(crate) fn keys_to_read(&self) -> impl Iterator<Item = &[u8]> {
        self.batch.requests.iter().flat_map(Request::keys_to_read)
    }
}
