//! File I/O for sending and receiving snapshots.
//!
//! Nothing here blocks the driver's thread. The runtime's blocking threads read outgoing chunks,
//! and a dedicated thread writes incoming ones.
//!
//! - **Sending.** The snapshot file is kept open during the transfer, so that a newer checkpoint
//!   can replace it in the meantime.
//! - **Receiving.** An incoming snapshot is written next to the checkpoint, and is only used after
//!   it has been read back and verified. It is then read a second time, into the memory freed by
//!   dropping the old state. A partly received snapshot survives a restart.
//!
//! The writer thread must exit before the server releases its directory. Otherwise, it could write
//! there concurrently with the next server, which may run in the same process.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use base::os::sync::locked;
use raft::{Index, NodeId, SnapshotMeta};
use replica::control::{CHUNK_BYTES, Chunk, ChunkReadError, Input, ReceivedSnapshot};
use state::keystore::Keystore;
use storage::files::{self, File};
use storage::keystore_file::{self, KeystoreFileError, TransferEstimator};
use tokio::runtime::Handle;

use crate::config::SnapshotProgress;
use crate::runtime::inbox::Inbox;

/// The number of bytes after which an incoming snapshot is synced, to avoid one long sync at the
/// end.
const SYNC_EVERY_BYTES: u64 = 8 * 1024 * 1024;

/// The delay before a transfer restarts after a write has failed, such as on a full disk.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How often the writer thread checks for shutdown while it waits for the old state to be freed.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A checkpoint that is being sent.
#[derive(Clone, Debug)]
struct Outgoing {
    file: Arc<File>,
    meta: SnapshotMeta,
    size: u64,
}

/// A task for the thread that writes incoming snapshots.
enum Work {
    Write(Chunk),
    Remove,
}

pub(crate) struct SnapshotFiles {
    /// The path of the checkpoint file.
    path: PathBuf,
    inbox: Arc<Inbox>,
    /// The open snapshot for each peer. An entry is taken out of the map while a thread reads from
    /// it.
    outgoing: Arc<Mutex<BTreeMap<NodeId, Outgoing>>>,
    writer: Option<Writer>,
    /// Tells the writer thread to exit.
    should_stop: Arc<AtomicBool>,
    arrival: Arc<ReceiveProgress>,
}

/// The thread that writes arriving snapshots.
struct Writer {
    queue: mpsc::Sender<Work>,
    thread: JoinHandle<()>,
}

impl Drop for SnapshotFiles {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(Writer { queue, thread }) = self.writer.take() {
            drop(queue);
            // Ignore a panic in the thread, since the next server verifies the partial file.
            let _ = thread.join();
        }
    }
}

/// The progress of an arriving snapshot.
#[derive(Debug, Default)]
struct ReceiveProgress {
    bytes: AtomicU64,
    permille: AtomicU16,
}

impl ReceiveProgress {
    fn set_progress(&self, bytes: u64, permille: u16) {
        self.permille.store(permille, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Returns the path at which an incoming snapshot is stored until it is complete.
pub(crate) fn incoming_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".incoming");
    name.into()
}

impl SnapshotFiles {
    pub(crate) fn new(path: PathBuf, inbox: Arc<Inbox>) -> Self {
        let (outgoing, writer, should_stop, arrival) = Default::default();
        SnapshotFiles { path, inbox, outgoing, writer, should_stop, arrival }
    }

    /// Returns the progress of the incoming snapshot, if there is one.
    pub(crate) fn arriving(&self) -> Option<SnapshotProgress> {
        let bytes = self.arrival.bytes.load(Ordering::Relaxed);
        let permille = self.arrival.permille.load(Ordering::Relaxed);
        (bytes > 0).then_some(SnapshotProgress { bytes, permille })
    }

    /// Reads a chunk for `peer` in the background, and then sends [`Input::ChunkRead`].
    pub(crate) fn read(&self, peer: NodeId, index: Index, offset: u64) {
        let path = self.path.clone();
        let inbox = Arc::clone(&self.inbox);
        let outgoing = Arc::clone(&self.outgoing);
        tokio::task::spawn_blocking(move || {
            let open = locked(&outgoing).remove(&peer).filter(|open| open.meta.index == index);
            let read = read_chunk(&path, open, index, offset).map(|(open, chunk)| {
                locked(&outgoing).insert(peer, open);
                chunk
            });
            let chunk = read.map_err(|error| match error.is_temporary() {
                true => ChunkReadError::Transient(error.to_string()),
                false => ChunkReadError::Damaged(error.to_string()),
            });
            inbox.push(Input::ChunkRead { peer, chunk });
        });
    }

