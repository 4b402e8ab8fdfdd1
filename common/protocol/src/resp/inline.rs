//! Splits an inline command into its arguments, here called words. An inline command is a Redis
//! command that is sent as a plain line of text, such as `SET k "a b"`.
//!
//! | syntax | meaning |
//! | --- | --- |
//! | `"a b"` | one word, with the escapes `\n`, `\r`, `\t`, `\b`, `\a` and `\x41`; any other escaped byte stands for itself |
//! | `'a b'` | one word, in which only `\'` is an escape |
//!
//! A quote may open in the middle of a word, but must close at the end of the word.

use std::ops::Range;

/// Splits a line of text into its arguments, as Redis does for commands and for its configuration.
///
/// # Errors
/// Fails if a quote is not closed, or closes in the middle of an argument.
pub fn split_arguments(line: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let (mut line, mut words) = (line.to_vec(), Vec::new());
    split(&mut line, &mut words)
        .ok_or("its quotes are unbalanced: close each one at the end of an argument")?;
    Ok(words.into_iter().map(|word| line[word].to_vec()).collect())
}

/// Splits `line` and appends the range of each word to `words`. Words are unquoted in place, which
/// works because the quoted form is never shorter. Returns `None` if the quotes are unbalanced.
pub(super) fn split(line: &mut [u8], words: &mut Vec<Range<usize>>) -> Option<()> {
    let mut at = 0;
    while let Some(blanks) = line[at..].iter().position(|byte| !is_blank(*byte)) {
        let start = at + blanks;
        let is_end = |byte: &u8| b" \n\r\t\"'".contains(byte);
        at = line[start..].iter().position(is_end).map_or(line.len(), |plain| start + plain);

        // Unquote any quoted part. `at` is the read position and `end` is the write position.
        let mut end = at;
        if let Some(&quote @ (b'"' | b'\'')) = line.get(at) {
            at += 1;
            while *line.get(at)? != quote {
                let (byte, written) = quoted_byte(&line[at..], quote);
                line[end] = byte;
                (end, at) = (end + 1, at + written);
            }
            at += 1;
            if line.get(at).is_some_and(|next| !is_blank(*next)) {
                return None;
            }
        }
        words.push(start..end);
    }
    Some(())
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Decodes one byte or escape sequence from the start of the quoted `text`, which must not be
/// empty. Returns the byte and the number of bytes consumed.
fn quoted_byte(text: &[u8], quote: u8) -> (u8, usize) {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let (b'"', [b'\\', b'x', high, low, ..]) = (quote, text)
        && let Some((high, low)) = digit(high).zip(digit(low))
    {
        return ((high << 4 | low) as u8, 4);
    }
    match (quote, text) {
        (b'"', [b'\\', b'n', ..]) => (b'\n', 2),
        (b'"', [b'\\', b'r', ..]) => (b'\r', 2),
        (b'"', [b'\\', b't', ..]) => (b'\t', 2),
        (b'"', [b'\\', b'b', ..]) => (8, 2),
        (b'"', [b'\\', b'a', ..]) => (7, 2),
        (b'"', [b'\\', other, ..]) | (_, [b'\\', other @ b'\'', ..]) => (*other, 2),
        _ => (text[0], 1),
    }
}
