//! A *spool* is temporary storage for any number of keys or byte strings, which a transfer writes
//! first and then reads back once, in order.
//!
//! Data beyond 1 MiB goes to a temporary file. The file is unlinked, so it disappears when the
//! process exits.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base::os::usage::free_disk_bytes;
use client_core::connection::protocol::Listed;
use client_core::error::Error;

/// The maximum number of bytes kept in memory.
pub(super) const MEMORY_BYTES: usize = 1024 * 1024;

/// A spool that is being written. Each key is preceded by three 8-byte numbers: its item's size,
/// its item's expiry time and the key's length.
#[derive(Debug)]
pub(super) struct Spool {
    dir: PathBuf,
    file: Option<File>,
    /// The data that follows the contents of the file.
    buffer: Vec<u8>,
}

impl Spool {
    /// Creates an empty spool that uses the system's temporary directory.
    pub(super) fn new() -> Self {
        Spool { dir: std::env::temp_dir(), file: None, buffer: Vec::new() }
    }

    /// Appends a key. An error's message tells the user how to fix the problem.
    pub(super) fn push(&mut self, listed: &Listed) -> io::Result<()> {
        for number in [listed.bytes as u64, listed.expires.unwrap_or(0)] {
            self.buffer.extend_from_slice(&number.to_le_bytes());
        }
        self.push_bytes(&listed.key)
    }

    /// Like [`Spool::push`], but for a spool that holds only byte strings.
    pub(super) fn push_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < MEMORY_BYTES {
            return Ok(());
        }
        self.write_out().map_err(|error| temp_file_error(&self.dir, &error))
    }

    fn write_out(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(create_unlinked_file(&self.dir)?),
        };
        file.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }

    /// Returns a reader that yields the entries in the order in which they were added.
    pub(super) fn read(self) -> io::Result<SpoolReader> {
        let rest = Cursor::new(self.buffer);
        Ok(SpoolReader(match self.file {
            Some(mut file) => {
                file.rewind()?;
                Box::new(BufReader::new(file).chain(rest))
            }
            None => Box::new(rest),
        }))
    }
}

/// Creates an empty, unlinked file that disappears when its handle is closed.
pub(super) fn create_unlinked_file(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!("store-keys-{:016x}", rand::random::<u64>()));
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(&path).map(|()| file)
}

/// Fails unless the temporary directory is writable and has `bytes` of free space.
pub(super) fn check_temp_space(bytes: u64) -> io::Result<()> {
    let dir = std::env::temp_dir();
    let written = create_unlinked_file(&dir).and_then(|mut file| file.write_all(b"\n"));
    let fits = written.and_then(|()| match free_disk_bytes(&dir).filter(|free| *free < bytes) {
        Some(free) => Err(io::Error::other(format!(
            "{} MiB are free, and up to {} MiB are needed",
            free >> 20,
            bytes.div_ceil(1 << 20)
        ))),
        None => Ok(()),
    });
    fits.map_err(|error| temp_file_error(&dir, &error))
}

/// Adds advice to an error from writing a temporary file.
pub(super) fn temp_file_error(dir: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot write a temporary file in {}: {error}; set TMPDIR to a directory with \
             enough free space",
        dir.display()
    ))
}

/// A reader over the remaining entries of a [`Spool`].
pub(super) struct SpoolReader(Box<dyn BufRead + Send + Sync>);

impl SpoolReader {
    pub(super) fn next(&mut self) -> io::Result<Option<Listed>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let bytes = self.number()? as usize;
        let expires = self.number()?;
        let key = self.next_bytes()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Some(Listed { key, bytes, expires: (expires != 0).then_some(expires) }))
    }

    pub(super) fn next_bytes(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut bytes = vec![0; self.number()? as usize];
        self.0.read_exact(&mut bytes).map(|()| Some(bytes))
    }

    fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.0.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
    }
}

/// Converts a spool's I/O error to a transfer error.
#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes it so")]
pub(super) fn spool_failed(error: io::Error) -> Error {
    Error::ListingBroken { cause: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(n: usize) -> Listed {
        let expires = n.is_multiple_of(3).then_some(n as u64 + 1);
        Listed { key: format!("{n:0width$}", width = n % 250).into_bytes(), bytes: n, expires }
    }

    #[test]
    fn many_keys_take_little_memory_and_leave_no_file() {
        let folder = tempfile::TempDir::new().unwrap();
        let mut spool = Spool { dir: folder.path().to_owned(), ..Spool::new() };
        for n in 0..30_000 {
            spool.push(&listed(n)).unwrap();
            assert!(spool.buffer.len() < MEMORY_BYTES);
        }
        assert!(spool.file.is_some() && fs::read_dir(&folder).unwrap().next().is_none());
        let mut spooled = spool.read().unwrap();
        for n in 0..30_000 {
            assert_eq!(spooled.next().unwrap(), Some(listed(n)));
        }
        assert_eq!(spooled.next().unwrap(), None);
    }

    #[test]
    fn missing_directory_fails_with_advice_only_beyond_memory_limit() {
        let folder = tempfile::TempDir::new().unwrap();
        let mut spool = Spool { dir: folder.path().join("missing"), ..Spool::new() };
        let failed = (0..30_000).find_map(|n| Some((n, spool.push(&listed(n)).err()?)));
        let (n, error) = failed.unwrap();
        assert!(n > 5000 && error.to_string().contains("set TMPDIR"), "{n}: {error}");
    }
}
