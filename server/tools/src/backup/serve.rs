//! The server's side of a backup: sends a frozen keystore to an operator.
//!
//! The operator is a command such as `store backup`. It controls the flow by granting *credit*, the
//! number of further bytes that the server may send.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::telemetry::audit;
use bytes::{BufMut, Bytes, BytesMut};
use model::rdb::{Format, Outline};
use model::settings::RDB_FORMAT;
use state::keystore::FrozenKeystore;
use storage::backup_file::BackupMeta;
use storage::keystore_file::{CheckpointMeta, WriteError};
use tokio::sync::{Semaphore, mpsc};
use transport::backups::link::{
    CHUNK_BYTES, DATA, FetchKind, MESSAGE, ToMember, ToOperator, WINDOW_BYTES,
};
use transport::{Lane, Link, Receive};

use super::rdb::{self, Items, Origin};

/// How long the operator may go without requesting more data before the backup is aborted. The
/// limit exists because the frozen keystore holds on to memory.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval of the keep-alive messages sent to the operator while an RDB file is being
/// measured.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum number of chunks queued between the encoding thread and the link.
const MAX_QUEUED_CHUNKS: usize = 4;

/// An operator's request for a backup.
#[derive(Clone)]
pub struct BackupRequest {
    link: Link,
    wanted: FetchKind,
    /// The flow control credit, with one permit per byte that may still be sent.
    credit: Arc<Semaphore>,
    /// Set after the first request. Each link gets one backup, unless it was refused.
    has_started: Arc<AtomicBool>,
}

/// Starts handling the link of the operator `who`, calling `on_request` when it requests a backup.
/// `frame_handler` sees each frame first, and returns whether it has handled the frame.
pub fn listen(
    link: &Link,
    who: &str,
    on_request: impl Fn(BackupRequest) + Send + Sync + 'static,
    frame_handler: impl Fn(&[u8]) -> bool + Send + Sync + 'static,
) {
    let credit = Arc::new(Semaphore::new(0));
    let has_started = Arc::new(AtomicBool::new(false));
    let receiver = OperatorReceiver {
        request: BackupRequest {
            link: link.clone(),
            wanted: FetchKind::Backup,
            credit,
            has_started,
        },
        who: who.to_owned(),
        on_request: Box::new(on_request),
        frame_handler: Box::new(frame_handler),
    };
    link.start(Arc::new(receiver));
}

struct OperatorReceiver {
    request: BackupRequest,
    who: String,
    on_request: Box<dyn Fn(BackupRequest) + Send + Sync>,
    frame_handler: Box<FrameHandler>,
}

type FrameHandler = dyn Fn(&[u8]) -> bool + Send + Sync;

impl OperatorReceiver {
    /// Handles a frame from the operator. Each backup message grants credit, and all but `More`
    /// also request a backup. An error closes the link.
    fn handle_frame(&self, lane: Lane, frame: &[u8]) -> Result<(), String> {
        if lane != Lane::Control {
            return Err(format!("a frame on lane {lane:?}"));
        }
        if (self.frame_handler)(frame) {
            return Ok(());
        }
        let message = serde_json::from_slice(frame).map_err(|error| error.to_string())?;
        let (bytes, wanted) = match message {
            ToMember::Backup { room } => (room, Some(FetchKind::Backup)),
            ToMember::Rdb { room, format } => (
                room,
                Some(FetchKind::Rdb(format.as_deref().map(str::parse::<Format>).transpose()?)),
            ),
            ToMember::Functions { room } => (room, Some(FetchKind::Functions)),
            ToMember::More { bytes } => (bytes, None),
        };
        let room = &self.request.credit;
        if bytes > WINDOW_BYTES as u64
            || room.available_permits() + bytes as usize > 2 * WINDOW_BYTES
        {
            return Err(format!("a credit of {bytes} bytes exceeds the flow control window"));
        }
        room.add_permits(bytes as usize);
        if let Some(wanted) = wanted
            && !self.request.has_started.swap(true, Ordering::Relaxed)
        {
            audit::record(&self.who, self.request.link.remote(), "backup");
            (self.on_request)(BackupRequest { wanted, ..self.request.clone() });
        }
        Ok(())
    }
}

impl Receive for OperatorReceiver {
    fn frame(&self, lane: Lane, frame: Bytes) {
        if let Err(why) = self.handle_frame(lane, &frame) {
            tracing::warn!(operator = %self.request.link.remote(), why, "operator's frame refused");
            self.request.link.close(&format!("frame refused: {why}"));
        }
    }

    fn closed(&self, reason: String) {
        tracing::debug!(operator = %self.request.link.remote(), reason, "operator's link closed");
        self.request.credit.close();
    }
}

fn items_of(frozen: &FrozenKeystore, wanted: FetchKind) -> Items<'_> {
    if wanted == FetchKind::Functions { Items::Functions(frozen) } else { Items::Frozen(frozen) }
}

impl BackupRequest {
    /// Refuses the backup for the reason `why`. `again` tells the operator whether to retry.
    pub fn refuse(&self, why: &str, again: bool) {
        self.has_started.store(false, Ordering::Relaxed);
        self.send_message(&ToOperator::Refused { why: why.to_owned(), again });
    }