    /// Closes the snapshot that was sent to `peer`.
    pub(crate) fn forget(&self, peer: NodeId) {
        let open = locked(&self.outgoing).remove(&peer);
        if open.is_some() {
            // Closing a replaced checkpoint frees its blocks, which waits for the disk.
            tokio::task::spawn_blocking(move || drop(open));
        }
    }

    /// Removes an abandoned snapshot. The file only wastes space, so a failure is left for the next
    /// attempt.
    pub(crate) fn remove_leftover(&mut self) {
        let _ = self.send(Work::Remove);
    }

    /// Writes a received chunk in the background, and then sends [`Input::ChunkWritten`], or
    /// [`Input::SnapshotReceived`] after the last chunk.
    pub(crate) fn write(&mut self, meta: SnapshotMeta, offset: u64, data: Vec<u8>, done: bool) {
        let index = meta.index;
        if let Err(error) = self.send(Work::Write(Chunk { meta, offset, data, done })) {
            tracing::error!(index, %error, "cannot start a thread to receive a snapshot");
            self.inbox.push(Input::ChunkWritten { index, next_offset: 0 });
        }
    }

    /// Passes work to the writing thread, which starts when it is first needed.
    fn send(&mut self, work: Work) -> io::Result<()> {
        let writer = match &self.writer {
            Some(writer) => writer,
            None => self.writer.insert(self.start_writer()?),
        };
        // The thread lives as long as this sender.
        let _ = writer.queue.send(work);
        Ok(())
    }

    fn start_writer(&self) -> io::Result<Writer> {
        let (queue, chunks) = mpsc::channel();
        let path = incoming_path(&self.path);
        let inbox = Arc::clone(&self.inbox);
        let should_stop = Arc::clone(&self.should_stop);
        let arrival = Arc::clone(&self.arrival);
        let runtime = Handle::try_current().ok();
        let side =
            SnapshotReceiver { path, open: None, should_stop, arrival, last_error: None, runtime };
        let thread = std::thread::Builder::new().name("snapshot".to_owned());
        let thread = thread.spawn(move || side.run(&chunks, &inbox))?;
        Ok(Writer { queue, thread })
    }
}

/// Reads a chunk of the `open` snapshot, or of the newest checkpoint if there is none.
fn read_chunk(
    path: &Path,
    open: Option<Outgoing>,
    index: Index,
    offset: u64,
) -> Result<(Outgoing, Chunk), KeystoreFileError> {
    let failed = |source| KeystoreFileError::Io { file: path.to_owned(), source };
    let open = match open {
        Some(open) => open,
        None => {
            // Verify the whole checkpoint before sending any of it, so that a damaged file is never
            // sent as a snapshot.
            let mut file = File::open(path).map_err(failed)?;
            let size = file.len().map_err(failed)?;
            let meta = keystore_file::verify(path, &mut file, size)?;
            Outgoing { file: Arc::new(file), meta, size }
        }
    };
    // If this is not the requested snapshot, send it from the beginning.
    let offset = if open.meta.index == index { offset } else { 0 };
    let end = open.size.min(offset.saturating_add(CHUNK_BYTES)).max(offset);
    let mut data = Vec::new();
    // An offset beyond the end gives an empty chunk that is not `done`.
    let done = offset < open.size && end == open.size;
    if offset < open.size {
        data.resize((end - offset) as usize, 0);
        open.file.read_exact_at(&mut data, offset).map_err(failed)?;
    }
    let meta = open.meta.clone();
    Ok((open, Chunk { meta, offset, data, done }))
}

/// The state of the thread that writes an incoming snapshot to its temporary file.
struct SnapshotReceiver {
    path: PathBuf,
    open: Option<IncomingFile>,
    should_stop: Arc<AtomicBool>,
    arrival: Arc<ReceiveProgress>,
    /// The error for which the last snapshot was abandoned, until one is received successfully.
    last_error: Option<String>,
    /// The runtime of the server's event loop.
    runtime: Option<Handle>,
}

/// The partly written file of an incoming snapshot.
struct IncomingFile {
    meta: SnapshotMeta,
    file: File,
    length: u64,
    synced: u64,
    growth: TransferEstimator,
}

/// A file whose reads fail once the server is shutting down.
struct InterruptibleFile<'a> {
    file: File,
    should_stop: &'a AtomicBool,
}

impl Read for InterruptibleFile<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.should_stop.load(Ordering::Relaxed) {
            true => Err(io::Error::other("the server is shutting down")),
            false => self.file.read(bytes),
        }
    }
}

