//! Counts and checks replies without storing them.
//!
//! The load generator (`load.rs`) keeps one [`Scanner`] per connection and feeds it the bytes that
//! it receives, in either the memcached or the Redis protocol.

use super::message::{Kind, Reply, Step};
use super::options::RedisPlan;
use super::redis::{NextPart, Replies};
use super::workload::Keys;
use client_core::connection::protocol::{Line, MAX_REPLY_LINE_BYTES};

/// The scanner's position within the reply to a get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ScanState {
    Line,
    /// Inside a value, of which this many bytes remain.
    Value(usize),
    /// Before the CRLF that ends a value.
    ValueEnd,
}

/// Scans the replies of one connection.
#[derive(Debug)]
pub(crate) struct Scanner {
    state: ScanState,
    /// Whether the current memcached `get` has returned a value.
    hit: bool,
    /// Set if the connection uses the Redis protocol.
    redis: Option<Replies>,
}

impl Scanner {
    pub(crate) fn new(redis: Option<&RedisPlan>) -> Self {
        Scanner { state: ScanState::Line, hit: false, redis: redis.map(Replies::new) }
    }

    /// Returns whether only the reply to `WAITAOF` is still missing. This is meaningful only if
    /// writes include `WAITAOF`.
    pub(crate) fn is_before_waitaof(&self) -> bool {
        self.redis.as_ref().is_some_and(Replies::is_before_waitaof)
    }

