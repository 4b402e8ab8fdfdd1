//! Small files that survive a power cut as a whole, never in part.
//!
//! ```text
//! settings.json.tmp    written, synced
//! settings.json        takes its place by a rename; then the folder is synced
//! settings.json.copy   the same again
//! ```
//!
//! Without the sync before the rename, a power cut could leave an empty file; without the sync
//! after it, the old file. Settings, identities, keys, notes and backups are all written this way
//! ([`FileSystem::replace`]). Files that a node cannot start without exist twice, because a disk
//! may damage one of them later ([`FileSystem::replace_twice`], [`either`]).
//!
//! Only the owner can read what is created here: files have mode 0600, folders 0700. [`narrow`]
//! corrects the permissions of older files and folders.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ring::rand::{SecureRandom as _, SystemRandom};

/// The permissions of a file: reading and writing, for its owner only.
pub const FILE_MODE: u32 = 0o600;

/// The permissions of a folder: everything, for its owner only.
pub const FOLDER_MODE: u32 = 0o700;

/// The permission bits of all users except the owner.
const OTHERS: u32 = 0o077;

/// The calls that are needed to write a small file. The implementation is the operating system
/// ([`Disk`]), or a layer above it for tests.
pub trait FileSystem {
    /// An open file.
    type File: Write;

    /// Creates or empties a file and opens it for writing. Only its owner can read it.
    ///
    /// # Errors
    /// The operating system's, here and below.
    fn create(path: &Path) -> io::Result<Self::File>;

    /// Makes everything in the file durable.
    ///
    /// # Errors
    /// As above.
    fn sync(file: &Self::File) -> io::Result<()>;

    /// Renames `from` to `to`, and replaces what had that name.
    ///
    /// # Errors
    /// As above.
    fn rename(from: &Path, to: &Path) -> io::Result<()>;

    /// Makes the names in the folder `dir` durable.
    ///
    /// # Errors
    /// As above.
    fn sync_dir(dir: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// As above.
    fn remove_file(path: &Path) -> io::Result<()>;

    /// Durably renames the file or folder `from`, which is synced already, to `to`.
    ///
    /// # Errors
    /// As above.
    fn place(from: &Path, to: &Path) -> io::Result<()> {
        Self::rename(from, to)?;
        Self::sync_dir(folder_of(to))
    }

    /// Durably replaces the file at `path` by what `fill` writes.
    ///
    /// # Errors
    /// Those of `fill` and of the operating system. The old file is then untouched, unless only the
    /// last sync failed.
    fn replace_with<T, E: From<io::Error>>(
        path: &Path,
        fill: impl FnOnce(&mut Self::File) -> Result<T, E>,
    ) -> Result<T, E> {
        let side = unfinished(path);
        let written = Self::create(&side).map_err(E::from).and_then(|mut file| {
            let written = fill(&mut file)?;
            Self::sync(&file)?;
            Self::place(&side, path)?;
            Ok(written)
        });
        if written.is_err() {
            // A full disk must not also keep this file.
            let _ = Self::remove_file(&side);
        }
        written
    }

    /// Durably replaces the file at `path` by `bytes`.
    ///
    /// # Errors
    /// As [`FileSystem::replace_with`].
    fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
        Self::replace_with(path, |file| file.write_all(bytes))
    }

    /// Replaces the file, then its [copy](copy_of), like [`FileSystem::replace`]. A crash leaves at
    /// least one of them whole. If they differ, the first one counts.
    ///
    /// # Errors
    /// As [`FileSystem::replace_with`].
    fn replace_twice(path: &Path, bytes: &[u8]) -> io::Result<()> {
        Self::replace(path, bytes)?;
        Self::replace(&copy_of(path), bytes)
    }
}

/// The real file system.
#[derive(Clone, Copy, Debug)]
pub struct Disk;

impl FileSystem for Disk {
    type File = File;

