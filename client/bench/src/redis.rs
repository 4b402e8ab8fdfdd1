//! Benchmark requests in the Redis protocol (RESP2), and validation of their replies.
//!
//! A fair comparison needs the same load generator for both systems. `redis-benchmark` uses twice
//! as much CPU time per request, so on a small machine it would make Redis look slower than it is.

use super::message::{Kind, Reply, Step, Template};
use super::options::{RedisPlan, RedisWorkload};
use client_core::connection::protocol::put_redis_command;

/// A rate limiter script. It increments a counter, and the first request starts the time window.
pub(super) const SCRIPT: &str = "local n = redis.call('INCR', KEYS[1]) \
    if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return n";

/// The SHA-1 of [`SCRIPT`].
pub(super) const SCRIPT_SHA: &str = "644e68fbfbe2f6c28d6a8b0c7f771e02d16d0a2f";

/// The encoded command `WAITAOF 1 1 0`.
pub(super) const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// A placeholder for each byte of the key. A request is encoded with this placeholder and then
/// split at it, which yields the parts of a template. No other part of a request contains this
/// byte.
const KEY_BYTE: u8 = 0;

/// The expected form of one line of a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Line {
    Exactly(&'static [u8]),
    /// The header of a two-element array. If an error arrives instead, the two element lines do not
    /// follow.
    Pair,
    Integer,
    /// The number of disks or replicas that have the write.
    Confirmed,
    Value,
}

const OK: Line = Line::Exactly(b"+OK");
const QUEUED: Line = Line::Exactly(b"+QUEUED");
const WAITAOF_REPLY: [Line; 3] = [Line::Pair, Line::Confirmed, Line::Confirmed];

/// Builds the request templates for keys of `key_bytes` bytes, indexed by [`Kind`]. The TTL applies
/// only to `SET`.
pub(super) fn templates(
    plan: &RedisPlan,
    key_bytes: usize,
    value: &str,
    ttl_s: Option<u64>,
) -> [Template; 3] {
    let key = &vec![KEY_BYTE; key_bytes][..];
    let value = value.as_bytes();
    // The hash tag gives both keys the same slot, which a spread database requires.
    let second = &[b"{", key, b"}:2"].concat()[..];
    let (mut get, mut delete): (Vec<&[u8]>, Vec<&[u8]>) = (vec![b"GET", key], vec![b"DEL", key]);
    let mut write: Vec<Vec<&[u8]>> = match plan.workload {
        RedisWorkload::String => vec![vec![b"SET", key, value]],
        RedisWorkload::Hash => {
            get = vec![b"HGET", key, b"field"];
            vec![vec![b"HSET", key, b"field", value]]
        }
        RedisWorkload::Incr => vec![vec![b"INCR", key]],
        RedisWorkload::Multi => {
            delete.push(second);
            vec![
                vec![b"MULTI"],
                vec![b"SET", key, value],
                vec![b"SET", second, value],
                vec![b"EXEC"],
            ]
        }
        RedisWorkload::Script => vec![vec![b"EVALSHA", SCRIPT_SHA.as_bytes(), b"1", key]],
    };

    // Add the options that apply to writes.
    let ttl = ttl_s.map(|seconds| seconds.to_string());
    if let Some(ttl) = &ttl {
        for set in write.iter_mut().filter(|words| words[0] == b"SET") {
            set.extend([b"EX", ttl.as_bytes()]);
        }
    }
    if plan.waitaof {
        write.push(vec![b"WAITAOF", b"1", b"1", b"0"]);
    }

    // Encode each request, and split it wherever the key's placeholder occurs.
    [vec![get], write, vec![delete]].map(|commands| {
        let mut bytes = Vec::new();
        commands.iter().for_each(|words| put_redis_command(words, &mut bytes));
        let parts = bytes.split(|byte| *byte == KEY_BYTE).filter(|part| !part.is_empty());
        parts.map(<[u8]>::to_vec).collect()
    })
}

/// Validates the reply lines on one connection.
#[derive(Debug)]
pub(super) struct Replies {
    /// The lines expected in the reply to a write.
    write_reply: Vec<Line>,
    /// The number of lines already read for the current request.
    lines_read: usize,
    /// The first error reported for the current request, or empty if there is none.
    error: Vec<u8>,
}

/// What to expect after a reply line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NextPart {
    Line,
    /// A value of this length, which ends the reply.
    Value(usize),
    /// The reply is complete, and [`Replies::outcome`] returns its result.
    End,
    Garbage,
}

impl Replies {
    pub(super) fn new(plan: &RedisPlan) -> Self {
        let mut write_reply = match plan.workload {
            RedisWorkload::String => vec![OK],
            RedisWorkload::Hash | RedisWorkload::Incr | RedisWorkload::Script => {
                vec![Line::Integer]
            }
            RedisWorkload::Multi => vec![OK, QUEUED, QUEUED, Line::Pair, OK, OK],
        };
        if plan.waitaof {
            write_reply.extend(WAITAOF_REPLY);
        }
        Replies { write_reply, lines_read: 0, error: Vec::new() }
    }