    /// Scans `input` for the end of the reply to a request of `kind` for `key`. Starts at `*at` and
    /// advances it past the scanned bytes.
    pub(crate) fn next<'a>(
        &'a mut self,
        kind: Kind,
        key: (&Keys, u32),
        input: &'a [u8],
        at: &mut usize,
    ) -> Step<'a> {
        // Fast path for the usual reply to a memcached `set`.
        if kind == Kind::Set && input[*at..].starts_with(b"STORED\r\n") {
            *at += b"STORED\r\n".len();
            return Step::Reply(Reply::Stored);
        }
        loop {
            let rest = &input[*at..];
            match self.state {
                ScanState::Value(left) => {
                    let used = left.min(rest.len());
                    *at += used;
                    if used < left {
                        self.state = ScanState::Value(left - used);
                        return Step::More;
                    }
                    self.state = ScanState::ValueEnd;
                }
                ScanState::ValueEnd if rest.len() < 2 => return Step::More,
                ScanState::ValueEnd => {
                    if !rest.starts_with(b"\r\n") {
                        return Step::Garbage;
                    }
                    *at += 2;
                    self.state = ScanState::Line;

                    // A Redis reply ends with the value, whereas memcached still sends `END`.
                    if self.redis.is_some() {
                        return Step::Reply(Reply::Hit);
                    }
                }
                ScanState::Line => {
                    let Some(end) = memchr::memchr(b'\n', rest) else {
                        return if rest.len() > MAX_REPLY_LINE_BYTES {
                            Step::Garbage
                        } else {
                            Step::More
                        };
                    };
                    let line = rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]);
                    *at += end + 1;
                    match self.redis.as_mut().map(|replies| replies.line(kind, line)) {
                        Some(NextPart::Line) => {}
                        Some(NextPart::Value(bytes)) => self.state = ScanState::Value(bytes),
                        Some(NextPart::End) => {
                            return self
                                .redis
                                .as_ref()
                                .map_or(Step::Garbage, |it| it.outcome(kind));
                        }
                        Some(NextPart::Garbage) => return Step::Garbage,
                        None => {
                            if let Some(step) = self.line(kind, key, line) {
                                return step;
                            }
                        }
                    }
                }
            }
        }
    }

    /// Handles one line of the memcached protocol. Returns `None` if a value follows.
    fn line<'a>(
        &mut self,
        kind: Kind,
        (keys, key): (&Keys, u32),
        line: &'a [u8],
    ) -> Option<Step<'a>> {
        let reply = match (kind, Line::parse(line)) {
            (Kind::Get, Line::Value { key: found, bytes, .. }) => {
                if self.hit || !keys.matches(key, found) {
                    return Some(Step::Garbage);
                }
                self.hit = true;
                self.state = ScanState::Value(bytes);
                return None;
            }
            (Kind::Get, Line::End) if self.hit => Reply::Hit,
            (Kind::Get, Line::End) => Reply::Miss,
            (Kind::Set, Line::Stored) => Reply::Stored,
            (Kind::Delete, Line::Deleted | Line::NotFound) => Reply::Deleted,
            (Kind::Set, Line::NotStored)
            | (_, Line::Error(_) | Line::ClientError(_) | Line::ServerError(_)) => {
                Reply::Refused(line)
            }
            _ => return Some(Step::Garbage),
        };
        self.hit = false;
        Some(Step::Reply(reply))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans `input` in pieces of `piece` bytes.
    fn scan(kinds: &[(Kind, u32)], input: &[u8], piece: usize) -> Vec<String> {
        scan_by(Scanner::new(None), kinds, input, piece)
    }

    fn scan_by(
        mut scanner: Scanner,
        kinds: &[(Kind, u32)],
        input: &[u8],
        piece: usize,
    ) -> Vec<String> {
        let keys = Keys::new(1, 10);
        let mut kept = Vec::new();
        let mut found = Vec::new();
        let mut expected = kinds.iter().copied();
        let mut current = expected.next();
        for part in input.chunks(piece) {
            kept.extend_from_slice(part);
            let mut at = 0;
            while let Some((kind, key)) = current {
                match scanner.next(kind, (&keys, key), &kept, &mut at) {
                    Step::Reply(reply) => {
                        found.push(format!("{reply:?}"));
                        current = expected.next();
                    }
                    Step::More => break,
                    Step::Garbage => {
                        found.push("garbage".into());
                        return found;
                    }
                }
            }
            kept.drain(..at);
        }
        found
    }

    #[test]
    fn scanner_result_is_independent_of_read_size() {
        let kinds = [(Kind::Set, 1), (Kind::Get, 2), (Kind::Get, 3), (Kind::Set, 4)];
        let kinds = [&kinds[..], &[(Kind::Delete, 4), (Kind::Delete, 5)]].concat();
        let input = b"STORED\r\nVALUE bench:1:00000002 0 5\r\nEND\r\n\r\nEND\r\nEND\r\n\
            STORED\r\nDELETED\r\nNOT_FOUND\r\n";
        let replies = ["Stored", "Hit", "Miss", "Stored", "Deleted", "Deleted"];
        for piece in 1..=input.len() {
            assert_eq!(scan(&kinds, input, piece), replies, "{piece}");
        }
        let input = b"+OK\r\n$5\r\n+OK\r\n\r\n$-1\r\n+OK\r\n:1\r\n:0\r\n";
        for piece in 1..=input.len() {
            assert_eq!(
                scan_by(Scanner::new(Some(&RedisPlan::default())), &kinds, input, piece),
                replies,
                "{piece}"
            );
        }
    }

    #[test]
    fn scanner_counts_error_line_as_reply() {
        let input = b"SERVER_ERROR busy, not executed\r\nSTORED\r\n";
        let found = scan(&[(Kind::Set, 1), (Kind::Set, 1)], input, 7);
        assert_eq!(found.len(), 2);
        assert!(found[0].starts_with("Refused"));
    }

    #[test]
    fn scanner_detects_malformed_replies() {
        let long = vec![b'x'; MAX_REPLY_LINE_BYTES + 2];
        let inputs: [&[u8]; 6] = [
            b"VALUE bench:1:00000009 0 1\r\na\r\nEND\r\n",
            b"VALUE bench:1:00000001 0 1\r\nabc\r\nEND\r\n",
            b"VALUE bench:1:00000001 0 0\r\n\r\nVALUE bench:1:00000001 0 0\r\n\r\nEND\r\n",
            b"STORED\r\n",
            b"\r\n",
            &long,
        ];
        for input in inputs {
            assert_eq!(scan(&[(Kind::Get, 1)], input, 4096), ["garbage"]);
        }
        assert_eq!(scan(&[(Kind::Set, 1)], b"END\r\n", 99), ["garbage"]);
    }
}
