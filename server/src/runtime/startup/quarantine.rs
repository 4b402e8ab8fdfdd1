//! Sets aside the data of a server that no longer knows what it has voted for and acknowledged
//! (*amnesia*). Such a server must not rejoin under its old id.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base::os::files::{FileSystem as _, with_suffix};
use cluster::incarnations::FIXED_CLUSTER_ADVICE;
use storage::files::{self, Disk};

use crate::config::ServerConfig;

/// Moves all of the server's files into the subdirectory `damaged-1` for inspection, and returns
/// its path. Files from an earlier quarantine are replaced, so that repeated damage does not fill
/// the disk.
///
/// # Errors
/// Fails if the cluster has no load balancer that could admit the server as a new one, if no other
/// server has the data, or if a file operation fails.
pub(super) fn move_files(config: &ServerConfig, why: &str) -> anyhow::Result<PathBuf> {
    anyhow::ensure!(
        config.fixed.is_none() && !config.lbs.is_empty(),
        "{why}. {FIXED_CLUSTER_ADVICE}"
    );
    anyhow::ensure!(
        !config.is_alone,
        "{why}. There is no other server to recover the data from. Restore the damaged files \
         from a copy, or create a new cluster from a backup with `store restore`"
    );
    let aside = config.dir.join("damaged-1");
    files::create_dir_all(&aside)?;
    let keystore = &config.keystore_file;
    let mut paths = vec![config.log_file.clone(), keystore.clone()];
    paths.extend(
        [".members", ".usages", ".incoming", ".damaged", ".tmp"]
            .map(|part| with_suffix(keystore, part)),
    );
    // Move the identity last, because the old server ceases to exist at that point.
    paths.extend(["identity", "identity.copy"].map(|name| config.dir.join(name)));
    for path in &paths {
        move_into(&aside, path).with_context(|| {
            format!("{why}. Cannot move {} to {}", path.display(), aside.display())
        })?;
    }
    files::sync_dir(&aside)?;
    files::sync_dir(&config.dir)?;
    Ok(aside)
}

fn move_into(aside: &Path, path: &Path) -> io::Result<()> {
    let Some(name) = path.file_name() else { return Ok(()) };
    // An earlier attempt that was interrupted may have moved it already.
    if !path.try_exists()? {
        return Ok(());
    }
    let to = aside.join(name);
    files::remove_all(&to)?;
    files::rename(path, &to)
}

// The `refetch` marker file records that the directory's data must not be used, because it differs
// from that of the other servers. The next start fetches all data from them.

fn marker(dir: &Path) -> PathBuf {
    dir.join("refetch")
}

/// Durably records that the next start must fetch all data, and why.
pub(crate) fn request_refetch(dir: &Path, why: &str) -> io::Result<()> {
    Disk::replace(&marker(dir), why.as_bytes())
}

/// Returns the recorded reason for fetching all data, if the marker exists.
pub(crate) fn refetch_reason(dir: &Path) -> anyhow::Result<Option<String>> {
    match files::read(&marker(dir)) {
        Ok(why) => Ok(Some(String::from_utf8_lossy(&why).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", marker(dir).display())),
    }
}

/// Removes the marker. From then on, the log itself records what is missing.
pub(crate) fn clear_refetch_marker(dir: &Path) -> anyhow::Result<()> {
    let removed = files::remove_file(&marker(dir)).and_then(|()| files::sync_dir(dir));
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", marker(dir).display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn move_into_is_idempotent() {
        let dir = tempfile::tempdir().unwrap();
        let aside = dir.path().join("damaged-1");
        let log = dir.path().join("log-file");
        files::create_dir_all(&aside).unwrap();
        files::create_dir_all(&log).unwrap();
        for _ in 0..2 {
            move_into(&aside, &log).unwrap();
            assert!(aside.join("log-file").exists() && !log.exists());
        }
    }
}
