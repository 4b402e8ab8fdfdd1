//! Writes the log, either on the driver's thread or on a background thread. The
//! [replica](replica::control) decides which.
//!
//! If the disk has no space for a batch or for the next segment, the background thread retries
//! until it does. Meanwhile, the driver continues with all work that does not need the disk.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Instant;

use base::os::files::parent_dir;
use base::os::sync::locked;
use raft::{Index, Persist, Position, SnapshotMeta};
use replica::control::{Input, RETRY_LOG_AFTER, WriteOutcome};
use state::command::Payload;
use storage::files;
use storage::log_file::{Context as _, LogError, LogFile};

use super::syncers::Syncers;
use crate::runtime::inbox::Inbox;

enum Work {
    /// Write and sync a batch.
    Write(Persist<Payload>, Index),
    /// See [`LogFile::record_commit`].
    NoteCommit(Index),
    /// Remove the log before this entry.
    Compact(Index),
    /// See [`LogFile::limit_segment_size`].
    LimitSegments(usize),
    /// Replace the checkpoint with a received snapshot, and reset the log to start after it.
    InstallSnapshot { incoming: PathBuf, path: PathBuf, meta: SnapshotMeta },
}

pub(crate) struct LogWriter {
    log: Arc<Mutex<LogFile>>,
    work: mpsc::Sender<Work>,
    thread: Option<std::thread::JoinHandle<()>>,
    /// The commit index most recently passed to `note_commit`.
    commit: Index,
}

impl LogWriter {
    pub(crate) fn start(log: LogFile, inbox: Arc<Inbox>) -> std::io::Result<Self> {
        let log = Arc::new(Mutex::new(log));
        let (work, queue) = mpsc::channel();
        let thread_log = Arc::clone(&log);
        let thread = std::thread::Builder::new()
            .name("log-file".to_owned())
            .spawn(move || run(&thread_log, &queue, &inbox))?;
        Ok(LogWriter { log, work, thread: Some(thread), commit: 0 })
    }

    /// Writes and syncs a batch on the caller's thread.
    pub(crate) fn write_inline(
        &mut self,
        persist: Persist<Payload>,
        commit: Index,
    ) -> WriteOutcome {
        let started = Instant::now();
        match write(&self.log, &persist, commit) {
            Ok(()) => WriteOutcome::Synced { mark: persist.mark, took: started.elapsed() },
            Err(LogError::NoRoom { .. }) => {
                self.write_in_thread(persist, commit);
                WriteOutcome::Pending
            }
            Err(error) => WriteOutcome::Failed(error.to_string()),
        }
    }

    /// Passes the batch to the thread; [`Input::Synced`] reports when it is durable.
    pub(crate) fn write_in_thread(&mut self, persist: Persist<Payload>, commit: Index) {
        // This cannot fail unless the thread has already exited with an error.
        let _ = self.work.send(Work::Write(persist, commit));
    }

    /// Asks the thread to replace the checkpoint at `path` with the complete, durable snapshot at
    /// `side`. [`Input::SnapshotPlaced`] reports completion.
    pub(crate) fn install_snapshot(
        &mut self,
        incoming: PathBuf,
        path: PathBuf,
        meta: SnapshotMeta,
    ) {
        let _ = self.work.send(Work::InstallSnapshot { incoming, path, meta });
    }

    /// Asks the thread to remove the log before `first`.
    pub(crate) fn compact(&self, first: Index) {
        let _ = self.work.send(Work::Compact(first));
    }

    /// Asks the thread to change the segment size.
    pub(crate) fn limit_segments(&self, bytes: usize) {
        let _ = self.work.send(Work::LimitSegments(bytes));
    }

    /// Asks the thread to record the commit index in the log, for the commands that print the log.
    /// The record is only a hint, so it is not synced.
    pub(crate) fn note_commit(&mut self, commit: Index) {
        self.commit = commit;
        let _ = self.work.send(Work::NoteCommit(commit));
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        // Drop the sender, so that the thread exits after the queued work.
        let (closed, _) = mpsc::channel();
        self.work = closed;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let mut log = locked(&self.log);
        if let Err(error) = log.record_commit(self.commit).and_then(|()| log.finish()) {
            tracing::debug!(%error, "the log was closed without its end mark");
        }
    }
}

fn write(log: &Mutex<LogFile>, persist: &Persist<Payload>, commit: Index) -> Result<(), LogError> {
    let mut log = locked(log);
    log.append(persist.hard_state, &persist.entries, commit)?;
    log.sync()
}

/// Writes a batch on the log thread. The batch is then synced directly or, on a slow disk, handed
/// to `syncers`.
fn write_in_background(
    log: &Mutex<LogFile>,
    (persist, commit): (&Persist<Payload>, Index),
    syncers: &mut Syncers,
    inbox: &Inbox,
) -> Result<(), LogError> {
    let began = Instant::now();
    let spacing = syncers.spacing();
    let Persist { hard_state, entries, mark, .. } = persist;
    let sync = match spacing {
        Some(_) => locked(log).append_overlapping(*hard_state, entries, commit)?,
        None => locked(log).append(*hard_state, entries, commit).map(|()| None)?,
    };
    if let Some((sync, spacing)) = sync.zip(spacing) {
        syncers.begin(sync, *mark, began);
        std::thread::sleep(spacing.saturating_sub(began.elapsed()));
        inbox.push(Input::Syncing(*mark));
    } else {
        syncers.wait();
        locked(log).sync()?;
        syncers.report(*mark, began.elapsed());
    }
    Ok(())
}

