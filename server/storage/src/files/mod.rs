//! All file access of this crate: a thin layer over `std::fs`.
//!
//! In the product, every function here only calls `std::fs`, so a preloaded library sees each write
//! and sync. With the feature `faults`, a test can watch a folder (see `faults`): record the calls in a
//! journal, slow them down, or let them fail. This is not a feature of the crate, because Cargo
//! unifies features over a build: a test that enabled it would put it into the product's binaries
//! of that build.
//!
//! `tests/tidy.rs` checks that other modules use only this one.

pub mod errors;
#[cfg(any(test, feature = "faults"))]
pub mod faults;
mod large;
#[cfg(not(any(test, feature = "faults")))]
mod plain;

use std::fs::{self, Permissions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt as _, OpenOptionsExt, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use base::os::files::{FILE_MODE, FileSystem, make_dirs};
use nix::fcntl::{FcntlArg, OFlag, fcntl};

pub(crate) use large::write_cached;
pub use large::{DirectWriter, write_directly};

#[cfg(any(test, feature = "faults"))]
use faults::Watch;
#[cfg(not(any(test, feature = "faults")))]
use plain::Watch;

/// How to open a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// It must exist, and is only read.
    Read,
    /// It must exist.
    Write,
    /// It is created, or emptied if it exists.
    Create,
    /// It must not exist.
    CreateNew,
}

/// An open file. Like `std::fs::File`, it needs only a shared reference.
#[derive(Debug)]
pub struct File {
    inner: fs::File,
    watch: Watch,
}

impl File {
    /// Opens a file for reading. It stays whole, even if another one replaces it.
    pub fn open(path: &Path) -> io::Result<File> {
        let file = Self::open_as(path, Mode::Read)?;
        if file.hold() {
            return Ok(file);
        }
        // It was replaced this very moment. The new one lasts for much longer.
        Self::open_as(path, Mode::Read).inspect(|file| _ = file.hold())
    }

    /// Opens an existing file for reading and writing.
    #[inline]
    pub fn open_rw(path: &Path) -> io::Result<File> {
        Self::open_as(path, Mode::Write)
    }

    /// Creates or empties a file, for reading and writing.
    #[inline]
    pub fn create(path: &Path) -> io::Result<File> {
        Self::open_as(path, Mode::Create)
    }

    /// Opens `path` in this mode.
    #[inline]
    pub(crate) fn open_as(path: &Path, mode: Mode) -> io::Result<File> {
        let (inner, watch) = Watch::open(path, mode, || {
            let mut options = fs::OpenOptions::new();
            options.read(true).write(mode != Mode::Read);
            options.create(mode == Mode::Create).truncate(mode == Mode::Create).mode(FILE_MODE);
            options.create_new(mode == Mode::CreateNew).open(path)
        })?;
        Ok(File { inner, watch })
    }

    /// The length in bytes.
    #[inline]
    #[expect(clippy::len_without_is_empty, reason = "as `std::fs::Metadata`")]
    pub fn len(&self) -> io::Result<u64> {
        Ok(self.inner.metadata()?.len())
    }

    /// Reads exactly `bytes` at `offset`.
    #[inline]
    pub fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.watch.read(|| self.inner.read_exact_at(bytes, offset))
    }

    /// Writes all `bytes` at `offset`.
    #[inline]
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.watch.write(bytes, || Ok(offset), |bytes| self.inner.write_all_at(bytes, offset))
    }

    /// Cuts the file to this length, or extends it with zeros.
    #[inline]
    pub fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.watch.set_len(bytes, || self.inner.set_len(bytes))
    }

    /// Lets the following writes go to the disk at once, or again through the system's cache.
    fn set_direct(&self, direct: bool) -> io::Result<()> {
        let flags = if direct { OFlag::O_DIRECT } else { OFlag::empty() };
        self.watch.set_direct(|| {
            fcntl(&self.inner, FcntlArg::F_SETFL(flags))?;
            Ok(())
        })
    }

    /// Makes the content durable, and the metadata that is needed to read it.
    #[inline]
    pub fn sync_data(&self) -> io::Result<()> {
        self.watch.sync(|| self.inner.sync_data())
    }

    /// Makes the content and all metadata durable.
    #[inline]
    pub fn sync_all(&self) -> io::Result<()> {
        self.watch.sync(|| self.inner.sync_all())
    }
}

