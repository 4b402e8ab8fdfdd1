//! Escapes output that is written to a terminal.
//!
//! Keys and values may contain any bytes, and a terminal interprets some byte sequences as
//! commands, for example to clear the screen, change the window title or write to the clipboard.
//! Output to a pipe or a file is left unchanged.

use std::fmt::Write as _;
use std::io::{self, Write};

/// Escapes control characters and bytes that are not valid UTF-8. Line feeds and tabs are kept.
/// JSON remains valid, because control characters that JSON leaves unescaped are written in the
/// form `\u009b`.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            // Writing to a string cannot fail.
            let _ = match character {
                '\n' | '\t' => text.write_char(character),
                '\0'..' ' => write!(text, "{}", (character as u8).escape_ascii()),
                // The last two ranges are bidirectional controls, which reorder the rest of a line.
                '\x7f'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    write!(text, "\\u{:04x}", u32::from(character))
                }
                _ => text.write_char(character),
            };
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Like [`escaped`], but keeps color sequences. Use this for a command's own output.
pub fn escaped_keeping_colors(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = escaped(parts.next().unwrap_or_default().as_bytes());
    parts.fold(first, |text, part| {
        let is_color = part.trim_start_matches(|c| matches!(c, '0'..='9' | ';')).starts_with('m');
        text + if is_color { "\x1b[" } else { "\\x1b[" } + &escaped(part.as_bytes())
    })
}

/// A writer whose output is [`escaped`] if it goes to a terminal.
pub struct Output<W> {
    out: W,
    is_terminal: bool,
    /// The leading bytes of a character that the next write may complete.
    partial_char: Vec<u8>,
}

impl<W: Write> Output<W> {
    /// Wraps `out`. The writer must be flushed after the last write.
    pub fn new(out: W, is_terminal: bool) -> Self {
        Output { out, is_terminal, partial_char: Vec::new() }
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.out.write(bytes);
        }
        let mut complete = [&self.partial_char, bytes].concat();
        let unfinished = complete.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        self.partial_char = complete.split_off(complete.len() - unfinished);
        self.out.write_all(escaped(&complete).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.write_all(escaped(&std::mem::take(&mut self.partial_char)).as_bytes())?;
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_escaped_only_for_terminals_across_split_writes() {
        let bytes =
            ["ü😀\t\x1b]0;x\x07\r\n\u{9b}2J\u{202e}\x7f".as_bytes(), b"\x9b\xe2\x80"].concat();
        let shown = "ü😀\t\\x1b]0;x\\x07\\r\n\\u009b2J\\u202e\\u007f\\x9b\\xe2\\x80";
        for (is_terminal, wanted) in [(true, shown.as_bytes()), (false, &bytes)] {
            for piece in 1..=bytes.len() {
                let mut out = Output::new(Vec::new(), is_terminal);
                bytes.chunks(piece).for_each(|piece| out.write_all(piece).unwrap());
                out.flush().unwrap();
                assert_eq!(out.out, wanted, "in pieces of {piece}");
            }
        }
    }

    #[test]
    fn escaping_preserves_json() {
        let text: String = ('\0'..'\u{3000}').collect();
        let shown = escaped(&serde_json::to_vec(&text).unwrap());
        assert!(!shown.contains(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
    }

    #[test]
    fn colors_stay_and_other_sequences_do_not() {
        let shown = escaped_keeping_colors("\x1b[1;31mdead\x1b[0m \x1b[2J\x1b]0;x\x07");
        assert_eq!(shown, "\x1b[1;31mdead\x1b[0m \\x1b[2J\\x1b]0;x\\x07");
    }
}
