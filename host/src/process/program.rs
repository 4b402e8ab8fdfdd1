//! Finds an executable again after its file has been replaced or deleted, as happens in an upgrade.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// On Linux, this path leads to the running executable, even if its file has been replaced or
/// deleted.
const RUNNING: &str = "/proc/self/exe";

/// The executable of another process. The file is held open, so it can be started after that
/// process has ended.
pub struct Program {
    file: File,
    installed_at: PathBuf,
}

impl Program {
    /// Opens the executable of the process `pid`. Returns `None` if it is this process's
    /// executable, or is unreadable.
    pub(crate) fn open_if_different(pid: u32) -> Option<Program> {
        let link = exe_link(pid);
        let file = File::open(&link).ok().filter(|_| !is_run_by(pid))?;
        Some(Program { file, installed_at: installed_at(&link).ok()? })
    }

    /// Returns a command that starts the program. The command is valid only as long as `self`
    /// lives.
    pub fn command(&self) -> Command {
        let open = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let mut command = Command::new(prefer_installed(self.installed_at.clone(), open.into()));
        command.arg0(&self.installed_at);
        command
    }
}

/// Returns a path by which this process can start its own program.
pub fn own_path() -> io::Result<PathBuf> {
    Ok(prefer_installed(std::env::current_exe()?, RUNNING.into()))
}

/// Returns a path by which another process can start this program while this process is running.
pub(crate) fn own_path_for_others() -> io::Result<PathBuf> {
    Ok(prefer_installed(std::env::current_exe()?, exe_link(std::process::id())))
}

/// Returns whether the process `pid` runs the same executable file as this one.
pub fn is_run_by(pid: u32) -> bool {
    identity(&exe_link(pid)) == identity(&exe_link(std::process::id()))
}

/// Returns the path from which a process was started, read from its `exe` link in /proc. A
/// different file may be at that path by now.
pub fn installed_at(link: &Path) -> io::Result<PathBuf> {
    let path = fs::read_link(link)?;
    let bytes = path.as_os_str().as_bytes();
    Ok(OsStr::from_bytes(bytes.trim_suffix(b" (deleted)")).into())
}

/// Chooses the path by which to start a program. Returns `installed` if it is still the same file
/// as `open`, the program's path in /proc. Otherwise returns `open`. `installed` is preferred
/// because a process is named after the path that started it.
fn prefer_installed(installed: PathBuf, open: PathBuf) -> PathBuf {
    if identity(&open).is_none_or(|it| Some(it) == identity(&installed)) { installed } else { open }
}

fn exe_link(pid: u32) -> PathBuf {
    format!("/proc/{pid}/exe").into()
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|it| (it.dev(), it.ino()))
}
