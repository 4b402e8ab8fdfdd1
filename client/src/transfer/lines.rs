//! Items as text, one per line:
//!
//! ```text
//! {"key":"greeting","value":"hello"}
//! {"key":"session:7","value":"...","flags":1,"expires":1767225600}
//! {"key":"photo","value_base64":"/9j/4AAQSkZJRg=="}
//! ```
//!
//! Each line is a JSON object. `expires` is in seconds since 1970, and absent if the item never
//! expires. Keys and values that are not UTF-8 are in base64, under other names. An item always has
//! the same line, so sorted files can be compared. `client get --json` prints the same lines
//! without `expires`; `gets` adds `cas`, which is ignored when the lines are read.

use std::borrow::Cow;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::entry::Entry;

#[derive(Serialize, Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    flags: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cas: Option<u64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
fn is_zero(flags: &u32) -> bool {
    *flags == 0
}

/// As text if the bytes are UTF-8, otherwise in base64.
fn texts(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn bytes(
    text: Option<Cow<'_, str>>,
    base64: Option<String>,
    what: &str,
) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_owned().into_bytes()),
        (None, Some(base64)) => {
            STANDARD.decode(base64).map_err(|error| format!("{what}_base64: {error}"))
        }
        (None, None) => Err(format!("there is no `{what}`")),
        (Some(_), Some(_)) => Err(format!("there are both `{what}` and `{what}_base64`")),
    }
}

/// The name and value of the key's field.
pub(crate) fn name(key: &[u8]) -> (&'static str, serde_json::Value) {
    match texts(key) {
        (Some(text), _) => ("key", text.into()),
        (None, base64) => ("key_base64", base64.into()),
    }
}

/// Writes an item as a line, with its token if that is known.
///
/// # Errors
/// Those of `out`.
pub fn print(entry: &Entry, cas: Option<u64>, mut out: impl Write) -> io::Result<()> {
    let (key, key_base64) = texts(&entry.key);
    let (value, value_base64) = texts(&entry.value);
    let (flags, expires) = (entry.flags, entry.expires);
    let line = Line { key, key_base64, value, value_base64, flags, expires, cas };
    serde_json::to_writer(&mut out, &line)?;
    out.write_all(b"\n")
}

/// Parses a line, with or without its line end.
///
/// # Errors
/// The reason why the line is invalid.
pub fn parse(line: &[u8]) -> Result<Entry, String> {
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| {
        let (text, column) = (error.to_string(), error.column());
        let text = text.split(" at line").next().unwrap_or_default();
        format!("{text} (column {column})")
    })?;
    Ok(Entry {
        key: bytes(line.key, line.key_base64, "key")?,
        value: bytes(line.value, line.value_base64, "value")?,
        flags: line.flags,
        expires: line.expires,
        line: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let text = |key: &[u8], value: &[u8], flags, expires| {
            let (key, value) = (key.to_vec(), value.to_vec());
            let entry = Entry { key, value, flags, expires, line: 0 };
            let mut line = Vec::new();
            print(&entry, Some(5), &mut line).unwrap();
            assert_eq!(parse(&line).unwrap(), entry);
            line.clear();
            print(&entry, None, &mut line).unwrap();
            assert_eq!(parse(&line).unwrap(), entry);
            String::from_utf8(line).unwrap()
        };
        assert_eq!(text(b"a", b"x\n\"", 0, None), "{\"key\":\"a\",\"value\":\"x\\n\\\"\"}\n");
        let line = text(b"\xff", b"\x00\xfe", 7, Some(9));
        assert_eq!(
            line,
            "{\"key_base64\":\"/w==\",\"value_base64\":\"AP4=\",\"flags\":7,\"expires\":9}\n"
        );
        text("größe".as_bytes(), b"", u32::MAX, Some(u64::MAX));
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (line, why) in [
            ("", "EOF while parsing a value (column 0)"),
            ("{\"key\":\"a\"}", "there is no `value`"),
            ("{\"value\":\"a\"}", "there is no `key`"),
            ("{\"key\":\"a\",\"key_base64\":\"AA==\",\"value\":\"\"}", "there are both `key`"),
            ("{\"key\":\"a\",\"value_base64\":\"?\"}", "value_base64: Invalid"),
            ("{\"key\":\"a\",\"value\":\"\",\"flag\":1}", "unknown field `flag`"),
            ("{\"key\":\"a\",\"value\":\"\",\"flags\":-1}", "invalid value"),
            ("{\"key\":\"a\",\"value\":\"b\"} x", "trailing characters"),
        ] {
            let said = parse(line.as_bytes()).unwrap_err();
            assert!(said.starts_with(why), "{line}: {said}");
        }
    }
}
