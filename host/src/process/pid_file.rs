//! Redis's `pidfile`, by which init scripts find this process.

use std::fs;
use std::path::{Path, PathBuf};

/// A guard that removes the pid file when it is dropped.
pub struct PidFile(PathBuf);

impl PidFile {
    pub(crate) fn at(path: &Path) -> Self {
        PidFile(path.to_owned())
    }

    /// Writes this process's pid to `path`. As in Redis, a failure only causes a warning.
    pub fn write(path: &Path) {
        if let Err(error) = fs::write(path, contents()) {
            tracing::warn!("cannot write the pidfile {}: {error}", path.display());
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Remove the file only if it still has this pid, because another instance may be configured
        // with the same path.
        if self.0.is_file() && fs::read_to_string(&self.0).is_ok_and(|text| text == contents()) {
            let _ = fs::remove_file(&self.0);
        }
    }
}

fn contents() -> String {
    format!("{}\n", std::process::id())
}
