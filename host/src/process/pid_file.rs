//! Redis's `pidfile`, by which init scripts find this process.

use std::fs;
use std::path::{Path, PathBuf};

/// The file is removed when this is dropped.
pub struct PidFile(PathBuf);

impl PidFile {
    pub(crate) fn at(path: &Path) -> Self {
        PidFile(path.to_owned())
    }

    /// As Redis does, the process runs on without a file that it cannot write.
    pub fn write(path: &Path) {
        if let Err(error) = fs::write(path, contents()) {
            tracing::warn!("cannot write the pidfile {}: {error}", path.display());
        }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // Another instance may have the same line in its configuration.
        if self.0.is_file() && fs::read_to_string(&self.0).is_ok_and(|text| text == contents()) {
            let _ = fs::remove_file(&self.0);
        }
    }
}

fn contents() -> String {
    format!("{}\n", std::process::id())
}
