//! Looks up the owners of directories and processes, to explain permission errors.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{Uid, User};

use crate::output::{CommandResult, Failure, suggestions};

/// Returns advice to append to the message for `error`, which occurred at `path`. It is empty
/// unless permission was denied and the path belongs to another user.
pub fn advice(path: &Path, error: &io::Error) -> String {
    if error.kind() != ErrorKind::PermissionDenied {
        return String::new();
    }
    // The inaccessible directory may be an ancestor of `path`.
    let seen = path.ancestors().find_map(|path| Some((path, path.metadata().ok()?.uid())));
    match seen {
        Some((path, uid)) if uid != Uid::effective().as_raw() => {
            format!("; {} belongs to {}", path.display(), run_as_advice(uid))
        }
        _ => String::new(),
    }
}

/// Returns the advice for a data directory that cannot be created or written. It is `otherwise`,
/// unless the cause is that another user owns `path`.
pub fn advice_on_data_dir(path: &Path, error: &io::Error, otherwise: &str) -> String {
    match advice(path, error).strip_prefix("; ") {
        Some(as_owner) => format!("{as_owner}, or choose another directory with --dir"),
        None => otherwise.to_owned(),
    }
}

/// Fails if a node's directory belongs to another user. The node would otherwise run as the current
/// user, and create files that the owner cannot read.
pub fn ensure_owned(dir: &Path) -> CommandResult {
    // Allow world-writable directories, because on some network shares all files belong to root and
    // everybody may use them.
    match dir.metadata().map(|found| (found.uid(), found.mode() & 0o7)) {
        Ok((uid, ..0o7)) if uid != Uid::effective().as_raw() => {
            Err(Failure::refused(format!("{} belongs to {}", dir.display(), run_as_advice(uid))))
        }
        _ => Ok(()),
    }
}

/// Explains that a process cannot be stopped because it belongs to another user, and who can stop
/// it.
pub(crate) fn explain_process_owner(pid: u32) -> String {
    match Path::new("/proc").join(pid.to_string()).metadata() {
        Ok(process) => format!("process {pid} belongs to {}", run_as_advice(process.uid())),
        Err(_) => format!("process {pid} belongs to another user"),
    }
}

/// Returns advice to rerun the command as the user `uid`, such as `user alice: run this as that
/// user, ...`.
pub(super) fn run_as_advice(uid: u32) -> String {
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    // `sudo` also accepts a numeric uid, written as `#uid`.
    let (name, sudo) = match user {
        Some(user) => (user.name.clone(), user.name),
        None => (uid.to_string(), format!("'#{uid}'")),
    };
    format!(
        "user {name}: run this as that user, `sudo -u {sudo} {}`",
        suggestions::own_command_line()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_of_another_user_gets_one_piece_of_advice() {
        let temp = tempfile::tempdir().unwrap();
        let denied = ErrorKind::PermissionDenied.into();
        assert_eq!(advice_on_data_dir(temp.path(), &denied, "otherwise"), "otherwise");
        // Only root can give a directory away. For other users, `/` belongs to someone else.
        let is_given_away = std::os::unix::fs::chown(temp.path(), Some(65_533), None).is_ok();
        let foreign = if is_given_away { temp.path() } else { Path::new("/") };
        let advice = advice_on_data_dir(foreign, &denied, "otherwise");
        assert!(advice.starts_with(&format!("{} belongs to user", foreign.display())), "{advice}");
        assert!(advice.ends_with("`, or choose another directory with --dir"), "{advice}");
    }
}
