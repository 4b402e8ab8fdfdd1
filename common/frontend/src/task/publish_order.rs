//! Keeps a connection's messages, and its reads of keys that are named like channels, from overtaking
//! subscriptions that other connections have not read yet.

use std::task::{Context, Poll, ready};

use protocol::Codec;

use super::Awaited;
use super::unread::Reader;
use crate::connection::Connection;

/// A connection's part in the [sweeps](super::unread) of its port.
pub(super) struct PublishOrder {
    pub(super) reader: Reader,
    others: Awaited<()>,
    /// Whether the next batch has waited for them.
    has_waited: bool,
}

impl PublishOrder {
    pub(super) fn new(reader: Reader) -> Self {
        PublishOrder { reader, others: Awaited(None), has_waited: false }
    }

    /// Whether the next batch must [wait](PublishOrder::await_others) first.
    #[inline]
    pub(super) fn holds<C: Codec>(&self, connection: &Connection<C>) -> bool {
        !self.has_waited && connection.follows_unread()
    }

    /// Only a thread that is stuck makes this take long. It then ends after the time of a request.
    #[inline(never)]
    pub(super) fn await_others<C: Codec>(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection<C>,
    ) -> Poll<()> {
        if self.others.0.is_some() {
            ready!(self.others.resume(cx));
        } else if let Some(done) = self.reader.await_others() {
            let done = tokio::time::timeout(connection.config.answer_within, done);
            ready!(self.others.poll(cx, || async { drop(done.await) }));
        }
        self.has_waited = true;
        connection.handle_others_read();
        Poll::Ready(())
    }

    /// The batch has left.
    #[inline]
    pub(super) fn handle_sent(&mut self) {
        self.others.0 = None;
        self.has_waited = false;
    }

    /// Whether other connections may be waiting for this one.
    #[inline]
    pub(super) fn is_awaited(&self) -> bool {
        self.reader.is_marked()
    }

    /// Lets them go on, unless this one `will_read` bytes that are in its socket.
    pub(super) fn release(&mut self, will_read: bool) {
        if will_read { self.reader.release_if_idle() } else { self.reader.release() }
    }
}
