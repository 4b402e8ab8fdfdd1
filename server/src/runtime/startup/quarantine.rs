//! Amnesia: the folder no longer says what the server has voted and acknowledged. So the server
//! must not return under its old id.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base::os::files::{FileSystem as _, beside};
use cluster::incarnations::FIXED_WAY_ON;
use storage::files::{self, Disk};

use crate::config::ServerConfig;

/// Moves all files of the server into the folder `damaged-1` inside its own, and returns that
/// folder. A person can look at them there. The files of an earlier time are removed, so that
/// damage does not fill the disk.
///
/// # Errors
/// In a cluster without load balancers, because no one could admit the server as a new one; and
/// those of the file system.
pub(super) fn move_files(config: &ServerConfig, why: &str) -> anyhow::Result<PathBuf> {
    anyhow::ensure!(config.fixed.is_none() && !config.lbs.is_empty(), "{why}. {FIXED_WAY_ON}");
    anyhow::ensure!(!config.is_alone, "{why}, and there is no other server that has its data");
    let aside = config.dir.join("damaged-1");
    files::create_dir_all(&aside)?;
    let keystore = &config.keystore_file;
    let mut paths = vec![config.log_file.clone(), keystore.clone()];
    paths.extend(
        [".members", ".usages", ".incoming", ".damaged", ".tmp"].map(|part| beside(keystore, part)),
    );
    // The identity goes last: after that, the old server no longer exists.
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

// A note in the folder that its data must not be used, because they differ from those of the other
// servers. The next start fetches all data from them.

fn note(dir: &Path) -> PathBuf {
    dir.join("refetch")
}

/// Durably notes that the next start must fetch all data, and why.
pub(crate) fn want_refetch(dir: &Path, why: &str) -> io::Result<()> {
    Disk::replace(&note(dir), why.as_bytes())
}

/// The reason for fetching all data, if there is such a note.
pub(crate) fn wanted_refetch(dir: &Path) -> anyhow::Result<Option<String>> {
    match files::read(&note(dir)) {
        Ok(why) => Ok(Some(String::from_utf8_lossy(&why).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", note(dir).display())),
    }
}

/// Removes the note. From now on, the log itself says what is missing.
pub(crate) fn refetched(dir: &Path) -> anyhow::Result<()> {
    let removed = files::remove_file(&note(dir)).and_then(|()| files::sync_dir(dir));
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", note(dir).display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_is_repeated_keeps_what_was_moved() {
        let dir = tempfile::tempdir().unwrap();
        let (aside, log) = (dir.path().join("damaged-1"), dir.path().join("log-file"));
        files::create_dir_all(&aside).unwrap();
        files::create_dir_all(&log).unwrap();
        for _ in 0..2 {
            move_into(&aside, &log).unwrap();
            assert!(aside.join("log-file").exists() && !log.exists());
        }
    }
}
