//! The place where servers keep backups by themselves: a folder, or a bucket.
//!
//! ```text
//! 20260301T120000Z-b4b51ef417a7ff8c845d2a629ce7f3d1.backup          when it was taken, and its cluster
//! 20260301T120100Z-b4b51ef417a7ff8c845d2a629ce7f3d1-731-902.entries entries 731 to 902 of its log
//! 20260301T130000Z-b4b51ef417a7ff8c845d2a629ce7f3d1.backup.tmp      unfinished
//! ```
//!
//! The names sort by time. A backup gets its name once it is synced and all its checksums were read
//! back, and only then are older ones removed. Files of other clusters in the same place are left
//! alone. `control/backups/` decides when a server writes one.
//!
//! A bucket has no unfinished files: a server writes them in its own folder, and uploads them when
//! they are complete.
//!
//! | module | contents |
//! | --- | --- |
//! | `location` | how a place is written; what is done with its files, and folders |
//! | `bucket` | buckets |
//! | `log` | the log beside the backups |
//! | `generations` | which files belong to the same cluster |
//! | `check` | which files are removed; what `store verify` finds |

#[cfg(feature = "s3")]
mod bucket;
mod check;
mod generations;
mod location;
mod log;
#[cfg(test)]
mod tests;

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base::os::files::{folder_of, make_dirs};
use cluster::control::WrittenBackup;
use cluster::ids::ClusterId;
use jiff::Timestamp;
use state::keystore::Frozen;
use storage::backup_file::{self, Backup, BackupMeta, Opened};
use storage::files::{self, File};
use storage::keystore_file::{CheckpointMeta, KeystoreFileError};

use crate::inspect::verify::{self, Health};
use location::Files;

pub use generations::{Generation, Listed};
pub use location::Location;
pub use log::KeptLog;

const SUFFIX: &str = ".backup";
const UNFINISHED: &str = ".tmp";

/// A command waits for this long for a bucket that fails. Servers do not: they repeat whole backups.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the bytes of a file were read, and are wrong. After any other error it may be intact.
pub fn is_damage(error: &KeystoreFileError) -> bool {
    match error {
        KeystoreFileError::Damaged { .. }
        | KeystoreFileError::Truncated { .. }
        | KeystoreFileError::Foreign { .. } => true,
        KeystoreFileError::Io { .. } | KeystoreFileError::NewerVersion { .. } => false,
    }
}

/// Whether the place does not answer, so that there is no use in trying other files.
fn is_away(error: &KeystoreFileError) -> bool {
    matches!(error, KeystoreFileError::Io { source, .. } if location::is_away(source))
}

/// A scheduled backup.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Kept {
    /// When it was taken, unix milliseconds. The precision is a second.
    pub taken_ms: u64,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its length.
    pub bytes: u64,
}

impl Kept {
    /// Reads a name. `None`: it is not that of a complete backup.
    fn of(name: &str, bytes: u64) -> Option<Kept> {
        let (taken_ms, cluster, _) = begin_of(name)?;
        Some(Kept { taken_ms, cluster, bytes }).filter(|kept| kept.name() == name)
    }

    /// What a server reports of it.
    pub fn written(&self) -> WrittenBackup {
        WrittenBackup { taken_ms: self.taken_ms, bytes: self.bytes }
    }

    /// The name of its file.
    pub fn name(&self) -> String {
        name_of(self.taken_ms, self.cluster, SUFFIX)
    }
}

/// The name of a file: a time, a cluster, and the rest.
fn name_of(unix_ms: u64, cluster: ClusterId, rest: &str) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    let time = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    format!("{}-{cluster}{rest}", time.strftime("%Y%m%dT%H%M%SZ"))
}

/// Reads a name of [`name_of`].
fn begin_of(name: &str) -> Option<(u64, ClusterId, &str)> {
    let (time, rest) = name.split_once('-')?;
    let (cluster, rest) = rest.split_at(rest.find(['-', '.'])?);
    let unix_ms = time.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()?;
    Some((unix_ms, cluster.parse().ok()?, rest))
}

/// The names and lengths of files.
type Names = Vec<(String, u64)>;

