//! Tells a Redis client from a memcached client by its first bytes. A line that only Redis would
//! accept is Redis's.
//!
//! | first bytes | protocol |
//! | --- | --- |
//! | `*` | RESP, as all libraries send it |
//! | `GET k`, `info`, `set k v`, `incr k` | RESP, as people and health checks send it |
//! | empty lines, then any command of Redis | RESP |
//! | `get k`, `set k 0 0 1`, `incr k 1`, `GET / HTTP/1.1`, all others | memcached's |

use model::commands::Spec;
use model::limits::MAX_LOGIN_BYTES;

use super::inline;

/// The first byte of a command that is an array.
pub const ARRAY: u8 = b'*';

/// What may follow the value of Redis's `SET`.
const SET_OPTIONS: &str = "nx xx get ex px exat pxat keepttl ifeq ifne ifdeq ifdne";

/// What memcached's `watch` takes.
const LOGS: &str = "rawcmds fetchers mutations evictions deletions sysevents connevents proxyreqs proxyevents proxyuser";

/// Whether a client that has begun with `input` speaks RESP. `None` if more bytes must tell.
pub fn is_resp(input: &[u8]) -> Option<bool> {
    let head = &input[..input.len().min(MAX_LOGIN_BYTES)];
    let text = head.trim_ascii_start();
    if text.first() == Some(&ARRAY) {
        return Some(true);
    }
    let name = text.split(u8::is_ascii_whitespace).next()?;
    // Binary frames and `get-servers` have no line end to wait for.
    if !name.iter().all(|byte| byte.is_ascii_alphabetic() || *byte == b'_') {
        return Some(false);
    }
    let end =
        memchr::memchr(b'\n', text).or((head.len() == MAX_LOGIN_BYTES).then_some(text.len()))?;
    let mut line = text[..end].to_vec();
    let mut words = Vec::new();
    if inline::split(&mut line, &mut words).is_none() {
        // The rest is one word, whose quote may close beyond these bytes.
        words.push(end..end);
    }
    let arguments: Vec<_> = words.into_iter().skip(1).map(|word| &line[word]).collect();
    let is_http = arguments.last().is_some_and(|word| word.starts_with(b"HTTP/"));
    let follows_empty_line = head[..head.len() - text.len()].contains(&b'\n');
    let is_known = Spec::named(name).is_some_and(|spec| !spec.is_internal());
    Some(is_known && !is_http && (follows_empty_line || is_only_redis(name, &arguments)))
}

/// Decides for a command of Redis. A few of memcached's have the same names, in lower case.
fn is_only_redis(name: &[u8], arguments: &[&[u8]]) -> bool {
    let is_among = |word: &[u8], words: &str| {
        words.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(word))
    };
    let is_number = |word: &[u8]| word.iter().all(|byte| b"+-0123456789".contains(byte));
    match (name, arguments) {
        (b"set" | b"append", [_, _]) => true,
        (b"set", [_, _, option, ..]) => is_among(option, SET_OPTIONS),
        // A key of memcached may have a quote, which leaves one empty word here.
        (b"incr" | b"decr" | b"touch", [key]) => !key.is_empty(),
        (b"touch", [_, second, ..]) => !is_number(second),
        (b"watch", [first, ..]) => !is_among(first, LOGS),
        (b"config", [_, what, ..]) => *what != b"cluster",
        (b"shutdown", [option, ..]) => is_among(option, "save nosave"),
        (b"get" | b"set" | b"append" | b"incr" | b"decr" | b"touch", _)
        | (b"watch" | b"config" | b"quit" | b"shutdown", _) => false,
        _ => true,
    }
}
