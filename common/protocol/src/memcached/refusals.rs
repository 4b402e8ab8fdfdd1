//! Converts refusals to and from memcached's `SERVER_ERROR` lines. A [`Refusal`] is the reason why
//! a request did not get its normal reply.
//!
//! Third-party clients can follow a simple rule: after an error that ends with `not executed`, the
//! request can be retried, and after one that ends with `outcome unknown`, the write may have taken
//! effect.
//!
//! These lines are parsed only by receivers of encoded replies: a client, or the node that the
//! client is connected to.

use bytes::Buf;
use model::response::Refusal;
use model::transaction::Reply;

/// The prefix of every refusal line.
pub(super) const SERVER_ERROR: &[u8] = b"SERVER_ERROR ";

macro_rules! lines {
    ($($refusal:ident $text:literal)*) => {
        /// Returns the line for a refusal, without its line ending.
        pub const fn line_of(refusal: Refusal) -> &'static str {
            match refusal {
                $(Refusal::$refusal => concat!("SERVER_ERROR ", $text),)*
            }
        }

        /// The text that follows `SERVER_ERROR` for each refusal.
        const TEXTS: &[(&str, Refusal)] = &[$(($text, Refusal::$refusal)),*];
    };
}

lines! {
    NoLeader "no leader, not executed"
    ShuttingDown "shutting down, not executed"
    DiskFull "disk full, not executed"
    NotLogged "log cannot be written, not executed"
    DataDiffer "this server repairs its data, not executed"
    Busy "busy, not executed"
    SessionUnknown "session unknown, not executed"
    TooManySessions "too many sessions, not executed"
    OutcomeUnknown "timeout, outcome unknown"
    SessionOver "session unknown, outcome unknown"
    TooLarge "object too large for cache"
    OutOfMemory "out of memory storing object"
    ReplyTooLarge "out of memory writing get response"
    NotUpgraded "transactions need this release on all servers: finish the upgrade"
    Sharded "this cluster is a shard, without memcached commands, locks or watches: use a Redis Cluster client"
    OtherShard "the data are on another shard, connect to a load balancer, not executed"
    NotServing "this shard is not serving, see `store status`, not executed"
    Moving "slots are moving between shards, not executed"
}

/// The reply to a value that exceeds the size limit.
pub(super) const TOO_LARGE: &str = line_of(Refusal::TooLarge);

/// Suffixes that classify unknown refusal texts, which a newer version may send. Each suffix is
/// paired with a known refusal that has the same consequence for the request.
const SUFFIXES: &[(&str, Refusal)] =
    &[("not executed", Refusal::NoLeader), ("outcome unknown", Refusal::OutcomeUnknown)];

/// Maps the text after `SERVER_ERROR` to a refusal. Returns `None` if the text does not say what
/// happened to the request.
pub fn parse_refusal(text: &[u8]) -> Option<Refusal> {
    let newer = || SUFFIXES.iter().find(|(end, _)| text.ends_with(end.as_bytes()));
    known_refusal(text).or_else(|| newer().map(|(_, refusal)| *refusal))
}

/// Returns the refusal whose text is exactly `text`.
pub(crate) fn known_refusal(text: &[u8]) -> Option<Refusal> {
    TEXTS.iter().find(|(known, _)| known.as_bytes() == text).map(|(_, refusal)| *refusal)
}

/// Like [`parse_refusal`], but takes a complete line without its line ending. Also returns `None`
/// if the line is not a `SERVER_ERROR`.
pub fn parse_refusal_line(line: &[u8]) -> Option<Refusal> {
    parse_refusal(line.strip_prefix(SERVER_ERROR)?)
}

/// Parses the reply to one `set` or `session` command.
///
/// # Errors
/// Returns the refusal if the write was refused. An unrecognized reply is reported as an unknown
/// outcome.
pub fn parse_write_reply(reply: &[u8]) -> Result<(), Refusal> {
    match reply {
        b"STORED\r\n" | b"OK\r\n" => Ok(()),
        other => Err(parse_refusal_line(other.trim_ascii_end()).unwrap_or(Refusal::OutcomeUnknown)),
    }
}

/// Parses the reply to one `txn`.
///
/// # Errors
/// Fails in the same cases as [`parse_write_reply`].
pub fn parse_transaction_reply(mut reply: impl Buf) -> Result<Reply, Refusal> {
    let line = reply.chunk().split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
    if !line.starts_with(b"TXN ") {
        return Err(parse_refusal_line(line.trim_ascii_end()).unwrap_or(Refusal::OutcomeUnknown));
    }
    reply.advance(line.len());
    let block_bytes = reply.remaining().saturating_sub(b"\r\n".len());
    Reply::decode_shared(reply.take(block_bytes)).ok_or(Refusal::OutcomeUnknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_suffixes_agree_with_their_refusals() {
        for &(text, refusal) in TEXTS {
            let by_end = match refusal {
                Refusal::OutcomeUnknown | Refusal::SessionOver => Some(Refusal::OutcomeUnknown),
                Refusal::TooLarge
                | Refusal::OutOfMemory
                | Refusal::ReplyTooLarge
                | Refusal::NotUpgraded
                | Refusal::Sharded => None,
                _ => Some(Refusal::NoLeader),
            };
            assert_eq!(parse_refusal(text.as_bytes()), Some(refusal), "{text}");
            assert_eq!(parse_refusal_line(line_of(refusal).as_bytes()), Some(refusal));
            // A client that does not know these retries them, which is safe.
            let is_futile =
                matches!(refusal, Refusal::OtherShard | Refusal::NotServing | Refusal::Moving);
            let is_retried = refusal.is_retryable() || is_futile;
            assert_eq!(is_retried, by_end == Some(Refusal::NoLeader), "{text}");
            assert_eq!(parse_refusal(format!("newer {text}").as_bytes()), by_end, "{text}");
            assert_eq!(
                parse_write_reply(format!("SERVER_ERROR {text}\r\n").as_bytes()),
                Err(refusal)
            );
        }
        assert_eq!(parse_write_reply(b"STORED\r\n"), Ok(()));
        assert_eq!(parse_write_reply(b"ERROR\r\n"), Err(Refusal::OutcomeUnknown));
    }
}
