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
//!
//! Items that meta commands cannot carry have further members. [`parse`] refuses these lines, and
//! `client load` reads them:
//!
//! ```text
//! {"db":3,"key":"user:7","hash":{"name":"Ada"},"expires_ms":1767225600250}
//! {"key":"","hash_base64":{"/w==":"AA=="}}
//! ```

mod fields;

use std::borrow::Cow;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use model::operation::DATABASES;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::record::{Extended, Record};
use crate::api::meta::check_any_key;
use crate::api::transaction::Content;
use fields::Fields;

/// The members of a line.
#[derive(Serialize, Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<Fields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash_base64: Option<Fields>,
    #[serde(default, skip_serializing_if = "is_zero")]
    flags: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cas: Option<u64>,
}

impl<'a> Line<'a> {
    /// An item of any type, without its database and expiry.
    pub(crate) fn of_content(
        key: &'a [u8],
        content: &'a Content,
        flags: u32,
        cas: Option<u64>,
    ) -> Self {
        let (key, key_base64) = texts(key);
        let mut line = Line { key, key_base64, flags, cas, ..Line::default() };
        match content {
            Content::String(value) => (line.value, line.value_base64) = texts(value),
            Content::Hash(fields) => (line.hash, line.hash_base64) = Fields::of(fields),
        }
        line
    }

    /// A key without an item.
    pub(crate) fn of_key(key: &'a [u8]) -> Self {
        let (key, key_base64) = texts(key);
        Line { key, key_base64, ..Line::default() }
    }

    /// The same line with this deadline, in milliseconds since 1970.
    pub(crate) fn expiring(self, expires_ms: Option<u64>) -> Self {
        Line { expires_ms, ..self }
    }

    fn read(line: &'a [u8]) -> Result<Self, String> {
        serde_json::from_slice(line).map_err(|error| {
            let (text, column) = (error.to_string(), error.column());
            let text = text.split(" at line").next().unwrap_or_default();
            format!("{text} (column {column})")
        })
    }

    fn write(&self, mut out: impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut out, self)?;
        out.write_all(b"\n")
    }

    /// Whether an [`Entry`] can hold it.
    fn is_entry(&self) -> bool {
        let is_string = self.hash.is_none() && self.hash_base64.is_none();
        is_string && self.db.unwrap_or(0) == 0 && self.expires_ms.is_none()
    }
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
pub fn print(entry: &Entry, cas: Option<u64>, out: impl Write) -> io::Result<()> {
    let (key, key_base64) = texts(&entry.key);
    let (value, value_base64) = texts(&entry.value);
    let (flags, expires) = (entry.flags, entry.expires);
    Line { key, key_base64, value, value_base64, flags, expires, cas, ..Line::default() }.write(out)
}

/// Writes an item of any type and database as a line.
pub(crate) fn print_record(record: &Record, out: impl Write) -> io::Result<()> {
    match record {
        Record::Plain(entry) => print(entry, None, out),
        Record::Extended(Extended { db, key, content, flags, expires_ms, .. }) => {
            let (db, expires_ms) = (Some(*db).filter(|db| *db > 0), *expires_ms);
            Line { db, expires_ms, ..Line::of_content(key, content, *flags, None) }.write(out)
        }
    }
}

/// Parses a line, with or without its line end.
///
/// # Errors
/// The reason why the line is invalid.
pub fn parse(line: &[u8]) -> Result<Entry, String> {
    let line = Line::read(line)?;
    if !line.is_entry() {
        return Err("only `client load` reads `db`, `hash` and `expires_ms`".into());
    }
    Ok(Entry {
        key: bytes(line.key, line.key_base64, "key")?,
        value: bytes(line.value, line.value_base64, "value")?,
        flags: line.flags,
        expires: line.expires,
        line: 0,
    })
}

/// As [`parse`], for an item of any type and database. It is in line `number` of its file.
pub(crate) fn parse_record(line: &[u8], number: u64) -> Result<Record, String> {
    let line = Line::read(line)?;
    let is_entry = line.is_entry();
    let Line { db, flags, expires, expires_ms, .. } = line;
    let key = bytes(line.key, line.key_base64, "key")?;
    let has_value = line.value.is_some() || line.value_base64.is_some();
    let content = match (line.hash, line.hash_base64) {
        (None, None) => Content::String(bytes(line.value, line.value_base64, "value")?),
        (Some(_), Some(_)) => return Err("there are both `hash` and `hash_base64`".into()),
        _ if has_value => return Err("there are both `value` and `hash`".into()),
        (Some(fields), None) => Content::Hash(fields.decode(false)?),
        (None, Some(fields)) => Content::Hash(fields.decode(true)?),
    };
    if expires.is_some() && expires_ms.is_some() {
        return Err("there are both `expires` and `expires_ms`".into());
    }
    let db = db.unwrap_or(0);
    if db >= DATABASES {
        return Err(format!("`db` is {db}, but the databases are 0 to {}", DATABASES - 1));
    }
    Ok(match content {
        Content::String(value) if is_entry && check_any_key(&key).is_ok() => {
            Record::Plain(Entry { key, value, flags, expires, line: number })
        }
        content => {
            let expires_ms = expires_ms.or(expires.map(|at| at.saturating_mul(1000)));
            Record::Extended(Extended { db, key, content, flags, expires_ms, line: number })
        }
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
    fn items_of_all_types_and_databases_keep_their_lines() {
        for (line, is_plain) in [
            (r#"{"key":"a b","value":"x","flags":7,"expires":9}"#, true),
            (r#"{"key":"","value":"x"}"#, false),
            (r#"{"db":15,"key":"a","value":"x","expires_ms":9001}"#, false),
            (r#"{"key":"a","hash":{"z":"1","":""}}"#, false),
            (r#"{"key_base64":"/w==","hash_base64":{"/w==":"AA==","YQ==":""}}"#, false),
        ] {
            let (record, mut again) = (parse_record(line.as_bytes(), 1).unwrap(), Vec::new());
            assert_eq!(matches!(record, Record::Plain(_)), is_plain, "{line}");
            print_record(&record, &mut again).unwrap();
            assert_eq!(String::from_utf8(again).unwrap(), format!("{line}\n"));
        }
        assert!(parse(br#"{"db":1,"key":"a","value":"x"}"#).is_err());
        for (members, why) in [
            (r#""db":16,"value":"""#, "0 to 15"),
            (r#""hash":{}"#, "needs a field"),
            (r#""hash":{"a":"1","a":"2"}"#, "`a` twice"),
            (r#""hash":{"a":1}"#, "expected a string"),
            (r#""hash":["a"]"#, "an object of fields"),
            (r#""hash_base64":{"?":""}"#, "hash_base64: Invalid"),
            (r#""hash":{"a":""},"value":"""#, "both `value` and `hash`"),
            (r#""value":"","expires":1,"expires_ms":1"#, "both `expires` and"),
        ] {
            let said =
                parse_record(format!(r#"{{"key":"k",{members}}}"#).as_bytes(), 1).unwrap_err();
            assert!(said.contains(why), "{members}: {said}");
        }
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