impl SnapshotReceiver {
    fn run(mut self, chunks: &mpsc::Receiver<Work>, inbox: &Inbox) {
        while let Ok(work) = chunks.recv()
            && !self.should_stop.load(Ordering::Relaxed)
        {
            let Work::Write(Chunk { meta, offset, data, done }) = work else {
                self.open = None;
                let _ = files::remove_file(&self.path);
                continue;
            };
            let index = meta.index;
            let written = self.write(&meta, offset, &data);
            let next_offset = match written {
                Ok(next_offset) => next_offset,
                Err(error) => self.abandon(index, &error.to_string(), WRITE_RETRY_DELAY),
            };

            // Unless this was the last chunk and it was written, report where to continue.
            if !done || next_offset != offset + data.len() as u64 {
                inbox.push(Input::ChunkWritten { index, next_offset });
                continue;
            }
            match self.load(&meta, inbox) {
                Ok(keystore) => {
                    tracing::info!(index, bytes = next_offset, "snapshot received");
                    self.last_error = None;
                    let arrived = ReceivedSnapshot { meta, next_offset, keystore };
                    inbox.push(Input::SnapshotReceived(Box::new(arrived)));
                }
                // Keep the received data for the next start.
                Err(_) if self.should_stop.load(Ordering::Relaxed) => return,
                Err(error) => {
                    let next_offset = self.abandon(index, &error, Duration::ZERO);
                    inbox.push(Input::ChunkWritten { index, next_offset });
                }
            }
        }
    }

    /// Writes a chunk and returns the file's new length.
    fn write(&mut self, meta: &SnapshotMeta, offset: u64, data: &[u8]) -> io::Result<u64> {
        if offset == 0 {
            let file = File::create(&self.path)?;
            tracing::info!(index = meta.index, "receiving a snapshot");
            let meta = meta.clone();
            let growth = TransferEstimator::default();
            self.open = Some(IncomingFile { meta, file, length: 0, synced: 0, growth });
        } else if self.open.as_ref().is_none_or(|open| open.meta != *meta) {
            self.open = self.resume(meta)?;
        }
        let Some(open) = &mut self.open else { return Ok(0) };

        // A chunk beyond the end would leave a gap, so ask for the missing data instead.
        if offset > open.length {
            return Ok(open.length);
        }
        open.file.write_all_at(data, offset)?;
        open.length = offset + data.len() as u64;
        open.file.set_len(open.length)?;
        if open.length >= open.synced + SYNC_EVERY_BYTES {
            open.file.sync_data()?;
            open.synced = open.length;
        }
        self.arrival
            .set_progress(open.length, open.growth.estimate_permille(&self.path, open.length));
        Ok(open.length)
    }

    /// Reopens the partial file after a restart, if it belongs to the same snapshot.
    fn resume(&self, meta: &SnapshotMeta) -> io::Result<Option<IncomingFile>> {
        let Some((found, length)) = keystore_file::verified_prefix(&self.path) else {
            return Ok(None);
        };
        if found != *meta {
            return Ok(None);
        }
        let file = File::open_rw(&self.path)?;
        file.set_len(length)?;
        tracing::info!(index = meta.index, bytes = length, "resuming a snapshot");
        let meta = meta.clone();
        let growth = TransferEstimator::default();
        Ok(Some(IncomingFile { meta, file, length, synced: 0, growth }))
    }

    /// Verifies the complete snapshot, syncs it, and loads it once the old state has been freed.
    /// This does not replace the checkpoint yet.
    fn load(&mut self, meta: &SnapshotMeta, inbox: &Inbox) -> Result<Keystore, String> {
        let Some(open) = self.open.take() else { return Err("nothing has arrived".to_owned()) };
        self.arrival.set_progress(0, 0);
        let file = || match File::open(&self.path) {
            Ok(file) => Ok(InterruptibleFile { file, should_stop: &self.should_stop }),
            Err(error) => Err(error.to_string()),
        };
        let found = keystore_file::verify(&self.path, file()?, open.length)
            .map_err(|error| error.to_string())?;
        if found != *meta {
            return Err("the snapshot does not match the one that was announced".to_owned());
        }
        open.file.sync_all().map_err(|error| error.to_string())?;

        // Take the old state from the replica and free it, so that the new one can use its memory.
        let (sender, old) = mpsc::channel();
        inbox.push(Input::ReleaseState(sender));
        self.wait_for(&old).into_iter().for_each(|old| self.free(old));
        let read = keystore_file::read_from(&self.path, file()?, open.length);
        read.map(|(keystore, _)| keystore).map_err(|error| error.to_string())
    }

