//! The write-ahead log's background thread. It prepares the *spare*, which is the next segment
//! file, before the current one is full. It also disposes of old segments and updates the
//! high-water files, which record how far the log has reached.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use super::high_water::{HighWater, HighWaterFiles};
use super::segment::{ARCHIVE, FREE_SUFFIX, Segment, path_of, path_with_suffix};
use crate::files::{self, sync_dir};

/// The number of free segments that the pool may always hold.
///
/// The pool may grow beyond this, to the number of segments that the last checkpoint freed. The log
/// will need that many again before the next checkpoint. Reusing them is cheaper than creating new
/// ones, which must first be filled with zeros.
const BASE_POOL_SIZE: usize = 4;

/// The state of the background thread.
#[derive(Debug)]
pub(super) struct SegmentWorker {
    pub(super) dir: PathBuf,
    pub(super) log: u128,
    /// Whether old segments are moved to the archive directory and kept permanently.
    pub(super) keep: bool,
    /// The full size of a segment. Smaller segments are not kept for reuse.
    pub(super) segment_bytes: usize,
    /// The free segments, with their sizes.
    pub(super) pool: Vec<(PathBuf, usize)>,
    pub(super) high_water: HighWaterFiles,
}

/// A request to the background thread.
#[derive(Debug)]
enum Task {
    /// Prepare segment `number` with at least `capacity` bytes.
    Make { number: u64, capacity: usize },
    /// Change the full segment size.
    Resize(usize),
    /// Remove these segments.
    Free(Vec<(u64, PathBuf)>),
    /// Write this position to the high-water files.
    WriteHighWater(HighWater),
    /// Signal that all earlier requests have been handled.
    #[cfg(any(test, feature = "faults"))]
    Barrier(Sender<()>),
}

/// Prepares segments on request, one at a time, and removes old ones.
#[derive(Debug)]
pub(super) struct SpareMaker {
    /// The thread's request queue. Dropping the sender ends the thread.
    tasks: Option<Sender<Task>>,
    /// Delivers the result of each request for a segment.
    made: Receiver<io::Result<Segment>>,
    /// Whether a segment has been requested and its result has not been received yet.
    is_requested: bool,
    ready: Option<Segment>,
    /// Set to abort the creation of a segment.
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SpareMaker {
    pub(super) fn start(mut yard: SegmentWorker) -> io::Result<Self> {
        let (tasks, inbox) = channel();
        let (outbox, made) = channel();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::Builder::new().name("log-spare".to_owned()).spawn(move || {
            let mut unneeded = Vec::new();
            for job in inbox {
                match job {
                    Task::Make { number, capacity } => {
                        // Sending fails only if nobody is waiting for the segment any more.
                        let _ = outbox.send(yard.make(number, capacity, &stopped));
                    }
                    Task::Free(mut segments) => {
                        // Also retry the segments that could not be removed earlier.
                        unneeded.append(&mut segments);
                        yard.free_all(&mut unneeded);
                    }
                    Task::Resize(bytes) => {
                        yard.segment_bytes = bytes;
                        // The next start finds any segments that cannot be removed now.
                        yard.pool.drain(..).for_each(|(path, _)| drop(files::remove_file(&path)));
                    }
                    Task::WriteHighWater(now) => {
                        if let Err(error) = yard.high_water.write(now) {
                            // The old position is still a valid lower bound, and the next update
                            // will replace it.
                            tracing::warn!(%error, "the position of the log is recorded in one place only");
                        }
                    }
                    #[cfg(any(test, feature = "faults"))]
                    Task::Barrier(done) => drop(done.send(())),
                }
            }
        })?;
        let tasks = Some(tasks);
        Ok(SpareMaker { tasks, made, is_requested: false, ready: None, stop, thread: Some(thread) })
    }

    /// Adopts a prepared segment that was found on disk.
    pub(super) fn put(&mut self, segment: Segment) {
        self.ready = Some(segment);
    }

    /// Requests segment `number`, unless a segment is already prepared or requested.
    pub(super) fn request(&mut self, number: u64, capacity: usize) {
        if self.ready.is_none() && !self.is_requested {
            self.is_requested = self.send(Task::Make { number, capacity });
        }
    }

    /// Changes the full segment size. Removes the free segments, and also the prepared segment if
    /// it is more than twice the new size.
    pub(super) fn resize(&mut self, bytes: usize) {
        self.send(Task::Resize(bytes));
        if self.wait().is_ok_and(|it| it.capacity > 2 * bytes)
            && let Some(spare) = self.take()
        {
            // If the removal fails, the next prepared segment replaces this file.
            let _ = files::remove_file(&spare.path);
        }
    }

    /// Requests the removal of `segments`, in the given order.
    pub(super) fn free(&self, segments: Vec<(u64, PathBuf)>) {
        self.send(Task::Free(segments));
    }

    /// Requests an update of the high-water files. Everything up to `now` must be durable.
    pub(super) fn update_high_water(&self, now: HighWater) {
        self.send(Task::WriteHighWater(now));
    }

    /// Waits until the thread has handled all requests.
    #[cfg(any(test, feature = "faults"))]
    pub(super) fn settle(&self) {
        let (done, finished) = channel();
        if self.send(Task::Barrier(done)) {
            let _ = finished.recv();
        }
    }

    fn send(&self, job: Task) -> bool {
        self.tasks.as_ref().is_some_and(|orders| orders.send(job).is_ok())
    }

    /// Waits for the requested segment. After an error, the segment must be requested again.
    pub(super) fn wait(&mut self) -> io::Result<&mut Segment> {
        if self.ready.is_none() {
            let gone = || io::Error::other("the thread that makes segments has ended");
            if !self.is_requested {
                return Err(gone());
            }
            let made = self.made.recv().map_err(|_| gone())?;
            self.is_requested = false;
            self.ready = Some(made?);
        }
        self.ready.as_mut().ok_or_else(|| io::Error::other("no segment"))
    }

    /// Takes the prepared segment, if there is one.
    pub(super) fn take(&mut self) -> Option<Segment> {
        self.ready.take()
    }
}

impl SegmentWorker {
    /// Adds the free segments found on disk to the pool, and removes those that are too small or
    /// exceed its limit.
    pub(super) fn adopt(&mut self, free: &[(u64, PathBuf)]) {
        for (_, path) in free {
            let size = files::File::open(path).and_then(|file| file.len()).unwrap_or(0) as usize;
            if self.pool.len() < BASE_POOL_SIZE && size >= self.segment_bytes {
                self.pool.push((path.clone(), size));
            } else {
                // If the removal fails, the next start finds the file again.
                let _ = files::remove_file(path);
            }
        }
    }

