//! Sends Redis commands to the store for the *key browser*, the part of the dashboard that shows
//! and edits items, and converts failures into HTTP errors.
//!
//! A load balancer forwards each transaction to the shard of its keys. Keys of a spread database
//! cannot share a transaction, so each transaction here uses at most one key.

use axum::http::StatusCode;
use bytes::Bytes;
use model::request::Request;
use model::response::Refusal;
use model::shards::ShardId;
use model::transaction::{Builder, Reply, ReplyEncoding, ReplyShape, Transaction};
use protocol::memcached::parse_refusal_line;

use super::MAX_ITEM_BYTES;
use crate::node::Node;

/// An HTTP status with an error message for the response body.
pub(super) type ApiError = (StatusCode, String);

pub(super) fn invalid(why: impl std::fmt::Display) -> ApiError {
    (StatusCode::BAD_REQUEST, format!("The request is invalid: {why}.\n"))
}

/// Returns the error with which a server's port refuses a request for the keys of another shard.
pub(super) fn other_shard() -> ApiError {
    let why = "This request needs another shard, and a server does not forward requests. Send it to \
               the HTTP port of a load balancer.\n";
    (StatusCode::MISDIRECTED_REQUEST, why.to_owned())
}

/// Converts an error reply from the store to a response.
pub(super) fn refused(text: &[u8]) -> ApiError {
    if parse_refusal_line(text.trim_ascii_end()) == Some(Refusal::OtherShard) {
        return other_shard();
    }
    let text = String::from_utf8_lossy(text.trim_ascii_end());
    let text = text.trim_start_matches("SERVER_ERROR ").trim_start_matches("ERR ");
    (StatusCode::SERVICE_UNAVAILABLE, format!("The store says: {text}.\n"))
}

pub(super) fn unexpected() -> ApiError {
    (StatusCode::BAD_GATEWAY, "The store's reply could not be parsed.\n".to_owned())
}

/// Runs commands in one transaction. Returns their replies, or `None` if a condition is not met.
pub(super) async fn run(
    node: &Node,
    db: u8,
    commands: &Builder,
) -> Result<Option<Vec<Reply>>, ApiError> {
    replies_of(send(node, transaction_of(db, commands)?).await?)
}

/// Runs a pipeline of transactions without conditions. Returns the replies to each one's commands.
pub(super) async fn run_each(
    node: &Node,
    db: u8,
    transactions: &[Builder],
) -> Result<Vec<Vec<Reply>>, ApiError> {
    let requests = transactions.iter().map(|it| transaction_of(db, it).map(Request::Transaction));
    let replies = node.call_all(requests.collect::<Result<_, _>>()?).await.ok_or_else(no_reply)?;
    let mut replies = &replies[..];
    transactions
        .iter()
        .map(|_| replies_of(take_reply(&mut replies)?)?.ok_or_else(unexpected))
        .collect()
}

fn transaction_of(db: u8, commands: &Builder) -> Result<Transaction, ApiError> {
    let body = commands.body(ReplyShape::Exec, db);
    Transaction::new(body, ReplyEncoding::Packed, MAX_ITEM_BYTES).map_err(invalid)
}

/// Returns the replies to a transaction's commands, or `None` if a condition was not met.
fn replies_of(reply: Reply) -> Result<Option<Vec<Reply>>, ApiError> {
    match reply {
        Reply::Array(replies) => Ok(Some(replies)),
        Reply::NilArray => Ok(None),
        Reply::Error(text) => Err(refused(&text)),
        _ => Err(unexpected()),
    }
}

/// Sends a transaction, and returns its reply.
pub(super) async fn send(node: &Node, transaction: Transaction) -> Result<Reply, ApiError> {
    decode(node.call(Request::Transaction(transaction)).await)
}

/// Runs a single command on another shard, and converts an error reply into a failure.
pub(super) async fn call_shard(
    node: &Node,
    shard: ShardId,
    args: &[&[u8]],
) -> Result<Reply, ApiError> {
    match decode(node.call_shard(shard, args).await)? {
        Reply::Error(text) => Err(refused(&text)),
        reply => Ok(reply),
    }
}

/// Parses the reply to a transaction, which is `None` if the store did not reply.
fn decode(reply: Option<Bytes>) -> Result<Reply, ApiError> {
    take_reply(&mut &reply.ok_or_else(no_reply)?[..])
}

fn no_reply() -> ApiError {
    (StatusCode::SERVICE_UNAVAILABLE, "The store did not reply.\n".to_owned())
}

/// Removes the reply to one transaction from the front of `replies`. It consists of the line `TXN
/// LENGTH`, the encoded reply, and a line ending. A refusal is a single line.
fn take_reply(replies: &mut &[u8]) -> Result<Reply, ApiError> {
    let line = replies.split_inclusive(|byte| *byte == b'\n').next().ok_or_else(unexpected)?;
    let length = line.strip_prefix(b"TXN ").ok_or_else(|| refused(line))?;
    let length = str::from_utf8(length.trim_ascii_end()).ok().and_then(|it| it.parse().ok());
    let parts = length.and_then(|length| replies[line.len()..].split_at_checked(length));
    let (packed, rest) = parts.ok_or_else(unexpected)?;
    *replies = rest.strip_prefix(b"\r\n").ok_or_else(unexpected)?;
    Reply::decode(packed).ok_or_else(unexpected)
}

/// Runs a single command, and converts an error reply into a failure.
pub(super) async fn call(node: &Node, db: u8, args: &[&[u8]]) -> Result<Reply, ApiError> {
    let mut command = Builder::default();
    command.then(args);
    match run(node, db, &command).await?.and_then(|mut replies| replies.pop()) {
        Some(Reply::Error(text)) => Err(refused(&text)),
        reply => reply.ok_or_else(unexpected),
    }
}

#[cfg(test)]
mod tests {
    use model::response::Response;
    use protocol::{Protocol, Replies};

    use super::*;

    #[test]
    fn replies_of_a_pipeline_are_taken_one_at_a_time() {
        let mut command = Builder::default();
        command.then(&[b"get", b"key"]);
        let request = Request::Transaction(transaction_of(0, &command).unwrap());
        let value = Reply::bulk("TXN 1\r\nx\r\n");
        let mut out = Replies::default();
        for response in [
            Response::Replied(&value),
            Response::Replied(&Reply::Nil),
            Response::Refused(Refusal::OtherShard),
        ] {
            Protocol::Memcached.encode(&request, response, &mut out);
        }
        let text = out.into_text();
        let mut replies = &text[..];
        assert_eq!(take_reply(&mut replies), Ok(value));
        assert_eq!(take_reply(&mut replies), Ok(Reply::Nil));
        assert_eq!(take_reply(&mut replies), Err(other_shard()));
        for truncated in [&text[..0], &text[..10]] {
            assert_eq!(take_reply(&mut { truncated }), Err(unexpected()));
        }
    }
}
