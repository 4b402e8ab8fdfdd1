//! Redis's `logfile`, which gets a copy of this process's log. It is opened for each line, as by Redis,
//! because the rules of logrotate for Redis send no signal.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Debian lets the group `adm` read logs. Others may not, as slow requests have their keys.
const MODE: u32 = 0o640;

static PATH: OnceLock<PathBuf> = OnceLock::new();

/// Copies all further lines to `path`, unless that is the output of this process.
pub fn start(path: &Path) -> io::Result<()> {
    let id = |path: &Path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    let is_it = |output: &str| id(path).is_some() && id(path) == id(output.as_ref());
    if ["/proc/self/fd/1", "/proc/self/fd/2"].into_iter().any(is_it) {
        return Ok(());
    }
    open(PATH.get_or_init(|| path.to_owned())).map(drop)
}

/// There is nowhere to complain if this fails.
pub fn copy(line: &[u8]) {
    let _ = PATH.get().map(|path| open(path)?.write_all(line));
}

fn open(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(MODE).open(path)
}
