//! Distinguishes Redis clients from memcached clients by the first bytes they send. A line counts
//! as RESP if only Redis would accept it.
//!
//! | first bytes | protocol |
//! | --- | --- |
//! | `*` | RESP, as sent by all libraries |
//! | `GET k`, `info`, `set k v`, `incr k` | RESP, as sent by people and health checks |
//! | empty lines, then any Redis command | RESP |
//! | `get k`, `set k 0 0 1`, `incr k 1`, `GET / HTTP/1.1`, anything else | memcached |

use model::commands::Spec;
use model::limits::MAX_LOGIN_BYTES;

use super::inline;

/// The first byte of a command that is encoded as an array.
pub const ARRAY: u8 = b'*';

/// The options that may follow the value in Redis's `SET`.
const SET_OPTIONS: &str = "nx xx get ex px exat pxat keepttl ifeq ifne ifdeq ifdne";

/// The arguments that memcached's `watch` accepts.
const WATCH_ARGS: &str = "rawcmds fetchers mutations evictions deletions sysevents connevents proxyreqs proxyevents proxyuser";

/// Returns whether a client whose first bytes are `input` speaks RESP, or `None` if more bytes are
/// needed.
pub fn is_resp(input: &[u8]) -> Option<bool> {
    let head = &input[..input.len().min(MAX_LOGIN_BYTES)];
    let text = head.trim_ascii_start();
    if text.first() == Some(&ARRAY) {
        return Some(true);
    }
    let name = text.split(u8::is_ascii_whitespace).next()?;
    // Decide now, because binary frames and `get-servers` may never send a line ending.
    if !name.iter().all(|byte| byte.is_ascii_alphabetic() || *byte == b'_') {
        return Some(false);
    }
    let end =
        memchr::memchr(b'\n', text).or((head.len() == MAX_LOGIN_BYTES).then_some(text.len()))?;
    let mut line = text[..end].to_vec();
    let mut words = Vec::new();
    if inline::split(&mut line, &mut words).is_none() {
        // Count the unterminated quoted text as one word. Its closing quote may lie beyond these
        // bytes.
        words.push(end..end);
    }
    let arguments: Vec<_> = words.into_iter().skip(1).map(|word| &line[word]).collect();
    let is_http = arguments.last().is_some_and(|word| word.starts_with(b"HTTP/"));
    let follows_empty_line = head[..head.len() - text.len()].contains(&b'\n');
    let is_known = Spec::named(name).is_some_and(|spec| !spec.is_internal());
    Some(is_known && !is_http && (follows_empty_line || is_only_redis(name, &arguments)))
}

/// Returns whether a line with a Redis command name is valid only for Redis. A few memcached
/// commands have the same names, in lowercase.
fn is_only_redis(name: &[u8], arguments: &[&[u8]]) -> bool {
    let is_among = |word: &[u8], words: &str| {
        words.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(word))
    };
    let is_number = |word: &[u8]| word.iter().all(|byte| b"+-0123456789".contains(byte));
    match (name, arguments) {
        (b"set" | b"append", [_, _]) => true,
        (b"set", [_, _, option, ..]) => is_among(option, SET_OPTIONS),
        // A memcached key may contain a quote, which shows up here as a single empty word.
        (b"incr" | b"decr" | b"touch", [key]) => !key.is_empty(),
        (b"touch", [_, second, ..]) => !is_number(second),
        (b"watch", [first, ..]) => !is_among(first, WATCH_ARGS),
        (b"config", [_, what, ..]) => *what != b"cluster",
        (b"shutdown", [option, ..]) => is_among(option, "save nosave"),
        (b"get" | b"set" | b"append" | b"incr" | b"decr" | b"touch", _)
        | (b"watch" | b"config" | b"quit" | b"shutdown", _) => false,
        _ => true,
    }
}
