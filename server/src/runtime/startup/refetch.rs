//! A note in the folder that its data must not be used, because they differ from those of the other
//! servers. The next start fetches all data from them.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base::os::files::FileSystem as _;
use storage::files::{self, Disk};

fn note(dir: &Path) -> PathBuf {
    dir.join("refetch")
}

/// Durably notes that the next start must fetch all data, and why.
pub(crate) fn want(dir: &Path, why: &str) -> io::Result<()> {
    Disk::replace(&note(dir), why.as_bytes())
}

/// The reason for fetching all data, if there is such a note.
pub(crate) fn wanted(dir: &Path) -> anyhow::Result<Option<String>> {
    match files::read(&note(dir)) {
        Ok(why) => Ok(Some(String::from_utf8_lossy(&why).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", note(dir).display())),
    }
}

/// Removes the note. From now on, the log itself says what is missing.
pub(crate) fn done(dir: &Path) -> anyhow::Result<()> {
    let removed = files::remove_file(&note(dir)).and_then(|()| files::sync_dir(dir));
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", note(dir).display()))
        }
        _ => Ok(()),
    }
}
