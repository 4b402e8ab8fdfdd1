//! What a load balancer remembers over a restart: its cluster, the first voters if it formed that
//! cluster, and the load balancers that it introduces to servers.
//!
//! This saved state is a cache, because the servers' own disks decide. Losing it is safe if a
//! member of the cluster reports within [`BOOTSTRAP_WAIT`](super::bootstrap::BOOTSTRAP_WAIT).
//!
//! The saved state is written before the first voter hears of its membership. So a load balancer
//! that dies between two `Adopt` messages completes the same bootstrap later, with the same ids,
//! instead of starting another one.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};
use base::os::files::{Disk, FileSystem as _, copy_of, either};
use cluster::control::MemberRecord;
use cluster::ids::{ClusterId, FolderId};
use serde::{Deserialize, Serialize};

/// The version of the file's format. Files with a newer one are refused.
const FORMAT: u32 = 1;

/// The file's name in the load balancer's folder.
pub const FILE_NAME: &str = "lb-memory";

/// The remembered cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedState {
    /// The cluster that this load balancer has formed or seen.
    pub cluster: Option<ClusterId>,
    /// The first voters, in the order of their registration, if this load balancer formed the
    /// cluster. Empty if it has only seen it.
    pub voters: Vec<MemberRecord>,
    /// The load balancers that servers hear of when they register, the latest one last.
    pub introduced: Vec<SocketAddr>,
}

impl SavedState {
    /// The record of `folder` among the first voters.
    pub(crate) fn voter(&self, folder: FolderId) -> Option<&MemberRecord> {
        self.voters.iter().find(|voter| voter.info.folder == folder)
    }
}

/// The file's content.
#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    cluster: Option<ClusterId>,
    voters: Vec<MemberRecord>,
    #[serde(default)]
    introduced: Vec<SocketAddr>,
}

/// Only the version, because the rest of a newer format may have another shape.
#[derive(Deserialize)]
struct Version {
    format: u32,
}

/// The path of the saved state of the load balancer in `dir`.
pub fn path(dir: &Path) -> PathBuf {
    dir.join(FILE_NAME)
}

/// Reads the saved state at a start. Without a file, it is empty. If one of the two copies is
/// damaged or missing, both are written again.
///
/// # Errors
/// Neither copy can be read: they are damaged, or of a newer format.
pub fn load(dir: &Path) -> anyhow::Result<SavedState> {
    let path = path(dir);
    let Some(saved) = either(&path, read)? else { return Ok(SavedState::default()) };
    let says_so = |path: &Path| matches!(read(path), Ok(Some(found)) if found == saved);
    if !says_so(&path) || !says_so(&copy_of(&path)) {
        // The copy that was read is enough for now.
        let _ = save(dir, &saved).inspect_err(|error| tracing::warn!("{error:#}"));
    }
    Ok(saved)
}

/// Reads the saved state and changes nothing, so the load balancer may run. `None` if there is
/// none.
pub fn peek(dir: &Path) -> Option<SavedState> {
    either(&path(dir), read).ok().flatten()
}

/// Checks that a start could read it, and changes nothing.
///
/// # Errors
/// As [`load`].
pub fn check(dir: &Path) -> anyhow::Result<()> {
    either(&path(dir), read).map(drop)
}

fn read(path: &Path) -> anyhow::Result<Option<SavedState>> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(error).with_context(|| format!("cannot read {}", path.display()));
        }
    };
    let way_out = || {
        format!(
            "{} is damaged, and so is its copy; with the servers of its cluster running it is safe to \
             delete both: the load balancer learns its cluster from them",
            path.display()
        )
    };
    let version: Version = serde_json::from_slice(&text).with_context(way_out)?;
    if version.format > FORMAT {
        bail!(
            "{} has format {}, this program knows formats up to {FORMAT}: \
             start the version that wrote it",
            path.display(),
            version.format
        );
    }
    let Document { format: _, cluster, voters, introduced } =
        serde_json::from_slice(&text).with_context(way_out)?;
    Ok(Some(SavedState { cluster, voters, introduced }))
}

/// Writes the saved state durably, in two copies. A load balancer that forgot its cluster might
/// form another one.
///
/// # Errors
/// The disk refused; the error names the file.
pub fn save(dir: &Path, saved: &SavedState) -> anyhow::Result<()> {
    let SavedState { cluster, voters, introduced } = saved.clone();
    let document = Document { format: FORMAT, cluster, voters, introduced };
    let mut text = serde_json::to_vec_pretty(&document).context("cannot encode the memory")?;
    text.push(b'\n');

    let path = path(dir);
    Disk::replace_twice(&path, &text).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use cluster::control::MemberInfo;
    use cluster::ids::ServerId;

    use super::*;

    fn example() -> SavedState {
        let info = MemberInfo {
            folder: FolderId(7),
            name: "srv-1".to_owned(),
            peer: "127.0.0.1:6001".parse().unwrap(),
            client: "127.0.0.1:7001".parse().unwrap(),
            incarnation: None,
            standby: false,
        };
        SavedState {
            cluster: Some(ClusterId(9)),
            voters: vec![MemberRecord { id: ServerId(1), voter: true, info }],
            introduced: vec!["127.0.0.1:5003".parse().unwrap()],
        }
    }

    #[test]
    fn what_is_saved_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()).unwrap(), SavedState::default());
        save(dir.path(), &example()).unwrap();
        assert_eq!(load(dir.path()).unwrap(), example());
        let other = SavedState { cluster: Some(ClusterId(10)), ..SavedState::default() };
        save(dir.path(), &other).unwrap();
        assert_eq!(load(dir.path()).unwrap(), other);
    }

    #[test]
    fn a_half_written_file_beside_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("lb-memory.tmp"), b"{\"form").unwrap();
        assert_eq!(load(dir.path()).unwrap(), SavedState::default());
    }

    #[test]
    fn one_copy_will_do_and_is_written_twice_again() {
        let dir = tempfile::tempdir().unwrap();
        save(dir.path(), &example()).unwrap();
        let copies = [path(dir.path()), copy_of(&path(dir.path()))];
        for damaged in &copies {
            fs::write(damaged, "").unwrap();
            assert_eq!(load(dir.path()).unwrap(), example());
            assert_eq!(fs::read(&copies[0]).unwrap(), fs::read(&copies[1]).unwrap());
        }
    }

    #[test]
    fn damage_and_newer_formats_are_refused_with_the_file_and_a_way_out() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(path(dir.path()), b"{\"format\": 1, \"clus").unwrap();
        let error = format!("{:#}", load(dir.path()).unwrap_err());
        assert!(error.contains("lb-memory") && error.contains("delete"), "{error}");
        fs::write(path(dir.path()), b"{\"format\": 2, \"other\": true}").unwrap();
        let error = format!("{:#}", load(dir.path()).unwrap_err());
        assert!(error.contains("format 2"), "{error}");
    }

    #[test]
    fn a_folder_that_is_gone_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let gone = dir.path().join("gone");
        let error = format!("{:#}", save(&gone, &example()).unwrap_err());
        assert!(error.contains("gone/lb-memory"), "{error}");
    }
}
