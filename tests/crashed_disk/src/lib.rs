//! Computes the states in which a crash can leave a disk, given a journal of file operations.
//!
//! A journal is an ordered list of [`Op`]s, each of which changes the files in a directory.
//! [`Disk`] applies the operations one at a time and returns the states that a crash at that point
//! could produce. In this example, a temporary file is written and then renamed without a sync:
//!
//! ```
//! use crashed_disk::{Disk, FileId, Op};
//!
//! let mut disk = Disk::default();
//! disk.apply(&Op::Create("settings.tmp".into(), FileId(1)));
//! disk.apply(&Op::Write(FileId(1), 0, b"{}".to_vec()));
//! disk.apply(&Op::Rename("settings.tmp".into(), "settings".into()));
//! let images = disk.choices().into_iter().map(|choice| disk.image(choice));
//! // The new name is there, and the bytes are not.
//! assert!(images.into_iter().any(|image| image.file("settings") == Some(b"")));
//! ```
//!
//! Synced data always survives. For unsynced data, the model assumes the worst: each write may be
//! lost independently of the others, and a write that spans several sectors may be torn, even so
//! that later sectors survive without earlier ones. Directory changes that have not been synced
//! survive as a prefix, as they do in a journaling file system.

mod disk;

use std::path::PathBuf;

pub use disk::{Choice, Disk, Image};

/// A file, independent of its current name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct FileId(pub u64);

/// One operation, done. Paths are relative to the folder that was watched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    /// A file that existed when the journal began, or that another program has created. It is
    /// durable.
    Present(PathBuf, FileId, Vec<u8>),
    /// A folder that was there already.
    PresentDir(PathBuf),
    /// A new, empty file under a name; or one more name, if the file is there.
    Create(PathBuf, FileId),
    /// Bytes at an offset of a file.
    Write(FileId, u64, Vec<u8>),
    /// A file has this length now; what it gained is zeros.
    SetLen(FileId, u64),
    /// Everything written to a file before is on disk.
    Sync(FileId),
    /// The name of a file or folder changes from the first to the second.
    Rename(PathBuf, PathBuf),
    /// A name goes away, of a folder with everything in it.
    Remove(PathBuf),
    /// A new folder.
    MakeDir(PathBuf),
    /// All changes of names in a folder before are on disk.
    SyncDir(PathBuf),
    /// A note of the test.
    Note(u64),
}
