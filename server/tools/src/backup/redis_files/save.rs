//! Writes Redis's files. At any moment, Redis would find the old data, the new data, or a guard: an
//! AOF that keeps it from starting.
//!
//! Each file is written under a temporary name, recorded in the [`Ledger`] (the store's record of
//! the files that it has loaded or written), and only then renamed into place. The *predecessor* is
//! the Redis that this store replaced.

use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use base::os::files::{FileSystem as _, parent_dir, with_suffix};
use base::os::usage::{disk_usage_bytes, free_disk_bytes};
use cluster::ids::ClusterId;
use model::rdb::{Format, Outline};
use model::settings::RDB_FORMAT;
use state::keystore::FrozenKeystore;
use storage::files::{self, Disk, File};

use super::ledger::{CleanStop, Progress};
use super::predecessor::{self, Predecessor};
use super::source::{FOREIGN_SUFFIX, KEPT_SUFFIX};
use super::{Ledger, Source, aof};
use crate::backup::rdb::{Items, Origin, write_and_release, write_field_expiries};

/// The suffix given to the snapshot of a server that is no longer the leader.
const OUTDATED: &str = ".outdated";

const BUFFER_BYTES: usize = 256 * 1024;

/// Writes the state of a server as Redis's files.
pub struct Saver<'a> {
    /// The ledger of the server's data directory.
    pub ledger: &'a mut Ledger,
    /// The server's name.
    pub server: &'a str,
    /// The server's cluster.
    pub cluster: ClusterId,
    /// The disk space that the server needs for its own files to keep accepting writes.
    pub needed_bytes: u64,
    /// Set when the server stops, which aborts the write.
    pub is_stopping: &'a AtomicBool,
}

