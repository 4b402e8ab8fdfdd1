//! Decides how a server reacts to a file system error.
//!
//! | error | reaction |
//! | --- | --- |
//! | disk full, over quota, read-only, too many files, no memory, try again | [`Reaction::Wait`] |
//! | permission denied, not found, file too large | [`Reaction::Refuse`] |
//! | I/O error, anything else | [`Reaction::Restart`] |
//!
//! A running server treats `Wait` and `Refuse` alike, because an operator may still fix the
//! permissions: it refuses writes, serves reads and retries. A starting server waits after a `Wait`
//! error, but exits with advice after a `Refuse` error.
//!
//! A failed *sync* is never retried, whatever the error. The kernel may have dropped the pages that
//! it could not write, and the next sync would then report success without them. Because the file's
//! contents are uncertain, a file that was being created is written again from the start, and a
//! server whose log is affected restarts from its disk.

use std::io::{self, ErrorKind};

use cluster::control::Trouble;

/// The errno for too many open files in the system. It has the same value on Linux, the BSDs and
/// macOS.
const ENFILE: i32 = 23;
/// The errno for too many open files in this process.
const EMFILE: i32 = 24;

/// How a server should react to a file system error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reaction {
    /// The error is temporary, as with a full disk, so retry the call until it succeeds. Earlier
    /// writes are unaffected.
    Wait,
    /// The file's contents are uncertain, so the file must be rewritten or the server restarted.
    Restart,
    /// An operator must solve the problem.
    Refuse,
}

/// The classification of a file system error, with advice for the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    /// How the server should react to the error.
    pub reaction: Reaction,
    /// The name of the problem in `store status`.
    pub(crate) trouble: Trouble,
    /// Advice for the operator, which is printed after the error.
    pub(crate) advice: &'static str,
}

/// Classifies an error from any file system call other than a sync.
pub fn diagnose(error: &io::Error) -> Diagnosis {
    use Reaction::{Refuse, Restart, Wait};
    let (reaction, trouble, advice) = match (error.kind(), error.raw_os_error()) {
        (ErrorKind::StorageFull | ErrorKind::WriteZero, _) => {
            (Wait, Trouble::DiskFull, "free space on its disk")
        }
        (ErrorKind::QuotaExceeded, _) => {
            (Wait, Trouble::OverQuota, "free space there, or raise the user's quota")
        }
        (ErrorKind::ReadOnlyFilesystem, _) => {
            (Wait, Trouble::ReadOnly, "make its file system writable")
        }
        (_, Some(EMFILE)) => {
            (Wait, Trouble::TooManyFiles, "raise the limit of open files (ulimit -n)")
        }
        (_, Some(ENFILE)) => {
            (Wait, Trouble::TooManyFiles, "raise the system's limit of open files (fs.file-max)")
        }
        (ErrorKind::OutOfMemory, _) => (Wait, Trouble::NoMemory, "free memory on this machine"),
        (ErrorKind::Interrupted | ErrorKind::WouldBlock, _) => {
            (Wait, Trouble::DiskFails, "if this persists, check its disk")
        }
        (ErrorKind::PermissionDenied, _) => {
            (Refuse, Trouble::NoPermission, "give the server's user permission to write there")
        }
        (ErrorKind::FileTooLarge, _) => {
            (Refuse, Trouble::DiskFails, "raise the file size limit (ulimit -f)")
        }
        (ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory, _) => {
            (Refuse, Trouble::DiskFails, "restore the original file or directory")
        }
        _ => (Restart, Trouble::DiskFails, "check its disk"),
    };
    Diagnosis { reaction, trouble, advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn judge_maps_each_errno_to_a_meaning_and_trouble() {
        let expected = [
            // EPERM, ENOENT, EINTR, EIO
            (1, Reaction::Refuse, "no-permission"),
            (2, Reaction::Refuse, "disk-fails"),
            (4, Reaction::Wait, "disk-fails"),
            (5, Reaction::Restart, "disk-fails"),
            // EAGAIN, ENOMEM, EACCES
            (11, Reaction::Wait, "disk-fails"),
            (12, Reaction::Wait, "no-memory"),
            (13, Reaction::Refuse, "no-permission"),
            // ENFILE, EMFILE, EFBIG
            (23, Reaction::Wait, "too-many-files"),
            (24, Reaction::Wait, "too-many-files"),
            (27, Reaction::Refuse, "disk-fails"),
            // ENOSPC, EROFS, EDQUOT
            (28, Reaction::Wait, "disk-full"),
            (30, Reaction::Wait, "read-only"),
            (122, Reaction::Wait, "over-quota"),
        ];
        for (errno, meaning, name) in expected {
            let diagnosis = diagnose(&io::Error::from_raw_os_error(errno));
            assert_eq!((diagnosis.reaction, diagnosis.trouble.name()), (meaning, name), "{errno}");
        }
        assert_eq!(diagnose(&ErrorKind::WriteZero.into()).reaction, Reaction::Wait);
        assert_eq!(diagnose(&io::Error::other("what?")).reaction, Reaction::Restart);
    }
}