/// The backups among files, oldest first.
fn backups_in(names: &Names) -> Vec<Kept> {
    let mut kept: Vec<_> =
        names.iter().filter_map(|(name, bytes)| Kept::of(name, *bytes)).collect();
    kept.sort_unstable();
    kept
}

/// An open repository.
pub struct Repository {
    location: Location,
    files: Box<dyn Files>,
}

impl Repository {
    /// Opens a repository. A folder need not exist.
    ///
    /// # Errors
    /// When the settings for a bucket are not complete.
    pub fn open(location: &Location) -> anyhow::Result<Repository> {
        Self::open_with(location, Duration::ZERO)
    }

    /// Like [`Repository::open`], for a command that somebody waits for. It outlasts a short failure
    /// of a bucket.
    ///
    /// # Errors
    /// As [`Repository::open`].
    pub fn open_patiently(location: &Location) -> anyhow::Result<Repository> {
        Self::open_with(location, TIMEOUT)
    }

    fn open_with(location: &Location, timeout: Duration) -> anyhow::Result<Repository> {
        let files = location.open(timeout).with_context(|| format!("cannot use {location}"))?;
        Ok(Repository { location: location.clone(), files })
    }

    /// The complete backups, oldest first.
    ///
    /// # Errors
    /// When the place cannot be read.
    pub fn list(&self) -> anyhow::Result<Vec<Kept>> {
        Ok(backups_in(&self.names()?))
    }

    fn names(&self) -> anyhow::Result<Names> {
        self.files.list().with_context(|| format!("cannot read {}", self.location))
    }

    /// The path of a backup, for messages.
    pub fn path(&self, kept: &Kept) -> PathBuf {
        self.location.path(&kept.name())
    }

    fn opened(&self, kept: &Kept) -> Result<Opened<Box<dyn Read>>, KeystoreFileError> {
        let path = self.path(kept);
        let (file, bytes) = self
            .files
            .open(&kept.name())
            .map_err(|source| KeystoreFileError::Io { file: path.clone(), source })?;
        Opened::new(&path, file, bytes)
    }

    /// The origin of a backup. Does not read its contents.
    ///
    /// # Errors
    /// As [`backup_file::about`].
    pub fn about(&self, kept: &Kept) -> Result<BackupMeta, KeystoreFileError> {
        self.opened(kept).map(|opened| opened.about)
    }

    /// Reads and checks a whole backup.
    ///
    /// # Errors
    /// As [`backup_file::read`].
    pub fn read(&self, kept: &Kept) -> Result<Backup, KeystoreFileError> {
        self.opened(kept)?.read(&self.path(kept))
    }

    /// Writes a backup and reads it back. Then removes all but the newest `keep` backups of its
    /// cluster. This takes long, so call it on a thread of its own. `scratch` is this server's
    /// folder.
    ///
    /// # Errors
    /// When there is no new backup. All old ones are there then.
    pub fn add(
        &self,
        keep: usize,
        scratch: &Path,
        frozen: Frozen,
        meta: &CheckpointMeta,
        about: &BackupMeta,
    ) -> anyhow::Result<Kept> {
        let cluster = about.cluster.context("this server belongs to no cluster")?;
        let mut kept = Kept { taken_ms: about.taken_ms, cluster, bytes: 0 };
        self.put(&kept.name(), &self.files.side(&kept.name(), scratch), |side| {
            kept.bytes = fill(side, frozen, meta, about)?;
            Ok(())
        })?;
        if let Err(error) = self.prune(&kept, keep) {
            let error = format!("{error:#}");
            tracing::warn!(location = %self.location, error, "old backups cannot be removed");
        }
        Ok(kept)
    }

    /// Adds a file that `fill` writes and syncs at `side`.
    fn put(
        &self,
        name: &str,
        side: &Path,
        fill: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let written = make_dirs(folder_of(side))
            .map_err(anyhow::Error::from)
            .and_then(|()| fill(side))
            .and_then(|()| self.files.take(side, name));
        if written.is_err() {
            // A full disk must not also keep a part of a backup.
            let _ = files::remove_all(side);
        }
        written.with_context(|| format!("cannot write {}", self.location.path(name).display()))
    }
}