    fn send_message(&self, message: &ToOperator<BackupMeta>) {
        let json = serde_json::to_vec(message).unwrap_or_default();
        let sent = self.link.send_with(Lane::Bulk, |out| {
            out.put_u8(MESSAGE);
            out.put_slice(&json);
        });
        if let Err(error) = sent {
            tracing::debug!(%error, "an operator has disconnected");
        }
    }

    /// Sends a backup of `frozen`. A background thread encodes it at the rate at which the operator
    /// reads it, while the store keeps serving requests.
    pub async fn send(self, frozen: FrozenKeystore, meta: CheckpointMeta, about: BackupMeta) {
        let wanted = self.wanted;

        // An RDB file needs a first pass over the items before anything can be sent.
        let (frozen, outline) = match wanted {
            FetchKind::Backup => (frozen, None),
            FetchKind::Rdb(_) | FetchKind::Functions => match self.measure(frozen).await {
                Ok((frozen, mut outline)) => {
                    about.cluster.inspect(|&cluster| {
                        Origin { cluster, index: about.index }.add_to(&mut outline);
                    });
                    (frozen, Some(outline))
                }
                Err(error) => return self.refuse(&error.to_string(), false),
            },
        };
        self.send_message(&ToOperator::Begins {
            about: about.clone(),
            rdb: outline.as_ref().map(rdb::summarize),
        });
        let (sender, mut chunks) = mpsc::channel::<Bytes>(MAX_QUEUED_CHUNKS);
        let encoding = tokio::task::spawn_blocking(move || {
            let mut out = ChunkWriter { sender, buffer: BytesMut::with_capacity(CHUNK_BYTES) };
            match outline {
                Some(outline) if wanted == FetchKind::Functions => {
                    Items::Functions(&frozen).write(&outline, &mut out)?;
                }
                Some(outline) => rdb::write_and_release(frozen, &outline, &mut out)?,
                None => {
                    storage::backup_file::write_and_release(out, frozen, &meta, &about)?.flush()?;
                }
            }
            Ok::<_, WriteError>(())
        });

        // Forward the chunks as credit arrives. The final message carries their total size and
        // checksum.
        let mut bytes = 0u64;
        let mut crc32c = 0;
        while let Some(chunk) = chunks.recv().await {
            crc32c = crc32c::crc32c_append(crc32c, &chunk);
            bytes += chunk.len() as u64;
            if let Err(why) = self.send_chunk(&chunk).await {
                tracing::warn!(operator = %self.link.remote(), why, "a backup was abandoned");
                return self.link.close(why);
            }
        }
        match encoding.await {
            Ok(Ok(())) => {
                tracing::info!(operator = %self.link.remote(), bytes, "a backup was sent");
                self.send_message(&ToOperator::Done { bytes, crc32c });
            }
            Ok(Err(error)) => self.refuse(&format!("it cannot be encoded: {error}"), false),
            Err(error) => self.refuse(&format!("it cannot be encoded: {error}"), false),
        }
    }

    /// Computes the outline of an RDB file on a blocking thread.
    async fn measure(&self, frozen: FrozenKeystore) -> io::Result<(FrozenKeystore, Outline)> {
        let wanted = self.wanted;
        let format = if let FetchKind::Rdb(format) = wanted { format } else { None };
        let format = format.or_else(|| frozen.settings().get(RDB_FORMAT)).unwrap_or_default();
        let mut measuring = tokio::task::spawn_blocking(move || {
            let outline = items_of(&frozen, wanted).outline(format)?;
            Ok((frozen.without_history(), outline))
        });
        loop {
            match tokio::time::timeout(KEEP_ALIVE_INTERVAL, &mut measuring).await {
                Ok(measured) => return measured?,
                Err(_) => self.send_message(&ToOperator::Measuring),
            }
        }
    }

    async fn send_chunk(&self, chunk: &Bytes) -> Result<(), &'static str> {
        let room = self.credit.acquire_many(chunk.len() as u32);
        match tokio::time::timeout(SEND_TIMEOUT, room).await {
            Ok(Ok(permit)) => permit.forget(),
            Ok(Err(_)) => return Err("the operator is gone"),
            Err(_) => return Err("the operator is not reading the backup"),
        }
        let sent = self.link.send_with(Lane::Bulk, |out| {
            out.reserve(chunk.len() + 1);
            out.put_u8(DATA);
            out.put_slice(chunk);
        });
        sent.map_err(|_| "the operator's link is full or closed")
    }
}

/// A writer that splits its data into chunks, and blocks while the channel is full.
struct ChunkWriter {
    sender: mpsc::Sender<Bytes>,
    buffer: BytesMut,
}

impl ChunkWriter {
    fn send_buffer(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = self.buffer.split().freeze();
        self.sender.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= CHUNK_BYTES {
            self.send_buffer()?;
            self.buffer.reserve(CHUNK_BYTES);
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.put_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send_buffer()
    }
}
