//! Frees the room of a large file that another one has replaced, a little at a time.
//!
//! A file system that tells its disk about freed blocks (`discard`) does so for all at once, and
//! syncs of the log wait meanwhile: 36 to 72 ms for a checkpoint of 140 MiB on ext4. In small steps,
//! none waits for more than a few milliseconds. RocksDB's `DeleteScheduler` does the same.
//!
//! Somebody may still read the old file, also in another process. So [`File::open`] takes a shared
//! lock, and a file is only cut under an exclusive one, once it has lost its name.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use super::File;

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
