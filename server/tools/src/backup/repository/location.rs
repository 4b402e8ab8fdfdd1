//! The location of a repository: a directory, or a bucket of an S3-compatible service.
//!
//! A repository stores a cluster's scheduled backups and its log.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use base::os::files::{FileSystem as _, temp_path_for};
use percent_encoding::percent_decode_str;
use storage::files::{self, Disk, File};

use super::FileListing;

/// The prefix of a bucket's address.
const S3: &str = "s3://";

/// The location of a backup repository.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    /// A directory in the local file system.
    Dir(PathBuf),
    /// `s3://bucket/prefix`: the objects of a bucket whose names begin with `prefix/`. With an
    /// empty prefix, the objects whose names contain no `/`.
    Bucket {
        /// The name of the bucket.
        bucket: String,
        /// The prefix without surrounding slashes. It may be empty.
        prefix: String,
    },
}

impl Location {
    /// Returns the path of the file `name`, for use in messages.
    pub fn path(&self, name: &str) -> PathBuf {
        match self {
            Location::Dir(dir) => dir.join(name),
            Location::Bucket { .. } => format!("{self}/{name}").into(),
        }
    }

    /// Returns the location of a shard's backups, if this is the location of its deployment. The
    /// first shard uses the location itself, and shard N its subdirectory `shard-N`.
    #[must_use]
    pub fn of_shard(&self, id: model::shards::ShardId) -> Location {
        let name = format!("shard-{id}");
        match self {
            _ if id == 1 => self.clone(),
            Location::Dir(dir) => Location::Dir(dir.join(name)),
            Location::Bucket { bucket, prefix } => {
                let prefix = if prefix.is_empty() { name } else { format!("{prefix}/{name}") };
                Location::Bucket { bucket: bucket.clone(), prefix }
            }
        }
    }

    /// Opens the location. Failing requests to a bucket are retried for at least `timeout`.
    pub(super) fn open(&self, timeout: Duration) -> anyhow::Result<Box<dyn Backend>> {
        match self {
            Location::Dir(dir) => Ok(Box::new(DirBackend(dir.clone()))),
            Location::Bucket { bucket, prefix } => open_bucket(bucket, prefix, timeout),
        }
    }
}

#[cfg(feature = "s3")]
fn open_bucket(bucket: &str, prefix: &str, timeout: Duration) -> anyhow::Result<Box<dyn Backend>> {
    Ok(Box::new(super::bucket::Bucket::open(bucket, prefix, timeout)?))
}

#[cfg(not(feature = "s3"))]
fn open_bucket(_: &str, _: &str, _: Duration) -> anyhow::Result<Box<dyn Backend>> {
    anyhow::bail!(WITHOUT_S3)
}

/// The error message of a build without S3 support.
const WITHOUT_S3: &str = "this program was built without s3:// support: install it from a package, or build it with \
     `cargo build --release --features s3`";

/// The error kind for a repository that is unreachable or reports an internal failure.
pub(super) const UNAVAILABLE: io::ErrorKind = io::ErrorKind::HostUnreachable;

/// Returns whether `error` is a possibly temporary outage of the whole repository, which says
/// nothing about any particular file.
pub(super) fn is_unavailable(error: &io::Error) -> bool {
    use io::ErrorKind::{NetworkDown, NetworkUnreachable, NotConnected, TimedOut};
    matches!(error.kind(), UNAVAILABLE | NetworkDown | NetworkUnreachable | NotConnected | TimedOut)
}

impl fmt::Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Dir(dir) => dir.display().fmt(out),
            Location::Bucket { bucket, prefix } if prefix.is_empty() => write!(out, "{S3}{bucket}"),
            Location::Bucket { bucket, prefix } => write!(out, "{S3}{bucket}/{prefix}"),
        }
    }
}

/// The storage backend of a repository. Files appear atomically.
pub(super) trait Backend {
    /// Returns the name and size of every file. A location that does not exist yet has no files.
    fn list(&self) -> anyhow::Result<FileListing>;

