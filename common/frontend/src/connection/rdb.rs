//! Passes an RDB file on to a client that has sent `SYNC`, and then ends the connection.
//!
//! The next piece is taken only when the last one has left, so the client sets the pace. Whatever
//! ends a connection also ends its file, and the client sees that by the framing.

use std::task::{Context, Poll};
use std::time::Duration;

use base::telemetry::audit;
use bytes::Bytes;
use protocol::{Codec, RdbFraming, Replies};
use tokio::sync::mpsc::Receiver;

use super::{Connection, Ending, Step};

/// Until the reply begins, the client gets a line feed so often, as from Redis.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

pub(super) struct Transfer {
    pieces: Receiver<Bytes>,
    has_begun: bool,
}

impl<C: Codec> Connection<C> {
    /// Makes one transition after the last request of the connection.
    #[cold]
    pub(super) fn end_after_rdb(&mut self, now: Duration, ending: Ending) -> Option<Step> {
        let Some(framing) = self.decoder.codec.wanted_rdb() else { return self.end(ending) };
        let Some(transfer) = &mut self.transfer else { return self.begin_rdb(now, framing) };
        if !self.decoder.gate.allows_all() {
            return self.end(Ending::Revoked);
        }
        if !self.outbox.is_empty() {
            return Some(Step::Wait);
        }
        match transfer.pieces.poll_recv(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(None) => return self.end(ending),
            Poll::Ready(Some(piece)) => {
                transfer.has_begun = true;
                self.queue_piece(now, piece);
            }
            Poll::Pending => {
                if !transfer.has_begun && self.is_due(now, self.active_at + KEEP_ALIVE) {
                    self.queue_piece(now, "\n".into());
                }
            }
        }
        Some(Step::Wait)
    }

    fn begin_rdb(&mut self, now: Duration, framing: RdbFraming) -> Option<Step> {
        // Until the cluster's users are known, anybody may seem to have all rights.
        if !self.is_confirmed && !self.is_due(now, self.read_at + self.config.answer_within) {
            return Some(Step::Wait);
        }
        let Connection { config, decoder, .. } = self;
        let error = match &config.rdb_source {
            None => "-ERR this port sends no RDB files\r\n",
            _ if !self.is_confirmed => "-NOMASTERLINK this node has no leader: try again\r\n",
            _ if !decoder.gate.allows_all() => "-NOPERM SYNC needs a user with all rights\r\n",
            Some(source) => {
                let user = decoder.gate.user().map_or(&b"client"[..], |(name, _)| name);
                audit::note(&String::from_utf8_lossy(user), decoder.client, "sync");
                let pieces = source.reply(framing);
                self.transfer = Some(Box::new(Transfer { pieces, has_begun: false }));
                return None;
            }
        };
        self.queue_piece(now, error.into());
        self.end(Ending::Lingering)
    }

    fn queue_piece(&mut self, now: Duration, piece: Bytes) {
        let mut out = Replies::default();
        out.append(piece);
        self.queue(now, out);
    }
}
