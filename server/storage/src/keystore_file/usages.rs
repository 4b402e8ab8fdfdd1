//! The file next to the keystore-file that preserves the usage statistics of items across a clean
//! restart.
//!
//! The file is not synced and has no checksum, because it only affects the order of eviction.

use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use base::os::files::with_suffix;
use state::keystore::Keystore;

use crate::files::{self, File};

/// The suffix of the usage file.
pub const USAGES: &str = ".usages";

/// Writes the usage file next to the keystore-file at `path`, if the keystore evicts by usage.
///
/// # Errors
/// Fails if the file cannot be written. A partial file is removed.
pub fn save_usages(path: &Path, keystore: &Keystore) -> io::Result<()> {
    if !keystore.evicts_by_usage() {
        return Ok(());
    }
    let path = with_suffix(path, USAGES);
    let mut out = BufWriter::with_capacity(1 << 20, File::create(&path)?);
    let written = keystore.save_usages(&mut out).and_then(|()| out.flush());
    written.inspect_err(|_| drop(files::remove_file(&path)))
}

/// Loads the usage file into `keystore` and removes the file, because it would be stale after a
/// later crash.
///
/// # Errors
/// Fails if the file exists but cannot be read or removed.
pub fn restore_usages(path: &Path, keystore: &mut Keystore) -> io::Result<()> {
    let path = with_suffix(path, USAGES);
    match files::read(&path) {
        Ok(saved) => {
            keystore.restore_usages(saved.into());
            files::remove_file(&path)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
