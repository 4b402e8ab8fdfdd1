//! Checks the data directory: its permissions, its cluster key, and the free space.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use host::data_dir::{DataDir, owner};
use host::output::suggestions;
use host::output::table::size;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use transport::ClusterKey;

use super::{Finding, LocalNode};

/// The permission bits for everyone except the owner.
const GROUP_AND_WORLD_BITS: u32 = 0o077;

/// The permission bits for everyone except the owner and the group.
const WORLD_BITS: u32 = 0o007;

/// The setgid bit, which marks a directory that is meant to be shared with its group.
const SETGID: u32 = 0o2000;

/// The space that a server's log needs between checkpoints with the default options: the current
/// segment and the next one.
const LOG_BYTES: u64 = 128 << 20;

/// Checks the data directory, which need not exist.
pub(super) fn check(data_dir: &DataDir, nodes: &[LocalNode]) -> Vec<Finding> {
    vec![
        check_permissions(data_dir, nodes),
        check_key(data_dir, nodes),
        check_space(data_dir, nodes),
    ]
}

/// Returns `dir` if it exists, or else its nearest existing ancestor.
pub(super) fn nearest_existing_dir(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("/"))
}

/// Checks that the directory is writable, and that other users cannot access the nodes' files.
fn check_permissions(data_dir: &DataDir, nodes: &[LocalNode]) -> Finding {
    const ABOUT: &str = "folder";
    let dir = data_dir.dir();
    let shown = dir.display();
    let place = nearest_existing_dir(dir);
    if let Err(errno) = access(place, AccessFlags::W_OK | AccessFlags::X_OK) {
        let otherwise = "make it writable, or choose another directory with --dir";
        let advice = owner::advice_on_data_dir(place, &io::Error::from(errno), otherwise);
        return Finding::problem(
            ABOUT,
            format!("{} cannot be written: {}", place.display(), errno.desc()),
            advice,
        );
    }
    if place != dir {
        return Finding::ok(ABOUT, format!("{shown} does not exist yet, and can be created"));
    }
    let inner = nodes.iter().map(|known| known.node.dir.clone());
    match open_to_others(dir, inner) {
        None => Finding::ok(ABOUT, format!("{shown} is writable, and other users cannot read it")),
        Some(open) => Finding::problem(
            ABOUT,
            format!("other users can look into {}", open.display()),
            format!("chmod -R go= {}", suggestions::quoted_path(&open)),
        ),
    }
}

/// Returns the first of the `inner` directories that other users can access. If `dir` itself is
/// private, so is everything in it.
fn open_to_others(dir: &Path, inner: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    let is_open = |path: &Path| {
        let mode = path.metadata().map(|about| about.permissions().mode());
        // Kubernetes gives the pod's group access to a volume at every start, and sets the setgid
        // bit.
        mode.is_ok_and(|mode| {
            mode & (if mode & SETGID == 0 { GROUP_AND_WORLD_BITS } else { WORLD_BITS }) != 0
        })
    };
    if is_open(dir) { inner.into_iter().find(|path| is_open(path)) } else { None }
}

/// Checks that the cluster key can be loaded and is private, or, if it is a certificate, that it
/// does not expire soon.
fn check_key(data_dir: &DataDir, nodes: &[LocalNode]) -> Finding {
    const ABOUT: &str = "key";
    let path = data_dir.key_file();
    let mode = path.metadata().map(|about| about.permissions().mode());
    if matches!(&mode, Err(error) if error.kind() == io::ErrorKind::NotFound) {
        return match nodes {
            [] => Finding::ok(
                ABOUT,
                "there is no cluster key yet: a new cluster creates one; to add this host \
                     to another cluster, copy its cluster.key here",
            ),
            _ => Finding::problem(
                ABOUT,
                format!("{} is missing", path.display()),
                "copy it from another host of the cluster: without it, no node can join",
            ),
        };
    }
    match ClusterKey::load(&path) {
        Err(error) => Finding::failed(ABOUT, error.to_string()),
        Ok(key) if key.expires_soon() => Finding::problem(
            ABOUT,
            format!("the certificate that {} names expires within two weeks", path.display()),
            "replace it: nodes reload it automatically",
        ),
        Ok(key) if key.is_certificate() => {
            Finding::ok(ABOUT, "this host's certificate is valid for more than two weeks")
        }
        Ok(key) => match ClusterKey::exposure(&path) {
            Some((_, remedy)) => Finding::problem(
                ABOUT,
                format!(
                    "other users can read {}, which lets them join the cluster",
                    path.display()
                ),
                remedy,
            ),
            None => {
                let is_shared = mode.is_ok_and(|mode| mode & GROUP_AND_WORLD_BITS != 0);
                let who = if is_shared { "root and one group" } else { "its owner" };
                let what = format!("only {who} can read the cluster key, whose fingerprint is");
                let fingerprint = key.fingerprint();
                Finding::ok(ABOUT, format!("{what} {fingerprint}; every host needs the same"))
            }
        },
    }
}

