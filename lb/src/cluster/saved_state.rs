//! The state that a load balancer keeps across restarts: its cluster, the initial voters if it
//! formed that cluster, and the load balancers that it introduces to servers.
//!
//! This state is only a cache, since the servers' own disks are authoritative. Losing it is safe as
//! long as a member of the cluster reports within
//! [`BOOTSTRAP_WAIT`](super::bootstrap::BOOTSTRAP_WAIT).
//!
//! The state is written before any initial voter learns of its membership. A load balancer that
//! crashes between two `Adopt` messages therefore completes the same bootstrap after a restart,
//! with the same ids, instead of starting a new one.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};
use base::os::files::{Disk, FileSystem as _, copy_path, read_with_fallback};
use cluster::control::MemberRecord;
use cluster::ids::{ClusterId, FolderId};
use serde::{Deserialize, Serialize};

/// The version of the file format. Files with a newer version are rejected.
const FORMAT: u32 = 1;

/// The name of the file in the load balancer's directory.
pub const FILE_NAME: &str = "lb-memory";

/// The state that a load balancer persists across restarts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedState {
    /// The cluster that this load balancer has formed or seen.
    pub cluster: Option<ClusterId>,
    /// The initial voters in registration order, if this load balancer formed the cluster. Empty if
    /// it learned about the cluster from a member.
    pub voters: Vec<MemberRecord>,
    /// The other load balancers that servers are told about when they register, oldest first.
    pub introduced: Vec<SocketAddr>,
}

impl SavedState {
    /// Returns the initial voter with the given directory id.
    pub(crate) fn voter(&self, folder: FolderId) -> Option<&MemberRecord> {
        self.voters.iter().find(|voter| voter.info.folder == folder)
    }
}

/// The JSON layout of the file.
#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    cluster: Option<ClusterId>,
    voters: Vec<MemberRecord>,
    #[serde(default)]
    introduced: Vec<SocketAddr>,
}

/// The format version alone. It is parsed first, because the rest of a newer format may have a
/// different shape.
#[derive(Deserialize)]
struct Version {
    format: u32,
}

/// Returns the path of the saved state for the load balancer in `dir`.
pub fn path(dir: &Path) -> PathBuf {
    dir.join(FILE_NAME)
}

/// Loads the saved state at startup, or returns an empty state if there is no file. If one of the
/// two copies is damaged or missing, both are rewritten.
///
/// # Errors
/// Fails if neither copy can be read, because they are damaged or have a newer format.
pub fn load(dir: &Path) -> anyhow::Result<SavedState> {
    let path = path(dir);
    let Some(saved) = read_with_fallback(&path, read)? else { return Ok(SavedState::default()) };
    let is_current = |path: &Path| matches!(read(path), Ok(Some(found)) if found == saved);
    if !is_current(&path) || !is_current(&copy_path(&path)) {
        // A failed repair is not fatal, because one copy is still readable.
        let _ = save(dir, &saved).inspect_err(|error| tracing::warn!("{error:#}"));
    }
    Ok(saved)
}

/// Reads the saved state without modifying any file, so this is safe while the load balancer is
/// running. Returns `None` if there is no readable state.
pub fn peek(dir: &Path) -> Option<SavedState> {
    read_with_fallback(&path(dir), read).ok().flatten()
}

/// Checks that the saved state could be loaded at startup, without modifying any file.
///
/// # Errors
/// Fails in the same cases as [`load`].
pub fn check(dir: &Path) -> anyhow::Result<()> {
    read_with_fallback(&path(dir), read).map(drop)
}

fn read(path: &Path) -> anyhow::Result<Option<SavedState>> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(error).with_context(|| format!("cannot read {}", path.display()));
        }
    };
    let advice = || {
        format!(
            "{} is damaged, and so is its copy; if the cluster's servers are running, it \
                 is safe to delete both, because the load balancer learns its cluster from them",
            path.display()
        )
    };
    let version: Version = serde_json::from_slice(&text).with_context(advice)?;
    if version.format > FORMAT {
        bail!(
            "{} has format {}, this program knows formats up to {FORMAT}: \
             start the version that wrote it",
            path.display(),
            version.format
        );
    }
    let Document { format: _, cluster, voters, introduced } =
        serde_json::from_slice(&text).with_context(advice)?;
    Ok(Some(SavedState { cluster, voters, introduced }))
}

/// Durably writes two copies of the saved state. The second copy matters because a load balancer
/// that lost its state might form another cluster.
///
/// # Errors
/// Fails if a file cannot be written. The error includes the path.
pub fn save(dir: &Path, saved: &SavedState) -> anyhow::Result<()> {
    let SavedState { cluster, voters, introduced } = saved.clone();
    let document = Document { format: FORMAT, cluster, voters, introduced };
    let mut text =
        serde_json::to_vec_pretty(&document).context("cannot encode the load balancer's state")?;
    text.push(b'\n');

    let path = path(dir);
    Disk::replace_with_copy(&path, &text)
        .with_context(|| format!("cannot write {}", path.display()))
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
    fn save_and_load_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()).unwrap(), SavedState::default());
        save(dir.path(), &example()).unwrap();
        assert_eq!(load(dir.path()).unwrap(), example());
        let other = SavedState { cluster: Some(ClusterId(10)), ..SavedState::default() };
        save(dir.path(), &other).unwrap();
        assert_eq!(load(dir.path()).unwrap(), other);
    }

    #[test]
    fn load_ignores_partial_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("lb-memory.tmp"), b"{\"form").unwrap();
        assert_eq!(load(dir.path()).unwrap(), SavedState::default());
    }

    #[test]
    fn load_repairs_a_damaged_copy() {
        let dir = tempfile::tempdir().unwrap();
        save(dir.path(), &example()).unwrap();
        let copies = [path(dir.path()), copy_path(&path(dir.path()))];
        for damaged in &copies {
            fs::write(damaged, "").unwrap();
            assert_eq!(load(dir.path()).unwrap(), example());
            assert_eq!(fs::read(&copies[0]).unwrap(), fs::read(&copies[1]).unwrap());
        }
    }

    #[test]
    fn load_rejects_damaged_and_newer_files_with_advice() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(path(dir.path()), b"{\"format\": 1, \"clus").unwrap();
        let error = format!("{:#}", load(dir.path()).unwrap_err());
        assert!(error.contains("lb-memory") && error.contains("delete"), "{error}");
        fs::write(path(dir.path()), b"{\"format\": 2, \"other\": true}").unwrap();
        let error = format!("{:#}", load(dir.path()).unwrap_err());
        assert!(error.contains("format 2"), "{error}");
    }

    #[test]
    fn save_error_names_the_missing_path() {
        let dir = tempfile::tempdir().unwrap();
        let gone = dir.path().join("gone");
        let error = format!("{:#}", save(&gone, &example()).unwrap_err());
        assert!(error.contains("gone/lb-memory"), "{error}");
    }
}
