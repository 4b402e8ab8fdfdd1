//! Decides how a server reacts to an error of the file system.
//!
//! | error | meaning |
//! | --- | --- |
//! | no room, no quota, read-only, too many files, no memory, try again | [`Meaning::Wait`] |
//! | not permitted, not there, too large | [`Meaning::Refuse`] |
//! | input/output error, anything else | [`Meaning::Restart`] |
//!
//! After the first two, a running server waits: it refuses writes, serves reads and tries again,
//! because somebody may correct the permissions. A server that starts waits after the first, and
//! ends after the second with advice.
//!
//! A failed *sync* always means to begin again, whatever the error is. The system may have dropped
//! the pages that it could not write, and the next sync would report success without them. So the
//! content of the file is uncertain: a file that is being made is written again, and a server whose
//! log is affected restarts from its disk.

use std::io::{self, ErrorKind};

use cluster::control::Trouble;

/// Too many open files in the whole system. The number is the same on Linux, the BSDs and macOS.
const ENFILE: i32 = 23;
/// Too many open files in this process.
const EMFILE: i32 = 24;

/// The reaction to an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Meaning {
    /// Repeat the call until it works, for example when there is room again. Earlier writes are not
    /// affected.
    Wait,
    /// The content of the file is uncertain.
    Restart,
    /// An operator must solve the problem.
    Refuse,
}

/// The reaction to an error, with advice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    /// What it takes for the error to pass.
    pub meaning: Meaning,
    /// The name of the problem in `store status`.
    pub(crate) trouble: Trouble,
    /// Advice for people, which follows the error.
    pub(crate) advice: &'static str,
}

/// Judges the error of any call except a sync.
pub fn judge(error: &io::Error) -> Diagnosis {
    use Meaning::{Refuse, Restart, Wait};
    let (meaning, trouble, advice) = match (error.kind(), error.raw_os_error()) {
        (ErrorKind::StorageFull | ErrorKind::WriteZero, _) => {
            (Wait, Trouble::DiskFull, "make room on its disk")
        }
        (ErrorKind::QuotaExceeded, _) => {
            (Wait, Trouble::OverQuota, "make room there, or raise the quota of its user")
        }
        (ErrorKind::ReadOnlyFilesystem, _) => {
            (Wait, Trouble::ReadOnly, "let its file system be written to")
        }
        (_, Some(EMFILE)) => {
            (Wait, Trouble::TooManyFiles, "raise the limit of open files (ulimit -n)")
        }
        (_, Some(ENFILE)) => {
            (Wait, Trouble::TooManyFiles, "raise the system's limit of open files (fs.file-max)")
        }
        (ErrorKind::OutOfMemory, _) => (Wait, Trouble::NoMemory, "free memory on this machine"),
        (ErrorKind::Interrupted | ErrorKind::WouldBlock, _) => {
            (Wait, Trouble::DiskFails, "if it lasts, check its disk")
        }
        (ErrorKind::PermissionDenied, _) => {
            (Refuse, Trouble::NoPermission, "let the server's user write there")
        }
        (ErrorKind::FileTooLarge, _) => {
            (Refuse, Trouble::DiskFails, "raise the limit of a file's size (ulimit -f)")
        }
        (ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory, _) => {
            (Refuse, Trouble::DiskFails, "put back what was there")
        }
        _ => (Restart, Trouble::DiskFails, "check its disk"),
    };
    Diagnosis { meaning, trouble, advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_its_meaning_and_its_name() {
        let expected = [
            // EPERM, ENOENT, EINTR, EIO
            (1, Meaning::Refuse, "no-permission"),
            (2, Meaning::Refuse, "disk-fails"),
            (4, Meaning::Wait, "disk-fails"),
            (5, Meaning::Restart, "disk-fails"),
            // EAGAIN, ENOMEM, EACCES
            (11, Meaning::Wait, "disk-fails"),
            (12, Meaning::Wait, "no-memory"),
            (13, Meaning::Refuse, "no-permission"),
            // ENFILE, EMFILE, EFBIG
            (23, Meaning::Wait, "too-many-files"),
            (24, Meaning::Wait, "too-many-files"),
            (27, Meaning::Refuse, "disk-fails"),
            // ENOSPC, EROFS, EDQUOT
            (28, Meaning::Wait, "disk-full"),
            (30, Meaning::Wait, "read-only"),
            (122, Meaning::Wait, "over-quota"),
        ];
        for (errno, meaning, name) in expected {
            let diagnosis = judge(&io::Error::from_raw_os_error(errno));
            assert_eq!((diagnosis.meaning, diagnosis.trouble.name()), (meaning, name), "{errno}");
        }
        assert_eq!(judge(&ErrorKind::WriteZero.into()).meaning, Meaning::Wait);
        assert_eq!(judge(&io::Error::other("what?")).meaning, Meaning::Restart);
    }
}
