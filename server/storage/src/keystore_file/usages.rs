//! The file beside the keystore-file that carries the usage of items over a clean restart.
//!
//! It is not synced and has no checksum, because it only ranks items for eviction.

use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use base::os::files::beside;
use state::keystore::Keystore;

use crate::files::{self, File};

/// The suffix of that file.
pub const USAGES: &str = ".usages";

/// Writes the file, if the keystore evicts by usage.
///
/// # Errors
/// The file cannot be written. No part of it is left then.
pub fn save_usages(path: &Path, keystore: &Keystore) -> io::Result<()> {
    if !keystore.evicts_by_usage() {
        return Ok(());
    }
    let path = beside(path, USAGES);
    let mut out = BufWriter::with_capacity(1 << 20, File::create(&path)?);
    let written = keystore.save_usages(&mut out).and_then(|()| out.flush());
    written.inspect_err(|_| drop(files::remove_file(&path)))
}

/// Gives the keystore the usages in the file, and removes it: after a crash they would be outdated.
///
/// # Errors
/// The file exists, and cannot be read or removed.
pub fn restore_usages(path: &Path, keystore: &mut Keystore) -> io::Result<()> {
    let path = beside(path, USAGES);
    match files::read(&path) {
        Ok(saved) => {
            keystore.restore_usages(saved.into());
            files::remove_file(&path)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
