//! Threads that overlap the log syncs on a slow disk. The log thread (`log_writer.rs`) writes each
//! batch of entries and hands its sync to one of these threads, so that it can write the next batch
//! before that sync has finished.
//!
//! **Invariant.** Batches are reported as durable in order, and never after a batch whose sync
//! failed. To ensure this, each thread waits until the previous batch has been reported before it
//! reports its own.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::os::sync::locked;
use raft::DurableMark;
use replica::control::Input;
use storage::log_file::{LogFile, PendingSync};

use crate::runtime::inbox::Inbox;

/// The maximum number of concurrent syncs.
const THREADS: usize = 8;
/// Syncs are overlapped if even the fastest recent sync took this long. On a faster disk, the
/// smaller batches would only cost CPU time.
const SLOW_SYNC: Duration = Duration::from_micros(800);
/// The minimum and maximum time between the starts of two syncs. Cloud disks often allow no more
/// than 3,000 operations per second.
const SPACING: (Duration, Duration) = (Duration::from_micros(350), Duration::from_millis(5));

struct SyncJob {
    sync: PendingSync,
    mark: DurableMark,
    began: Instant,
    /// This channel closes once the previous batch is reported.
    previous: Receiver<()>,
    /// Dropped once this batch is reported, which closes the next job's `previous` channel.
    _next: Sender<()>,
}

/// The state shared by the sync threads.
struct Shared {
    log: Arc<Mutex<LogFile>>,
    inbox: Arc<Inbox>,
    /// The duration of the fastest of the last few syncs.
    fastest_us: AtomicU64,
}

impl Shared {
    /// Syncs a batch, and reports the result once the previous batch has been reported.
    fn finish(&self, job: &SyncJob) {
        let result = job.sync.run();
        let took = job.began.elapsed();
        let _ = job.previous.recv();
        let ended = locked(&self.log).end_sync(&job.sync, result);
        match ended {
            Ok(()) => self.report(job.mark, took),
            Err(error) => self.inbox.push(Input::LogFailed(error.to_string())),
        }
    }

    fn report(&self, mark: DurableMark, took: Duration) {
        // Let the minimum rise a little with each sync, so that old measurements fade.
        let risen_us = self.fastest_us.load(Relaxed) * 9 / 8 + 20;
        self.fastest_us.store(risen_us.min(took.as_micros() as u64), Relaxed);
        self.inbox.push(Input::Synced { mark, took });
    }
}

/// The sync threads. They start when they are first needed, and take batches round-robin.
pub(super) struct Syncers {
    shared: Arc<Shared>,
    threads: Vec<(SyncSender<SyncJob>, JoinHandle<()>)>,
    begun: usize,
    /// This channel closes once the newest batch is reported.
    newest: Receiver<()>,
}

impl Syncers {
    pub(super) fn new(log: Arc<Mutex<LogFile>>, inbox: Arc<Inbox>) -> Self {
        let shared = Arc::new(Shared { log, inbox, fastest_us: AtomicU64::new(0) });
        Syncers { shared, threads: Vec::new(), begun: 0, newest: mpsc::channel().1 }
    }

    /// Returns the time to leave between the starts of two syncs, or `None` if syncs should not
    /// overlap.
    pub(super) fn spacing(&self) -> Option<Duration> {
        let fastest = Duration::from_micros(self.shared.fastest_us.load(Relaxed));
        (fastest >= SLOW_SYNC).then(|| (fastest / THREADS as u32).clamp(SPACING.0, SPACING.1))
    }

    /// Hands a batch to the next thread, which syncs and reports it. Blocks until that thread is
    /// free.
    pub(super) fn begin(&mut self, sync: PendingSync, mark: DurableMark, began: Instant) {
        let (_next, newest) = mpsc::channel();
        let previous = std::mem::replace(&mut self.newest, newest);
        let job = SyncJob { sync, mark, began, previous, _next };
        if self.threads.len() < THREADS {
            let (jobs, queue) = mpsc::sync_channel(0);
            let shared = Arc::clone(&self.shared);
            let work = move || queue.into_iter().for_each(|job| shared.finish(&job));
            let thread = std::thread::Builder::new().name("log-sync".to_owned()).spawn(work);
            self.threads.extend(thread.map(|thread| (jobs, thread)));
        }
        match self.threads.get(self.begun % THREADS) {
            // The send cannot fail: a thread ends only after its sender is dropped.
            Some((jobs, _)) => drop(jobs.send(job)),
            None => self.shared.finish(&job),
        }
        self.begun += 1;
    }

    /// Waits until all batches are reported.
    pub(super) fn wait(&self) {
        let _ = self.newest.recv();
    }

    /// Reports a batch that the caller has synced itself, after [`Syncers::wait`].
    pub(super) fn report(&self, mark: DurableMark, took: Duration) {
        self.shared.report(mark, took);
    }
}

impl Drop for Syncers {
    fn drop(&mut self) {
        for (jobs, thread) in self.threads.drain(..) {
            drop(jobs);
            let _ = thread.join();
        }
    }
}