    /// Opens a file for reading, and returns it with its size.
    fn open(&self, name: &str) -> io::Result<(Box<dyn Read>, u64)>;

    /// Returns the temporary path at which to write `name` before calling [`Backend::publish`].
    /// `scratch` is a local directory.
    fn temp_path(&self, name: &str, scratch: &Path) -> PathBuf;

    /// Moves the complete and synced file `temp_path` into the repository as `name`.
    fn publish(&self, temp_path: &Path, name: &str) -> anyhow::Result<()>;

    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// The backend for a repository in a local directory.
struct DirBackend(PathBuf);

impl Backend for DirBackend {
    fn list(&self) -> anyhow::Result<FileListing> {
        let paths = match files::list(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            paths => paths?,
        };
        let named = paths.iter().filter_map(|path| {
            let bytes = match path.metadata() {
                Ok(found) if found.is_file() => found.len(),
                Ok(_) => return None,
                // Another server has removed the file since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
                    return None;
                }
                // List the file anyway, so that its reader gets the error. Omitting it would make
                // an older backup look like the newest.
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

    fn temp_path(&self, name: &str, _: &Path) -> PathBuf {
        temp_path_for(&self.0.join(name))
    }

    fn publish(&self, temp_path: &Path, name: &str) -> anyhow::Result<()> {
        Ok(Disk::rename_durably(temp_path, &self.0.join(name))?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        files::remove_all(&self.0.join(name))
    }
}

// Parsing of locations. Anything that looks like a URL is either understood or rejected. It is
// never treated as the name of a local directory, where the backups would be lost together with
// their server.

/// Prefixes that count as URL schemes even without a following slash, as in `s3:bucket`.
const SCHEMES: &[&str] = &["s3", "file", "gs", "gcs", "az", "azure", "b2", "sftp", "http", "https"];

const SUPPORTED_FORMS: &str = "give a directory, file:///DIR or s3://BUCKET/PREFIX";

/// Error messages never include any part of the input that could be a password.
impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Location, String> {
        let Some((scheme, rest)) = scheme_of(text) else {
            return Ok(Location::Dir(text.into()));
        };
        match scheme.to_ascii_lowercase().as_str() {
            "s3" if cfg!(feature = "s3") => parse_bucket_url(rest),
            "s3" => parse_bucket_url(rest).and(Err(WITHOUT_S3.to_owned())),
            "file" => parse_file_url(rest).map(Location::Dir),
            _ => Err(format!(
                "{}: is not supported: {SUPPORTED_FORMS}. Other services with the protocol of S3 need s3:// \
                 and AWS_ENDPOINT_URL. Write ./ before a directory whose name has a colon",
                scheme.escape_debug()
            )),
        }
    }
}

/// Splits a URL, or a remote path such as `host:/backups`, at its colon. Returns `None` for a local
/// path.
fn scheme_of(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let is_known = SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme));
    let is_url = !scheme.contains('/') && (is_known || rest.starts_with('/'));
    is_url.then_some((scheme, rest))
}

/// Parses the part of a URL after `s3:`.
fn parse_bucket_url(rest: &str) -> Result<Location, String> {
    let name = rest.strip_prefix("//").unwrap_or_default();
    let (bucket, prefix) = name.split_once('/').unwrap_or((name, ""));

    // Reject what looks like credentials: `user:password@` before the bucket (the password may
    // contain a slash), or a suspicious query string.
    let query = name.split_once('?').map_or(String::new(), |(_, query)| query.to_lowercase());
    if bucket.contains('@')
        || (bucket.contains(':') && prefix.contains('@'))
        || ["key", "secret", "password", "token"].iter().any(|word| query.contains(word))
    {
        return Err(
            "the address of a bucket is recorded and logged, so it takes no credentials: set \
                    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .to_owned(),
        );
    }
    if bucket.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Err("this names a host: write s3://bucket/prefix, and give the service's address \
                    in AWS_ENDPOINT_URL"
            .to_owned());
    }
    // Allow colons, because Ceph uses `tenant:bucket`.
    let is_name =
        bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte));
    if !is_name || bucket.trim_matches('.').is_empty() {
        return Err("this names no bucket: write it like s3://bucket/prefix".to_owned());
    }
    Ok(Location::Bucket { bucket: bucket.to_owned(), prefix: prefix.trim_matches('/').to_owned() })
}

