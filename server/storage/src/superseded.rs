//! The marker file that keeps a server from starting after its cluster has been replaced.
//!
//! A recovery can leave two *rival* clusters with the same origin, and one of them then yields to
//! the other. Each server of the yielding cluster writes this marker into its directory. The server
//! then refuses to start, even while the other cluster is unreachable.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base::os::files::FileSystem as _;
use cluster::ids::ClusterId;

use crate::files::{self, Disk};

/// The name of the marker file. Only its presence matters, but it contains the rival's id for
/// operators.
const FILE_NAME: &str = "superseded";

/// The error returned for a directory whose cluster has been superseded by a rival.
#[derive(Debug, thiserror::Error)]
#[error(
    "after a recovery, another cluster has taken the place of this server's cluster, so it \
         serves no more requests. Its data remains in {dir}, and may include writes that the \
         other cluster lacks. To join that cluster, move the data directory away, and start \
         with an empty one and the cluster key",
    dir = .0.display()
)]
pub struct Superseded(PathBuf);

/// Durably marks `dir` as superseded by the cluster `by`. If the marker cannot be written, the
/// server exits again the next time it meets the rival.
pub fn record(dir: &Path, by: ClusterId) -> Superseded {
    if let Err(error) = Disk::replace(&dir.join(FILE_NAME), format!("{by}\n").as_bytes()) {
        tracing::error!(%error, "cannot record that this server is superseded: do not start it again");
    }
    Superseded(dir.to_owned())
}

/// Checks that `dir` is not marked as superseded.
///
/// # Errors
/// Fails if the marker exists.
pub fn check(dir: &Path) -> Result<(), Superseded> {
    match fs::metadata(dir.join(FILE_NAME)) {
        Ok(_) => Err(Superseded(dir.to_owned())),
        Err(_) => Ok(()),
    }
}

/// Removes the marker from a server that has become a cluster of its own.
///
/// # Errors
/// Returns any file system error.
pub fn clear(dir: &Path) -> io::Result<()> {
    if check(dir).is_ok() {
        return Ok(());
    }
    Disk::remove_file(&dir.join(FILE_NAME))?;
    files::sync_dir(dir)
}
