//! Locks the data directory of a server or load balancer, so that only one process uses it at a
//! time. The lock is an advisory lock on the file `lock` in that directory.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};

use super::files::FILE_MODE;
use super::sync::locked;

/// The name of the lock file, which contains the owner's process id.
const LOCK: &str = "lock";

/// How long to retry before reporting that the directory is in use. Retrying is needed because a
/// process that only checks the lock ([`holder`]) also holds it briefly.
const ACQUIRE_TIMEOUT: Duration = Duration::from_millis(250);

/// The lock files that this process holds through `lock_for_life` or a `NodeLock`.
static HELD_LOCKS: Mutex<Vec<File>> = Mutex::new(Vec::new());

/// An error from locking a directory.
#[derive(Debug, thiserror::Error)]
pub enum FolderLockError {
    /// Another process is using the directory.
    #[error(
        "{dir} is in use by process {who}: stop that one first, or choose another directory",
        dir = dir.display(), who = pid.map_or("(unknown)".to_owned(), |pid| pid.to_string())
    )]
    Held {
        /// The directory.
        dir: PathBuf,
        /// The id of the process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The lock file could not be opened, locked or written.
    #[error("cannot lock {file}: {source}", file = file.display())]
    Io {
        /// The lock file.
        file: PathBuf,
        /// The underlying IO error.
        source: io::Error,
    },
}

/// An exclusive lock on a directory. It is released when this value is dropped or the process
/// exits.
#[derive(Debug)]
pub struct FolderLock {
    _file: File,
}

/// Locks the directory `dir`, which must exist, until this process exits. The lock survives `exec`,
/// and the new program should call this function again.
///
/// This process may additionally lock the same directory with [`FolderLock::acquire`].
///
/// # Errors
/// Returns [`FolderLockError::Held`] if another process is using the directory.
pub fn lock_for_life(dir: &Path) -> Result<(), FolderLockError> {
    // The program that ran before an `exec` may have left an open descriptor that holds the lock.
    let is_inherited = is_held_by(dir, std::process::id()) == Some(true);
    let file = lock(dir, is_inherited)?;
    if !is_inherited {
        // Clear close-on-exec. If this fails, the directory is unlocked for the duration of an
        // `exec`.
        let _ = fcntl(&file, FcntlArg::F_SETFD(FdFlag::empty()));
    }
    held_locks().push(file);
    Ok(())
}

/// A lock like that of [`lock_for_life`], but released on drop, for a node that may stop before
/// its process exits.
#[derive(Debug)]
pub struct NodeLock(RawFd);

impl NodeLock {
    /// Locks the directory `dir`, which must exist.
    ///
    /// # Errors
    /// Returns [`FolderLockError::Held`] if another process is using the directory.
    pub fn acquire(dir: &Path) -> Result<NodeLock, FolderLockError> {
        let file = lock(dir, false)?;
        let held = NodeLock(file.as_raw_fd());
        held_locks().push(file);
        Ok(held)
    }
}

impl Drop for NodeLock {
    fn drop(&mut self) {
        held_locks().retain(|file| file.as_raw_fd() != self.0);
    }
}

/// Returns whether this process already holds `lock` through `lock_for_life` or a `NodeLock`.
fn is_ours(lock: &File) -> bool {
    let id = |file: &File| file.metadata().map(|it| (it.dev(), it.ino()));
    id(lock).is_ok_and(|lock| held_locks().iter().any(|ours| id(ours).is_ok_and(|it| it == lock)))
}

fn held_locks() -> MutexGuard<'static, Vec<File>> {
    locked(&HELD_LOCKS)
}

impl FolderLock {
    /// Locks the directory `dir`, which must exist, and writes this process's id to its `lock`
    /// file.
    ///
    /// # Errors
    /// Returns [`FolderLockError::Held`] if another process is using the directory.
    pub fn acquire(dir: &Path) -> Result<FolderLock, FolderLockError> {
        lock(dir, false).map(|file| FolderLock { _file: file })
    }
}

