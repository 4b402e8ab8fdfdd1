//! Threads that overlap the log syncs on a slow disk.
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
const SLOW: Duration = Duration::from_micros(800);
/// The minimum and maximum time between the starts of two syncs. Cloud disks often allow no more
/// than 3,000 operations per second.
const SPACING: (Duration, Duration) = (Duration::from_micros(350), Duration::from_millis(5));

struct SyncJob {
    sync: PendingSync,
    mark: DurableMark,
    began: Instant,
    /// This channel closes once the previous batch is reported.
    previous: Receiver<()>,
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
    fn finish(&self, order: &SyncJob) {
        let result = order.sync.run();
        let took = order.began.elapsed();
        let _ = order.previous.recv();
        let ended = locked(&self.log).end_sync(&order.sync, result);
        match ended {
            Ok(()) => self.report(order.mark, took),
            Err(error) => self.inbox.push(Input::LogFailed(error.to_string())),
        }
    }

    fn report(&self, mark: DurableMark, took: Duration) {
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
        (fastest >= SLOW).then(|| (fastest / THREADS as u32).clamp(SPACING.0, SPACING.1))
    }

    /// Hands a batch to the next thread, which syncs and reports it. Blocks until that thread is
    /// free.
    pub(super) fn begin(&mut self, sync: PendingSync, mark: DurableMark, began: Instant) {
        let (_next, newest) = mpsc::channel();
        let previous = std::mem::replace(&mut self.newest, newest);
        let order = SyncJob { sync, mark, began, previous, _next };
        if self.threads.len() < THREADS {
            let (orders, queue) = mpsc::sync_channel(0);
            let shared = Arc::clone(&self.shared);
            let work = move || queue.into_iter().for_each(|order| shared.finish(&order));
            let thread = std::thread::Builder::new().name("log-sync".to_owned()).spawn(work);
            self.threads.extend(thread.map(|thread| (orders, thread)));
        }
        match self.threads.get(self.begun % THREADS) {
            // The send cannot fail: a thread ends only after its sender is dropped.
            Some((orders, _)) => drop(orders.send(order)),
            None => self.shared.finish(&order),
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
        for (orders, thread) in self.threads.drain(..) {
            drop(orders);
            let _ = thread.join();
        }
    }
}
