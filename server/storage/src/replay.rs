//! Rebuilds a server's state from its files by loading the checkpoint and applying the committed
//! entries after it.
//!
//! Reading the state takes no lock and modifies no file, so the server may be running.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::{Body, Entry, Index, Position};
use state::command::{Command, CommandError, Payload};
use state::keystore::{Keystore, KeystoreLimits, PREFETCH_KEYS};

use crate::keystore_file::{self, CheckpointMeta, KeystoreFileError, WriteError, write_members};
use crate::log_file::{LogEnd, LogError, LogFile, LogOpener, LogReader, open_read_only};
use crate::recovery::{FoundCheckpoint, LogRepair, LogScan, Recovery};

/// The number of log bytes read at a time.
const READ_BYTES: usize = 1024 * 1024;

/// How long to wait for a running server to write entries that are already committed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which a running server's log is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An error from rebuilding the state from a server's files.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The log-file could not be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The keystore-file could not be read.
    #[error(transparent)]
    Keystore(#[from] KeystoreFileError),
    /// An entry's command could not be decoded.
    #[error("entry {index}: {source}")]
    Command {
        /// The entry's index.
        index: Index,
        /// The decoding error.
        source: CommandError,
    },
}

/// A keystore with its log position, to which further entries can be applied.
#[derive(Debug)]
pub struct ReplayedState {
    /// The items, sessions and counters.
    pub keystore: Keystore,
    /// The index and term of the last applied entry, and the membership at that point.
    pub meta: CheckpointMeta,
}

impl ReplayedState {
    /// Returns the state before the first entry.
    pub fn empty() -> ReplayedState {
        let keystore = Keystore::new(KeystoreLimits::default());
        ReplayedState { keystore, meta: CheckpointMeta::default() }
    }

    /// Rebuilds the state as of the last entry that the files show to be committed. Pass a higher
    /// commit index as `committed` if one is known.
    ///
    /// # Errors
    /// Returns an [`OfflineError`] if a file is damaged or missing.
    pub fn from_files(
        keystore_file: &Path,
        log_file: &Path,
        committed: Index,
    ) -> Result<ReplayedState, OfflineError> {
        // Retry once, because a running server may free a segment while it is being read, after
        // writing a newer checkpoint. Real damage also fails the second attempt.
        match Self::read_files(keystore_file, log_file, committed) {
            Err(OfflineError::Log(_)) => Self::read_files(keystore_file, log_file, committed),
            result => result,
        }
    }

    fn read_files(
        keystore_file: &Path,
        log_file: &Path,
        committed: Index,
    ) -> Result<ReplayedState, OfflineError> {
        // Open the log first. A checkpoint written in the meantime can only be newer, so it leaves
        // no gap before the log.
        let (reader, commit) = open_log_up_to(log_file, committed)?;
        let mut state = match keystore_file::load(keystore_file)? {
            Some((keystore, meta)) => ReplayedState { keystore, meta },
            None => ReplayedState::empty(),
        };
        let from = state.meta.index + 1;
        for_each_entry(&reader, from, commit, |entry| state.apply(entry))?;
        state.keystore.settle();
        Ok(state)
    }

    /// Applies the next entry.
    ///
    /// # Errors
    /// Returns [`OfflineError::Command`] if the entry's command cannot be decoded.
    pub fn apply(&mut self, entry: &Entry<Payload>) -> Result<(), OfflineError> {
        match &entry.body {
            Body::Command(payload) => {
                self.keystore.apply(entry.index, &decode_command(entry.index, payload)?);
            }
            Body::Noop => self.keystore.advance(entry.index),
            Body::Membership(membership) => {
                self.keystore.advance(entry.index);
                self.meta.membership = membership.clone();
            }
        }
        (self.meta.index, self.meta.term) = (entry.index, entry.term);
        Ok(())
    }

    /// Advances the state as if `entries` no-op entries had been applied. `entries` must be at
    /// least 1.
    pub fn skip(&mut self, entries: u64) {
        self.meta.index += entries;
        self.meta.term = self.meta.term.max(1);
        self.keystore.advance(self.meta.index);
    }
}

