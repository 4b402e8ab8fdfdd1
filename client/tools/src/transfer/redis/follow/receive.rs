//! The side of the follower that acts as a replica of one Redis primary. It fills the *backlog*,
//! the queue of data to apply to the cluster, and never waits for the cluster.
//!
//! The replica's offset advances only at the end of a unit, meaning a command or a complete `MULTI`
//! block. After a broken link, it therefore requests an interrupted `MULTI` from its beginning and
//! never applies a command twice.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use base::os::time::unix_ms;
use client_core::api::transaction::printable;
use client_core::connection::protocol::{MAX_REPLY_LINE_BYTES, put_redis_command};
use model::commands::acl::Renames;
use model::commands::replication::{Translator, may_be_expiry};
use model::limits::MAX_TRANSACTION_BYTES;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::time::{Instant, sleep};

use super::backlog::{CommandGroup, OwnedArgs, Snapshot};
use super::feed::Feed;
use super::routing::keys_of;
use super::shared::{Event, Shared};
use super::topology::{Locator, is_about_slots, resharded};
use crate::transfer::redis::info::Info;
use crate::transfer::redis::link::{Link, SourceError, Url, with_timeout};
use crate::transfer::redis::report::CopyError;
use crate::transfer::spool::{create_unlinked_file, temp_file_error};

/// The interval between acknowledgements. After a diskless snapshot, Redis waits for one before it
/// sends any commands.
const ACK_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before reconnecting. It is short because Redis keeps only 1 MiB of missed writes by
/// default.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// How long to keep reconnecting before following fails.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The maximum number of snapshots to request, each of which costs Redis a fork.
const MAX_SNAPSHOTS: u32 = 4;

const BUFFER_BYTES: usize = 256 * 1024;

pub(super) const PERMISSIONS_HINT: &str = "following it requires a user with the permissions +psync +replconf +info +@read \
     +@connection ~*. Otherwise stop the writers, and leave out --follow";

struct Replica<'a> {
    shared: &'a Shared,
    feed: &'a Feed,
    /// The node that last replied to `PSYNC`.
    synchronized_with: Url,
    /// The offset at the end of the last unit in the backlog, or `None` until a complete snapshot
    /// has arrived.
    offset: Option<u64>,
    /// The translator's state as of `offset`.
    translator: Translator,
    renames: Renames,
    /// The time at which the last unit arrived.
    unit_at: Instant,
    /// The time at which the link broke, or `None` if Redis has replied to `PSYNC` since.
    link_lost_at: Option<Instant>,
}