/// The main loop of the log thread. It ends when the `LogWriter` is dropped or an operation fails.
fn run(log: &Arc<Mutex<LogFile>>, queue: &mpsc::Receiver<Work>, inbox: &Arc<Inbox>) {
    let mut syncers = Syncers::new(Arc::clone(log), Arc::clone(inbox));
    let mut pending_commit = None;
    while let Some(work) = next_work(queue, pending_commit) {
        let done = match work {
            Work::NoteCommit(commit) => {
                let noted = locked(log).record_commit(commit);
                pending_commit = matches!(noted, Err(LogError::NoRoom { .. })).then_some(commit);
                if pending_commit.is_some() { Ok(()) } else { noted }
            }
            Work::Write(persist, commit) => retry_until_space(log, queue, inbox, || {
                // Wait for earlier syncs before reporting a failure. Otherwise, their success would
                // clear the problem reported for this batch.
                write_in_background(log, (&persist, commit), &mut syncers, inbox)
                    .inspect_err(|_| syncers.wait())
            }),
            Work::Compact(first) => compact(log, first),
            Work::LimitSegments(bytes) => limit_segments(log, bytes),
            Work::InstallSnapshot { incoming, path, meta } => {
                record_members(&path, &meta);
                let end = Position { index: meta.index, term: meta.term };
                retry_until_space(log, queue, inbox, || rename_snapshot(&incoming, &path))
                    .and_then(|()| files::sync_dir(parent_dir(&path)).context("cannot sync", &path))
                    .and_then(|()| retry_until_space(log, queue, inbox, || reset_log(log, end)))
                    .map(|()| inbox.push(Input::SnapshotPlaced))
            }
        };
        if let Err(error) = done {
            return inbox.push(Input::LogFailed(error.to_string()));
        }
    }
}

/// Waits for the next task. `pending_commit` is a commit index that could not be recorded for lack
/// of space, which is retried when the queue is idle.
fn next_work(queue: &mpsc::Receiver<Work>, pending_commit: Option<Index>) -> Option<Work> {
    let Some(commit) = pending_commit else { return queue.recv().ok() };
    match queue.recv_timeout(RETRY_LOG_AFTER) {
        Err(mpsc::RecvTimeoutError::Timeout) => Some(Work::NoteCommit(commit)),
        received => received.ok(),
    }
}

/// Repeats `attempt` until the disk has space for it, or the `LogWriter` is dropped. Requests to
/// compact the log or to change the segment size are carried out between attempts, because they may
/// free the space.
///
/// This function would discard any other kind of work that it took from the queue, but no other
/// kind can be queued. The replica sends no further batch, snapshot or commit index until the
/// current batch has been written or the current snapshot has been installed.
fn retry_until_space(
    log: &Mutex<LogFile>,
    queue: &mpsc::Receiver<Work>,
    inbox: &Inbox,
    mut attempt: impl FnMut() -> Result<(), LogError>,
) -> Result<(), LogError> {
    let mut is_first = true;
    loop {
        match attempt() {
            // Retry once immediately. Segments are allocated well before they are needed, so the
            // error may predate space that has since been freed.
            Err(LogError::NoRoom { .. }) if is_first => is_first = false,
            Err(error @ LogError::NoRoom { .. }) => {
                match queue.try_recv() {
                    Ok(Work::Compact(first)) => compact(log, first)?,
                    Ok(Work::LimitSegments(bytes)) => limit_segments(log, bytes)?,
                    Err(mpsc::TryRecvError::Disconnected) => return Err(error),
                    _ => {}
                }
                let trouble = error.trouble();
                let error = error.to_string();
                inbox.push(Input::LogUnwritable { trouble, error });
                std::thread::sleep(RETRY_LOG_AFTER);
            }
            done => return done,
        }
    }
}