impl Saver<'_> {
    /// Writes `state` as the snapshot, and returns its path. The items are released as they are
    /// written.
    ///
    /// # Errors
    /// Fails if the snapshot does not fit or the disk fails. The old snapshot is then kept.
    pub fn snapshot(&mut self, state: FrozenKeystore) -> anyhow::Result<PathBuf> {
        let path = self.ledger.layout.snapshot();
        let max_bytes = self.max_snapshot_bytes(&path);
        self.replace(Source::Snapshot, &path, |this, temp_path| {
            let outline = this.outline(&state, true)?;
            this.write(temp_path, max_bytes, |out| write_and_release(state, &outline, out))
        })?;
        let _ = files::remove_file(&with_suffix(&path, OUTDATED));
        Ok(path)
    }

    /// Writes the AOF of a server that has stopped, and returns its path.
    ///
    /// # Errors
    /// A file cannot be written or renamed.
    pub fn final_aof(&mut self, state: &FrozenKeystore) -> anyhow::Result<PathBuf> {
        self.aof(state, u64::MAX)
    }

    /// Writes the AOF of a running server, for `BGREWRITEAOF`. Later writes are not appended to it,
    /// so Redis's directives must not enable `appendonly`.
    ///
    /// # Errors
    /// Fails if the AOF does not fit or the disk fails. The old AOF is then kept.
    pub fn rewritten_aof(&mut self, state: &FrozenKeystore) -> anyhow::Result<PathBuf> {
        self.ledger.was_aof_requested = true;
        let layout = &self.ledger.layout;
        self.aof(state, self.max_snapshot_bytes(&layout.dir.join(&layout.appendfilename)))
    }

    /// Writes an AOF whose files have at most `max_bytes` each.
    fn aof(&mut self, state: &FrozenKeystore, max_bytes: u64) -> anyhow::Result<PathBuf> {
        // Write the expiries of hash fields as commands. Redis and Valkey encode them differently
        // in a snapshot, but have the same command. If `rename-command` has disabled a command that
        // this needs, the expiries go into the snapshot after all.
        let renames = self.ledger.layout.renames();
        let names = renames.current_name("SELECT").zip(renames.current_name("HPEXPIREAT"));
        let base = self.outline(state, names.is_none())?;
        let write_base = |out: &mut dyn io::Write| Items::Frozen(state).write(&base, out);
        let write_expiries = |out: &mut dyn io::Write| {
            names.map_or(Ok(()), |names| write_field_expiries(state, names, out))
        };
        let target = aof_location(self.ledger);
        let path = target.path();

        // A single-file AOF holds the snapshot, followed by the commands.
        if let Source::Aof(_) = target {
            self.replace(Source::Aof, path, |this, temp_path| {
                this.write(temp_path, max_bytes, |out| {
                    write_base(out).and_then(|()| write_expiries(out))
                })
            })?;
            return Ok(path.to_owned());
        }

        // A multi-part AOF gets new base and incremental files. Redis ignores them until the
        // manifest is replaced, which happens last.
        let aof_dir = parent_dir(path);
        let (manifest, [base, increment]) =
            aof::new_manifest(aof_dir, &self.ledger.layout.appendfilename);
        self.replace(Source::Manifest, path, |this, temp_path| {
            create_dir_with_ownership(this.ledger, aof_dir)?;
            // If the process is killed here, the next stop overwrites the leftovers.
            this.write(temp_path, max_bytes, write_base)?;
            Disk::rename_durably(temp_path, &base)?;
            this.write(temp_path, max_bytes, write_expiries)?;
            Disk::rename_durably(temp_path, &increment)?;
            this.write(temp_path, u64::MAX, |out| out.write_all(manifest.as_bytes()))
        })?;
        Ok(path.to_owned())
    }

    /// Records that the server has stopped, and which of Redis's files exist. A file that appears
    /// later is treated as a restore.
    ///
    /// # Errors
    /// Fails if the ledger cannot be written.
    pub fn note_stop(&mut self, state: &FrozenKeystore) -> anyhow::Result<()> {
        let layout = &self.ledger.layout;
        let files = layout
            .candidate_sources()
            .map(|it| (layout.relative_path(&it).to_owned(), it.fingerprint()))
            .into();
        self.ledger.stop = Some(CleanStop { progress: Progress::of(self.cluster, state), files });
        self.ledger.is_final = true;
        self.ledger.persist()
    }

    /// Returns the size of the largest snapshot that leaves enough disk space for client writes,
    /// both while the snapshot is written and afterwards.
    fn max_snapshot_bytes(&self, path: &Path) -> u64 {
        let server_dir = self.ledger.data_dir.join(self.server);
        let Some(free) = free_disk_bytes(&server_dir)
            .filter(|_| files::is_same_disk(parent_dir(path), &server_dir))
        else {
            return u64::MAX;
        };

        // Afterwards, the old snapshot's space is free again, and the server must still have
        // `needed_bytes` in total. During the write, a quarter of the free space must remain.
        let max_afterwards = free
            .saturating_add(disk_usage_bytes(&server_dir) + files::unshared_bytes(path))
            .saturating_sub(self.needed_bytes);
        max_afterwards.min(free - free / 4)
    }

    /// Measures the state for an RDB file. The format is the one that the cluster's settings name,
    /// or else the predecessor's.
    fn outline(&self, state: &FrozenKeystore, has_field_expiry: bool) -> io::Result<Outline> {
        let predecessor = self.ledger.predecessor.as_ref();
        let of_format = |format: Format| {
            let mut outline = Outline::for_file(format, has_field_expiry);
            Origin { cluster: self.cluster, index: state.position().applied }.add_to(&mut outline);
            if let Some(version) = predecessor.and_then(|it| it.version) {
                outline.add_field(predecessor::VERSION_FIELD, version.to_string());
            }
            Items::Frozen(state).fill_outline(outline)
        };
        match state.settings().get(RDB_FORMAT) {
            Some(chosen) => of_format(chosen),
            // Fall back to the default format: clients may have stored data that the predecessor's
            // format cannot hold.
            None => of_format(predecessor.map_or_default(Predecessor::format))
                .or_else(|_| of_format(Format::default())),
        }
    }

    /// Calls `fill` to write a temporary file next to `path`, and renames it to `path`. If the
    /// existing file is unknown to the ledger, a copy of it is kept.
    fn replace(
        &mut self,
        kind: fn(PathBuf) -> Source,
        path: &Path,
        fill: impl FnOnce(&Self, &Path) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        let old = kind(path.to_owned());
        let new = kind(with_suffix(path, &format!(".{}.tmp", self.server)));
        let replace = || -> anyhow::Result<()> {
            fill(self, new.path())?;
            if path.exists() && !old.is_guard() && !self.ledger.knows(&old) {
                let is_own = old.origin().is_some_and(|it| it.cluster == self.cluster);
                // No space needs to be spared, because the original is replaced next.
                let copy = old.keep_copy(if is_own { KEPT_SUFFIX } else { FOREIGN_SUFFIX }, 0)?;
                tracing::warn!(
                    "a file that the store has not written is kept as {}",
                    copy.path().display()
                );
            }
            self.ledger.written.extend(new.fingerprint());
            self.ledger.writer = Some(self.server.to_owned());
            self.ledger.persist()?;
            replace_source(self.ledger, &old, new.path())
        };
        replace()
            .inspect_err(|_| _ = files::remove_file(new.path()))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Creates and syncs the file `path`, whose contents `fill` writes. Fails if they exceed
    /// `max_bytes`.
    fn write(
        &self,
        path: &Path,
        max_bytes: u64,
        fill: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut out = BufWriter::with_capacity(
            BUFFER_BYTES,
            LimitedWriter {
                file: Disk::create(path)?,
                remaining_bytes: max_bytes,
                is_stopping: self.is_stopping,
            },
        );
        fill(&mut out)?;
        out.flush()?;
        copy_ownership(self.ledger, path);
        Disk::sync(&out.get_ref().file)
    }
}

