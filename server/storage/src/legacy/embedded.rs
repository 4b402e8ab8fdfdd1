//! Converts the directory of an embedded replica that was written in format 0.
//!
//! Such a directory has no identity file. Its log holds the program's commands as they are, without
//! the header that entries have today. The file `snapshot` holds the program's state:
//!
//! ```text
//! snapshot  "STORESNA" version:u32 (1) CRC32C of the rest:u32
//!           index:u64 term:u64 length:u64 membership state
//! ```
//!
//! The conversion has four steps:
//!
//! 1. Rename the log to `log-file.format-0`.
//! 2. Write a new log and a checkpoint. After a crash, this step is repeated.
//! 3. Write the identity, which commits the conversion.
//! 4. Remove the original files.

use std::io;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use base::os::files::with_suffix;
use base::os::folder_lock::FolderLock;
use bytes::{Buf, Bytes};
use model::operation::{Operation, Store, StoreVerb};
use raft::{Body, Entry, Membership, Position};
use state::command::{Command, Payload};

use crate::identity::{Identity, ServerDir};
use crate::log_file::{self, LogFile, LogOptions, take_membership};
use crate::recovery::LogScan;
use crate::replay::ReplayedState;
use crate::{files, keystore_file};

/// The number of entries per write to the new log.
const ENTRIES_PER_WRITE: usize = 64;

/// The files of an embedded replica, and the facts that format 0 did not record.
#[derive(Debug)]
pub struct Replica<'a> {
    /// The replica's directory.
    pub dir: &'a Path,
    /// The path of the log, which is the same before and after the conversion.
    pub log_file: &'a Path,
    /// The path for the new checkpoint.
    pub keystore_file: &'a Path,
    /// The options for the new log.
    pub log_options: LogOptions,
    /// The identity to save. The conversion fills in the end of the log.
    pub identity: Identity,
    /// The fixed members of the replica's cluster.
    pub membership: Membership,
}

/// Converts the replica's directory if it is in format 0.
///
/// # Errors
/// Fails if the files are damaged or belong to a cluster with other members, or if the disk fails.
/// The original files are then kept.
pub fn convert(replica: Replica<'_>) -> anyhow::Result<()> {
    let Replica { dir, log_file: log, .. } = replica;
    let old_log = with_suffix(log, ".format-0");
    let snapshot = dir.join("snapshot");
    let is_converted = || anyhow::Ok(ServerDir::read_identity(dir)?.is_some());

    // If the renamed log exists, an earlier conversion was interrupted and must be completed.
    let is_moved = old_log.try_exists()?;
    if !is_moved && (is_converted()? || !log_file::is_unconverted(log)?) {
        return Ok(());
    }
    let lock = FolderLock::acquire(dir)?;
    if !is_converted()? {
        let state = read_snapshot(&snapshot, &replica.membership)?;
        let found = read_log(if is_moved { &old_log } else { log }, &state)?;
        if !is_moved {
            files::rename(log, &old_log)?;
            files::sync_dir(dir)?;
        }
        files::remove_all(log)?;
        files::remove_all(replica.keystore_file)?;
        drop(lock);
        write(replica, &state, found)?;
    }
    files::remove_all(&snapshot)?;
    files::sync_dir(dir)?;
    files::remove_all(&old_log)?;
    Ok(files::sync_dir(dir)?)
}

/// Reads the snapshot at `path`, or returns the empty state if the file does not exist.
fn read_snapshot(path: &Path, members: &Membership) -> anyhow::Result<ReplayedState> {
    let mut state = ReplayedState::empty();
    state.meta.membership = members.clone();
    let bytes = match files::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(state),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let Some((at, membership, saved)) = decode_snapshot(bytes.into()) else {
        bail!("{} is damaged: restore it from a copy", path.display());
    };
    ensure_same_members(path, &membership, &state)?;
    if at.index > 0 {
        state.keystore.advance(at.index);
        state.keystore.restore_program(saved);
        (state.meta.index, state.meta.term) = (at.index, at.term);
    }
    Ok(state)
}

