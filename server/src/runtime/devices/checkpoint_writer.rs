//! Writes checkpoints on a background thread. A *checkpoint* is a copy of the keystore on disk,
//! which makes the log entries up to its index unnecessary.
//!
//! The thread must exit before the server releases its directory. Otherwise, it could finish while
//! the next process is writing a checkpoint in the same directory. Both use `keystore-file.tmp`, so
//! the old thread would rename the new, incomplete file to `keystore-file`. The same applies to a
//! server that rejoins its cluster within the same process.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Instant;

use base::os::sync::locked;
use frontend::Counters;
use raft::SnapshotMeta;
use replica::control::{DiskSpace, Input};
use replica::requests::DumpState;
use state::keystore::FrozenKeystore;
use storage::files::File;
use storage::keystore_file::{self, CHECKPOINT_BYTES_PER_SECOND, Progress};

use super::disk_gauge::DiskGauge;
use super::dump_file::DumpFile;
use crate::runtime::inbox::Inbox;

/// Writes one checkpoint at a time. Dropping this aborts an unfinished checkpoint, which is safe
/// because the next start replays the log instead.
pub(crate) struct CheckpointWriter {
    /// The path of the checkpoint file.
    path: PathBuf,
    inbox: Arc<Inbox>,
    counters: Arc<Counters>,
    /// Set to abort the current checkpoint.
    should_stop: Arc<AtomicBool>,
    /// Set to lift the rate limit of the current checkpoint.
    is_unthrottled: Arc<AtomicBool>,
    /// Set when the next checkpoint starts. The current thread may still be freeing the old
    /// checkpoint file gradually. It must then free the rest at once, because the next checkpoint
    /// needs the space.
    has_successor: Arc<AtomicBool>,
    gauge: Arc<DiskGauge>,
    thread: Option<JoinHandle<()>>,
    dump: Option<Arc<DumpFile>>,
}

impl CheckpointWriter {
    pub(crate) fn new(path: PathBuf, inbox: Arc<Inbox>, counters: Arc<Counters>) -> Self {
        let (should_stop, is_unthrottled, has_successor, gauge) = Default::default();
        CheckpointWriter {
            path,
            inbox,
            counters,
            should_stop,
            is_unthrottled,
            has_successor,
            gauge,
            thread: None,
            dump: None,
        }
    }

    /// Attaches a disk gauge and, for a server that has replaced a Redis, its dump file.
    pub(crate) fn with_disk(mut self, gauge: Arc<DiskGauge>, dump: Option<Arc<DumpFile>>) -> Self {
        self.gauge = gauge;
        self.dump = dump;
        self
    }

    /// Starts a thread that writes a checkpoint, and also Redis's files: `dump` as an RDB file, if
    /// given, and an AOF if a client has requested one. The result arrives as
    /// [`Input::Checkpointed`] once all of them are finished.
    pub(crate) fn write(
        &mut self,
        state: FrozenKeystore,
        meta: SnapshotMeta,
        dump: Option<DumpState>,
    ) {
        let path = self.path.clone();
        let inbox = Arc::clone(&self.inbox);
        let counters = Arc::clone(&self.counters);
        let stops = Arc::clone(&self.should_stop);
        self.is_unthrottled = Arc::default();
        let hurries = Arc::clone(&self.is_unthrottled);
        let dump_file = self.dump.clone().filter(|it| dump.is_some() || it.is_rewrite_pending());
        let aof_file = self.dump.clone().filter(|it| it.is_aof_requested());
        std::mem::take(&mut self.has_successor).store(true, Ordering::Relaxed);
        let has_successor = Arc::clone(&self.has_successor);
        let gauge = Arc::clone(&self.gauge);
        let write = move || {
            let _paused = gauge.measure_and_pause();
            let has_redis_files = dump.is_some() || aof_file.is_some();
            let aof = aof_file.map(|file| (file, state.clone()));
            let write_redis_files = || {
                match (dump_file, dump) {
                    (Some(file), Some(dump)) => file.write(dump, &stops),
                    (Some(file), None) => file.renew_guard(),
                    (None, _) => {}
                }
                if let Some((file, state)) = aof {
                    file.write_aof(&state, &stops);
                }
            };

            // Keep the old checkpoint open, so that its space can be freed gradually after it is
            // replaced.
            let old = File::open_rw(&path);

            // An item that clients replace stays in memory until every file has passed it. If the
            // checkpoint waited for Redis's files, all data could be held twice by then.
            let data_bytes = state.position().sum.memory_bytes;
            let overlaps = has_redis_files && has_space_to_overlap(gauge.last(), data_bytes);
            let (result, took) = run_both(overlaps, write_redis_files, || {
                let mut at_rate = keystore_file::rate_limiter(CHECKPOINT_BYTES_PER_SECOND);
                let mut pace = |progress: Progress| match () {
                    () if stops.load(Ordering::Relaxed) => Err(io::ErrorKind::Interrupted.into()),
                    () if hurries.load(Ordering::Relaxed) => Ok(()),
                    () => at_rate(progress),
                };
                let began = Instant::now();
                counters.set_checkpointing(true);
                let result = keystore_file::write_paced(&path, state, &meta, &mut pace);
                counters.set_checkpointing(false);
                (result, began.elapsed())
            });
            let result = result.map(|written| {
                // This is not fatal: the checkpoint also contains the members, so the log can still
                // be compacted.
                if let Err(error) = keystore_file::write_members(&path, &meta.membership) {
                    tracing::warn!(%error, "the members could not be recorded");
                }
                counters.record_checkpoint(written.bytes, took);
                meta.index
            });
            // Do not free the old checkpoint after a failure. Its replacement may not be durable,
            // so the old file could reappear after a power failure.
            let old = old.ok().filter(|_| result.is_ok());
            inbox.push(Input::Checkpointed(result));
            let must_hurry =
                || stops.load(Ordering::Relaxed) || has_successor.load(Ordering::Relaxed);
            if let Some(Err(error)) = old.map(|old| old.free_slowly(must_hurry)) {
                tracing::debug!(%error, "the rest of the old checkpoint is freed at once");
            }
        };
        match std::thread::Builder::new().name("checkpoint".to_owned()).spawn(write) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => self.inbox.push(Input::Checkpointed(Err(error.into()))),
        }
    }

    /// Lifts the rate limit for the rest of the current checkpoint.
    pub(crate) fn lift_rate_limit(&self) {
        self.is_unthrottled.store(true, Ordering::Relaxed);
    }
}