/// Receives the writes of `feed` until an unrecoverable error occurs.
pub(super) async fn receive(
    shared: &Shared,
    feed: &Feed,
    renames: Renames,
) -> Result<Infallible, CopyError> {
    let mut translator = Translator::new(shared.only_db);
    translator.last_db = shared.limit.last_db;
    let mut replica = Replica {
        shared,
        feed,
        synchronized_with: feed.primary(),
        offset: None,
        translator,
        renames,
        unit_at: Instant::now(),
        link_lost_at: None,
    };
    let mut locator = feed.is_in_cluster.then(|| Locator::new(shared, feed));
    loop {
        let Err(error) = match &mut locator {
            Some(locator) => replica.replicate_current_primary(locator).await,
            None => replica.connect_and_replicate().await,
        };
        let CopyError::Source(broken @ SourceError::Connection(_)) = &error else {
            return Err(error);
        };
        if replica.link_lost_at.is_none() {
            shared.emit(Event::LinkLost(feed.named(broken.clone())));
        }
        if replica.link_lost_at.get_or_insert_with(Instant::now).elapsed() > RECONNECT_TIMEOUT {
            return Err(error);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

impl Replica<'_> {
    /// Replicates the node of a Redis Cluster that now owns the feed's slots, until an error occurs
    /// or another node takes over.
    async fn replicate_current_primary(
        &mut self,
        locator: &mut Locator<'_>,
    ) -> Result<Infallible, CopyError> {
        locator.update_primary().await?;
        tokio::select! {
            ended = self.connect_and_replicate() => ended,
            ended = locator.watch() => ended,
        }
    }

    /// Connects to Redis, resumes or restarts replication, and receives until an error occurs.
    async fn connect_and_replicate(&mut self) -> Result<Infallible, CopyError> {
        let feed = self.feed;
        let mut link = feed.connect().await?;
        let is_successor = self.is_successor(&mut link).await?;
        // Only Valkey understands `version`, and it needs this option to send a snapshot with
        // expiring hash fields or path hashes.
        for line in ["REPLCONF capa eof capa psync2", "REPLCONF version 9.2.0"] {
            link.request_line(line).await?;
        }

        // Ask to resume after the last complete unit, or for a snapshot if there is none.
        let history = feed.state.borrow().replication_id.clone();
        match history.zip(self.offset) {
            Some((id, at)) => {
                link.push(&[b"PSYNC", id.as_bytes(), (at + 1).to_string().as_bytes()]);
            }
            None => link.push(&[b"PSYNC", b"?", b"-1"]),
        }
        link.send().await?;
        let (input, output) = tokio::io::split(link.into_stream());
        let mut wire = ReplicationReader::new(BufReader::with_capacity(BUFFER_BYTES, input));
        wire.offset = self.synchronize(&mut wire, is_successor).await?;
        self.offset = Some(wire.offset);
        let gap_ms = self.unit_at.elapsed().as_millis() as u64;
        feed.state.send_modify(|state| state.longest_gap_ms = state.longest_gap_ms.max(gap_ms));
        tokio::select! {
            Err(error) = self.receive_units(&mut wire) => Err(error),
            Err(error) = acknowledge(feed, output) => Err(error.into()),
        }
    }

    /// Returns whether `link` leads to a promoted replica of the node that was replicated so far. A
    /// restarted node also remembers its previous replication id, but is not a successor.
    async fn is_successor(&self, link: &mut Link) -> Result<bool, SourceError> {
        if self.feed.primary() == self.synchronized_with {
            return Ok(false);
        }
        let info = Info::fetch(link, &[b"replication"]).await?;
        Ok(info.field("master_replid2") == self.feed.state.borrow().replication_id.as_deref())
    }

    /// Processes the reply to `PSYNC`, and returns the offset after which the commands begin.
    async fn synchronize(
        &mut self,
        wire: &mut ReplicationReader<impl AsyncBufRead + Unpin>,
        is_successor: bool,
    ) -> Result<u64, CopyError> {
        let reply = wire.text().await?;
        self.synchronized_with = self.feed.primary();
        self.link_lost_at = None;
        match (&Vec::from_iter(reply.split(' '))[..], self.offset) {
            (["+CONTINUE", new_id @ ..], Some(offset)) => {
                if let [id] = new_id {
                    self.feed
                        .state
                        .send_modify(|state| state.replication_id = Some((*id).to_owned()));
                }
                self.shared.emit(Event::Resumed);
                Ok(offset)
            }
            (["+FULLRESYNC", id, offset], _) => {
                let offset =
                    offset.parse().ok().filter(|it| *it < 1 << 63).ok_or_else(malformed_stream)?;
                let number = self.restart_from_snapshot(id, offset, is_successor)?;
                let file = wire.snapshot().await?;
                self.feed.backlog.reset_to_snapshot(Snapshot { file, offset, number });
                Ok(offset)
            }
            _ => {
                let why = format!("it refuses PSYNC: {}", reply.trim_start_matches('-'));
                Err(SourceError::Refused(format!("{why}; {PERMISSIONS_HINT}")).into())
            }
        }
    }

    /// Records that Redis is about to send a snapshot, and returns the snapshot's number.
    fn restart_from_snapshot(
        &mut self,
        id: &str,
        offset: u64,
        is_successor: bool,
    ) -> Result<u32, CopyError> {
        // Except after a failover, a new replication id means that Redis was restarted or replaced
        // and may have lost its data. The cluster may then hold the only remaining copy, so do not
        // overwrite it.
        let state = self.feed.state.borrow().clone();
        if !is_successor && state.replication_id.is_some_and(|known| known != id) {
            return Err(CopyError::Unfit(format!(
                "the Redis was restarted or replaced at {}, and may have lost what the copy has",
                state.primary
            )));
        }
        let number = state.last_snapshot + 1;
        if number > MAX_SNAPSHOTS {
            return Err(CopyError::Unfit(format!(
                "the Redis has dropped this replica {MAX_SNAPSHOTS} times: raise its \
                 repl-backlog-size, and its client-output-buffer-limit for replicas"
            )));
        } else if number > 1 {
            self.shared.emit(Event::Restarted);
        }
        self.offset = None;
        self.feed.state.send_modify(|state| {
            state.replication_id = Some(id.to_owned());
            state.last_write = offset;
            state.last_snapshot = number;
        });
        Ok(number)
    }

    /// Reads commands, translates them for the cluster, and adds each complete unit to the backlog.
    async fn receive_units(
        &mut self,
        wire: &mut ReplicationReader<impl AsyncBufRead + Unpin>,
    ) -> Result<Infallible, CopyError> {
        let too_large = || {
            let max_mib = MAX_TRANSACTION_BYTES >> 20;
            format!("the Redis has run a command or a transaction of more than {max_mib} MiB")
        };
        loop {
            // Read one unit. Work on a copy of the translator, so that its state is unchanged if
            // the link breaks in the middle of the unit.
            let last_offset = wire.offset + MAX_TRANSACTION_BYTES as u64;
            let mut translator = self.translator;
            let mut commands = Vec::new();
            loop {
                let args = wire.command(last_offset).await?;
                let mut args = args.ok_or_else(too_large).map_err(CopyError::Unfit)?;
                self.renames.restore(&mut args[0]);
                if is_about_slots(&args[0]) {
                    return Err(resharded(&self.feed.primary()));
                }
                commands.extend(translator.translate(args, unix_ms()).map_err(CopyError::Unfit)?);
                if !translator.is_in_multi {
                    break;
                }
            }

            // A key of another primary's slot is being moved here. The two streams are not ordered
            // with respect to each other, so applying this write could lose the key.
            if !self.feed.slots.selects_all()
                && commands
                    .iter()
                    .any(|(db, args)| keys_of(args).any(|it| !self.feed.slots.selects(*db, it)))
            {
                return Err(resharded(&self.feed.primary()));
            }

            // Any command that cannot be the result of an expiry shows that a client is writing.
            if !commands.iter().all(|(_, args)| may_be_expiry(args)) {
                self.feed.state.send_modify(|state| state.last_write = wire.offset);
            }
            let pushed = self.feed.backlog.push(&CommandGroup { offset: wire.offset, commands });
            pushed.map_err(|error| SourceError::Spool(error.to_string()))?;
            self.translator = translator;
            self.offset = Some(wire.offset);
            self.unit_at = Instant::now();
        }
    }
}

/// Periodically acknowledges the offset that the cluster has applied. Redis's `WAIT` counts this
/// replica, so acknowledging a write that is still in the backlog would report it as replicated too
/// early.
async fn acknowledge(
    feed: &Feed,
    mut output: impl AsyncWrite + Unpin,
) -> Result<Infallible, SourceError> {
    loop {
        let offset = feed.state.borrow().applied().unwrap_or(0).to_string();
        let mut request = Vec::new();
        put_redis_command(&[b"REPLCONF", b"ACK", offset.as_bytes()], &mut request);
        output.write_all(&request).await?;
        output.flush().await?;
        sleep(ACK_INTERVAL).await;
    }
}

// Parsing the stream that Redis sends to a replica.
//
// The reply to `PSYNC` is either `+FULLRESYNC <id> <offset>`, followed by a snapshot and then
// commands, or `+CONTINUE [<id>]`, followed only by commands.
//
// A snapshot from Redis's disk is sent as the line `$<length>` and that many bytes. A diskless
// snapshot is sent as the line `$EOF:<marker>`, the bytes, and the marker again.
//
// Redis sends empty lines while it prepares a snapshot.

/// The link is considered broken after this much silence, matching Redis's `repl-timeout`.
const MAX_SILENCE: Duration = Duration::from_secs(60);

const EOF_MARKER_BYTES: usize = 40;

pub(super) struct ReplicationReader<R> {
    input: R,
    /// The replication offset, which advances with each byte of a line or command.
    pub(super) offset: u64,
}

pub(super) fn malformed_stream() -> SourceError {
    SourceError::Refused("its replication stream is malformed".to_owned())
}

impl<R: AsyncBufRead + Unpin> ReplicationReader<R> {
    pub(super) fn new(input: R) -> Self {
        ReplicationReader { input, offset: 0 }
    }

    /// Reads the next non-empty line.
    pub(super) async fn text(&mut self) -> Result<String, SourceError> {
        loop {
            if let line @ [_, ..] = with_timeout(MAX_SILENCE, self.line()).await?.trim_ascii() {
                return Ok(printable(line));
            }
        }
    }

    /// Receives a snapshot into a temporary file.
    pub(super) async fn snapshot(&mut self) -> Result<File, SourceError> {
        let head = self.text().await?;
        let mark = head.strip_prefix("$EOF:").filter(|mark| mark.len() == EOF_MARKER_BYTES);
        let length = head.strip_prefix('$').and_then(|digits| digits.parse().ok());
        let length: u64 = length.or(mark.map(|_| u64::MAX)).ok_or_else(malformed_stream)?;
        let dir = std::env::temp_dir();
        let failed = |error| SourceError::Spool(temp_file_error(&dir, &error).to_string());
        let mut file = create_unlinked_file(&dir).map_err(failed)?;
        let mut tail = Vec::new();
        let mut received = 0;
        // A diskless snapshot ends with a marker. It is enough to look for the marker at the end of
        // the received bytes, because Redis sends nothing after it until the replica acknowledges.
        while received < length && mark.is_none_or(|mark| tail != mark.as_bytes()) {
            let buffer = with_timeout(MAX_SILENCE, self.input.fill_buf()).await?;
            let count = (length - received).min(buffer.len() as u64) as usize;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            file.write_all(&buffer[..count]).map_err(failed)?;
            tail.extend_from_slice(&buffer[count.saturating_sub(EOF_MARKER_BYTES)..count]);
            tail.drain(..tail.len().saturating_sub(EOF_MARKER_BYTES));
            self.input.consume(count);
            received += count as u64;
        }
        file.set_len(received - mark.map_or(0, str::len) as u64).map_err(failed)?;
        Ok(file)
    }

    /// Reads the next command, which is never empty. Returns `None` if the command would extend
    /// past `last_offset`.
    pub(super) async fn command(
        &mut self,
        last_offset: u64,
    ) -> Result<Option<OwnedArgs>, SourceError> {
        with_timeout(MAX_SILENCE, async { Ok(self.read_args(last_offset).await) }).await?
    }

    async fn read_args(&mut self, last_offset: u64) -> Result<Option<OwnedArgs>, SourceError> {
        let mut args = Vec::new();
        for _ in 0..self.read_length('*').await? {
            let length = self.read_length('$').await? as usize;
            self.offset += length as u64 + 2;
            if self.offset > last_offset {
                return Ok(None);
            }
            let mut arg = vec![0; length + 2];
            self.input.read_exact(&mut arg).await?;
            if !arg.ends_with(b"\r\n") {
                return Err(malformed_stream());
            }
            arg.truncate(length);
            args.push(arg);
        }
        if args.is_empty() { Err(malformed_stream()) } else { Ok(Some(args)) }
    }

    /// Reads a RESP length line that begins with `code`, such as `*3` or `$5`.
    async fn read_length(&mut self, code: char) -> Result<u32, SourceError> {
        let line = self.line().await?;
        let digits = str::from_utf8(&line).ok().and_then(|line| line.strip_prefix(code));
        digits.and_then(|digits| digits.trim_end().parse().ok()).ok_or_else(malformed_stream)
    }

    async fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.input).take(MAX_REPLY_LINE_BYTES as u64).read_until(b'\n', &mut line).await?;
        self.offset += line.len() as u64;
        let is_cut = !line.ends_with(b"\n") && line.len() < MAX_REPLY_LINE_BYTES;
        if is_cut { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(line) }
    }
}