/// Checks that the disk has space for the next checkpoint and the log of each local server.
fn check_space(data_dir: &DataDir, nodes: &[LocalNode]) -> Finding {
    // The next checkpoint is written while the previous one still exists.
    let checkpoint = |known: &LocalNode| {
        known.node.dir.join("keystore-file").metadata().map_or(0, |about| about.len())
    };
    let servers = nodes.iter().filter(|known| known.node.dir.join("log-file").exists());
    let needed = servers.map(|known| checkpoint(known) + LOG_BYTES).sum::<u64>().max(LOG_BYTES);
    match statvfs(nearest_existing_dir(data_dir.dir())) {
        Ok(disk) => {
            grade_free_space(product(disk.blocks_available(), disk.fragment_size()), needed)
        }
        Err(errno) => Finding::hint(
            "space",
            format!("free space is unknown: {}", errno.desc()),
            "check with df: a full disk stops all writes",
        ),
    }
}

/// Multiplies two `statvfs` fields, whose integer types differ between platforms.
fn product(one: impl Into<u64>, other: impl Into<u64>) -> u64 {
    one.into() * other.into()
}

fn grade_free_space(free: u64, needed: u64) -> Finding {
    let what = format!("{} are free", size(free));
    match free >= needed {
        true => Finding::ok("space", what),
        false => Finding::problem(
            "space",
            format!("only {what}, and the next checkpoint with its log may need {}", size(needed)),
            "free some space, or move the directory to a larger disk: a full disk stops \
                 all writes",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::super::Grade;
    use super::super::tests::stopped;
    use super::*;

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn directory_is_private_if_it_or_all_node_directories_are() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(&temp.path().join("data")).unwrap();
        let nodes = [stopped(&data_dir, "srv-1")];
        chmod(&nodes[0].node.dir, 0o755);
        assert_eq!(check_permissions(&data_dir, &nodes).state, Grade::Ok);
        chmod(data_dir.dir(), 0o755);
        let open = check_permissions(&data_dir, &nodes);
        assert_eq!(open.state, Grade::Problem);
        assert!(open.what.ends_with("data/srv-1"), "{open:?}");
        for (mode, state) in [(0o770, Grade::Problem), (0o2770, Grade::Ok), (0o700, Grade::Ok)] {
            chmod(&nodes[0].node.dir, mode);
            assert_eq!(check_permissions(&data_dir, &nodes).state, state, "{mode:o}");
        }
        let none = DataDir::at(&temp.path().join("a/b")).unwrap();
        assert!(check_permissions(&none, &[]).what.contains("does not exist yet"));
        assert_eq!(nearest_existing_dir(none.dir()), temp.path());
    }

    #[test]
    fn key_check_reports_missing_exposed_and_invalid_keys() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        assert_eq!(check_key(&data_dir, &[]).state, Grade::Ok);
        let nodes = [stopped(&data_dir, "srv-1")];
        assert!(check_key(&data_dir, &nodes).what.contains("missing"));
        ClusterKey::load_or_create(&data_dir.key_file()).unwrap();
        assert_eq!(check_key(&data_dir, &nodes).state, Grade::Ok);
        chmod(&data_dir.key_file(), 0o644);
        assert!(check_key(&data_dir, &nodes).advice.unwrap().contains("chmod 600"));
        fs::write(data_dir.key_file(), "no key").unwrap();
        assert!(check_key(&data_dir, &nodes).what.contains("is not a cluster key"));
    }

    #[test]
    fn too_little_space_for_a_checkpoint_is_a_problem() {
        assert_eq!(grade_free_space(1 << 30, 1 << 29).state, Grade::Ok);
        let full = grade_free_space(1 << 29, 1 << 30);
        assert_eq!(full.state, Grade::Problem);
        assert!(full.what.contains("512M") && full.what.contains("1.0G"), "{full:?}");
    }
}
