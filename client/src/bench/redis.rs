//! `GET`, `SET` and `DEL` in the protocol of Redis (RESP2).
//!
//! A comparison needs the same load generator for both sides. `redis-benchmark` takes twice the
//! processor time for a request, so on a small machine it would make Redis look slower than it is.

use super::message::{Form, Kind, Reply, Step};

/// The requests for keys of this length, in the order of [`Kind`].
pub(super) fn forms(key_bytes: usize, value: &str) -> [Form; 3] {
    let value = format!("\r\n${}\r\n{value}\r\n", value.len());
    [(2, "GET", "\r\n"), (3, "SET", &value), (2, "DEL", "\r\n")].map(|(words, name, behind)| {
        (format!("*{words}\r\n$3\r\n{name}\r\n${key_bytes}\r\n").into(), behind.into())
    })
}

/// Reads the first line of a reply. `Err`: a value of this length follows.
pub(super) fn line(kind: Kind, line: &[u8]) -> Result<Step<'_>, usize> {
    Ok(Step::Reply(match (kind, line) {
        (Kind::Set, b"+OK") => Reply::Stored,
        (Kind::Delete, b":0" | b":1") => Reply::Deleted,
        (Kind::Get, b"$-1") => Reply::Miss,
        (Kind::Get, [b'$', digits @ ..]) => {
            let bytes = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
            return bytes.map_or(Ok(Step::Garbage), Err);
        }
        (_, [b'-', ..]) => Reply::Refused(line),
        _ => return Ok(Step::Garbage),
    }))
}
