//! Writes and frees large files, such as checkpoints and backups, without delaying the syncs of the
//! write-ahead log on the same disk.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use super::File;

// Direct writes, for writing a large file while the log is being synced on the same disk.
//
// A sync of the log waits until the disk has stored everything written before it, including writes
// to other files. A large file must therefore never have much data pending. The page cache would
// accumulate the data and flush it in bursts, so each small part is written directly to the disk
// instead.

/// The size of each direct write. Larger writes would delay the log's syncs more, and smaller ones
/// would hardly shorten that delay.
const PART_BYTES: usize = 64 * 1024;

/// The number of bytes between syncs when direct writes are unavailable. A single sync at the end
/// would block the log for a long time.
const SYNC_EVERY_BYTES: u64 = 16 * 1024 * 1024;

/// The alignment of direct writes, both in memory and in the file. Few disks require more.
const BLOCK_BYTES: usize = 4096;

/// Writes the output of `fill` to the empty `file`, bypassing the page cache where possible. The
/// caller must sync the file afterwards.
///
/// # Errors
/// Returns any error from `fill` or the operating system.
pub fn write_direct<T, E: From<io::Error>>(
    file: &File,
    fill: impl FnOnce(&mut DirectWriter<'_>) -> Result<T, E>,
) -> Result<T, E> {
    // If the file system does not support direct I/O, make the same writes through the page cache.
    let is_direct = file.set_direct(true).is_ok();
    let memory = vec![0; PART_BYTES + BLOCK_BYTES];
    let begin = memory.as_ptr().align_offset(BLOCK_BYTES).min(BLOCK_BYTES);
    let mut out = DirectWriter { file, memory, begin, length: 0, offset: 0, synced: 0, is_direct };
    let filled = fill(&mut out)?;
    // The last part is usually not a multiple of the block size, so it cannot be written directly.
    file.set_direct(false)?;
    out.write_part()?;
    Ok(filled)
}

/// A sequential writer that writes a file in small, aligned parts. See `write_direct`.
pub struct DirectWriter<'a> {
    file: &'a File,
    /// The buffer. The next part starts at `begin`, which is an aligned address.
    memory: Vec<u8>,
    begin: usize,
    /// The number of buffered bytes, starting at `begin`.
    length: usize,
    /// The file offset of the next part.
    offset: u64,
    /// The offset up to which the file has been synced. Only used when writing through the page
    /// cache.
    synced: u64,
    is_direct: bool,
}

impl DirectWriter<'_> {
    fn write_part(&mut self) -> io::Result<()> {
        let part = &self.memory[self.begin..][..self.length];
        let mut result = self.file.write_all_at(part, self.offset);
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
            // The disk requires a larger alignment, so fall back to the page cache.
            self.file.set_direct(false)?;
            self.is_direct = false;
            result = self.file.write_all_at(part, self.offset);
        }
        result?;
        self.offset += self.length as u64;
        self.length = 0;
        if !self.is_direct && self.offset - self.synced >= SYNC_EVERY_BYTES {
            self.file.sync_data()?;
            self.synced = self.offset;
        }
        Ok(())
    }
}

