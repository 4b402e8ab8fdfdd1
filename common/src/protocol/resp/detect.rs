//! Tells a Redis client from a memcached client by its first bytes.
//!
//! | first bytes | protocol |
//! | --- | --- |
//! | `*` | RESP, as all libraries send it |
//! | `GET k`, `PING`, `ping` | RESP, as people and health checks send it |
//! | `get k`, `GET / HTTP/1.1`, all others | memcached's |

use model::limits::MAX_LOGIN_BYTES;

use super::table;

/// The first byte of a command that is an array.
pub(crate) const ARRAY: u8 = b'*';

/// Whether a client that has begun with `input` speaks RESP. `None` if more bytes must tell.
pub(crate) fn is_resp(input: &[u8]) -> Option<bool> {
    match *input.first()? {
        ARRAY => return Some(true),
        b'p' | b'A'..=b'Z' => {}
        _ => return Some(false),
    }
    let head = &input[..input.len().min(MAX_LOGIN_BYTES)];
    let end = memchr::memchr(b'\n', head).or((head.len() == MAX_LOGIN_BYTES).then_some(head.len()));
    let mut words = head[..end?].trim_ascii_end().split(u8::is_ascii_whitespace);
    let name = words.next()?;
    let is_upper_case = !name.iter().any(u8::is_ascii_lowercase);
    let is_http = words.next_back().is_some_and(|word| word.starts_with(b"HTTP/"));
    Some((name == b"ping" || (is_upper_case && table::has(name))) && !is_http)
}
