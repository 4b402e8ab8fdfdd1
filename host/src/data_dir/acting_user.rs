//! Lets root run commands on a data directory that belongs to a service's user.
//!
//! The store makes its files readable only by their owner, so the service could not read a file
//! that root has created. Before a command writes anything, it therefore calls [`become_owner`],
//! which chooses a user as follows.
//!
//! If the directory has nodes, the command runs as their owner. But if any of their files belongs
//! to root, the command stays root: root has run these nodes before, and they may need its
//! privileges.
//!
//! If the directory has no nodes, the command stays root, with two exceptions. Inside the `dir` of
//! the package's systemd unit, it runs as the owner of the nearest existing directory. A restore
//! runs as the owner of the target directory or, if that does not exist yet, as the system account
//! that owns the directory above it.

use std::ffi::CString;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base::os::container::runs_in_image;
use base::os::files::{Disk, FileSystem as _, copy_path};
use config::values::{is_node_dir, resolve_data_dir};
use nix::sys::prctl;
use nix::unistd::{
    Gid, Uid, User, getgroups, initgroups, setegid, seteuid, setgid, setgroups, setuid,
};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

use super::launcher::UNIT_DIR;
use super::{DataDir, SETTINGS, owner};
use crate::output::{CommandResult, Failure, complain, suggestions};

/// The user ids that Linux distributions give to people, as opposed to services.
const LOGIN_ACCOUNTS: RangeInclusive<u32> = 1000..=60_000;

const GROUP_WRITE: u32 = 0o020;
const WORLD_WRITE: u32 = 0o002;

/// What a command intends to do in a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent {
    /// Run or start nodes. The process gives up root permanently, as if it ran under `sudo -u`.
    RunNodes,
    /// Change the files of existing nodes.
    ChangeNodes,
    /// Restore data into a directory that need not exist, or may have lost its nodes.
    Restore,
    /// Write a file, such as a backup, into a directory that may be a store's or Redis's `dir`.
    WriteFile,
}

/// The user that a directory's files must belong to.
struct Owner {
    uid: Uid,
    gid: Gid,
    /// `None` if the user database has no entry for `uid`.
    name: Option<String>,
}

/// If root started this process, switches to the user who must own the files in `dir`. A later call
/// for another directory replaces the choice, unless the intent was [`Intent::RunNodes`].
///
/// Commands that run no nodes keep root's permission to read any file, because their input may be
/// private to root. They write only with the owner's permissions.
///
/// # Errors
/// Fails if the system does not allow this process to change its user.
pub fn become_owner(dir: &Path, intent: Intent) -> CommandResult {
    // The container image has chosen its user already; see `process::image_user`.
    if !Uid::current().is_root() || runs_in_image() {
        return Ok(());
    }
    return_to_root().map_err(|error| Failure::refused(format!("cannot act as root: {error}")))?;
    let data_dir = DataDir::at(dir)?;
    let dir = data_dir.dir();
    let Some(existing) = dir.ancestors().find(|path| path.is_dir()) else { return Ok(()) };
    let Some(owner) = choose_owner(dir, existing, intent) else { return Ok(()) };
    if ignores_owners(existing) {
        return Ok(());
    }
    let switched = match intent {
        Intent::RunNodes => owner.assume_permanently(existing),
        Intent::ChangeNodes | Intent::Restore | Intent::WriteFile => owner.assume_for_writing(),
    };
    switched.map_err(|error| {
        Failure::refused(format!(
            "cannot act as the owner of {} ({error}). It belongs to {}",
            dir.display(),
            owner::run_as_advice(owner.uid.as_raw())
        ))
    })
}

/// Chooses the user by the rules at the top of this file. `existing` is `dir`, or its nearest
/// ancestor that exists. Returns `None` if the command stays root.
fn choose_owner(dir: &Path, existing: &Path, intent: Intent) -> Option<Owner> {
    let dir_meta = existing.metadata().ok()?;
    let store =
        if intent == Intent::WriteFile { resolve_data_dir(dir.to_owned()) } else { dir.into() };
    let nodes = node_directories(&store);

    // Decide whether the directory's own owner is a candidate, in case no node supplies one.
    let is_system_account = !LOGIN_ACCOUNTS.contains(&dir_meta.uid());
    let is_private = dir_meta.mode() & WORLD_WRITE == 0;
    let inherits_owner = is_in_unit_dir(existing)
        || intent == Intent::Restore && is_private && (existing == dir || is_system_account);

    // Trust a node's owner only if it also owns the directory, or if the directory is writable by
    // its group but not by everybody. In a world-writable directory, anybody could have created a
    // node.
    let can_write = |node: &Metadata| {
        node.uid() == dir_meta.uid() || is_private && dir_meta.mode() & GROUP_WRITE != 0
    };
    let node_owners = nodes.iter().filter_map(|node| node.metadata().ok()).filter(can_write);
    let mut candidates = node_owners.chain(inherits_owner.then(|| dir_meta.clone()));
    let owner = Owner::of_file(&candidates.find(|candidate| candidate.uid() != 0)?);

    // A file that belongs to root shows that root has run these nodes before.
    if let Some(file) = nodes.iter().find_map(|node| find_root_owned_file(node)) {
        complain!(
            "store: warning: {} belongs to root, so this command runs as root, too. If \
                 user {name} runs this store, make that user the owner of all files \
                 afterwards: `chown -R {name}:{} {}`",
            file.display(),
            owner.gid,
            suggestions::quoted_path(dir),
            name = owner.label(),
        );
        return None;
    }
    Some(owner)
}