impl Write for DirectWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let free_space = &mut self.memory[self.begin..][self.length..PART_BYTES];
        let count = bytes.len().min(free_space.len());
        free_space[..count].copy_from_slice(&bytes[..count]);
        self.length += count;
        if self.length == PART_BYTES {
            self.write_part()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// Cached writes, for writing a large file at full disk speed and leaving it in the page cache for
// its reader.
//
// This delays other syncs on the same disk. Use `write_direct` if a log is being written there.

/// The number of bytes after which the background thread starts another sync.
const CACHED_SYNC_BYTES: u64 = 16 * 1024 * 1024;

/// Writes the output of `fill` to the empty `file` through the page cache. The caller must sync the
/// file afterwards.
pub(crate) fn write_cached<T, E: From<io::Error>>(
    file: &File,
    fill: impl FnOnce(CachedWriter<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let (syncs, sync_requests) = sync_channel(1);
    thread::scope(|scope| {
        let sync = move || sync_requests.iter().try_for_each(|()| file.sync_data());
        let syncer = thread::Builder::new().spawn_scoped(scope, sync)?;
        let filled = fill(CachedWriter { file, offset: 0, syncs })?;
        // Propagate the background thread's error, because a later sync would not report it again.
        syncer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(filled)
    })
}

/// A sequential writer that periodically asks a background thread to sync the file.
pub(crate) struct CachedWriter<'a> {
    file: &'a File,
    offset: u64,
    syncs: SyncSender<()>,
}

impl Write for CachedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(bytes, self.offset)?;
        let before = self.offset / CACHED_SYNC_BYTES;
        self.offset += bytes.len() as u64;
        if self.offset / CACHED_SYNC_BYTES > before {
            // If the channel is full, the sync that is already queued will cover these bytes too.
            let _ = self.syncs.try_send(());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// Gradual freeing of a large file that has been replaced.
//
// A file system mounted with `discard` reports all freed blocks to the disk at once, which stalls
// syncs of the log: 36 to 72 ms for a 140 MiB checkpoint on ext4. If the file is truncated in small
// steps, no sync waits more than a few milliseconds. RocksDB's `DeleteScheduler` does the same.
//
// The old file may still have readers, even in other processes. `File::open` therefore takes a
// shared lock, and a file is truncated only under an exclusive lock and after it has been unlinked.

/// The number of bytes freed in each step.
const STEP_BYTES: u64 = 2 * 1024 * 1024;

/// Truncation stops at this size. The remainder is freed all at once when the file is closed.
const SMALL_BYTES: u64 = 8 * 1024 * 1024;

/// The pause after each step, during which the log has the disk to itself. Freeing 100 MiB takes
/// about a second.
const PAUSE: Duration = Duration::from_millis(16);

impl File {
    /// Takes a shared lock that prevents [`File::free_slowly`] from truncating this file. Returns
    /// `false` if the file has already been unlinked, in which case truncation may have begun.
    pub(super) fn lock_against_truncation(&self) -> bool {
        // Ignoring an error is safe: where locking does not work, `free_slowly` cannot lock the
        // file either and does not truncate it.
        let _ = self.inner.try_lock_shared();
        !self.is_unlinked()
    }

    /// Closes a file that was opened for writing. If the file is unlinked and has no readers, it is
    /// first truncated in steps until it is small or `should_hurry` returns `true`. The unlink must
    /// already be durable.
    ///
    /// # Errors
    /// Returns any error from the operating system. The space is freed regardless.
    pub fn free_slowly(self, should_hurry: impl Fn() -> bool) -> io::Result<()> {
        if !self.is_unlinked() || self.inner.try_lock().is_err() {
            return Ok(());
        }
        let mut left = self.len()?;
        while left > SMALL_BYTES && !should_hurry() {
            left -= STEP_BYTES;
            self.set_len(left)?;
            // Without a sync, the file system would batch the steps and free their blocks together.
            self.sync_data()?;
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn is_unlinked(&self) -> bool {
        self.inner.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::files::faults::{Errno, Faults, Kind};
    use crate::files::read;

    fn write(file: &File, bytes: &[u8]) -> io::Result<()> {
        write_direct(file, |out| bytes.chunks(50_000).try_for_each(|some| out.write_all(some)))
    }

    #[test]
    fn write_directly_round_trips_any_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for length in [0, 1, PART_BYTES - 1, PART_BYTES, 3 * PART_BYTES + 4097] {
            let bytes: Vec<u8> = (0..length).map(|at| (at / 7) as u8).collect();
            write(&File::create(&path).unwrap(), &bytes).unwrap();
            assert!(read(&path).unwrap() == bytes, "{length} bytes");
        }
    }

    #[test]
    fn write_directly_falls_back_on_einval_and_fails_on_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes = [7; 5 * PART_BYTES];
        let faults = Faults::watch(dir.path());
        faults.fail(Kind::Write, 1, 1, Errno::Invalid);
        write(&File::create(&path).unwrap(), &bytes).unwrap();
        assert!(read(&path).unwrap() == bytes);
        faults.fail(Kind::Write, 1, 1, Errno::NoSpace);
        let error = write(&File::create(&path).unwrap(), &bytes).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn write_cached_round_trips_and_reports_failed_syncs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes = b"0123456".repeat(CACHED_SYNC_BYTES as usize / 6);
        let write = || {
            write_cached(&File::create(&path).unwrap(), |mut out| {
                bytes.chunks(1 << 20).try_for_each(|some| out.write_all(some))
            })
        };
        write().unwrap();
        assert!(read(&path).unwrap() == bytes);

        let faults = Faults::watch(dir.path());
        faults.fail(Kind::Sync, 0, 1, Errno::NoSpace);
        assert_eq!(write().unwrap_err().kind(), io::ErrorKind::StorageFull);
    }

    const LARGE_BYTES: u64 = SMALL_BYTES + 3 * STEP_BYTES;

    /// Returns the length of a large file after `free_slowly`. `meanwhile` runs before the file is
    /// unlinked.
    fn left_after<T>(meanwhile: impl FnOnce(&Path) -> T) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let old = File::create(&path).unwrap();
        old.set_len(LARGE_BYTES).unwrap();
        let watched = fs::File::open(&path).unwrap();
        let _kept = meanwhile(&path);
        fs::remove_file(&path).unwrap();
        old.free_slowly(|| false).unwrap();
        watched.metadata().unwrap().len()
    }

    #[test]
    fn free_slowly_truncates_only_unlinked_files_without_readers() {
        assert_eq!(left_after(|_| ()), SMALL_BYTES);
        assert_eq!(left_after(|path| File::open(path).unwrap()), LARGE_BYTES);
        let link = |path: &Path| fs::hard_link(path, path.with_extension("link")).unwrap();
        assert_eq!(left_after(link), LARGE_BYTES);
    }

    #[test]
    fn hold_returns_false_for_an_unlinked_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        assert!(file.lock_against_truncation());
        fs::remove_file(&path).unwrap();
        assert!(!file.lock_against_truncation());
    }
}
