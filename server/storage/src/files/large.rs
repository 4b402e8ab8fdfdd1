//! Writes and frees large files without delaying the syncs of the log.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use super::File;

// Writes a large file while the log is synced on the same disk.
//
// A sync of the log waits until the disk has everything that was written before, also to other
// files. So a large file must never leave much to be written at once. The system's cache would
// collect it and write it in bursts. Here each small part goes directly to the disk.

/// Size of one write. A larger one delays the log more, and a smaller one takes hardly less time.
const PART_BYTES: usize = 64 * 1024;

/// Bytes between two syncs if there are no direct writes. One sync at the end would block the log for a
/// long time.
const SYNC_EVERY_BYTES: u64 = 16 * 1024 * 1024;

/// Direct writes must begin and end at multiples of this, in memory and in the file. Few disks need
/// more.
const BLOCK_BYTES: usize = 4096;

/// Writes to the empty `file` what `fill` produces. It is then complete, but not durable.
///
/// # Errors
/// Those of `fill` and of the operating system.
pub fn write_directly<T, E: From<io::Error>>(
    file: &File,
    fill: impl FnOnce(&mut DirectWriter<'_>) -> Result<T, E>,
) -> Result<T, E> {
    // Not every file system has direct writes. Others get the same writes through the cache.
    let is_direct = file.set_direct(true).is_ok();
    let memory = vec![0; PART_BYTES + BLOCK_BYTES];
    let begin = memory.as_ptr().align_offset(BLOCK_BYTES).min(BLOCK_BYTES);
    let mut out = DirectWriter { file, memory, begin, length: 0, offset: 0, synced: 0, is_direct };
    let filled = fill(&mut out)?;
    // The end of a file is seldom that of a block.
    file.set_direct(false)?;
    out.write_part()?;
    Ok(filled)
}

/// Takes the bytes of a file, in order.
pub struct DirectWriter<'a> {
    file: &'a File,
    /// Has the next part at `begin`, which is aligned.
    memory: Vec<u8>,
    begin: usize,
    length: usize,
    /// The place of the next part in the file.
    offset: u64,
    /// Everything before this place is on the disk, if the writes go through the cache.
    synced: u64,
    is_direct: bool,
}

impl DirectWriter<'_> {
    fn write_part(&mut self) -> io::Result<()> {
        let part = &self.memory[self.begin..][..self.length];
        let mut done = self.file.write_all_at(part, self.offset);
        if done.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput) {
            // This disk has larger blocks.
            self.file.set_direct(false)?;
            self.is_direct = false;
            done = self.file.write_all_at(part, self.offset);
        }
        done?;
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
        let room = &mut self.memory[self.begin..][self.length..PART_BYTES];
        let count = bytes.len().min(room.len());
        room[..count].copy_from_slice(&bytes[..count]);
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

// Writes a large file as fast as the disk can, and leaves it in the system's cache for its reader.
//
// That delays other syncs on the same disk. Beside a log, use `write_directly`.

/// After so many bytes, a second thread begins to sync them.
const CACHED_SYNC_BYTES: u64 = 16 * 1024 * 1024;

/// Writes to the empty `file` what `fill` produces. It is then complete, but not durable.
pub(crate) fn write_cached<T, E: From<io::Error>>(
    file: &File,
    fill: impl FnOnce(CachedWriter<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let (syncs, wanted) = sync_channel(1);
    thread::scope(|scope| {
        let sync = move || wanted.iter().try_for_each(|()| file.sync_data());
        let syncer = thread::Builder::new().spawn_scoped(scope, sync)?;
        let filled = fill(CachedWriter { file, offset: 0, syncs })?;
        // A later sync would not report this error again.
        syncer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(filled)
    })
}

/// Takes the bytes of a file, in order.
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
            // A sync that has yet to begin covers these bytes, too.
            let _ = self.syncs.try_send(());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// Frees the room of a large file that another one has replaced, a little at a time.
//
// A file system that tells its disk about freed blocks (`discard`) does so for all at once, and
// syncs of the log wait meanwhile: 36 to 72 ms for a checkpoint of 140 MiB on ext4. In small steps,
// none waits for more than a few milliseconds. RocksDB's `DeleteScheduler` does the same.
//
// Somebody may still read the old file, also in another process. So `File::open` takes a shared
// lock, and a file is only cut under an exclusive one, once it has lost its name.

/// So much is freed by one step.
const STEP_BYTES: u64 = 2 * 1024 * 1024;

/// A file of this size is freed at once, when it is closed.
const SMALL_BYTES: u64 = 8 * 1024 * 1024;

/// The pause after a step, in which the log has the disk to itself. So 100 MiB take about a second.
const PAUSE: Duration = Duration::from_millis(16);

impl File {
    /// Keeps [`File::free_slowly`] from cutting this file. Returns false if it may be too late,
    /// because the file has lost its name.
    pub(super) fn hold(&self) -> bool {
        // Where locks fail, nothing is cut either.
        let _ = self.inner.try_lock_shared();
        !self.is_nameless()
    }

    /// Closes a file that was opened for writing. If it has no name and no reader any more, it is
    /// first cut step by step, unless the caller `hurries`. The loss of its name must be durable.
    ///
    /// # Errors
    /// Those of the operating system. The room is freed all the same.
    pub fn free_slowly(self, hurries: impl Fn() -> bool) -> io::Result<()> {
        if !self.is_nameless() || self.inner.try_lock().is_err() {
            return Ok(());
        }
        let mut left = self.len()?;
        while left > SMALL_BYTES && !hurries() {
            left -= STEP_BYTES;
            self.set_len(left)?;
            // Without it, the file system would collect the steps.
            self.sync_data()?;
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn is_nameless(&self) -> bool {
        self.inner.metadata().is_ok_and(|about| about.nlink() == 0)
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
        write_directly(file, |out| bytes.chunks(50_000).try_for_each(|some| out.write_all(some)))
    }

    #[test]
    fn a_file_is_what_was_written_whatever_its_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for length in [0, 1, PART_BYTES - 1, PART_BYTES, 3 * PART_BYTES + 4097] {
            let bytes: Vec<u8> = (0..length).map(|at| (at / 7) as u8).collect();
            write(&File::create(&path).unwrap(), &bytes).unwrap();
            assert!(read(&path).unwrap() == bytes, "{length} bytes");
        }
    }

    #[test]
    fn a_disk_with_larger_blocks_is_written_through_the_cache_and_a_full_one_is_an_error() {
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
    fn a_file_is_what_was_written_and_a_failed_sync_is_an_error() {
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

    /// The length of a large file after it was freed. `meanwhile` runs while it still has its name.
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
    fn only_a_file_without_name_and_reader_is_cut() {
        assert_eq!(left_after(|_| ()), SMALL_BYTES);
        assert_eq!(left_after(|path| File::open(path).unwrap()), LARGE_BYTES);
        let link = |path: &Path| fs::hard_link(path, path.with_extension("link")).unwrap();
        assert_eq!(left_after(link), LARGE_BYTES);
    }

    #[test]
    fn a_reader_that_comes_too_late_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        assert!(file.hold());
        fs::remove_file(&path).unwrap();
        assert!(!file.hold());
    }
}
