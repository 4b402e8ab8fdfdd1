//! Streams an RDB file to a client that has sent `SYNC`, and then ends the connection.
//!
//! The next piece is taken only after the previous one has been written, so the client sets the
//! pace. Anything that ends the connection also aborts the transfer, which the client detects from
//! the framing.

use std::task::{Context, Poll};
use std::time::Duration;

use base::telemetry::audit;
use bytes::Bytes;
use protocol::{RdbRequest, Replies};
use tokio::sync::mpsc::Receiver;

use crate::commands::RedisDecoder;
use crate::connection::{Ending, Step};
use crate::handler::core::Core;

/// The interval at which the client gets a newline until the file starts, as it does from Redis.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// An RDB transfer in progress.
pub(super) struct RdbTransfer {
    pieces: Receiver<Bytes>,
    has_begun: bool,
}

impl RdbTransfer {
    /// Starts the transfer. If that is not possible, queues an error, ends the connection and
    /// returns `None`.
    pub(super) fn begin(
        core: &mut Core<RedisDecoder>,
        now: Duration,
        request: RdbRequest,
    ) -> Option<Self> {
        let gate = &core.batcher.gate;
        let error = match &core.connection.config.rdb_source {
            None => "-ERR this port sends no RDB files\r\n",
            _ if !core.is_confirmed => "-NOMASTERLINK this node has no leader: try again\r\n",
            _ if !gate.allows("sync") => "-NOPERM SYNC needs a user with all permissions\r\n",
            Some(source) => {
                let user = gate.user().map_or(&b"client"[..], |(name, _)| name);
                audit::record(&String::from_utf8_lossy(user), core.connection.client, "sync");
                core.connection.config.counters.rdb_files.add(1);
                let pieces = source.reply(request);
                return Some(RdbTransfer { pieces, has_begun: false });
            }
        };
        queue_piece(core, now, error.into());
        core.connection.end(Ending::Lingering);
        None
    }

    /// Makes one transition. After the last piece, the connection ends with `ending`.
    pub(super) fn advance(
        &mut self,
        core: &mut Core<RedisDecoder>,
        now: Duration,
        ending: Ending,
    ) -> Option<Step> {
        if !core.connection.outbox.is_empty() {
            return Some(Step::Wait);
        }
        match self.pieces.poll_recv(&mut Context::from_waker(&core.connection.waker)) {
            Poll::Ready(None) => return core.connection.end(ending),
            Poll::Ready(Some(piece)) => {
                self.has_begun = true;
                core.connection.config.counters.rdb_bytes.add(piece.len() as u64);
                queue_piece(core, now, piece);
            }
            Poll::Pending => {
                if !self.has_begun
                    && core.connection.is_due(now, core.connection.active_at + KEEP_ALIVE)
                {
                    queue_piece(core, now, "\n".into());
                }
            }
        }
        Some(Step::Wait)
    }
}

fn queue_piece(core: &mut Core<RedisDecoder>, now: Duration, piece: Bytes) {
    let mut out = Replies::default();
    out.append(piece);
    core.queue(now, out);
}