/// Opens and locks the lock file. This also succeeds if this process already holds the lock through
/// `lock_for_life` or a `NodeLock`, or inherited it across `exec`.
fn lock(dir: &Path, is_inherited: bool) -> Result<File, FolderLockError> {
    let path = dir.join(LOCK);
    let failed = |source| FolderLockError::Io { file: path.clone(), source };
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    let mut file = file.open(&path).map_err(failed)?;
    let has_lock = is_inherited || is_ours(&file);
    let until = Instant::now() + ACQUIRE_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::Error(error)) => return Err(failed(error)),
            Err(TryLockError::WouldBlock) if has_lock => break,
            Err(TryLockError::WouldBlock) if Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(TryLockError::WouldBlock) => {
                let pid = read_pid(&mut file);
                return Err(FolderLockError::Held { dir: dir.to_owned(), pid });
            }
        }
    }
    write_pid(&file).map_err(failed)?;
    Ok(file)
}

/// Returns the id of the process that has locked `dir`, or `None` if the directory is unlocked or
/// does not exist.
pub fn holder(dir: &Path) -> Option<u32> {
    let mut file = File::open(dir.join(LOCK)).ok()?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => read_pid(&mut file),
        _ => None,
    }
}

/// Returns whether the local process `pid` has the lock file of `dir` open, or `None` if that
/// cannot be determined.
///
/// The id in the lock file is not proof by itself. If it was written by a process in a container,
/// or on another host that shares the directory, it refers to a different local process or to none.
pub fn is_held_by(dir: &Path, pid: u32) -> Option<bool> {
    let lock = fs::metadata(dir.join(LOCK)).ok()?;
    let proc = Path::new("/proc");
    if !proc.join("self").exists() {
        return None;
    }
    let files = match fs::read_dir(proc.join(pid.to_string()).join("fd")) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(false),
        // The process belongs to another user.
        Err(_) => return None,
    };
    let is_lock = |file: fs::DirEntry| {
        fs::metadata(file.path()).is_ok_and(|it| (it.dev(), it.ino()) == (lock.dev(), lock.ino()))
    };
    Some(files.flatten().any(is_lock))
}

/// Writes the process id to the locked file.
///
/// The file is modified in place, because a replacement file would not be locked. The id is padded
/// to a fixed length and written in a single call, so readers never see a partial id and
/// overwriting it needs no new disk space. The write is not synced, because no process holds the
/// lock after a power failure.
fn write_pid(file: &File) -> io::Result<()> {
    let pid = format!("{:<10}\n", std::process::id());
    file.write_all_at(pid.as_bytes(), 0)
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(holder(dir.path()), None);
        let lock = FolderLock::acquire(dir.path()).unwrap();
        assert_eq!(holder(dir.path()), Some(std::process::id()));
        assert_eq!(is_held_by(dir.path(), std::process::id()), Some(true));
        let error = FolderLock::acquire(dir.path()).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&std::process::id().to_string()), "{text}");
        assert!(text.contains(&dir.path().display().to_string()), "{text}");
        drop(lock);
        assert_eq!(holder(dir.path()), None);
        assert_eq!(is_held_by(dir.path(), std::process::id()), Some(false));
        FolderLock::acquire(dir.path()).unwrap();
    }

    #[test]
    fn lock_for_life_survives_dropping_a_folder_lock() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            lock_for_life(dir.path()).unwrap();
            drop(FolderLock::acquire(dir.path()).unwrap());
            assert_eq!(holder(dir.path()), Some(std::process::id()));
        }
    }

    #[test]
    fn acquire_error_names_a_missing_directory() {
        let dir = tempfile::tempdir().unwrap();
        let gone = dir.path().join("gone");
        let error = FolderLock::acquire(&gone).unwrap_err().to_string();
        assert!(error.contains("gone"), "{error}");
    }
}
