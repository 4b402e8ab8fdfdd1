//! Builds the requests that the scenes' actors send, and receives their replies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::BytesMut;
use frontend::{Batch, BatchOrigin, FinishedBatch};
use model::item::Db;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::response::Refusal;
use model::transaction::{Builder, Reply, ReplyEncoding, ReplyShape, Transaction};

/// Returns the transaction for one command, with a reply for [`Pending::poll_packed`].
pub(super) fn transaction(args: &[impl AsRef<[u8]>]) -> Transaction {
    encode(0, args, ReplyEncoding::Packed)
}

/// Returns the request for one command, with a reply for [`Pending::poll_packed`].
pub(super) fn request(args: &[impl AsRef<[u8]>]) -> Request {
    Request::Transaction(transaction(args))
}

/// Like [`request`], for a command in the database `db`.
pub(super) fn request_in(db: Db, args: &[impl AsRef<[u8]>]) -> Request {
    Request::Transaction(encode(db, args, ReplyEncoding::Packed))
}

/// Returns the request that a client port produces for a Redis command, with a reply for
/// [`Pending::poll`].
pub(super) fn command(args: &[&str]) -> Request {
    Request::Transaction(encode(0, args, ReplyEncoding::Resp2))
}

/// Returns a tool's transaction with one command, which covers only the shard that receives it.
pub(super) fn on_one_shard(args: &[&str]) -> Transaction {
    let mut builder = Builder::default();
    builder.then(&[model::commands::SPAN_SLOTS]);
    builder.then(args);
    let body = builder.body(ReplyShape::Branch, 0);
    Transaction::new(body, ReplyEncoding::Packed, DEFAULT_MAX_VALUE_BYTES).expect("it is valid")
}

fn encode(db: Db, args: &[impl AsRef<[u8]>], encoding: ReplyEncoding) -> Transaction {
    let mut builder = Builder::default();
    builder.then(args);
    let body = builder.body(ReplyShape::Single, db as u8);
    Transaction::new(body, encoding, DEFAULT_MAX_VALUE_BYTES).expect("the command is valid")
}

/// Returns the slot and the address that follow the code of a `MOVED` error.
pub(super) fn parse_redirection(text: &str) -> (u16, SocketAddr) {
    let parts = text.split_once(' ');
    let parsed = parts.and_then(|(slot, owner)| slot.parse().ok().zip(owner.parse().ok()));
    parsed.unwrap_or_else(|| panic!("{text:?} is not a redirection"))
}

/// The reply to a request that has been submitted.
pub(super) struct Pending(Receiver<FinishedBatch>);

struct Origin(Sender<FinishedBatch>);

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        // The client may have given up.
        let _ = self.0.send(finished);
    }
}

impl Pending {
    /// Returns a batch that consists of `request`, and the handle for its reply.
    pub(super) fn batch(request: Request) -> (Box<Batch>, Pending) {
        let (sender, receiver) = channel();
        (Batch::new(vec![request], BytesMut::new(), 0, Arc::new(Origin(sender))), Pending(receiver))
    }

    /// Returns the reply as a client receives it, once it has arrived.
    pub(super) fn poll(&self) -> Option<String> {
        let finished = self.0.try_recv().ok()?;
        Some(match finished.complete {
            true => String::from_utf8_lossy(&finished.out.into_text()).into_owned(),
            false => "-UNKNOWN the server has stopped".to_owned(),
        })
    }

    /// Returns the result of a transaction with a packed reply, once it has arrived. The result is
    /// `None` if the request failed because of a fault, and may or may not have been executed.
    pub(super) fn poll_packed(&self) -> Option<Option<Reply>> {
        self.poll_result().map(Result::ok)
    }

    /// Like [`Pending::poll_packed`], but with the reason for a failure.
    pub(super) fn poll_result(&self) -> Option<Result<Reply, Refusal>> {
        Some(self.0.try_recv().ok()?.result_of_transaction().map(Reply::unpacked))
    }
}