/// Replaces the AOF with a guard, because the AOF would go stale while the store runs.
///
/// A *foreign* AOF, which the store has neither loaded nor written, is left in place if Redis's
/// directives enable `appendonly`. If only a client has enabled it, Redis would overwrite that AOF.
/// It is then replaced here too, after a copy has been made.
///
/// # Errors
/// Fails if a file cannot be written or renamed.
pub fn guard_aof(ledger: &mut Ledger, cluster: ClusterId) -> anyhow::Result<()> {
    let target = aof_location(ledger);
    let is_foreign = ledger.foreign_sources(Some(cluster)).contains(&target);
    if target.is_guard() || is_foreign && ledger.layout.appendonly {
        return Ok(());
    }
    if is_foreign {
        target.keep_copy(FOREIGN_SUFFIX, 0)?;
    }
    let temp_path = with_suffix(target.path(), ".tmp");
    create_dir_with_ownership(ledger, parent_dir(&temp_path))?;
    let mut file = Disk::create(&temp_path)?;
    file.write_all(aof::guard_contents(matches!(target, Source::Manifest(_))).as_bytes())?;
    copy_ownership(ledger, &temp_path);
    Disk::sync(&file)?;
    replace_source(ledger, &target, &temp_path)
}

/// Renames the snapshot that `server` wrote to mark it as outdated, because another server now
/// writes the snapshots.
///
/// # Errors
/// Fails if the file cannot be renamed.
pub fn mark_snapshot_outdated(ledger: &Ledger, server: &str) -> anyhow::Result<()> {
    let path = ledger.layout.snapshot();
    if ledger.writer.as_deref().is_none_or(|it| it == server)
        && ledger.knows(&Source::Snapshot(path.clone()))
    {
        Disk::rename_durably(&path, &with_suffix(&path, OUTDATED))
            .with_context(|| format!("cannot rename {}", path.display()))?;
    }
    Ok(())
}

/// Returns the existing AOF, or else the location of a new one in the form that the predecessor
/// reads.
fn aof_location(ledger: &Ledger) -> Source {
    let [manifest, single, _] = ledger.layout.candidate_sources();
    let is_single = ledger.predecessor.as_ref().is_some_and(|it| it.has_single_aof);
    ledger.layout.aof().unwrap_or(if is_single { single } else { manifest })
}

/// Renames `new` to the path of `old`, and removes the files of `old` that are no longer used.
fn replace_source(ledger: &mut Ledger, old: &Source, new: &Path) -> anyhow::Result<()> {
    let before = old.files();
    Disk::rename_durably(new, old.path())?;
    let after = old.files();
    before.iter().filter(|it| !after.contains(it)).for_each(|it| _ = files::remove_file(it));
    // Forget the files that are gone. If one of them reappears, somebody has restored it.
    let present = ledger.fingerprints();
    ledger.written.retain(|it| present.contains(it));
    ledger.written.dedup();
    ledger.tolerated.get_or_insert_default().retain(|it| present.contains(it));
    ledger.persist()
}

fn create_dir_with_ownership(ledger: &Ledger, dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        files::create_dir_all(dir)?;
        copy_ownership(ledger, dir);
    }
    Ok(())
}

/// Gives a new file or directory the owner and permissions of Redis's files. A failure is only
/// logged, because a network share may not allow this.
fn copy_ownership(ledger: &Ledger, path: &Path) {
    if let Some(Err(error)) = ledger.predecessor.as_ref().map(|it| it.ownership().apply_to(path)) {
        tracing::debug!(%error, path = %path.display(), "it keeps its permissions");
    }
}

/// A writer that fails after `remaining_bytes`, or once the server is stopping.
struct LimitedWriter<'a> {
    file: File,
    remaining_bytes: u64,
    is_stopping: &'a AtomicBool,
}

impl io::Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let why = match self.remaining_bytes.checked_sub(bytes.len() as u64) {
            _ if self.is_stopping.load(Ordering::Relaxed) => "the server stops",
            None => {
                "it would leave no room for checkpoints: enlarge the disk, or fetch it by redis-cli --rdb"
            }
            Some(room) => {
                self.remaining_bytes = room;
                return self.file.write_all(bytes).map(|()| bytes.len());
            }
        };
        Err(io::Error::other(why))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
