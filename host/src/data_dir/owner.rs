//! The owners of folders and processes, for errors about missing permissions.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{Uid, User};

use crate::output::{CommandResult, Failure, suggestions};

/// Advice for `error`, which came from `path`. Empty unless the path belongs to another user.
pub fn advice(path: &Path, error: &io::Error) -> String {
    if error.kind() != ErrorKind::PermissionDenied {
        return String::new();
    }
    // The problem may be a folder above.
    let seen = path.ancestors().find_map(|path| Some((path, path.metadata().ok()?.uid())));
    match seen {
        Some((path, uid)) if uid != Uid::effective().as_raw() => {
            format!("; {} belongs to {}", path.display(), run_as(uid))
        }
        _ => String::new(),
    }
}

/// Fails if a node's `folder` is another user's. Its process would run as this user from now on, and
/// leave files that the owner cannot read.
pub fn expect_own(folder: &Path) -> CommandResult {
    // On some shares, all files belong to root, and everybody may use them.
    match folder.metadata().map(|found| (found.uid(), found.mode() & 0o7)) {
        Ok((uid, ..0o7)) if uid != Uid::effective().as_raw() => {
            Err(Failure::refused(format!("{} belongs to {}", folder.display(), run_as(uid))))
        }
        _ => Ok(()),
    }
}

/// Explains why another user's process cannot be ended, and who can end it.
pub(crate) fn of_process(pid: u32) -> String {
    match Path::new("/proc").join(pid.to_string()).metadata() {
        Ok(process) => format!("process {pid} belongs to {}", run_as(process.uid())),
        Err(_) => format!("process {pid} belongs to another user"),
    }
}

/// Returns, for example, `user alice: run this as that user, ...`.
pub(super) fn run_as(uid: u32) -> String {
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    // `sudo` also accepts a number.
    let (name, sudo) = match user {
        Some(user) => (user.name.clone(), user.name),
        None => (uid.to_string(), format!("'#{uid}'")),
    };
    format!(
        "user {name}: run this as that user, `sudo -u {sudo} {}`",
        suggestions::own_command_line()
    )
}
