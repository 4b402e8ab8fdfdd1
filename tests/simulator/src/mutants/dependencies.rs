//! Reuses the main build's compiled dependencies for the mutant build, so that they are not
//! compiled again.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

/// Cargo's folders in `target/PROFILE` with what it has built, and how it knows that.
const PARTS: [&str; 3] = [".fingerprint", "build", "deps"];

/// Compiled libraries. Nobody writes into them: whoever makes one anew replaces the file.
const LIBRARIES: [&str; 3] = ["rlib", "rmeta", "so"];

/// Gives the target folder `to` what was built in `from`, if it is new. Cargo uses the crates of
/// others from there, and builds those of the product again.
pub(super) fn take_over(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() || !from.exists() {
        return Ok(());
    }
    PARTS.iter().try_for_each(|part| copy(&from.join(part), &to.join(part)))
}

/// Copies a folder with the times of its files, by which Cargo tells what is old. Programs in
/// `deps` are left out: they are tests.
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
        } else if extension.is_some()
            || !from.parent().is_some_and(|parent| parent.ends_with("deps"))
        {
            fs::copy(&from, &to)?;
            fs::File::open(&to)?.set_modified(from.metadata()?.modified()?)?;
        }
    }
    Ok(())
}