    fn create(path: &Path) -> io::Result<File> {
        // In a shared folder, somebody else may have made it, and could read what is written to it.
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
                // A command may make its folder before it has a log.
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

/// The path of a file beside `path`, with `suffix` appended to the name.
pub fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The path of the file that becomes `path` once it is complete.
pub fn unfinished(path: &Path) -> PathBuf {
    beside(path, ".tmp")
}

/// The path of the copy that [`FileSystem::replace_twice`] writes.
pub fn copy_of(path: &Path) -> PathBuf {
    beside(path, ".copy")
}

/// The folder that contains `path`.
pub fn folder_of(path: &Path) -> &Path {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or(Path::new("."))
}

/// Durably creates the file `path` with `bytes`, and its folder.
///
/// The file is written under another name and then linked to `path`. Unlike a rename, a link fails
/// if the name is taken. So if several processes try, the first one wins.
///
/// # Errors
/// The operating system's; `AlreadyExists` if the name is taken.
pub fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    make_dirs(folder_of(path))?;
    let mut nonce = [0; 8];
    SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("no randomness"))?;
    let side = beside(path, &format!(".{:016x}", u64::from_le_bytes(nonce)));
    let written = (|| {
        let mut file = Disk::create(&side)?;
        file.write_all(bytes)?;
        Disk::sync(&file)?;
        fs::hard_link(&side, path).or_else(|_| {
            // Shares may have no hard links. Then a lock on the folder lets only the first one rename.
            let folder = File::open(folder_of(path))?;
            let _ = folder.lock();
            match path.symlink_metadata() {
                Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
                Err(_) => fs::rename(&side, path),
            }
        })
    })();
    // The link keeps the contents. A remaining second name could expose a secret.
    let removed = if side.exists() { fs::remove_file(&side) } else { Ok(()) };
    written.and(removed)?;
    Disk::sync_dir(folder_of(path))
}

/// Reads the file at `path` with `read`, or its copy if the file is damaged or missing. Returns
/// `None` if neither exists.
///
/// # Errors
/// The reason why the first file cannot be read, if the copy cannot be used either.
pub fn either<T, E: Display>(
    path: &Path,
    read: impl Fn(&Path) -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    let first = read(path);
    if let Ok(Some(_)) = first {
        return first;
    }
    let Ok(Some(found)) = read(&copy_of(path)) else { return first };
    let why = first.err().map_or("it is missing".to_owned(), |error| error.to_string());
    tracing::warn!(file = %path.display(), why, "its copy is used");
    Ok(Some(found))
}

/// Durably creates the folder `dir` and all missing folders above it.
///
/// # Errors
/// The operating system's.
pub fn make_dirs(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let above = folder_of(dir);
    make_dirs(above)?;
    match DirBuilder::new().mode(FOLDER_MODE).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !dir.is_dir() => Err(error),
        // If another process has created it, that process may not have synced it yet.
        _ => Disk::sync_dir(above),
    }
}

/// Removes the permissions of all users except the owner from `path` and, if it is a folder, from
/// everything in it. Returns how many files and folders others could use before. Links are not
/// followed.
///
/// # Errors
/// The operating system's, such as for a file of another user.
pub fn narrow(path: &Path) -> io::Result<usize> {
    let about = match fs::symlink_metadata(path) {
        // A running server creates and removes files.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        about => about?,
    };
    if about.is_symlink() {
        return Ok(0);
    }
    let mode = about.permissions().mode();
    let mut open = 0;
    if mode & OTHERS != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !OTHERS))?;
        open += 1;
    }
    if about.is_dir() {
        for item in fs::read_dir(path)? {
            open += narrow(&item?.path())?;
        }
    }
    Ok(open)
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
    fn a_file_is_replaced_as_a_whole_or_not_at_all() {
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
    fn either_of_two_will_do() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("note");
        assert_eq!(either(&path, text), Ok(None));
        Disk::replace_twice(&path, b"both").unwrap();
        fs::write(copy_of(&path), "second").unwrap();
        assert_eq!(either(&path, text), Ok(Some("both".to_owned())), "the first one counts");
        fs::write(&path, "").unwrap();
        assert_eq!(either(&path, text), Ok(Some("second".to_owned())));
        fs::remove_file(&path).unwrap();
        assert_eq!(either(&path, text), Ok(Some("second".to_owned())));
        fs::remove_file(copy_of(&path)).unwrap();
        fs::write(&path, "").unwrap();
        assert_eq!(either(&path, text), Err("it is empty".to_owned()));
    }

    #[test]
    fn only_the_owner_can_look_into_folders() {
        let dir = tempfile::tempdir().unwrap();
        let (outer, inner) = (dir.path().join("a"), dir.path().join("a/b"));
        make_dirs(&inner).unwrap();
        assert_eq!((mode(&outer), mode(&inner)), (0o700, 0o700));
        make_dirs(&inner).unwrap();
        fs::write(inner.join("file"), "").unwrap();
        assert!(make_dirs(&inner.join("file")).is_err());
        for (path, mode) in [(&outer, 0o755), (&inner.join("file"), 0o644)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), inner.join("link")).unwrap();
        assert_eq!(narrow(&outer).unwrap(), 2);
        assert_eq!((mode(&outer), mode(&inner.join("file"))), (0o700, 0o600));
        assert_eq!(narrow(&outer).unwrap(), 0);
        assert_eq!(narrow(&dir.path().join("gone")).unwrap(), 0);
    }
}
