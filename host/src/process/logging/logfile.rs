//! Redis's `logfile`, which receives a copy of this process's log. As in Redis, the file is
//! reopened for each line, because logrotate's rules for Redis send no signal.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The file's permissions. Debian lets the group `adm` read logs. Others may not, because slow
/// requests are logged with their keys.
const MODE: u32 = 0o640;

static PATH: OnceLock<PathBuf> = OnceLock::new();

/// Copies all later log lines to `path`, unless that is this process's standard output or standard
/// error.
pub fn start(path: &Path) -> io::Result<()> {
    let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let is_same_file = |output: &str| id(path).is_some() && id(path) == id(output.as_ref());
    if ["/proc/self/fd/1", "/proc/self/fd/2"].into_iter().any(is_same_file) {
        return Ok(());
    }
    open(PATH.get_or_init(|| path.to_owned())).map(drop)
}

/// Appends a line to the file, if there is one. Errors are ignored, because there is nowhere to
/// report them.
pub fn copy(line: &[u8]) {
    let _ = PATH.get().map(|path| open(path)?.write_all(line));
}

fn open(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(MODE).open(path)
}