/// Returns whether an existing directory is the `dir` of the package's systemd unit, or is below
/// it.
fn is_in_unit_dir(dir: &Path) -> bool {
    // `UNIT_DIR` may be a link to another disk.
    let resolved = dir.canonicalize().ok().zip(Path::new(UNIT_DIR).canonicalize().ok());
    resolved.is_some_and(|(dir, unit_dir)| dir.starts_with(unit_dir))
}

/// Returns the node directories in `dir`, or `dir` itself if it belongs to a server of a fixed
/// cluster.
fn node_directories(dir: &Path) -> Vec<PathBuf> {
    if copy_path(&dir.join(SETTINGS)).exists() {
        return vec![dir.to_owned()];
    }
    children(dir).filter(|child| is_node_dir(child)).collect()
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Searches a tree for a file or directory that belongs to root. Symbolic links and the
/// `lost+found` of a mounted disk are skipped.
fn find_root_owned_file(path: &Path) -> Option<PathBuf> {
    let found = path.symlink_metadata().ok()?;
    if found.is_symlink() || path.ends_with(super::LOST_FOUND) {
        return None;
    }
    if found.uid() == 0 {
        return Some(path.to_owned());
    }
    found.is_dir().then(|| children(path).find_map(|child| find_root_owned_file(&child)))?
}

/// Returns whether the file system reports another owner even for files that root creates, as
/// network shares and the shared directories of virtual machines do. Root may then be the store's
/// real user.
fn ignores_owners(dir: &Path) -> bool {
    let probe = dir.join(format!("owner-{}.tmp", std::process::id()));
    let created = Disk::create(&probe).and_then(|file| file.metadata());
    let _ = fs::remove_file(&probe);
    created.is_ok_and(|file| file.uid() != 0)
}

fn return_to_root() -> nix::Result<()> {
    if Uid::effective().is_root() {
        return Ok(());
    }
    seteuid(Uid::current()).and_then(|()| setegid(Gid::current()))
}

impl Owner {
    fn of_file(file: &Metadata) -> Owner {
        let uid = Uid::from_raw(file.uid());
        let account = User::from_uid(uid).ok().flatten();
        let gid = account.as_ref().map_or(Gid::from_raw(file.gid()), |account| account.gid);
        Owner { uid, gid, name: account.map(|account| account.name) }
    }

    /// Returns the user's name, or the uid if the user has no name.
    fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.uid.to_string())
    }

    /// Takes on the owner's groups and effective ids. This clears the effective capabilities.
    fn assume(&self) -> io::Result<()> {
        match &self.name {
            Some(name) => initgroups(&CString::new(name.as_str())?, self.gid)?,
            None => setgroups(&[self.gid])?,
        }
        setegid(self.gid)?;
        Ok(seteuid(self.uid)?)
    }

    /// Writes as the owner from now on, but can still read all files, and find and stop all
    /// processes. Capabilities apply to the calling thread and to the threads that it starts later.
    fn assume_for_writing(&self) -> io::Result<()> {
        self.assume()?;
        let kept = CapabilitySet::DAC_READ_SEARCH | CapabilitySet::KILL | CapabilitySet::SYS_PTRACE;
        let mut sets = capabilities(None)?;
        sets.effective = sets.permitted & kept;
        Ok(set_capabilities(None, sets)?)
    }

    /// Becomes the owner permanently, unless the owner cannot access `dir`. In that case, none of
    /// the owner's processes can be using the directory by this path. It must be a copy or a
    /// container's volume, so the process stays root.
    fn assume_permanently(&self, dir: &Path) -> io::Result<()> {
        let groups_of_root = getgroups()?;
        self.assume()?;
        let reached = dir.metadata();
        return_to_root()?;
        if reached.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            return Ok(setgroups(&groups_of_root)?);
        }
        setgid(self.gid)?;
        setuid(self.uid)?;
        // Changing the user has made this process's directory in /proc inaccessible, but other
        // commands need to read it.
        prctl::set_dumpable(true)?;
        complain!("store: running as user {}, who owns {}", self.label(), dir.display());
        Ok(())
    }
}
