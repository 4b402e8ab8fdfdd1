//! Reads a server's state from its files: the checkpoint, with the committed entries after it
//! applied.
//!
//! This takes no lock and changes no file, so the server may be running.

use std::path::Path;
use std::time::{Duration, Instant};

use raft::{Body, Entry, Index, Position};
use state::command::{Command, CommandError, Payload};
use state::keystore::{Keystore, KeystoreLimits, PREFETCH_KEYS};

use crate::keystore_file::{self, CheckpointMeta, KeystoreFileError, WriteError, write_members};
use crate::log_file::{LogEnd, LogError, LogFile, LogOpener, LogReader, look};
use crate::recovery::{FoundCheckpoint, LogRepair, LogScan, Recovery};

/// Bytes of the log per read.
const READ_BYTES: usize = 1024 * 1024;

/// The time that a running server gets to write entries that are committed already.
const WRITTEN: Duration = Duration::from_secs(1);

/// The pause between two looks at its log.
const AGAIN: Duration = Duration::from_millis(2);

/// The reason why the files give no state.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// An error of the log-file.
    #[error(transparent)]
    Log(#[from] LogError),
    /// An error of the keystore-file.
    #[error(transparent)]
    Keystore(#[from] KeystoreFileError),
    /// An entry does not contain a command.
    #[error("entry {index}: {source}")]
    Command {
        /// The entry's index.
        index: Index,
        /// The error in it.
        source: CommandError,
    },
}

/// A state, to which entries can be applied.
#[derive(Debug)]
pub struct ReplayedState {
    /// The items, sessions and counters.
    pub keystore: Keystore,
    /// Index and term of the last applied entry, and the membership at that point.
    pub meta: CheckpointMeta,
}

impl ReplayedState {
    /// The state before the first entry.
    pub fn empty() -> ReplayedState {
        let keystore = Keystore::new(KeystoreLimits::default());
        ReplayedState { keystore, meta: CheckpointMeta::default() }
    }

    /// The state at the last committed entry, according to the files. The caller may know a higher
    /// commit index, `committed`.
    ///
    /// # Errors
    /// [`OfflineError`]: a file is damaged or missing.
    pub fn of_files(
        keystore_file: &Path,
        log_file: &Path,
        committed: Index,
    ) -> Result<ReplayedState, OfflineError> {
        // A running server may free a segment that is being read, once it has a newer checkpoint.
        // Real damage is still there at the second attempt.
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
        // The log comes first: a checkpoint that is written meanwhile is only newer.
        let (reader, commit) = look_up_to(log_file, committed)?;
        let mut state = match keystore_file::load(keystore_file)? {
            Some((keystore, meta)) => ReplayedState { keystore, meta },
            None => ReplayedState::empty(),
        };
        let from = state.meta.index + 1;
        each(&reader, from, commit, |entry| state.apply(entry))?;
        state.keystore.settle();
        Ok(state)
    }

    /// Applies the next entry.
    ///
    /// # Errors
    /// [`OfflineError::Command`] when it contains no command.
    pub fn apply(&mut self, entry: &Entry<Payload>) -> Result<(), OfflineError> {
        match &entry.body {
            Body::Command(payload) => {
                self.keystore.apply(entry.index, &command(entry.index, payload)?);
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

    /// Goes on as if so many entries without a command had been applied, at least one.
    pub fn skip(&mut self, entries: u64) {
        self.meta.index += entries;
        self.meta.term = self.meta.term.max(1);
        self.keystore.advance(self.meta.index);
    }
}

/// Opens a log and returns its last committed entry. The caller knows that entries up to `known`
/// are committed, whatever the log says. A leader may commit them before its own disk has them, so
/// this waits for them for a moment.
///
/// # Errors
/// As [`look`].
pub fn look_up_to(log_file: &Path, known: Index) -> Result<(LogReader, Index), LogError> {
    let until = Instant::now() + WRITTEN;
    loop {
        let (reader, commit) = look(log_file)?;
        let (_, last) = reader.range();
        if last >= known || Instant::now() >= until {
            return Ok((reader, commit.max(known.min(last))));
        }
        std::thread::sleep(AGAIN);
    }
}

/// Calls `visit` for the entries `from..=to`.
///
/// # Errors
/// When they cannot be read, or `visit` fails.
pub fn each<E: From<LogError>>(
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

/// The command in the entry at `index`.
///
/// # Errors
/// [`OfflineError::Command`] when it contains no command.
pub fn command(index: Index, payload: &Payload) -> Result<Command<'_>, OfflineError> {
    Command::decode(&payload.0).map_err(|source| OfflineError::Command { index, source })
}

// The state of a server that starts. It advances along the log while that is read.
//
// For example, a server has 5 GiB of items, and 5 GiB of log after its checkpoint: the next
// checkpoint is due when the log has grown by the size of the data.
//
// | moment | in memory |
// | --- | --- |
// | the checkpoint is read | the items |
// | the log is read | the items, three segments, and the entries that are not applied yet |
// | the server runs | the items, and the newest entries (`raft::Config::cache_bytes`) |
//
// After each segment, `Replaying::take` applies the committed entries, except the newest ones:
// slow peers ask for them. So the log needs no memory beyond some segments, however long it is:
// nearly each batch in it marks the ones before as committed.
//
// # Why that is safe
//
// - A committed entry is never replaced, so the state is right whatever follows in the log, and
//   whatever is damaged. `recovery` then decides as if the checkpoint ended
//   there.
// - The disk still has the older checkpoint, and the log after it. If the log stays as it is, the
//   next start does all of this again. Otherwise the state becomes a checkpoint before the log is
//   repaired (`Replaying::prepare`), so the new log has little more than uncommitted entries.

/// Entries of this size are in memory after a start, the newest ones. The core keeps as many
/// (`raft::Config::cache_bytes`).
pub const NEWEST_BYTES: u64 = 4 * 1024 * 1024;

/// The size of an entry, as checkpoints and starts count it.
pub fn entry_bytes(entry: &Entry<Payload>) -> u64 {
    match &entry.body {
        Body::Command(payload) => payload.0.len() as u64,
        Body::Noop | Body::Membership(_) => 0,
    }
}

/// For each applied entry, so many slots of the table are searched for items that have expired. So
/// these never take more than a part of the memory.
const SWEPT_SLOTS: usize = 8;

/// Reads the log after a checkpoint, and applies what is committed to `state`. That is then the
/// `checkpoint` for [`recovery`](crate::recovery). Without a state, all entries stay in memory.
///
/// # Errors
/// As [`LogFile::scan`].
pub fn read_log(
    state: &mut Option<Replaying>,
    checkpoint: &mut FoundCheckpoint,
    log_file: &Path,
    told: Option<LogEnd>,
) -> Result<(LogScan<Payload>, LogOpener), LogError> {
    // If the checkpoint is lost, at most the list of members is left. It ends before entry 1.
    let Some(state) = state else { return LogFile::scan_told(log_file, 0, told) };
    let after = state.checkpoint;
    let mut take = |entries: &mut _, commit| state.take(entries, commit);
    let read = LogFile::scan_taking(log_file, after, told, &mut take)?;
    *checkpoint = FoundCheckpoint::Whole(state.state.meta.clone());
    Ok(read)
}

/// A state, and how far it is ahead of its checkpoint.
#[derive(Debug)]
pub struct Replaying {
    state: ReplayedState,
    /// The end of the checkpoint on the disk.
    checkpoint: Position,
    /// Size of the data in it.
    data_bytes: u64,
    /// Entries of this size stay in memory, the newest ones.
    newest_bytes: u64,
    /// Number of entries that were applied.
    applied: u64,
    /// Size of the entries between the checkpoint and the state, as [`entry_bytes`] counts it.
    applied_bytes: u64,
}

impl Replaying {
    /// The state of the checkpoint on the disk.
    pub fn new(state: ReplayedState, newest_bytes: u64) -> Self {
        let checkpoint = Position { index: state.meta.index, term: state.meta.term };
        let data_bytes = state.keystore.memory_bytes();
        Replaying { state, checkpoint, data_bytes, newest_bytes, applied: 0, applied_bytes: 0 }
    }

    /// The last index in the checkpoint on the disk.
    pub fn checkpoint(&self) -> Index {
        self.checkpoint.index
    }

    /// Size of the data in that checkpoint.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Number of entries that were applied.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Size of the log between the checkpoint on the disk and the state.
    pub fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    /// The items.
    pub fn keystore(&self) -> &Keystore {
        &self.state.keystore
    }

    /// The items, with which the server goes on.
    pub fn into_keystore(self) -> Keystore {
        self.state.keystore
    }

    /// Applies and removes the first of these entries, up to `commit`, until only the newest ones
    /// are left. Returns the position of the last one that was ever applied.
    ///
    /// An entry that cannot be applied stays, with all after it. The driver finds it again, and says
    /// what to do.
    fn take(&mut self, entries: &mut Vec<Entry<Payload>>, commit: Index) -> Position {
        let mut left = entries.iter().map(memory_bytes).sum::<u64>();
        let is_due = |entry: &&Entry<Payload>| {
            let is_due = entry.index <= commit && left > self.newest_bytes;
            left -= memory_bytes(entry);
            is_due
        };
        let due = entries.iter().take_while(is_due).count();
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
        self.applied += applied as u64;
        self.state.keystore.sweep(applied * SWEPT_SLOTS);
        Position { index: self.state.meta.index, term: self.state.meta.term }
    }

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
                *hash = self.state.keystore.hash_of(&command);
            }
        }
        self.state.keystore.prefetch_hashes(&hashes[..entries.len()]);
    }

    /// Makes the disk ready for what was decided, before the log-file is touched. `path` is that of
    /// the keystore-file.
    ///
    /// The state becomes a checkpoint if the log will no longer have all entries between the two.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing has changed then.
    pub fn prepare(
        &mut self,
        path: &Path,
        found: &mut Recovery<Payload>,
    ) -> Result<(), WriteError> {
        let Recovery { restored, repair, .. } = found;
        let Position { index, term } = self.checkpoint;
        let is_ahead = self.state.meta.index > index;
        let first = restored.spans.first().map(|(first, _)| *first);
        if *repair == LogRepair::Keep && (!is_ahead || first.is_some_and(|at| at <= index + 1)) {
            if is_ahead && index > 0 && first == Some(index + 1) {
                // The core does not know the term before the log. It would take the first entry for
                // one that peers cannot get, and the checkpoint before it for one that is too old
                // for them.
                restored.spans.insert(0, (index, term));
            }
            return Ok(());
        }
        // Damage may have hidden until now that these are committed.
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

/// The memory that an entry takes.
fn memory_bytes(entry: &Entry<Payload>) -> u64 {
    size_of_val(entry) as u64 + entry_bytes(entry)
}

#[cfg(test)]
mod tests {
    use raft::{HardState, Membership, NodeId, Restored};

    use super::*;

    fn noops(indexes: std::ops::RangeInclusive<Index>) -> Vec<Entry<Payload>> {
        indexes.map(|index| Entry { index, term: 2, body: Body::Noop }).collect()
    }

    /// A state that ends with entry 10, as does its checkpoint.
    fn at_ten(newest_bytes: u64) -> Replaying {
        let mut state = ReplayedState::empty();
        state.keystore.advance(10);
        let membership = Membership::of_voters([(NodeId(1), b"here".as_slice().into())]);
        state.meta = CheckpointMeta { index: 10, term: 1, membership };
        Replaying::new(state, newest_bytes)
    }

    #[test]
    fn the_newest_entries_and_those_that_are_not_committed_stay() {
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
    fn an_entry_that_cannot_be_read_stays_with_all_after_it() {
        let mut state = at_ten(0);
        let mut entries = noops(11..=20);
        entries[3].body = Body::Command(Payload(b"of a newer program".as_slice().into()));
        assert_eq!(state.take(&mut entries, 20).index, 13);
        assert_eq!(state.take(&mut entries, 20).index, 13);
        assert_eq!(entries.len(), 7);
    }

    /// A log that begins directly after the checkpoint still does so for the core, and the
    /// checkpoint can become a snapshot.
    #[test]
    fn peers_can_get_the_whole_log() {
        let mut state = at_ten(0);
        let mut entries = noops(11..=20);
        state.take(&mut entries, 15);
        let restored = Restored {
            hard_state: HardState { term: 2, vote: None },
            snapshot: state.state.meta.clone(),
            spans: vec![(11, 2)],
            memberships: Vec::new(),
            entries,
            commit: 15,
            floor: None,
        };
        let (repair, notes) = (LogRepair::Keep, Vec::new());
        let mut found = Recovery { restored, checkpoint_lost: false, repair, notes };
        state.prepare(Path::new("/nothing/is/written"), &mut found).unwrap();
        let mut node = raft::Node::new(0, raft::Config::new(NodeId(1), 1), found.restored);
        node.set_checkpoint(state.checkpoint());
        let status = node.status();
        assert_eq!(status.checkpoint, 10);
        assert_eq!((status.first_index, status.applied, status.last_index), (11, 15, 20));
    }
}
