//! Reuses the main build's compiled dependencies for the mutant build, so that they are not
//! compiled again.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

/// Compiled libraries. Nobody writes into them: whoever makes one anew replaces the file.
const LIBRARIES: [&str; 3] = ["rlib", "rmeta", "so"];

/// Gives the target folder `to` what was built in `from`, if it is new. Cargo uses the crates of
/// others from there, and builds those of the product again.
pub(super) fn take_over(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() || !from.exists() {
        return Ok(());
    }
    copy(&from.join("build"), &to.join("build"))
}

/// Returns whether `file` is a test or another linked program of the workspace. Cargo stores these
/// as `build/PACKAGE/HASH/out/NAME-HASH`.
fn is_program(file: &Path) -> bool {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    file.ancestors().nth(2).is_some_and(|unit| name(file).ends_with(&format!("-{}", name(unit))))
}

/// Copies a directory with the modification times of its files, from which Cargo detects outdated
/// ones. Programs are left out, because they are large and would not be reused.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let from = entry?.path();
        let to = to.join(from.file_name().unwrap_or_default());
        let extension = from.extension().and_then(OsStr::to_str);
        if from.is_dir() {
            copy(&from, &to)?;
        } else if extension.is_some_and(|extension| LIBRARIES.contains(&extension)) {
            fs::hard_link(&from, &to)?;
        } else if !is_program(&from) {
            fs::copy(&from, &to)?;
            fs::File::open(&to)?.set_modified(from.metadata()?.modified()?)?;
        }
    }
    Ok(())
}
