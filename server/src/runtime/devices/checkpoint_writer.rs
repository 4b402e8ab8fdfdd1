//! A thread that writes a checkpoint beside the loop.
//!
//! It ends before the server gives up its folder. Otherwise, it might finish while the next process
//! writes a checkpoint in the same folder. Both write to `keystore-file.tmp`, so the name
//! `keystore-file` would go to the newer one before that is complete. The same holds for a server
//! that rejoins, and continues in this process.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use frontend::Counters;
use raft::SnapshotMeta;
use replica::control::Input;
use replica::requests::DumpState;
use state::keystore::Frozen;
use storage::files::File;
use storage::keystore_file::{self, CHECKPOINT_BYTES_PER_SECOND, Progress};

use super::disk_gauge::DiskGauge;
use super::dump_file::DumpFile;
use crate::runtime::inbox::Inbox;

/// Writes one checkpoint at a time. Dropping it ends an unfinished one, which the next start does
/// not need: it replays the log instead.
pub(crate) struct CheckpointWriter {
    /// The keystore-file.
    path: PathBuf,
    inbox: Arc<Inbox>,
    counters: Arc<Counters>,
    stops: Arc<AtomicBool>,
    /// The current checkpoint goes at full speed.
    hurries: Arc<AtomicBool>,
    /// The next checkpoint waits for the room of the one that the current thread frees.
    has_successor: Arc<AtomicBool>,
    gauge: Arc<DiskGauge>,
    thread: Option<JoinHandle<()>>,
    dump: Option<Arc<DumpFile>>,
}

impl CheckpointWriter {
    pub(crate) fn new(path: PathBuf, inbox: Arc<Inbox>, counters: Arc<Counters>) -> Self {
        let (stops, hurries, has_successor, gauge) = Default::default();
        CheckpointWriter {
            path,
            inbox,
            counters,
            stops,
            hurries,
            has_successor,
            gauge,
            thread: None,
            dump: None,
        }
    }

    /// The same writer on a measured disk, for a server that may run in Redis's place.
    pub(crate) fn with_disk(mut self, gauge: Arc<DiskGauge>, dump: Option<Arc<DumpFile>>) -> Self {
        self.gauge = gauge;
        self.dump = dump;
        self
    }

    /// Writes `dump` as Redis's snapshot, and then a checkpoint; [`Input::Checkpointed`] follows.
    pub(crate) fn write(&mut self, state: Frozen, meta: SnapshotMeta, dump: Option<DumpState>) {
        let (path, inbox) = (self.path.clone(), Arc::clone(&self.inbox));
        let (counters, stops) = (Arc::clone(&self.counters), Arc::clone(&self.stops));
        self.hurries = Arc::default();
        let hurries = Arc::clone(&self.hurries);
        let dump_file = self.dump.clone().filter(|it| dump.is_some() || it.is_rewrite_pending());
        std::mem::take(&mut self.has_successor).store(true, Ordering::Relaxed);
        let has_successor = Arc::clone(&self.has_successor);
        let gauge = Arc::clone(&self.gauge);
        let write = move || {
            let _paused = gauge.measure_and_pause();
            match (dump_file, dump) {
                (Some(file), Some(dump)) => file.write(&dump, &stops),
                (Some(file), None) => file.renew_guard(),
                (None, _) => {}
            }
            let mut at_rate = keystore_file::at_rate(CHECKPOINT_BYTES_PER_SECOND);
            let mut pace = |progress: Progress| match () {
                () if stops.load(Ordering::Relaxed) => Err(io::ErrorKind::Interrupted.into()),
                () if hurries.load(Ordering::Relaxed) => Ok(()),
                () => at_rate(progress),
            };
            // While it is open, the old checkpoint keeps its room.
            let (began, old) = (Instant::now(), File::open_rw(&path));
            counters.set_checkpointing(true);
            let result = keystore_file::write_paced(&path, state, &meta, &mut pace);
            counters.set_checkpointing(false);
            let result = result.map(|written| {
                // The checkpoint itself has the members, too, and its log can go.
                if let Err(error) = keystore_file::write_members(&path, &meta.membership) {
                    tracing::warn!(%error, "the members could not be recorded");
                }
                counters.checkpointed(written.bytes, began.elapsed());
                meta.index
            });
            // After a failure, the old one may have lost its name only until the next power cut.
            let old = old.ok().filter(|_| result.is_ok());
            inbox.push(Input::Checkpointed(result));
            let has_no_time =
                || stops.load(Ordering::Relaxed) || has_successor.load(Ordering::Relaxed);
            if let Some(Err(error)) = old.map(|old| old.free_slowly(has_no_time)) {
                tracing::debug!(%error, "the rest of the old checkpoint is freed at once");
            }
        };
        match std::thread::Builder::new().name("checkpoint".to_owned()).spawn(write) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => self.inbox.push(Input::Checkpointed(Err(error.into()))),
        }
    }

    /// From now on, the current checkpoint does not keep to a pace.
    pub(crate) fn hurry(&self) {
        self.hurries.store(true, Ordering::Relaxed);
    }
}

impl Drop for CheckpointWriter {
    fn drop(&mut self) {
        self.stops.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // After a panic there, the old checkpoint is still in place.
            let _ = thread.join();
        }
        if let Some(dump) = &self.dump {
            dump.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use base::os::files::unfinished;
    use raft::{Membership, NodeId};
    use state::keystore::{Keystore, KeystoreLimits};
    use storage::files::faults::{Faults, Kind};

    use super::*;

    /// Describes a state without any entry.
    fn empty() -> SnapshotMeta {
        let membership = Membership::of_voters([(NodeId(1), b"here".as_slice().into())]);
        SnapshotMeta { index: 0, term: 0, membership }
    }

    #[test]
    fn nothing_is_written_once_the_folder_is_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Faults::watch(dir.path());
        disk.slow_sync(Duration::from_millis(400));
        let path = dir.path().join("keystore-file");
        let inbox = Arc::<Inbox>::default();
        let mut writer = CheckpointWriter::new(path.clone(), Arc::clone(&inbox), Arc::default());
        writer.write(Keystore::new(KeystoreLimits::default()).freeze(), empty(), None);
        let began = Instant::now();
        while disk.calls(Kind::Write) == 0 {
            assert!(began.elapsed() < Duration::from_secs(60), "it begins");
            std::thread::sleep(Duration::from_millis(1));
        }
        drop(writer);
        assert_eq!(Arc::strong_count(&inbox), 1, "the thread has ended");
        assert!(!unfinished(&path).exists());
    }

    #[test]
    fn a_checkpoint_is_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keystore-file");
        let counters = Arc::<Counters>::default();
        let mut writer = CheckpointWriter::new(path.clone(), Arc::default(), Arc::clone(&counters));
        writer.write(Keystore::new(KeystoreLimits::default()).freeze(), empty(), None);
        writer.thread.take().unwrap().join().unwrap();
        let written = counters.written_to_disk();
        let bytes = File::open(&path).unwrap().len().unwrap();
        assert_eq!((written.checkpoints, written.checkpoint_bytes), (1, bytes));
        assert!(written.checkpoint_at_ms > 0);
    }
}
