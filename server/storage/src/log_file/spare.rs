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
use super::segment::{ARCHIVE, FREE_SUFFIX, Segment, named, path_of};
use crate::files::{self, sync_dir};

/// The number of free segments that the pool may always hold.
///
/// The pool may grow beyond this, to the number of segments that the last checkpoint freed. The log
/// will need that many again before the next checkpoint. Reusing them is cheaper than creating new
/// ones, which must first be filled with zeros.
const POOL: usize = 4;

/// The state of the background thread.
#[derive(Debug)]
pub(super) struct Yard {
    pub(super) dir: PathBuf,
    pub(super) log: u128,
    /// Whether old segments are moved to the archive directory and kept permanently.
    pub(super) keep: bool,
    /// The full size of a segment. Smaller segments are not kept for reuse.
    pub(super) usual_bytes: usize,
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
    Note(HighWater),
    /// Signal that all earlier requests have been handled.
    #[cfg(any(test, feature = "faults"))]
    Tell(Sender<()>),
}

/// Prepares segments on request, one at a time, and removes old ones.
#[derive(Debug)]
pub(super) struct SpareMaker {
    /// The thread's request queue. Dropping the sender ends the thread.
    orders: Option<Sender<Task>>,
    /// Delivers the result of each request for a segment.
    made: Receiver<io::Result<Segment>>,
    /// Whether a segment has been requested and its result has not been received yet.
    ordered: bool,
    ready: Option<Segment>,
    /// Set to abort the creation of a segment.
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SpareMaker {
    pub(super) fn start(mut yard: Yard) -> io::Result<Self> {
        let (orders, inbox) = channel();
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
                        yard.usual_bytes = bytes;
                        // The next start finds any segments that cannot be removed now.
                        yard.pool.drain(..).for_each(|(path, _)| drop(files::remove_file(&path)));
                    }
                    Task::Note(now) => {
                        if let Err(error) = yard.high_water.write(now) {
                            // The old position is still a valid lower bound, and the next update
                            // will replace it.
                            tracing::warn!(%error, "the position of the log is recorded in one place only");
                        }
                    }
                    #[cfg(any(test, feature = "faults"))]
                    Task::Tell(done) => drop(done.send(())),
                }
            }
        })?;
        let orders = Some(orders);
        Ok(SpareMaker { orders, made, ordered: false, ready: None, stop, thread: Some(thread) })
    }

    /// Adopts a prepared segment that was found on disk.
    pub(super) fn put(&mut self, segment: Segment) {
        self.ready = Some(segment);
    }

    /// Requests segment `number`, unless a segment is already prepared or requested.
    pub(super) fn order(&mut self, number: u64, capacity: usize) {
        if self.ready.is_none() && !self.ordered {
            self.ordered = self.send(Task::Make { number, capacity });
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
    pub(super) fn note(&self, now: HighWater) {
        self.send(Task::Note(now));
    }

    /// Waits until the thread has handled all requests.
    #[cfg(any(test, feature = "faults"))]
    pub(super) fn settle(&self) {
        let (done, finished) = channel();
        if self.send(Task::Tell(done)) {
            let _ = finished.recv();
        }
    }

    fn send(&self, job: Task) -> bool {
        self.orders.as_ref().is_some_and(|orders| orders.send(job).is_ok())
    }

    /// Waits for the requested segment. After an error, the segment must be requested again.
    pub(super) fn wait(&mut self) -> io::Result<&mut Segment> {
        if self.ready.is_none() {
            let gone = || io::Error::other("the thread that makes segments has ended");
            if !self.ordered {
                return Err(gone());
            }
            let made = self.made.recv().map_err(|_| gone())?;
            self.ordered = false;
            self.ready = Some(made?);
        }
        self.ready.as_mut().ok_or_else(|| io::Error::other("no segment"))
    }

    /// Takes the prepared segment, if there is one.
    pub(super) fn take(&mut self) -> Option<Segment> {
        self.ready.take()
    }
}

impl Yard {
    /// Adds the free segments found on disk to the pool, and removes those that are too small or
    /// exceed its limit.
    pub(super) fn adopt(&mut self, free: &[(u64, PathBuf)]) {
        for (_, path) in free {
            let size = files::File::open(path).and_then(|file| file.len()).unwrap_or(0) as usize;
            if self.pool.len() < POOL && size >= self.usual_bytes {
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
        let pool_limit = segments.len().max(POOL);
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
        if self.pool.len() >= pool_limit || size < self.usual_bytes || size > 2 * self.usual_bytes {
            return files::remove_file(path);
        }
        let free = named(&self.dir, number, FREE_SUFFIX);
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
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            // A panic on that thread leaves at most an unfinished file.
            let _ = thread.join();
        }
    }
}