    /// Prepares segment `number`, reusing a free segment if one is large enough.
    fn make(&mut self, number: u64, capacity: usize, stop: &AtomicBool) -> io::Result<Segment> {
        if let Some(at) = self.pool.iter().position(|(_, size)| *size >= capacity) {
            let (free, _) = self.pool.swap_remove(at);
            match Segment::recycle(&self.dir, self.log, number, &free) {
                Ok(segment) => return Ok(segment),
                // Whatever the error was, creating a new segment may still succeed.
                Err(_) => drop(files::remove_file(&free)),
            }
        }
        Segment::create(&self.dir, self.log, number, capacity, stop)
    }

    /// Disposes of `segments`, leaving in the vector those that cannot be removed yet.
    fn free_all(&mut self, segments: &mut Vec<(u64, PathBuf)>) {
        let pool_limit = segments.len().max(BASE_POOL_SIZE);
        for (path, _) in self.pool.drain(pool_limit.min(self.pool.len())..) {
            // If the removal fails, the next start removes the file.
            let _ = files::remove_file(&path);
        }
        segments.retain(|(number, path)| self.must_retry_free(*number, path, pool_limit));
        // Sync once for all segments, because a request for a new segment may be waiting. If a
        // crash undoes a move, the next start repeats it.
        if self.keep
            && let Err(error) = sync_dir(&self.dir.join(ARCHIVE)).and_then(|()| sync_dir(&self.dir))
        {
            tracing::warn!(%error, "the archive of the log may be incomplete after a power cut");
        }
    }

    /// Tries to dispose of a segment. Returns `true` if that failed and must be retried later.
    fn must_retry_free(&mut self, number: u64, path: &Path, pool_limit: usize) -> bool {
        match self.free(number, path, pool_limit) {
            Ok(()) => false,
            // An earlier attempt renamed the file and failed at a later step.
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => {
                let file = path.display();
                tracing::warn!(%file, %error, "an old segment cannot be removed for now");
                true
            }
        }
    }

    /// Archives or removes a segment, or adds it to the pool if that has fewer than `pool_limit`
    /// segments. A crash at any step is safe, because the log already records durably that the
    /// segment is not needed.
    fn free(&mut self, number: u64, path: &Path, pool_limit: usize) -> io::Result<()> {
        if self.keep {
            let archive = self.dir.join(ARCHIVE);
            files::create_dir_all(&archive)?;
            return files::rename(path, &path_of(&archive, number));
        }
        let size = files::File::open(path)?.len()? as usize;
        if self.pool.len() >= pool_limit
            || size < self.segment_bytes
            || size > 2 * self.segment_bytes
        {
            return files::remove_file(path);
        }
        let free = path_with_suffix(&self.dir, number, FREE_SUFFIX);
        files::rename(path, &free)?;
        // The rename must be durable before a new header is written. Otherwise a crash could leave
        // the new header under the old name, and the file would be rejected as foreign.
        sync_dir(&self.dir)?;
        self.pool.push((free, size));
        Ok(())
    }
}

impl Drop for SpareMaker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks = None;
        if let Some(thread) = self.thread.take() {
            // A panic on that thread leaves at most an unfinished file.
            let _ = thread.join();
        }
    }
}