fn ensure_same_members(path: &Path, old: &Membership, state: &ReplayedState) -> anyhow::Result<()> {
    ensure!(
        old.members.keys().eq(state.meta.membership.members.keys()),
        "{} belongs to a cluster with other members: use the network that it was made with",
        path.display()
    );
    Ok(())
}

fn decode_snapshot(mut bytes: Bytes) -> Option<(Position, Membership, Bytes)> {
    bytes = bytes.slice_ref(bytes.strip_prefix(b"STORESNA\x01\0\0\0")?);
    bytes.try_get_u32_le().ok().filter(|crc| *crc == crc32c::crc32c(&bytes))?;
    let mut number = || bytes.try_get_u64_le().ok();
    let index = number()?;
    let term = number()?;
    let length = number()?;
    let membership = take_membership(&mut bytes)?;
    (bytes.len() as u64 == length).then_some((Position { index, term }, membership, bytes))
}

/// Reads the old log, keeping only the entries that continue from `state`.
fn read_log(path: &Path, state: &ReplayedState) -> anyhow::Result<LogScan<Payload>> {
    let index = state.meta.index;
    let term = state.meta.term;
    let mut found = log_file::read_unconverted(path, index)?;
    let is_reached = found.stretches.iter().all(|log| log.first <= index + 1);
    ensure!(
        is_reached,
        "{} begins after the end of the snapshot in the same directory: restore the matching \
         snapshot",
        path.display()
    );
    for (_, membership) in found.stretches.iter().flat_map(|log| &log.memberships) {
        ensure_same_members(path, membership, state)?;
    }
    // Discard a log that does not contain the snapshot's last entry. In that case, the snapshot
    // came from the leader and supersedes the log.
    found.stretches.retain(|log| index == 0 || log.term_at(index) == Some(term));
    Ok(found)
}

/// Writes the new files, the identity last.
fn write(
    replica: Replica<'_>,
    state: &ReplayedState,
    found: LogScan<Payload>,
) -> anyhow::Result<()> {
    let mut dir = ServerDir::open(replica.dir)?;
    let (mut log, _) = LogFile::open(replica.log_file, replica.log_options, 0)?;
    log.append(Some(found.hard_state), &[], 0)?;
    log.reset(Position { index: state.meta.index, term: state.meta.term })?;
    for stretch in found.stretches {
        for entries in stretch.entries.chunks(ENTRIES_PER_WRITE) {
            log.append(
                None,
                &entries.iter().map(convert_entry).collect::<Vec<_>>(),
                stretch.commit,
            )?;
        }
    }
    log.finish()?;
    drop(log);
    keystore_file::write(replica.keystore_file, &state.keystore.freeze(), &state.meta)?;
    keystore_file::write_members(replica.keystore_file, &state.meta.membership)?;
    Ok(dir.save(Identity { log: log_file::high_water(replica.log_file)?, ..replica.identity })?)
}

/// Converts an entry to the current format, in which a program's command is the value of a storage
/// command.
///
/// The storage command used here is a `replace` of a missing key, which passes the value to the
/// program but stores nothing. This matters because replicas took their snapshots at different
/// entries, and so convert different parts of the log. Their keystores must still end up identical.
fn convert_entry(entry: &Entry<Payload>) -> Entry<Payload> {
    let Body::Command(Payload(value)) = &entry.body else {
        // Old membership entries have no addresses. They can be dropped, because the members were
        // fixed and are recorded in the checkpoint.
        return Entry { body: Body::Noop, ..*entry };
    };
    let verb = StoreVerb::Replace;
    let key = &b"format-0"[..];
    let value = &value[..];
    let store = Store { verb, key, flags: 0, exptime: 0, value };
    let mut bytes = Vec::new();
    Command::write(0, None, Operation::Store(store)).encode(&mut bytes);
    Entry { body: Body::Command(Payload(bytes.into())), ..*entry }
}
