//! Words in quotes, as `redis-cli` reads and prints them.
//!
//! | written | means |
//! | --- | --- |
//! | `"a b"` | one word, with the escapes `\n`, `\r`, `\t`, `\b`, `\a`, `\x41`, `\"` and `\\` |
//! | `'a b'` | one word. Only `\'` is an escape |

use base::os::terminal::escaped;
use protocol::resp::quoted_byte;

/// The words of a Redis command.
pub(in crate::cli) fn words(mut line: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let mut words = Vec::new();
    while let rest @ [_, ..] = line.trim_ascii_start() {
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'"' | b'\'');
        let (plain, rest) = rest.split_at(rest.iter().position(is_end).unwrap_or(rest.len()));
        let mut word = plain.to_vec();
        line = match rest {
            [quote @ (b'"' | b'\''), inner @ ..] => take_quoted(inner, *quote, &mut word)?,
            _ => rest,
        };
        words.push(word);
    }
    Ok(words)
}

/// Adds the bytes before the closing quote to `word`. Returns what follows that quote.
fn take_quoted<'a>(
    mut text: &'a [u8],
    quote: u8,
    word: &mut Vec<u8>,
) -> Result<&'a [u8], &'static str> {
    loop {
        let (byte, read) = match text {
            [] => return Err("a quote is not closed"),
            [end, rest @ ..] if *end == quote => {
                let ends_word = rest.first().is_none_or(u8::is_ascii_whitespace);
                return if ends_word { Ok(rest) } else { Err("a closing quote must end its word") };
            }
            _ => quoted_byte(text, quote),
        };
        word.push(byte);
        text = &text[read..];
    }
}

/// The bytes as one word that a terminal can show, and that [`words`] reads back.
pub(super) fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let mut buffer = [0; 4];
            let encoded = character.encode_utf8(&mut buffer).as_bytes();
            let is_safe = match character {
                '\'' => true,
                '\0'..='\x7f' => false,
                _ => escaped(encoded).as_bytes() == encoded,
            };
            match is_safe {
                true => text.push(character),
                false => text.extend(encoded.escape_ascii().map(char::from)),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_join_words_and_hold_escapes() {
        let line = br#" a  "b c" '' 'd\'\n' e"\x41\x4\"\n" "#;
        let wanted: [&[u8]; 5] = [b"a", b"b c", b"", br"d'\n", b"eAx4\"\n"];
        assert_eq!(words(line).unwrap(), wanted);
        for wrong in [r#"a "b"#, r#""a"b"#, r"'a\'", r#""a\"#] {
            assert!(words(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_is_printed_is_safe_and_reads_back() {
        assert_eq!(
            quoted("ü's \x1b\u{9b}\u{202e}".as_bytes()),
            r#""ü's \x1b\xc2\x9b\xe2\x80\xae""#
        );
        let all: Vec<u8> = (0..=u8::MAX).collect();
        assert!(!quoted(&all).contains(char::is_control));
        assert_eq!(words(quoted(&all).as_bytes()).unwrap(), [all]);
    }
}
