//! Quotes and escapes arbitrary bytes, so that they fit on one line of text.

/// Appends `key`, quoting it as a value would be quoted, and also if it contains a space.
pub(super) fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    if can_print_unquoted(key) && !key.contains(&b' ') {
        out.extend_from_slice(key);
    } else {
        put_quoted(out, key);
    }
}

pub(super) fn put_value(out: &mut Vec<u8>, value: &[u8]) {
    if can_print_unquoted(value) {
        out.extend_from_slice(value);
    } else {
        put_quoted(out, value);
    }
}

/// Returns whether `bytes` are unambiguous without quotes. A leading `"` would look like a quoted
/// string, and a leading `(` like an annotation such as `(delete)`.
fn can_print_unquoted(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    !text.is_empty()
        && text.trim() == text
        && !text.starts_with(['"', '('])
        && !text.chars().any(is_control_or_line_break)
}

/// Returns whether `character` is a control character, or one that some programs treat as a line
/// break.
fn is_control_or_line_break(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}')
}

pub(super) fn put_quoted(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let mut encoded = [0; 4];
            let encoded = character.encode_utf8(&mut encoded).as_bytes();
            match character {
                '"' => out.extend_from_slice(b"\\\""),
                '\\' => out.extend_from_slice(b"\\\\"),
                '\n' => out.extend_from_slice(b"\\n"),
                '\r' => out.extend_from_slice(b"\\r"),
                '\t' => out.extend_from_slice(b"\\t"),
                _ if is_control_or_line_break(character) => put_hex(out, encoded),
                _ => out.extend_from_slice(encoded),
            }
        }
        put_hex(out, chunk.invalid());
    }
    out.push(b'"');
}

fn put_hex(out: &mut Vec<u8>, bytes: &[u8]) {
    for byte in bytes {
        let [high, low] = hex(*byte);
        out.extend_from_slice(&[b'\\', b'x', high, low]);
    }
}

pub(super) fn hex_text(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| hex(*byte)).map(char::from).collect()
}

/// Encodes a byte as two hexadecimal digits.
fn hex(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]
}