/// Returns whether Redis's files and a checkpoint of `data_bytes` may be written at the same time.
/// The disk must then hold the old and the new version of both. A snapshot may take three quarters
/// of the free space, so the last quarter must be enough for the checkpoint.
fn has_space_to_overlap(disk: Option<DiskSpace>, data_bytes: u64) -> bool {
    disk.is_some_and(|disk| disk.free_bytes / 4 >= DiskSpace::needed_for(data_bytes))
}

/// Runs both functions and returns the result of `second`. If `overlaps` is set and a thread can be
/// started, they run at the same time. Otherwise they run in order.
fn run_both<T>(overlaps: bool, first: impl FnOnce() + Send, second: impl FnOnce() -> T) -> T {
    // A thread that fails to start drops its closure, so the closure must not own `first`.
    let first = Mutex::new(Some(first));
    let run_first = || locked(&first).take().map(|first| first());
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("redis-files".to_owned());
        if !overlaps || thread.spawn_scoped(scope, run_first).is_err() {
            run_first();
        }
        second()
    })
}

impl Drop for CheckpointWriter {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Ignore a panic in the thread, since the old checkpoint is still in place.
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

    use base::os::files::temp_path_for;
    use raft::{Membership, NodeId};
    use state::keystore::{Keystore, KeystoreLimits};
    use storage::files::faults::{Faults, Kind};

    use super::*;

    /// Returns the metadata of a state with no entries.
    fn empty() -> SnapshotMeta {
        let membership = Membership::from_voters([(NodeId(1), b"here".as_slice().into())]);
        SnapshotMeta { index: 0, term: 0, membership }
    }

    #[test]
    fn drop_stops_the_thread_and_leaves_no_temporary_file() {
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
        assert!(!temp_path_for(&path).exists());
    }

    #[test]
    fn files_overlap_only_on_a_large_disk() {
        let disk = |free_bytes| DiskSpace { free_bytes, total_bytes: 1 << 40, is_one_disk: true };
        assert!(has_space_to_overlap(Some(disk(12 << 30)), 1 << 30));
        assert!(!has_space_to_overlap(Some(disk(4 << 30)), 1 << 30));
        assert!(!has_space_to_overlap(None, 0));
    }

    #[test]
    fn run_both_overlaps_on_request_and_waits_for_both() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let is_done = AtomicBool::new(false);
        let done = &is_done;
        let wait = move || {
            done.store(receiver.recv_timeout(Duration::from_secs(60)).is_ok(), Ordering::Relaxed);
        };
        run_both(true, wait, || sender.send(())).unwrap();
        assert!(is_done.swap(false, Ordering::Relaxed));

        let finish = || is_done.store(true, Ordering::Relaxed);
        assert!(run_both(false, finish, || is_done.load(Ordering::Relaxed)));
    }

    #[test]
    fn a_checkpoint_is_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keystore-file");
        let counters = Arc::<Counters>::default();
        let mut writer = CheckpointWriter::new(path.clone(), Arc::default(), Arc::clone(&counters));
        writer.write(Keystore::new(KeystoreLimits::default()).freeze(), empty(), None);
        writer.thread.take().unwrap().join().unwrap();
        let written = counters.disk_write_stats();
        let bytes = File::open(&path).unwrap().len().unwrap();
        assert_eq!((written.checkpoints, written.checkpoint_bytes), (1, bytes));
        assert!(written.checkpoint_at_ms > 0);
    }
}