/// Parses the part of a URL after `file:`, following RFC 8089.
fn parse_file_url(rest: &str) -> Result<PathBuf, String> {
    let path = rest.strip_prefix("//").map_or(rest, |rest| rest.trim_prefix("localhost"));
    if !path.starts_with('/') {
        return Err(
            "file: takes an absolute path on this machine, like file:///mnt/backups".to_owned()
        );
    }
    match percent_decode_str(path).decode_utf8() {
        Ok(path) if !path.contains('\0') => Ok(path.as_ref().into()),
        _ => Err("its %-escapes are not text: give the directory without file://".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_file_urls_parse_as_directories() {
        for (text, dir) in [
            ("/mnt/backups", "/mnt/backups"),
            ("backups", "backups"),
            ("", ""),
            ("at-12:00/x", "at-12:00/x"),
            ("./gs://b/x", "./gs://b/x"),
            ("/srv/gs:/b/x", "/srv/gs:/b/x"),
            ("100%20", "100%20"),
            ("file:///x", "/x"),
            ("FILE:///my%20backups", "/my backups"),
            ("file://localhost/x", "/x"),
            ("file:/x", "/x"),
        ] {
            assert_eq!(text.parse(), Ok(Location::Dir(dir.into())), "{text}");
        }
    }

    #[test]
    fn s3_urls_parse_with_an_optional_prefix() {
        for (text, shown) in [
            ("s3://b", "s3://b"),
            ("s3://b/", "s3://b"),
            ("S3://b//x/y/", "s3://b/x/y"),
            ("s3://tenant:b/x", "s3://tenant:b/x"),
            ("s3://b/me@work", "s3://b/me@work"),
        ] {
            assert_eq!(parse_bucket_url(&text["s3:".len()..]).unwrap().to_string(), shown);
            let wanted = if cfg!(feature = "s3") { Ok(shown) } else { Err(WITHOUT_S3) };
            let read = text.parse().map(|location: Location| location.to_string());
            assert_eq!(read.as_deref().map_err(String::as_str), wanted, "{text}");
        }
    }

    #[test]
    fn other_addresses_are_refused_without_their_passwords() {
        for (text, why) in [
            ("gs://b/x", "gs: is not supported"),
            ("gs:b", "gs: is not supported"),
            ("s3a://b/x", "s3a: is not supported"),
            ("https://me:hush@host/b", "AWS_ENDPOINT_URL"),
            ("me@host:/backups", "is not supported"),
            (" s3://b/x", "is not supported"),
            ("://b", "is not supported"),
            ("s3:/b/x", "names no bucket"),
            ("s3:b/x", "names no bucket"),
            ("s3:///x", "names no bucket"),
            ("s3://", "names no bucket"),
            ("s3://../x", "names no bucket"),
            ("s3://my bucket", "names no bucket"),
            ("s3://host:9000/b", "AWS_ENDPOINT_URL"),
            ("s3://me:hush@b/x", "no credentials"),
            ("s3://me:hush/hush@b/x", "no credentials"),
            ("s3://b/x?secret_key=hush", "no credentials"),
            ("file://x/y", "absolute path"),
            ("file://localhostx/y", "absolute path"),
            ("file:x", "absolute path"),
            ("file:///%ff", "not text"),
        ] {
            let error = text.parse::<Location>().unwrap_err();
            assert!(error.contains(why) && !error.contains("hush"), "{text}: {error}");
        }
    }
}
