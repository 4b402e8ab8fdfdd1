//! Write ids, which let a client resend a write over any connection, to any server or load
//! balancer, and have it take effect only once.
//!
//! This is an extension of memcached's protocol. Clients that do not use it are not affected.
//!
//! # The session
//!
//! ```text
//! session <id>
//! ```
//!
//! opens a session in the replicated state. The id is a random, nonzero number of 1 to 16
//! hexadecimal digits. A client must send each id only once, and try a different id if the reply is
//! not `OK`. Otherwise a delayed request could reopen a session after the session and its record of
//! writes have expired.
//!
//! | reply | meaning |
//! | --- | --- |
//! | `OK` | the session is open, on all servers and for all connections |
//! | `ERROR` | the server is a different memcached implementation; do not send ids |
//! | `SERVER_ERROR ...` | the session may or may not be open; do not use it |
//!
//! A session expires after 5 minutes without use ([`SESSION_TTL`](model::limits::SESSION_TTL)), so
//! a client opens a new session if its own has been idle for 4 minutes. The number of sessions is
//! limited, and the least recently used session is dropped first.
//!
//! # The token
//!
//! A write carries its token as the last argument, in place of `noreply`:
//!
//! ```text
//! set k 0 0 5 @9f3c00000000a1b2.17.15
//! incr n 1 @9f3c00000000a1b2.18.15!
//!          @<session>.<sequence>.<done_below>[!]
//! ```
//!
//! - `sequence` numbers the session's writes, starting at 1. A resent write keeps its number.
//! - `done_below` says that the client no longer needs the replies to writes with lower numbers. It
//!   must not exceed `sequence`, and the difference must be less than [`MAX_UNANSWERED_WRITES`].
//! - `!` says that an earlier attempt of this write may have taken effect, or still may. A server
//!   that refuses this attempt must therefore not reply that the write was not executed.
//!
//! In a meta command, the token is the value of the `P` flag, which memcached ignores: `md k q
//! P@9f3c00000000a1b2.19.15`.
//!
//! A token is independent of the connection and of the node on which the session was opened.
//! Pipelined writes with consecutive numbers are sent as one batch, and any other write forms its
//! own batch.
//!
//! memcached (1.6.18) ignores the token after `set`, `add`, `replace`, `append`, `prepend`, `cas`,
//! `incr` and `decr`, but not after `delete`.
//!
//! # Replies
//!
//! | reply | meaning |
//! | --- | --- |
//! | the usual reply | the write took effect exactly once, now or earlier |
//! | `SERVER_ERROR session unknown, not executed` | resend the write in a new session |
//! | `SERVER_ERROR session unknown, outcome unknown` | an earlier attempt may have been executed, and there is no longer any way to find out |
//! | `SERVER_ERROR ..., not executed` | this attempt will not take effect; resend the write |
//! | `SERVER_ERROR ..., outcome unknown`, or no reply | resend the write with `!` |
//! | `CLIENT_ERROR bad write id` | the token is malformed and nothing was executed |

use bytes::BufMut;
use model::limits::MAX_UNANSWERED_WRITES;
use model::request::WriteIds;

/// The exclusive upper bound of sequence numbers. It ensures that counting up from a batch's first
/// number cannot overflow.
const SEQUENCE_END: u64 = 1 << 63;

/// Writes the token, without a leading space.
pub fn write_token(ids: &WriteIds, out: &mut impl BufMut) {
    out.put_u8(b'@');
    put_session(ids.session, out);
    let mut number = itoa::Buffer::new();
    for part in [ids.first_sequence, ids.done_below] {
        out.put_u8(b'.');
        out.put_slice(number.format(part).as_bytes());
    }
    if ids.is_retry {
        out.put_u8(b'!');
    }
}

/// Writes the line that opens a session.
pub fn write_open_session(session: u64, out: &mut impl BufMut) {
    out.put_slice(b"session ");
    put_session(session, out);
    out.put_slice(b"\r\n");
}

fn put_session(session: u64, out: &mut impl BufMut) {
    let digits = (16 - session.leading_zeros() / 4).max(1);
    for digit in (0..digits).rev() {
        out.put_u8(b"0123456789abcdef"[(session >> (4 * digit) & 0xf) as usize]);
    }
}

/// Parses a token, including its leading `@`.
pub(super) fn parse_token(word: &[u8]) -> Option<WriteIds> {
    let word = word.strip_prefix(b"@")?;
    let (word, is_retry) = match word.strip_suffix(b"!") {
        Some(word) => (word, true),
        None => (word, false),
    };
    let mut parts = word.split(|byte| *byte == b'.');
    let session = parse_session_id(parts.next()?)?;
    let first_sequence = number(parts.next()?, 10)?;
    let done_below = number(parts.next()?, 10)?;
    let is_valid = parts.next().is_none()
        && (1..SEQUENCE_END).contains(&first_sequence)
        && first_sequence.checked_sub(done_below).is_some_and(|gap| gap < MAX_UNANSWERED_WRITES);
    is_valid.then_some(WriteIds { session, first_sequence, done_below, is_retry })
}

/// Parses a hexadecimal session id, rejecting 0.
pub(super) fn parse_session_id(word: &[u8]) -> Option<u64> {
    number(word, 16).filter(|id| *id != 0)
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |number, byte| {
        let digit = char::from(*byte).to_digit(radix)?;
        number.checked_mul(u64::from(radix))?.checked_add(u64::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(ids: &WriteIds) -> String {
        let mut out = Vec::new();
        write_token(ids, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn tokens_round_trip() {
        let sessions = [1, 0xf, 0x10, 0xdead_beef, u64::MAX];
        for (session, is_retry) in sessions.into_iter().flat_map(|id| [(id, false), (id, true)]) {
            for (first_sequence, done_below) in [(1, 0), (1, 1), (70_000, 5_000)] {
                let ids = WriteIds { session, first_sequence, done_below, is_retry };
                assert_eq!(parse_token(written(&ids).as_bytes()), Some(ids));
            }
            let mut line = Vec::new();
            write_open_session(session, &mut line);
            assert_eq!(line, format!("session {session:x}\r\n").into_bytes());
        }
        let ids = WriteIds { session: 0xa1, first_sequence: 17, done_below: 15, is_retry: true };
        assert_eq!(written(&ids), "@a1.17.15!");
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let words = [
            "@",
            "@!",
            "@.",
            "@..",
            "@1",
            "@1.2",
            "@1.2.",
            "@1..2",
            "@.2.2",
            "@0.2.2",
            "@g.2.2",
            "@1.0.0",
            "@1.2.3",
            "@1.a.1",
            "@1.2.2!!",
            "@1.2.2.2",
            "@+1.2.2",
            "@1.+2.2",
            "@1.2.2 ",
            "@10000000000000000.2.2",
            "@1.18446744073709551616.2",
            "@1.70000.1",
            "@1.9223372036854775808.9223372036854775808",
        ];
        for word in words {
            assert_eq!(parse_token(word.as_bytes()), None, "{word}");
        }
    }
}
