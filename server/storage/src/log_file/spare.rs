//! A thread with three tasks: it prepares the next segment before the current one is full, removes
//! old segments, and records in a second place how far the stream has come.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use super::high_water::{HighWater, HighWaterFiles};
use super::segment::{ARCHIVE, FREE_SUFFIX, Segment, named, path_of};
use crate::files::{self, sync_dir};

/// So many free segments are kept for reuse in any case. There may be as many as one checkpoint has
/// freed: the log needs these again before the next one, and a new segment is written twice.
const POOL: usize = 4;

/// The data of the thread.
#[derive(Debug)]
pub(super) struct Yard {
    pub(super) dir: PathBuf,
    pub(super) log: u128,
    /// Old segments are kept forever, in a folder below the log's.
    pub(super) keep: bool,
    /// The usual size of a segment. Smaller ones are not kept for reuse.
    pub(super) usual_bytes: usize,
    /// The free segments, with their sizes.
    pub(super) pool: Vec<(PathBuf, usize)>,
    pub(super) high_water: HighWaterFiles,
}

/// An order for the thread.
#[derive(Debug)]
enum Task {
    Make {
        number: u64,
        capacity: usize,
    },
    /// This is the usual size from now on.
    Resize(usize),
    /// Remove these segments.
    Free(Vec<(u64, PathBuf)>),
    /// Record in the high-water files how far the stream has come.
    Note(HighWater),
    /// Report that all earlier orders are done.
    #[cfg(any(test, feature = "faults"))]
    Tell(Sender<()>),
}

/// Prepares segments on request, one at a time, and removes old ones.
#[derive(Debug)]
pub(super) struct SpareMaker {
    orders: Option<Sender<Task>>,
    made: Receiver<io::Result<Segment>>,
    ordered: bool,
    ready: Option<Segment>,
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
                        // If this fails, nobody waits for the segment any more.
                        let _ = outbox.send(yard.make(number, capacity, &stopped));
                    }
                    Task::Free(mut segments) => {
                        // Together with those that could not be removed before.
                        unneeded.append(&mut segments);
                        yard.free_all(&mut unneeded);
                    }
                    Task::Resize(bytes) => {
                        yard.usual_bytes = bytes;
                        // The next start finds those that cannot be removed.
                        yard.pool.drain(..).for_each(|(path, _)| drop(files::remove_file(&path)));
                    }
                    Task::Note(now) => {
                        if let Err(error) = yard.high_water.write(now) {
                            // The old position is still true, and the next one will replace it.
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

    /// Takes over a prepared segment that was found on disk.
    pub(super) fn put(&mut self, segment: Segment) {
        self.ready = Some(segment);
    }

    /// Orders segment `number`, unless one is ready or already ordered.
    pub(super) fn order(&mut self, number: u64, capacity: usize) {
        if self.ready.is_none() && !self.ordered {
            self.ordered = self.send(Task::Make { number, capacity });
        }
    }

    /// Changes the usual size. It removes the free segments, and a prepared one that is much larger.
    pub(super) fn resize(&mut self, bytes: usize) {
        self.send(Task::Resize(bytes));
        if self.wait().is_ok_and(|it| it.capacity > 2 * bytes)
            && let Some(spare) = self.take()
        {
            // If it stays, the next one replaces it.
            let _ = files::remove_file(&spare.path);
        }
    }

    /// Orders the removal of segments, in this order.
    pub(super) fn free(&self, segments: Vec<(u64, PathBuf)>) {
        self.send(Task::Free(segments));
    }

    /// Orders a record in the high-water files that everything up to this position is durable.
    pub(super) fn note(&self, now: HighWater) {
        self.send(Task::Note(now));
    }

    /// Waits until all orders are done.
    #[cfg(any(test, feature = "faults"))]
    pub(super) fn settle(&self) {
        let (done, told) = channel();
        if self.send(Task::Tell(done)) {
            let _ = told.recv();
        }
    }

    fn send(&self, job: Task) -> bool {
        self.orders.as_ref().is_some_and(|orders| orders.send(job).is_ok())
    }

    /// Waits for the ordered segment. After an error, it must be ordered again.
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

    /// Takes the prepared segment into use.
    pub(super) fn take(&mut self) -> Option<Segment> {
        self.ready.take()
    }
}

impl Yard {
    /// Takes over free segments that were found on disk, and removes those beyond the limit.
    pub(super) fn adopt(&mut self, free: &[(u64, PathBuf)]) {
        for (_, path) in free {
            let size = files::File::open(path).and_then(|file| file.len()).unwrap_or(0) as usize;
            if self.pool.len() < POOL && size >= self.usual_bytes {
                self.pool.push((path.clone(), size));
            } else {
                // If it cannot be removed, the next start finds it again.
                let _ = files::remove_file(path);
            }
        }
    }

    fn make(&mut self, number: u64, capacity: usize, stop: &AtomicBool) -> io::Result<Segment> {
        if let Some(at) = self.pool.iter().position(|(_, size)| *size >= capacity) {
            let (free, _) = self.pool.swap_remove(at);
            match Segment::recycle(&self.dir, self.log, number, &free) {
                Ok(segment) => return Ok(segment),
                // Whatever the error is, a new segment may work.
                Err(_) => drop(files::remove_file(&free)),
            }
        }
        Segment::create(&self.dir, self.log, number, capacity, stop)
    }

    /// Removes segments, and keeps those in the list that have to stay for now.
    fn free_all(&mut self, segments: &mut Vec<(u64, PathBuf)>) {
        let room = segments.len().max(POOL);
        for (path, _) in self.pool.drain(room.min(self.pool.len())..) {
            // If it cannot be removed, the next start does that.
            let _ = files::remove_file(&path);
        }
        segments.retain(|(number, path)| self.is_stuck(*number, path, room));
        // One sync is enough for all of them: meanwhile, a segment that is needed may wait to be made.
        // A segment whose move is lost is moved again by the next start.
        if self.keep
            && let Err(error) = sync_dir(&self.dir.join(ARCHIVE)).and_then(|()| sync_dir(&self.dir))
        {
            tracing::warn!(%error, "the archive of the log may be incomplete after a power cut");
        }
    }

    /// Removes a segment. Returns whether it has to stay for now, because the disk refuses.
    fn is_stuck(&mut self, number: u64, path: &Path, room: usize) -> bool {
        match self.free(number, path, room) {
            Ok(()) => false,
            // It was already renamed when a later step failed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => {
                let file = path.display();
                tracing::warn!(%file, %error, "an old segment cannot be removed for now");
                true
            }
        }
    }

    /// Removes a segment, or keeps it if the pool has fewer than `room`. The log can be opened after
    /// each step, because it already says durably that the segment is not needed.
    fn free(&mut self, number: u64, path: &Path, room: usize) -> io::Result<()> {
        if self.keep {
            let archive = self.dir.join(ARCHIVE);
            files::create_dir_all(&archive)?;
            return files::rename(path, &path_of(&archive, number));
        }
        let size = files::File::open(path)?.len()? as usize;
        if self.pool.len() >= room || size < self.usual_bytes || size > 2 * self.usual_bytes {
            return files::remove_file(path);
        }
        let free = named(&self.dir, number, FREE_SUFFIX);
        files::rename(path, &free)?;
        // This comes before a new header is written: under the old name, a segment with that header
        // would not belong here.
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
            // A panic there leaves at most an unfinished file.
            let _ = thread.join();
        }
    }
}
