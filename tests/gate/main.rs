//! Tests that the CI scripts, called the *gate*, do not let failures pass. The tests run the real
//! scripts in small temporary repositories.
//!
//! ```text
//! .ci/release gate
//! ```

mod lints;
mod lists;
mod verdicts;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A folder with the scripts of `.ci`.
struct Repository(TempDir);

impl Repository {
    fn with(scripts: &[&str]) -> Repository {
        let repository = Repository(TempDir::new().unwrap());
        for script in scripts {
            repository.link(&format!(".ci/{script}"), &format!(".ci/{script}"));
        }
        repository
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Links to a file of this repository. A copy that is still open for writing in a child of
    /// another test could not be executed.
    fn link(&self, from: &str, to: &str) {
        let to = self.path().join(to);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(Path::new(ROOT).join(from), to).unwrap();
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

/// Runs a command. Returns whether it has passed, and what it has printed.
fn outcome(command: &mut Command) -> (bool, String) {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}
