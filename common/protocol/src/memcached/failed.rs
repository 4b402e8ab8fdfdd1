//! Counts the replies that report a failure of the store: `SERVER_ERROR` lines, and binary frames
//! with an equivalent status.
//!
//! Only errors that reach the client are counted. An error that a load balancer hides by retrying
//! the request does not count, and neither does a value that happens to look like an error.

use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::binary::{REPLY_MAGIC, read_head};
use super::refusals::SERVER_ERROR;
use crate::replies::Replies;

static ERROR: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(SERVER_ERROR));

/// Counts the errors among the replies to one batch. None of the replies may have been sent yet.
pub(crate) fn count_errors(replies: &Replies) -> u64 {
    // Searching many small replies for the error prefix is faster than parsing them. Replies with
    // large values are parsed instead, so that the values can be skipped.
    let text = &replies.text[..];
    let is_contiguous = replies.len() == replies.text.len();
    if is_contiguous && text.first() != Some(&REPLY_MAGIC) && ERROR.find(text).is_none() {
        return 0;
    }
    let mut errors = 0;
    let mut skipped = 0;
    // A value may be in a separate chunk, but a line or a frame header never spans chunks.
    for piece in replies.parts() {
        while skipped < piece.len() {
            let Some((bytes, is_error)) = next_reply(&piece[skipped..]) else { return errors };
            errors += u64::from(is_error);
            skipped = skipped.saturating_add(bytes);
        }
        skipped -= piece.len();
    }
    errors
}

/// Returns the length of the first reply, including its value, and whether it is an error.
fn next_reply(text: &[u8]) -> Option<(usize, bool)> {
    if text.first() == Some(&REPLY_MAGIC) {
        return read_head(text);
    }
    let line = &text[..=memchr::memchr(b'\n', text)?];
    let mut words = line.trim_ascii_end().split(|byte| *byte == b' ');
    let size = match words.next()? {
        b"VALUE" => words.nth(2)?,
        b"VA" | b"TXN" => words.next()?,
        _ => return Some((line.len(), line.starts_with(SERVER_ERROR))),
    };
    let size: usize = str::from_utf8(size).ok()?.parse().ok()?;
    Some((size.checked_add(line.len() + 2)?, false))
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;

    const FULL: &str = "SERVER_ERROR out of memory storing object\r\n";

    #[test]
    fn count_errors_ignores_error_text_inside_values() {
        let size = FULL.len();
        for (text, errors) in [
            (String::new(), 0),
            ("STORED\r\nCLIENT_ERROR bad data chunk\r\nERROR\r\n".to_owned(), 0),
            (format!("{FULL}STORED\r\n{FULL}"), 2),
            (format!("VALUE k 0 {size} 7\r\n{FULL}\r\nEND\r\n"), 0),
            (format!("VALUE SERVER_ERROR 0 0\r\n\r\nEND\r\n{FULL}"), 1),
            (format!("VA {size} t-1\r\n{FULL}\r\n{FULL}VA {size}\r\n{FULL}\r\n"), 1),
        ] {
            assert_eq!(count_errors(&BytesMut::from(&*text).into()), errors, "{text}");
        }
    }

    #[test]
    fn count_errors_skips_shared_values_but_scans_relayed_replies() {
        let many = Bytes::from(FULL.repeat(1000));
        let line = format!("VALUE k 0 {}\r\n", many.len());
        let mut replies = Replies::from(BytesMut::from(&*line));
        replies.share(many.clone());
        replies.text.extend_from_slice(b"\r\nEND\r\n");
        assert_eq!(count_errors(&replies), 0);
        replies.append(many);
        replies.text.extend_from_slice(FULL.as_bytes());
        assert_eq!(count_errors(&replies), 1001);
    }

    #[test]
    fn count_errors_classifies_frames_by_status() {
        let frame = |status: u8| {
            let mut head = [0; 24];
            (head[0], head[7], head[11]) = (REPLY_MAGIC, status, FULL.len() as u8);
            [&head, FULL.as_bytes()].concat()
        };
        let count = |statuses: &[u8]| {
            count_errors(&statuses.iter().copied().flat_map(frame).collect::<BytesMut>().into())
        };
        assert_eq!(count(&[0x00, 0x01, 0x02, 0x04, 0x20, 0x81]), 0);
        assert_eq!(count(&[0x03, 0x00, 0x82, 0x84, 0x86]), 4);
    }
}
