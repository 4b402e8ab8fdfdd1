//! Atomic, durable writes of small files. After a power failure, a file has either its old or its
//! new contents, never a mixture.
//!
//! ```text
//! settings.json.tmp    is written and synced
//! settings.json        is replaced by renaming that file; then the directory is synced
//! settings.json.copy   is written in the same way
//! ```
//!
//! Without the sync before the rename, a power failure could leave an empty file. Without the sync
//! after it, the old file could reappear. Settings, identities, keys, notes and backups are all
//! written this way ([`FileSystem::replace`]). Files that a node needs in order to start are stored
//! twice, because the disk may damage one copy later ([`FileSystem::replace_with_copy`],
//! [`read_with_fallback`]).
//!
//! Everything created here is accessible only to its owner: files have mode 0600 and
//! directories 0700. [`restrict_to_owner`] tightens the permissions of existing files and
//! directories.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ring::rand::{SecureRandom as _, SystemRandom};

/// The mode of new files: read and write access for the owner only.
pub const FILE_MODE: u32 = 0o600;

/// The mode of new directories: full access for the owner only.
pub const DIR_MODE: u32 = 0o700;

/// The permission bits of all users except the owner.
const OTHERS: u32 = 0o077;

/// The file system operations needed to write a small file. It is implemented by the operating
/// system ([`Disk`]) and by wrappers in tests.
pub trait FileSystem {
    /// An open file.
    type File: Write;

    /// Creates an empty file, replacing any existing one, and opens it for writing. Only its owner
    /// can read it.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    fn create(path: &Path) -> io::Result<Self::File>;

    /// Makes the file's contents durable.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    fn sync(file: &Self::File) -> io::Result<()>;

    /// Renames `from` to `to`, replacing any existing file of that name.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    fn rename(from: &Path, to: &Path) -> io::Result<()>;

    /// Makes the entries of the directory `dir` durable.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    fn sync_dir(dir: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    fn remove_file(path: &Path) -> io::Result<()>;

    /// Durably renames the file or directory `from`, which must already be synced, to `to`.
    ///
    /// # Errors
    /// Returns any error from the operating system.
    fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
        Self::rename(from, to)?;
        Self::sync_dir(parent_dir(to))
    }

    /// Atomically and durably replaces the file at `path` with the data that `fill` writes.
    ///
    /// # Errors
    /// Returns any error from `fill` or the operating system. The old file is then unchanged,
    /// unless only the final directory sync failed.
    fn replace_with<T, E: From<io::Error>>(
        path: &Path,
        fill: impl FnOnce(&mut Self::File) -> Result<T, E>,
    ) -> Result<T, E> {
        let temp_file = temp_path_for(path);
        let written = Self::create(&temp_file).map_err(E::from).and_then(|mut file| {
            let written = fill(&mut file)?;
            Self::sync(&file)?;
            Self::rename_durably(&temp_file, path)?;
            Ok(written)
        });
        if written.is_err() {
            // Remove the temporary file, so that it does not keep using space on a full disk.
            let _ = Self::remove_file(&temp_file);
        }
        written
    }

    /// Atomically and durably replaces the file at `path` with `bytes`.
    ///
    /// # Errors
    /// Fails in the same cases as [`FileSystem::replace_with`].
    fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
        Self::replace_with(path, |file| file.write_all(bytes))
    }

    /// Replaces the file and then its [copy](copy_path), each like [`FileSystem::replace`]. A crash
    /// leaves at least one of them intact. If they differ, the primary file takes precedence.
    ///
    /// # Errors
    /// Fails in the same cases as [`FileSystem::replace_with`].
    fn replace_with_copy(path: &Path, bytes: &[u8]) -> io::Result<()> {
        Self::replace(path, bytes)?;
        Self::replace(&copy_path(path), bytes)
    }
}

/// The real file system.
#[derive(Clone, Copy, Debug)]
pub struct Disk;

impl FileSystem for Disk {
    type File = File;

    fn create(path: &Path) -> io::Result<File> {
        // Never reuse an existing file. In a shared directory, another user may have created it and
        // could read whatever is written to it.
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(path),
        }
    }

    fn sync(file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn rename(from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_dir(dir: &Path) -> io::Result<()> {
        static WARNED: std::sync::Once = std::sync::Once::new();
        match File::open(dir)?.sync_all() {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
                ) =>
            {
                // A command may create its directory before logging is set up, so do not use up the
                // one-time warning until it can be logged.
                if tracing::enabled!(tracing::Level::WARN) {
                    WARNED.call_once(|| tracing::warn!(
                        "the file system of {} cannot sync directories, so a power cut may lose new files and \
                         their writes: a local disk is safer", dir.display()));
                }
                Ok(())
            }
            synced => synced,
        }
    }

    fn remove_file(path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }
}

/// Returns `path` with `suffix` appended to its file name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns the path of the temporary file that is renamed to `path` once it is complete.
pub fn temp_path_for(path: &Path) -> PathBuf {
    with_suffix(path, ".tmp")
}

/// Returns the path of the copy that [`FileSystem::replace_with_copy`] writes.
pub fn copy_path(path: &Path) -> PathBuf {
    with_suffix(path, ".copy")
}

/// Returns the directory that contains `path`.
pub fn parent_dir(path: &Path) -> &Path {
    let dir = path.parent().filter(|dir| !dir.is_empty());
    dir.unwrap_or(Path::new("."))
}

