//! Where a repository lies: in a folder, or in a bucket of a service with the protocol of Amazon S3.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::os::files::{FileSystem as _, unfinished};
use storage::files::{self, Disk, File};

use super::Names;

/// How the address of a bucket begins.
const S3: &str = "s3://";

/// The place of a repository.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// A folder.
    Folder(PathBuf),
    /// `s3://bucket/prefix`: the objects of a bucket whose names begin with `prefix/`. Without a
    /// prefix, those without a `/`.
    Bucket {
        /// The name of the bucket.
        bucket: String,
        /// May be empty.
        prefix: String,
    },
}

impl Location {
    /// The path of a file, for messages.
    pub fn path(&self, name: &str) -> PathBuf {
        match self {
            Location::Folder(dir) => dir.join(name),
            Location::Bucket { .. } => format!("{self}/{name}").into(),
        }
    }

    /// Requests to a bucket that fails are repeated for at least `timeout`.
    pub(super) fn open(&self, timeout: Duration) -> anyhow::Result<Box<dyn Files>> {
        match self {
            Location::Folder(dir) => Ok(Box::new(Folder(dir.clone()))),
            Location::Bucket { bucket, prefix } => open_bucket(bucket, prefix, timeout),
        }
    }
}

#[cfg(feature = "s3")]
fn open_bucket(bucket: &str, prefix: &str, timeout: Duration) -> anyhow::Result<Box<dyn Files>> {
    Ok(Box::new(super::bucket::Bucket::open(bucket, prefix, timeout)?))
}

#[cfg(not(feature = "s3"))]
fn open_bucket(_: &str, _: &str, _: Duration) -> anyhow::Result<Box<dyn Files>> {
    anyhow::bail!(WITHOUT_S3)
}

/// The answer of a program that cannot use buckets.
pub(super) const WITHOUT_S3: &str = "this program was built without s3://: take one from a package, or build it \
                          with `cargo build --release --features s3`";

/// The kind of error of a place that does not answer, or says that it fails.
pub(super) const AWAY: io::ErrorKind = io::ErrorKind::HostUnreachable;

/// Whether an error concerns the whole place and may pass. It says nothing about a file.
pub(super) fn is_away(error: &io::Error) -> bool {
    use io::ErrorKind::{NetworkDown, NetworkUnreachable, NotConnected, TimedOut};
    matches!(error.kind(), AWAY | NetworkDown | NetworkUnreachable | NotConnected | TimedOut)
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Folder(dir) => dir.display().fmt(out),
            Location::Bucket { bucket, prefix } if prefix.is_empty() => write!(out, "{S3}{bucket}"),
            Location::Bucket { bucket, prefix } => write!(out, "{S3}{bucket}/{prefix}"),
        }
    }
}

/// The files of a repository. A file is there as a whole or not at all.
pub(super) trait Files {
    /// The names and lengths of all files. A place that does not exist yet has none.
    fn list(&self) -> anyhow::Result<Names>;

    /// Opens a file for reading. Returns its length, too.
    fn open(&self, name: &str) -> io::Result<(Box<dyn Read>, u64)>;

    /// Where a file is written before [`Files::take`]. `scratch` is a folder on this machine.
    fn side(&self, name: &str, scratch: &Path) -> PathBuf;

    /// Moves the complete and synced file `side` to the place, under `name`.
    fn take(&self, side: &Path, name: &str) -> anyhow::Result<()>;

    /// Removes a file, if it is there.
    fn remove(&self, name: &str) -> io::Result<()>;
}

struct Folder(PathBuf);

impl Files for Folder {
    fn list(&self) -> anyhow::Result<Names> {
        let paths = match files::list(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            paths => paths?,
        };
        let named = paths.iter().filter_map(|path| {
            let bytes = match path.metadata() {
                Ok(found) if found.is_file() => found.len(),
                Ok(_) => return None,
                // Another server has removed it meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
                    return None;
                }
                // Whoever needs it gets the error. Left out, it would make an older one the newest.
                Err(_) => 0,
            };
            Some((path.file_name()?.to_str()?.to_owned(), bytes))
        });
        Ok(named.collect())
    }

    fn open(&self, name: &str) -> io::Result<(Box<dyn Read>, u64)> {
        let file = File::open(&self.0.join(name))?;
        let bytes = file.len()?;
        Ok((Box::new(file), bytes))
    }

    fn side(&self, name: &str, _: &Path) -> PathBuf {
        unfinished(&self.0.join(name))
    }

    fn take(&self, side: &Path, name: &str) -> anyhow::Result<()> {
        Ok(Disk::place(side, &self.0.join(name))?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        files::remove_all(&self.0.join(name))
    }
}