    /// Reads the next line of the reply to a request of `kind`.
    pub(super) fn line(&mut self, kind: Kind, line: &[u8]) -> NextPart {
        let lines = match kind {
            Kind::Get => &[Line::Value][..],
            Kind::Set => &self.write_reply,
            Kind::Delete => &[Line::Integer],
        };
        if self.lines_read == 0 {
            self.error.clear();
        }

        // Compare the line with the expected one. An empty `error` means success.
        let error: &[u8] = match (lines[self.lines_read], line) {
            (wanted, [b'-', ..]) => {
                self.lines_read += if wanted == Line::Pair { 2 } else { 0 };
                line
            }
            (Line::Exactly(wanted), _) if wanted == line => b"",
            (Line::Confirmed, b":0") => b"WAITAOF: no disk or no replica has the write",
            (Line::Pair, b"*2") | (Line::Integer | Line::Confirmed, [b':', ..]) => b"",
            (Line::Value, b"$-1") => b"",
            (Line::Value, [b'$', digits @ ..]) => {
                let bytes = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
                return bytes.map_or(NextPart::Garbage, NextPart::Value);
            }
            _ => return NextPart::Garbage,
        };
        if self.error.is_empty() {
            self.error.extend_from_slice(error);
        }
        self.lines_read += 1;
        if self.lines_read < lines.len() {
            return NextPart::Line;
        }
        self.lines_read = 0;
        NextPart::End
    }

    /// Returns whether only the reply to `WAITAOF` is still missing. This is meaningful only if
    /// writes include `WAITAOF`.
    pub(super) fn is_before_waitaof(&self) -> bool {
        self.lines_read + WAITAOF_REPLY.len() == self.write_reply.len()
    }

    /// Returns the outcome of the request whose reply has just ended without a value.
    pub(super) fn outcome(&self, kind: Kind) -> Step<'_> {
        Step::Reply(match kind {
            _ if !self.error.is_empty() => Reply::Refused(&self.error),
            Kind::Get => Reply::Miss,
            Kind::Set => Reply::Stored,
            Kind::Delete => Reply::Deleted,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn multi() -> RedisPlan {
        RedisPlan { workload: RedisWorkload::Multi, waitaof: true, ..RedisPlan::default() }
    }

    #[test]
    fn template_is_split_at_each_key() {
        let [_, write, delete] = templates(&multi(), 1, "", None).map(|form| form.join(&b'k'));
        let words = "*1 $5 MULTI *3 $3 SET $1 k $0  *3 $3 SET $5 {k}:2 $0  *1 $4 EXEC \
            *4 $7 WAITAOF $1 1 $1 1 $1 0 ";
        assert_eq!(write, words.replace(' ', "\r\n").as_bytes());
        assert_eq!(delete, b"*3\r\n$3\r\nDEL\r\n$1\r\nk\r\n$5\r\n{k}:2\r\n");
    }

    #[test]
    fn each_set_has_the_ttl() {
        let write = templates(&multi(), 1, "v", Some(60))[Kind::Set as usize].join(&b'k');
        let words = "*1 $5 MULTI *5 $3 SET $1 k $1 v $2 EX $2 60 \
            *5 $3 SET $5 {k}:2 $1 v $2 EX $2 60 *1 $4 EXEC ";
        assert_eq!(write, [words.replace(' ', "\r\n").as_bytes(), WAITAOF].concat());
    }

    #[test]
    fn multi_command_replies_yield_one_outcome() {
        let mut replies = Replies::new(&multi());
        for (lines, outcome) in [
            ("+OK -OOM +QUEUED -EXECABORT *2 :1 :2", Reply::Refused(b"-OOM")),
            ("+OK +QUEUED +QUEUED *2 +OK +OK *2 :1 :2", Reply::Stored),
            ("+OK +QUEUED +QUEUED *2 +OK +OK -ERR", Reply::Refused(b"-ERR")),
            (
                "+OK +QUEUED +QUEUED *2 +OK +OK *2 :1 :0",
                Reply::Refused(b"WAITAOF: no disk or no replica has the write"),
            ),
        ] {
            let mut all: Vec<_> =
                lines.split(' ').map(|it| replies.line(Kind::Set, it.as_bytes())).collect();
            assert_eq!(all.pop(), Some(NextPart::End), "{lines}");
            assert!(all.iter().all(|follows| *follows == NextPart::Line), "{lines}");
            assert_eq!(replies.outcome(Kind::Set), Step::Reply(outcome));
        }
        assert_eq!(replies.line(Kind::Set, b":1"), NextPart::Garbage);
    }
}