/// Writes the backup to `path`, syncs it, and reads all of it back. Returns its length.
fn fill(
    path: &Path,
    frozen: Frozen,
    meta: &CheckpointMeta,
    about: &BackupMeta,
) -> anyhow::Result<u64> {
    let file = File::create(path)?;
    backup_file::write_beside_log(&file, frozen, meta, about)?;
    file.sync_all()?;
    let findings = verify::backup_file(path);
    let flaw = findings.iter().find(|finding| finding.health != Health::Well);
    ensure!(flaw.is_none(), "read back, it is damaged: {}", flaw.map_or("", |flaw| &flaw.what));
    Ok(file.len()?)
}

// Removes old backups, and the log that only they need.
//
// Only files that are known to be old are removed. Entries decide which backups are the newest, as
// dates may be wrong. A damaged backup does not count among those that are kept. Files of other
// clusters and generations stay, and so does a backup that cannot be read.

impl Repository {
    /// Removes all but `keep` backups of the generation of the `newest` one, the part of its log that
    /// leads to no other, and unfinished files of servers that died.
    ///
    /// # Errors
    /// The first file that should perhaps be gone, but stays.
    fn prune(&self, newest: &Kept, keep: usize) -> anyhow::Result<()> {
        let names = self.names()?;
        self.remove_all(unfinished(&names, newest))?;
        if backups_in(&names).iter().filter(|one| one.cluster == newest.cluster).count() <= keep {
            return Ok(());
        }
        let generations = self.generations_of(newest.cluster, &names)?;
        match generations.iter().rfind(|generation| generation.had_begun(newest.taken_ms)) {
            Some(generation) => self.prune_generation(generation, newest, keep),
            None => Ok(()),
        }
    }

    fn prune_generation(&self, own: &Generation, newest: &Kept, keep: usize) -> anyhow::Result<()> {
        let newest_second = newest.taken_ms / 1000;
        let mut old = own.by_index();
        // At the same entry, a later date than the newest one's is that of a wrong clock.
        old.sort_by_key(|(kept, about)| (about.index, kept.taken_ms / 1000 <= newest_second));
        let rest = old.split_off(old.len().saturating_sub(keep));
        let mut old: Vec<_> = old.into_iter().map(|(kept, _)| kept).collect();
        let mut unread = None;
        for listed in &own.backups {
            let is_older = rest.iter().all(|(kept, _)| listed.kept.taken_ms < kept.taken_ms);
            match &listed.about {
                Ok(_) => {}
                Err(error) if !is_damage(error) => unread = unread.or(Some(error)),
                Err(_) if is_older && rest.len() >= keep => old.push(&listed.kept),
                Err(_) => {}
            }
        }
        old.retain(|kept| Some(*kept) != own.proof() && kept.taken_ms / 1000 != newest_second);
        self.remove_all(old.iter().map(|kept| kept.name()))?;
        if let Some(error) = unread {
            anyhow::bail!("{error}; it stays, and so does the log, until you remove it");
        }
        // Without an old backup, there is no log that only it needs.
        let Some((_, oldest)) = rest.first().filter(|_| !old.is_empty()) else { return Ok(()) };
        let needless = own.excerpts.iter().filter(|excerpt| excerpt.last <= oldest.index);
        self.remove_all(needless.map(|excerpt| excerpt.name()))
    }

    /// One file that cannot be removed does not protect the others.
    fn remove_all(&self, names: impl Iterator<Item = String>) -> anyhow::Result<()> {
        let mut result = Ok(());
        for name in names {
            let removed = self.files.remove(&name);
            let is_away = removed.as_ref().is_err_and(location::is_away);
            result = result.and(removed.context(name));
            if is_away {
                break;
            }
        }
        result
    }
}

/// The files of its cluster that were begun before the `newest` backup, and never finished.
fn unfinished(names: &Names, newest: &Kept) -> impl Iterator<Item = String> {
    names.iter().filter_map(|(name, _)| {
        let (begun_ms, cluster, rest) = begin_of(name)?;
        let is_older = cluster == newest.cluster && begun_ms / 1000 < newest.taken_ms / 1000;
        (is_older && rest.ends_with(UNFINISHED)).then(|| name.clone())
    })
}
