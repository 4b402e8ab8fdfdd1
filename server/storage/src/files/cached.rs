//! Writes a large file as fast as the disk can, and leaves it in the system's cache for its reader.
//!
//! That delays other syncs on the same disk. Beside a log, use [`super::write_directly`].

use std::io::{self, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use super::File;

/// After so many bytes, a second thread begins to sync them.
const SYNC_EVERY_BYTES: u64 = 16 * 1024 * 1024;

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
        let before = self.offset / SYNC_EVERY_BYTES;
        self.offset += bytes.len() as u64;
        if self.offset / SYNC_EVERY_BYTES > before {
            // A sync that has yet to begin covers these bytes, too.
            let _ = self.syncs.try_send(());
        }
        Ok(bytes.len())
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

    #[test]
    fn a_file_is_what_was_written_and_a_failed_sync_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes = b"0123456".repeat(SYNC_EVERY_BYTES as usize / 6);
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
}