    /// Frees the items of the old state on the event loop's thread, one group at a time.
    ///
    /// That thread allocated the items, and the allocator only releases a page to other threads
    /// once the allocating thread finds it empty. If the items were freed here, this thread could
    /// not reuse their memory to load the snapshot.
    fn free(&self, old: Keystore) {
        let Some(runtime) = self.runtime.as_ref().filter(|_| !old.is_half_applied()) else {
            return;
        };
        let items = old.freeze();
        drop(old);
        let (done, freed) = mpsc::channel();
        runtime.spawn(async move {
            for group in items.into_groups() {
                drop(group);
                tokio::task::yield_now().await;
            }
            done.send(())
        });
        self.wait_for(&freed);
    }

    /// Waits for a value. Returns `None` if the sender is dropped or the server shuts down.
    fn wait_for<T>(&self, answer: &mpsc::Receiver<T>) -> Option<T> {
        loop {
            match answer.recv_timeout(SHUTDOWN_POLL_INTERVAL) {
                Err(mpsc::RecvTimeoutError::Timeout)
                    if !self.should_stop.load(Ordering::Relaxed) => {}
                received => return received.ok(),
            }
        }
    }

    /// Discards the incoming snapshot after `error`, and sleeps for `pause`. Returns the offset at
    /// which the transfer restarts, which is 0.
    fn abandon(&mut self, index: Index, error: &str, pause: Duration) -> u64 {
        // Log each error once, not every second.
        if self.last_error.replace(error.to_owned()).as_deref() != Some(error) {
            tracing::error!(
                index,
                error,
                "a snapshot could not be received: it is requested again"
            );
        }
        self.open = None;
        self.arrival.set_progress(0, 0);
        // Free the space, in case the snapshot filled the disk.
        let _ = files::remove_file(&self.path);
        std::thread::sleep(pause);
        0
    }
}

#[cfg(test)]
mod tests {
    use raft::{Membership, NodeId};

    use super::*;
    use crate::runtime::inbox::{ClientBudget, InboxEvent};
    use state::keystore::KeystoreLimits;

    /// Waits for the next input to the server.
    fn next(inbox: &Inbox) -> Input {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(inbox.wait());
        let mut events = Vec::new();
        inbox.take_within_budget(&ClientBudget::default(), &mut events);
        match events.pop() {
            Some(InboxEvent::Replica(input)) if events.is_empty() => input,
            _ => panic!("one input"),
        }
    }

    /// Writes a checkpoint to `path`, and returns its metadata and bytes.
    fn snapshot(path: &Path) -> (SnapshotMeta, Vec<u8>) {
        let membership = Membership::from_voters([(NodeId(1), b"here".as_slice().into())]);
        let meta = SnapshotMeta { index: 7, term: 1, membership };
        let mut keystore = Keystore::new(KeystoreLimits::default());
        keystore.advance(7);
        keystore_file::write(path, &keystore.freeze(), &meta).unwrap();
        (meta, std::fs::read(path).unwrap())
    }

    #[test]
    fn snapshot_is_loaded_only_after_the_old_state_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keystore-file");
        let (meta, data) = snapshot(&path);
        let inbox = Arc::new(Inbox::default());
        let mut files = SnapshotFiles::new(path, Arc::clone(&inbox));
        files.write(meta.clone(), 0, data.clone(), true);
        let Input::ReleaseState(reader) = next(&inbox) else { panic!("it needs room first") };
        reader.send(Keystore::new(KeystoreLimits::default())).unwrap();
        let Input::SnapshotReceived(arrived) = next(&inbox) else { panic!("it is read") };
        assert_eq!((arrived.meta, arrived.keystore.applied()), (meta.clone(), 7));

        // A damaged snapshot is rejected before the server releases its state.
        let mut damaged = data;
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        files.write(meta, 0, damaged, true);
        assert!(matches!(next(&inbox), Input::ChunkWritten { next_offset: 0, .. }));
    }

    #[test]
    fn drop_stops_the_writer_and_keeps_the_received_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keystore-file");
        let (meta, data) = snapshot(&path);
        let inbox = Arc::new(Inbox::default());
        let mut files = SnapshotFiles::new(path.clone(), Arc::clone(&inbox));
        files.write(meta, 0, data.clone(), true);
        let Input::ReleaseState(_reader) = next(&inbox) else { panic!("it waits for room") };
        drop(files);
        assert_eq!(Arc::strong_count(&inbox), 1, "the thread has let go of everything");
        assert_eq!(std::fs::read(incoming_path(&path)).unwrap(), data);
    }
}
