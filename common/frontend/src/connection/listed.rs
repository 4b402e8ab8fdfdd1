//! What other clients see of a connection, and what they may do to it.

use std::sync::Arc;
use std::time::Duration;

use base::telemetry::commands::Tally;
use bytes::Bytes;
use protocol::{Codec, Protocol};

use super::{Connection, Ending, Step};
use crate::introspection::{Load, Registration};
use crate::polls::channels::Mail;

impl<C: Codec> Connection<C> {
    /// From now on, it tells the list of clients who it is.
    pub(crate) fn register(&mut self, registration: Arc<Registration>) {
        self.decoder.codec.set_node(registration.clone());
        self.decoder.registration = Some(registration);
    }

    /// `CLIENT KILL`. It ends as if its port stopped, but begins no further batch.
    pub(crate) fn handle_kill(&mut self, now: Duration) {
        self.stops_at = Some(*self.killed_at.get_or_insert(now));
    }

    /// Makes one transition for a monitor whose own commands are answered. Its rights must be reviewed.
    #[cold]
    pub(super) fn pass_on_monitored(&mut self, now: Duration) -> Option<Step> {
        // Until the cluster's users are known, anybody may seem to have all rights.
        if self.is_confirmed && self.outbox.is_empty() {
            let registration = self.decoder.registration.as_ref();
            let Some(pieces) = registration.and_then(|it| it.take_monitored()) else {
                return self.end(Ending::Revoked);
            };
            let share_bytes = pieces.iter().map(Bytes::len).sum();
            let mail = Mail { pieces, share_bytes, ..Mail::default() };
            self.outbox.push_mail(now, mail, self.config.counters.replaced_bytes());
        }
        if self.has_input_ended { self.end(Ending::Orderly) } else { Some(Step::Wait) }
    }

    /// Its commands that are not counted yet.
    #[inline]
    pub(crate) fn tally(&mut self) -> Option<&mut Tally> {
        self.decoder.codec.tally()
    }

    /// Whether its [load](Connection::load) may differ from the default.
    #[inline]
    pub(crate) fn has_load(&self) -> bool {
        self.is_parked || self.held.bytes() > 0
    }

    pub(crate) fn load(&self) -> Load {
        let watches = self.is_parked && self.protocol == Protocol::Resp && self.watch().is_some();
        let has_buffers = self.held.bytes() > 0;
        let input_bytes = self.inbox.input.len() + self.inbox.backlog_bytes();
        Load {
            is_blocked: self.is_waiting() || watches,
            input_bytes: if has_buffers { input_bytes } else { 0 },
            output_bytes: if self.outbox.is_blocked { self.outbox.bytes() } else { 0 },
            output_chunks: if self.outbox.is_blocked { self.outbox.chunks() } else { 0 },
        }
    }
}