/// Durably creates the file `path` with the contents `bytes`, creating its directory if necessary.
///
/// The file is written under a temporary name and then hard-linked to `path`. Unlike a rename,
/// linking fails if the name exists, so if several processes race, the first one wins.
///
/// # Errors
/// Returns any error from the operating system, including `AlreadyExists` if `path` exists.
pub fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create_dirs(parent_dir(path))?;
    let mut nonce = [0; 8];
    SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("no randomness"))?;
    let temp_file = with_suffix(path, &format!(".{:016x}", u64::from_le_bytes(nonce)));
    let written = (|| {
        let mut file = Disk::create(&temp_file)?;
        file.write_all(bytes)?;
        Disk::sync(&file)?;
        fs::hard_link(&temp_file, path).or_else(|_| {
            // Network shares may not support hard links. In that case, lock the directory so that
            // only the first process renames its file.
            let dir = File::open(parent_dir(path))?;
            let _ = dir.lock();
            match path.symlink_metadata() {
                Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
                Err(_) => fs::rename(&temp_file, path),
            }
        })
    })();
    // Remove the temporary name, which could otherwise expose a secret. The hard link keeps the
    // contents.
    let removed = if temp_file.exists() { fs::remove_file(&temp_file) } else { Ok(()) };
    written.and(removed)?;
    Disk::sync_dir(parent_dir(path))
}

/// Reads the file at `path` with `read`, falling back to its copy if the file is damaged or
/// missing. Returns `None` if neither exists.
///
/// # Errors
/// Returns the error for the primary file if the copy cannot be used either.
pub fn read_with_fallback<T, E: Display>(
    path: &Path,
    read: impl Fn(&Path) -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let first = read(path);
    if let Ok(Some(_)) = first {
        return first;
    }
    let Ok(Some(found)) = read(&copy_path(path)) else { return first };
    let why = first.err().map_or("it is missing".to_owned(), |error| error.to_string());
    tracing::warn!(file = %path.display(), why, "cannot use the file, so its copy is used");
    Ok(Some(found))
}

/// Durably creates the directory `dir` and any missing parent directories.
///
/// # Errors
/// Returns any error from the operating system.
pub fn create_dirs(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = parent_dir(dir);
    create_dirs(parent)?;
    match DirBuilder::new().mode(DIR_MODE).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !dir.is_dir() => Err(error),
        // Sync even if another process created the directory, because that process may not have
        // synced it yet.
        _ => Disk::sync_dir(parent),
    }
}

/// Removes all group and other permissions from `path` and, if it is a directory, from everything
/// in it. Returns the number of files and directories that were changed. Symbolic links are not
/// followed.
///
/// # Errors
/// Returns any error from the operating system, for example for a file owned by another user.
pub fn restrict_to_owner(path: &Path) -> io::Result<usize> {
    let metadata = match fs::symlink_metadata(path) {
        // A running server may have removed the file in the meantime.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        metadata => metadata?,
    };
    if metadata.is_symlink() {
        return Ok(0);
    }
    let mode = metadata.permissions().mode();
    let mut changed = 0;
    if mode & OTHERS != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !OTHERS))?;
        changed += 1;
    }
    if metadata.is_dir() {
        for item in fs::read_dir(path)? {
            changed += restrict_to_owner(&item?.path())?;
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn text(path: &Path) -> Result<Option<String>, String> {
        match fs::read(path) {
            Ok(bytes) if bytes.is_empty() => Err("it is empty".to_owned()),
            Ok(bytes) => Ok(Some(String::from_utf8(bytes).unwrap())),
            Err(_) => Ok(None),
        }
    }

    #[test]
    fn replace_is_atomic() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("note");
        Disk::replace(&path, b"old").unwrap();
        let broken = Disk::replace_with(&path, |file| {
            file.write_all(b"ne")?;
            Err::<(), _>(io::Error::other("the source is gone"))
        });
        assert_eq!(broken.unwrap_err().to_string(), "the source is gone");
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left beside");
        Disk::replace(&path, b"new").unwrap();
        assert_eq!((fs::read(&path).unwrap(), mode(&path)), (b"new".to_vec(), 0o600));
    }

    #[test]
    fn either_falls_back_to_the_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("note");
        assert_eq!(read_with_fallback(&path, text), Ok(None));
        Disk::replace_with_copy(&path, b"both").unwrap();
        fs::write(copy_path(&path), "second").unwrap();
        assert_eq!(
            read_with_fallback(&path, text),
            Ok(Some("both".to_owned())),
            "the first one counts"
        );
        fs::write(&path, "").unwrap();
        assert_eq!(read_with_fallback(&path, text), Ok(Some("second".to_owned())));
        fs::remove_file(&path).unwrap();
        assert_eq!(read_with_fallback(&path, text), Ok(Some("second".to_owned())));
        fs::remove_file(copy_path(&path)).unwrap();
        fs::write(&path, "").unwrap();
        assert_eq!(read_with_fallback(&path, text), Err("it is empty".to_owned()));
    }

    #[test]
    fn make_dirs_and_narrow_restrict_access_to_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let outer = dir.path().join("a");
        let inner = dir.path().join("a/b");
        create_dirs(&inner).unwrap();
        assert_eq!((mode(&outer), mode(&inner)), (0o700, 0o700));
        create_dirs(&inner).unwrap();
        fs::write(inner.join("file"), "").unwrap();
        assert!(create_dirs(&inner.join("file")).is_err());
        for (path, mode) in [(&outer, 0o755), (&inner.join("file"), 0o644)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), inner.join("link")).unwrap();
        assert_eq!(restrict_to_owner(&outer).unwrap(), 2);
        assert_eq!((mode(&outer), mode(&inner.join("file"))), (0o700, 0o600));
        assert_eq!(restrict_to_owner(&outer).unwrap(), 0);
        assert_eq!(restrict_to_owner(&dir.path().join("gone")).unwrap(), 0);
    }
}