impl Read for File {
    #[inline]
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.watch.read(|| self.inner.read(bytes))
    }
}

impl Write for File {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let offset = || (&self.inner).stream_position();
        self.watch.write(bytes, offset, |bytes| (&self.inner).write_all(bytes))
    }

    #[inline]
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for File {
    #[inline]
    fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

/// Reads a whole file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut bytes = Vec::with_capacity(file.len()? as usize + 1);
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The paths in the folder `dir`, sorted by name.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let items = fs::read_dir(dir)?.map(|item| item.map(|item| item.path()));
    let mut paths = items.collect::<io::Result<Vec<_>>>()?;
    paths.sort_unstable();
    Ok(paths)
}

/// Creates the folder `dir` and missing folders above it.
#[inline]
pub fn create_dir_all(dir: &Path) -> io::Result<()> {
    Watch::make_dirs(dir, || make_dirs(dir))
}

/// The file system for small files that are written beside and renamed: [`FileSystem::replace`].
#[derive(Clone, Copy, Debug)]
pub struct Disk;

impl FileSystem for Disk {
    type File = File;

    fn create(path: &Path) -> io::Result<File> {
        File::create(path)
    }

    fn sync(file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn rename(from: &Path, to: &Path) -> io::Result<()> {
        rename(from, to)
    }

    fn sync_dir(dir: &Path) -> io::Result<()> {
        sync_dir(dir)
    }

    fn remove_file(path: &Path) -> io::Result<()> {
        remove_file(path)
    }
}

/// Renames `from` to `to`, and replaces what had that name.
#[inline]
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    Watch::rename(from, to, || fs::rename(from, to))
}

/// Removes a file.
#[inline]
pub fn remove_file(path: &Path) -> io::Result<()> {
    Watch::remove(path, || fs::remove_file(path))
}

/// Removes a file, or a folder with its content, if it exists. This is not atomic.
pub fn remove_all(path: &Path) -> io::Result<()> {
    let removed = Watch::remove(path, || match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    });
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Makes the names in `dir` durable.
#[inline]
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    Watch::sync_dir(dir, || base::os::files::Disk::sync_dir(dir))
}

/// See the top of this file.
#[derive(Clone, Copy, Debug)]
pub struct Ownership {
    /// The permissions to read and to write.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

impl Ownership {
    /// That of a file or a folder.
    pub fn of(path: &Path) -> io::Result<Ownership> {
        let found = fs::metadata(path)?;
        Ok(Ownership { mode: found.mode() & 0o666, uid: found.uid(), gid: found.gid() })
    }

    /// Gives it to a file or a folder that this process has made. Only root changes the owner: Debian's
    /// unit for Redis kills a process that even tries.
    pub fn give_to(self, path: &Path) -> io::Result<()> {
        let made = Ownership::of(path)?;
        if made.uid == 0 && (made.uid, made.gid) != (self.uid, self.gid) {
            let _ = chown(path, Some(self.uid), Some(self.gid));
        }
        let search = if path.is_dir() { (self.mode & 0o444) >> 2 } else { 0 };
        fs::set_permissions(path, Permissions::from_mode(self.mode | search))
    }
}

/// Whether both exist, on the same file system.
pub fn is_same_disk(first: &Path, second: &Path) -> bool {
    matches!((first.metadata(), second.metadata()), (Ok(first), Ok(second)) if first.dev() == second.dev())
}

/// The space that the files in a folder use, without those in its subfolders.
pub fn bytes_of_files_in(dir: &Path) -> u64 {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    // These blocks have 512 bytes, whatever the block size of the disk is.
    entries.flat_map(|entry| entry.metadata()).map(|about| about.blocks() * 512).sum()
}

/// Durably gives a file a second name, or makes a copy where there are no hard links.
pub fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut file = File::open(from)?;
    match fs::hard_link(from, to) {
        Ok(()) => file.sync_all().and_then(|()| sync_dir(base::os::files::folder_of(to))),
        Err(_) => Disk::replace_with(to, |copy| io::copy(&mut file, copy).map(drop)),
    }
}

/// The space that the removal of a file would free.
pub fn unshared_bytes(path: &Path) -> u64 {
    path.metadata().ok().filter(|it| it.nlink() == 1).map_or(0, |it| it.blocks() * 512)
}