/// Removes the log before `first`. If there is no space to record this, the segments are kept until
/// the next compaction.
fn compact(log: &Mutex<LogFile>, first: Index) -> Result<(), LogError> {
    let mut log = locked(log);
    match log.compact(first) {
        Ok(first) => {
            tracing::debug!(first, "the log begins here");
            log.sync()
        }
        Err(LogError::NoRoom { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

fn limit_segments(log: &Mutex<LogFile>, bytes: usize) -> Result<(), LogError> {
    match locked(log).limit_segment_size(bytes) {
        Err(LogError::NoRoom { .. }) => Ok(()),
        done => done,
    }
}

/// Records the members next to the checkpoint. A failure is only logged, because the snapshot
/// itself also contains them.
fn record_members(path: &Path, meta: &SnapshotMeta) {
    if let Err(error) = storage::keystore_file::write_members(path, &meta.membership) {
        tracing::warn!(%error, "the members could not be recorded");
    }
}

fn rename_snapshot(side: &Path, path: &Path) -> Result<(), LogError> {
    let what = "cannot install a snapshot as";
    files::rename(side, path).map_err(|source| LogError::of_call(what, path, source))
}

/// Resets the log after a snapshot. If the process crashes before this, the log does not connect to
/// the checkpoint, which the next start detects and repairs.
fn reset_log(log: &Mutex<LogFile>, end: Position) -> Result<(), LogError> {
    let mut log = locked(log);
    log.reset(end)?;
    log.sync()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft::DurableMark;

    use super::*;
    use crate::runtime::inbox::InboxEvent;
    use storage::files::faults::{Errno, Faults, Kind};
    use storage::log_file::LogOptions;

    fn batch(index: Index, bytes: usize) -> Persist<Payload> {
        let body = raft::Body::Command(Payload(vec![7; bytes].into()));
        let mark = DurableMark { index, term: 1, ..DurableMark::default() };
        let entries = vec![raft::Entry { index, term: 1, body }];
        Persist { hard_state: None, entries, commit: 0, mark }
    }

    #[test]
    fn compaction_frees_space_for_a_waiting_batch() {
        let dir = tempfile::tempdir().unwrap();
        let options = LogOptions { segment_bytes: 2048, keep: false };
        let log = Arc::new(Mutex::new(LogFile::open(dir.path(), options, 0).unwrap().0));
        (1..20).for_each(|index| write(&log, &batch(index, 280), index).unwrap());
        log.lock().unwrap().settle();
        let faults = Faults::watch(dir.path());
        faults.quota(Some(faults.used()));
        // Fill the preallocated segment while no new one can be created. The compaction record
        // still fits where not even the smallest batch does.
        let fill = |from: Index, bytes| {
            (from..).find(|&index| write(&log, &batch(index, bytes), index).is_err()).unwrap()
        };
        let full = fill(fill(20, 280), 1);
        let inbox = Arc::<Inbox>::default();
        let (orders, queue) = mpsc::channel();
        orders.send(Work::Write(batch(full, 280), full)).unwrap();
        let inputs = std::thread::scope(|scope| {
            let log = &log;
            let inbox = &inbox;
            scope.spawn(move || run(log, &queue, inbox));
            let waits = next(inbox);
            orders.send(Work::Compact(full)).unwrap();
            // The thread keeps reporting the full disk until space has been freed.
            let mut later = std::iter::repeat_with(|| next(inbox)).take(50);
            let then = later.find(|input| !matches!(input, Input::LogUnwritable { .. }));
            drop(orders);
            [Some(waits), then]
        });
        let [Some(Input::LogUnwritable { .. }), Some(Input::Synced { .. })] = inputs else {
            panic!("{inputs:?}");
        };
    }

    #[test]
    fn overlapping_syncs_are_reported_in_order_and_none_after_a_failure() {
        for succeeding in [0, 3, 11, 40] {
            let dir = tempfile::tempdir().unwrap();
            let faults = Faults::watch(dir.path());
            let log = Arc::new(Mutex::new(
                LogFile::open(dir.path(), LogOptions::default(), 0).unwrap().0,
            ));
            write(&log, &batch(1, 10), 0).unwrap();
            locked(&log).settle();
            faults.fail(Kind::Sync, succeeding, 1, Errno::Io);
            let inbox = Arc::<Inbox>::default();
            let mut syncers = Syncers::new(Arc::clone(&log), Arc::clone(&inbox));
            for index in 2..32 {
                // Vary the delay, so that later syncs often finish before earlier ones.
                faults.slow_sync(Duration::from_millis(index * 7 % 10));
                let Persist { entries, mark, .. } = batch(index, 10);
                let Ok(sync) = locked(&log).append_overlapping(None, &entries, 0) else { break };
                syncers.begin(sync.unwrap(), mark, Instant::now());
            }
            drop(syncers);
            let mut inputs = Vec::new();
            inbox.take(&mut inputs);
            let is_synced = |(it, index): &(&InboxEvent, Index)| matches!(it, InboxEvent::Replica(Input::Synced { mark, .. }) if mark.index == *index);
            let synced = inputs.iter().zip(2..).take_while(is_synced).count();
            assert!(
                inputs[synced..]
                    .iter()
                    .all(|it| matches!(it, InboxEvent::Replica(Input::LogFailed(_))))
            );
            assert_eq!(synced == 30, succeeding >= 30, "{synced} batches");
        }
    }

    /// Waits for the next input from the log thread.
    fn next(inbox: &Inbox) -> Input {
        let began = Instant::now();
        let mut inputs = Vec::new();
        while inputs.is_empty() && began.elapsed() < Duration::from_secs(60) {
            std::thread::sleep(Duration::from_millis(5));
            inbox.take(&mut inputs);
        }
        match inputs.pop() {
            Some(InboxEvent::Replica(input)) => input,
            _ => panic!("the thread says nothing"),
        }
    }
}
