//! Writes a large file while the log is synced on the same disk.
//!
//! A sync of the log waits until the disk has everything that was written before, also to other
//! files. So a large file must never leave much to be written at once. The system's cache would
//! collect it and write it in bursts. Here each small part goes directly to the disk.

use std::io::{self, Write};

use super::File;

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

#[cfg(test)]
mod tests {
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
}