/// Opens a log for reading and returns the index of its last committed entry.
///
/// Entries up to `known` count as committed regardless of the log's commit marks. A leader may
/// commit entries before its own disk has them, so this function waits briefly for them to appear.
///
/// # Errors
/// Fails like [`open_read_only`].
pub fn open_log_up_to(log_file: &Path, known: Index) -> Result<(LogReader, Index), LogError> {
    let until = Instant::now() + WRITE_TIMEOUT;
    loop {
        let (reader, commit) = open_read_only(log_file)?;
        let (_, last) = reader.range();
        if last >= known || Instant::now() >= until {
            return Ok((reader, commit.max(known.min(last))));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `visit` for each entry in `from..=to`.
///
/// # Errors
/// Fails if an entry cannot be read or `visit` fails.
pub fn for_each_entry<E: From<LogError>>(
    reader: &LogReader,
    from: Index,
    to: Index,
    mut visit: impl FnMut(&Entry<Payload>) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = from;
    while next <= to {
        let entries = reader.read(next, to, READ_BYTES)?;
        for entry in &entries {
            visit(entry)?;
        }
        next += entries.len() as u64;
    }
    Ok(())
}

/// Decodes the command in the entry at `index`.
///
/// # Errors
/// Returns [`OfflineError::Command`] if the payload is not a valid command.
pub fn decode_command(index: Index, payload: &Payload) -> Result<Command<'_>, OfflineError> {
    Command::decode(&payload.0).map_err(|source| OfflineError::Command { index, source })
}

// Replay at server startup, where the state advances while the log is being read.
//
// This matters because the log can be as large as the data: the next checkpoint is only due once
// the log has grown by the size of the data. For example, a server may have 5 GiB of items and 5
// GiB of log after its checkpoint.
//
// | moment | in memory |
// | --- | --- |
// | the checkpoint is read | the items |
// | the log is read | the items, one or two segments, and the entries that are not applied yet |
// | the server runs | the items, and the newest entries (`raft::Config::cache_bytes`) |
//
// After each segment, `Replaying::take` applies the committed entries except the newest ones, which
// slow peers may ask for. Nearly every batch in the log marks the earlier batches as committed, so
// the log needs only a few segments of memory however long it is.
//
// # Why this is safe
//
// - A committed entry is never replaced, so the state is correct regardless of what follows in the
//   log and of any damage. `recovery` then decides as if the checkpoint ended at the last applied
//   entry.
// - The disk still holds the older checkpoint and the log after it. If the log needs no repair, the
//   next start simply repeats the replay. Otherwise the state is written as a checkpoint before the
//   log is repaired (`Replaying::prepare`), so the new log holds little more than the uncommitted
//   entries.

/// The total size of the newest entries that stay in memory after startup. The Raft core caches the
/// same amount (`raft::Config::cache_bytes`).
pub const NEWEST_BYTES: u64 = 4 * 1024 * 1024;

/// Returns the size of an entry as counted for checkpoints and startup, which is the length of its
/// command.
pub fn entry_bytes(entry: &Entry<Payload>) -> u64 {
    match &entry.body {
        Body::Command(payload) => payload.0.len() as u64,
        Body::Noop | Body::Membership(_) => 0,
    }
}

/// The number of table slots that are swept for expired items per applied entry. Sweeping during
/// the replay keeps expired items to a fraction of the memory.
const SWEEP_SLOTS_PER_ENTRY: usize = 8;

/// Reads the log after a checkpoint and applies its committed entries to `state`. The resulting
/// position is stored in `checkpoint`, for use by [`recovery`](crate::recovery). If `state` is
/// `None`, all entries stay in memory.
///
/// # Errors
/// Fails like [`LogFile::scan`].
pub fn read_log(
    state: &mut Option<Replaying>,
    checkpoint: &mut FoundCheckpoint,
    log_file: &Path,
    known_end: Option<LogEnd>,
) -> Result<(LogScan<Payload>, LogOpener), LogError> {
    // If the checkpoint is lost, at most the members file remains, which counts as a checkpoint at
    // index 0.
    let Some(state) = state else { return LogFile::scan_with_known_end(log_file, 0, known_end) };
    let after = state.checkpoint;
    let mut take = |entries: &mut _, commit| state.take(entries, commit);
    let read = LogFile::scan_and_apply(log_file, after, known_end, &mut take)?;
    *checkpoint = FoundCheckpoint::Intact(state.state.meta.clone());
    Ok(read)
}

/// The state of a starting server, and how far it has advanced beyond its checkpoint.
#[derive(Debug)]
pub struct Replaying {
    state: ReplayedState,
    /// The last entry in the checkpoint on disk.
    checkpoint: Position,
    /// The size of the data in the checkpoint on disk.
    data_bytes: u64,
    /// The total size of the newest entries that are left unapplied in memory.
    newest_bytes: u64,
    /// The number of entries applied so far.
    applied: u64,
    /// The size of the entries applied since the checkpoint, as measured by [`entry_bytes`].
    applied_bytes: u64,
}

impl Replaying {
    /// Starts a replay from `state`, which must be the state of the checkpoint on disk.
    pub fn new(state: ReplayedState, newest_bytes: u64) -> Self {
        let checkpoint = Position { index: state.meta.index, term: state.meta.term };
        let data_bytes = state.keystore.memory_bytes();
        Replaying { state, checkpoint, data_bytes, newest_bytes, applied: 0, applied_bytes: 0 }
    }

    /// Returns the last index in the checkpoint on disk.
    pub fn checkpoint(&self) -> Index {
        self.checkpoint.index
    }

    /// Returns the size of the data in the checkpoint on disk.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Returns the number of entries applied so far.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the size of the entries applied since the checkpoint on disk.
    pub fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    /// Returns the keystore as replayed so far.
    pub fn keystore(&self) -> &Keystore {
        &self.state.keystore
    }

    /// Ends the replay and returns the keystore for the running server.
    pub fn into_keystore(self) -> Keystore {
        self.state.keystore
    }

    /// Applies and removes entries from the front of `entries`, up to `commit`, until only
    /// `newest_bytes` of entries remain. Returns the position of the last entry applied so far.
    ///
    /// An entry that cannot be applied stays in the vector with all later entries. The driver
    /// encounters it again and reports the problem.
    fn take(&mut self, entries: &mut Vec<Entry<Payload>>, commit: Index) -> Position {
        // Count the entries to apply: those that are committed and not among the newest.
        let mut remaining_bytes = entries.iter().map(memory_bytes).sum::<u64>();
        let is_due = |entry: &&Entry<Payload>| {
            let is_due = entry.index <= commit && remaining_bytes > self.newest_bytes;
            remaining_bytes -= memory_bytes(entry);
            is_due
        };
        let due = entries.iter().take_while(is_due).count();

        // Apply them in chunks, prefetching the hash table slots of each chunk first.
        let mut applied = 0;
        for part in entries[..due].chunks(PREFETCH_KEYS) {
            self.prefetch_hashes(part);
            let count = part.iter().take_while(|entry| self.apply(entry)).count();
            applied += count;
            if count < part.len() {
                break;
            }
        }
        entries.drain(..applied);

        // An entry keeps the buffer of its entire segment alive, so give the remaining entries
        // their own memory. Skip a long uncommitted tail, which each call would copy again.
        if entries.iter().map(memory_bytes).sum::<u64>() / 2 <= self.newest_bytes {
            for entry in entries {
                if let Body::Command(payload) = &mut entry.body {
                    payload.0 = Bytes::copy_from_slice(&payload.0);
                }
            }
        }
        self.applied += applied as u64;
        self.state.keystore.sweep(applied * SWEEP_SLOTS_PER_ENTRY);
        Position { index: self.state.meta.index, term: self.state.meta.term }
    }

    /// Applies `entry` if it directly follows the state and can be decoded. Returns whether it did.
    fn apply(&mut self, entry: &Entry<Payload>) -> bool {
        let CheckpointMeta { index, term, .. } = self.state.meta;
        let follows = entry.index == index + 1 && entry.term >= term;
        let is_applied = follows && self.state.apply(entry).is_ok();
        if is_applied {
            self.applied_bytes += entry_bytes(entry);
        }
        is_applied
    }

    fn prefetch_hashes(&self, entries: &[Entry<Payload>]) {
        let mut hashes = [0; PREFETCH_KEYS];
        for (hash, entry) in hashes.iter_mut().zip(entries) {
            if let Body::Command(payload) = &entry.body
                && let Ok(command) = Command::decode(&payload.0)
            {
                *hash = self.state.keystore.first_key_hash(&command);
            }
        }
        self.state.keystore.prefetch_hashes(&hashes[..entries.len()]);
    }

    /// Prepares the disk for the recovery plan `found`. Must be called before the log-file is
    /// modified. `path` is the path of the keystore-file.
    ///
    /// The state is written as a new checkpoint if the log will no longer contain all entries
    /// between the old checkpoint and the state.
    ///
    /// # Errors
    /// Returns a [`WriteError`] if the checkpoint or the members file cannot be written. The disk
    /// then holds either the old checkpoint or the new one, and the log-file is unchanged.
    pub fn prepare(
        &mut self,
        path: &Path,
        found: &mut Recovery<Payload>,
    ) -> Result<(), WriteError> {
        let Recovery { restored, repair, .. } = found;
        let Position { index, term } = self.checkpoint;
        let is_ahead = self.state.meta.index > index;
        let first = restored.spans.first().map(|(first, _)| *first);

        // No new checkpoint is needed if the log is kept and still holds every entry that has been
        // applied since the checkpoint on disk.
        if *repair == LogRepair::Keep && (!is_ahead || first.is_some_and(|at| at <= index + 1)) {
            if is_ahead && index > 0 && first == Some(index + 1) {
                // The log begins directly after the checkpoint on disk. Tell the Raft core the term
                // of the checkpoint's last entry. Without that term, the core could not send the
                // log's first entry to peers, and would consider the checkpoint too old to send to
                // them.
                restored.spans.insert(0, (index, term));
            }
            return Ok(());
        }
        // Apply the remaining committed entries. Because of damage, the scan may not have known
        // that they were committed.
        let applied = self.take(&mut restored.entries, restored.commit).index;
        restored.memberships.retain(|(index, _)| *index > applied);
        restored.snapshot = self.state.meta.clone();
        if applied > index {
            let meta = &self.state.meta;
            keystore_file::write(path, &self.state.keystore.freeze(), meta)?;
            write_members(path, &meta.membership)?;
            self.checkpoint = Position { index: meta.index, term: meta.term };
            self.data_bytes = self.state.keystore.memory_bytes();
            self.applied_bytes = 0;
        }
        Ok(())
    }
}

/// Returns the memory that an entry occupies.
fn memory_bytes(entry: &Entry<Payload>) -> u64 {
    size_of_val(entry) as u64 + entry_bytes(entry)
}

#[cfg(test)]
mod tests {
    use raft::{HardState, Membership, NodeId, RestoredState};

    use super::*;

    fn noops(indexes: std::ops::RangeInclusive<Index>) -> Vec<Entry<Payload>> {
        indexes.map(|index| Entry { index, term: 2, body: Body::Noop }).collect()
    }

    /// Returns a replay whose state and checkpoint both end at entry 10.
    fn at_ten(newest_bytes: u64) -> Replaying {
        let mut state = ReplayedState::empty();
        state.keystore.advance(10);
        let membership = Membership::from_voters([(NodeId(1), b"here".as_slice().into())]);
        state.meta = CheckpointMeta { index: 10, term: 1, membership };
        Replaying::new(state, newest_bytes)
    }

    #[test]
    fn take_keeps_the_newest_and_uncommitted_entries() {
        let each = memory_bytes(&noops(1..=1)[0]);
        let mut state = at_ten(3 * each);
        let mut entries = noops(11..=20);
        let mut take = |entries: &mut _, commit| state.take(entries, commit).index;
        assert_eq!(take(&mut entries, 14), 14);
        assert_eq!(entries, noops(15..=20));
        assert_eq!(take(&mut entries, 20), 17);
        assert_eq!(entries, noops(18..=20));
        assert_eq!((state.applied(), state.checkpoint()), (7, 10));
    }

    #[test]
    fn take_stops_at_an_undecodable_entry() {
        let mut state = at_ten(0);
        let mut entries = noops(11..=20);
        entries[3].body = Body::Command(Payload(b"of a newer program".as_slice().into()));
        assert_eq!(state.take(&mut entries, 20).index, 13);
        assert_eq!(state.take(&mut entries, 20).index, 13);
        assert_eq!(entries.len(), 7);
    }

    /// If the log begins directly after the checkpoint, the Raft core must still see it that way
    /// after a replay, so that the checkpoint can serve as a snapshot.
    #[test]
    fn peers_can_get_the_whole_log() {
        let mut state = at_ten(0);
        let mut entries = noops(11..=20);
        state.take(&mut entries, 15);
        let restored = RestoredState {
            hard_state: HardState { term: 2, vote: None },
            snapshot: state.state.meta.clone(),
            spans: vec![(11, 2)],
            memberships: Vec::new(),
            entries,
            commit: 15,
            floor: None,
        };
        let repair = LogRepair::Keep;
        let notes = Vec::new();
        let mut found = Recovery { restored, checkpoint_lost: false, repair, notes };
        state.prepare(Path::new("/nothing/is/written"), &mut found).unwrap();
        let mut node = raft::Node::new(0, raft::Config::new(NodeId(1), 1), found.restored);
        node.set_checkpoint(state.checkpoint());
        let status = node.status();
        assert_eq!(status.checkpoint, 10);
        assert_eq!((status.first_index, status.applied, status.last_index), (11, 15, 20));
    }
}
