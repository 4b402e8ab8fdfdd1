//! Formats keys, values and replies as text and as JSON.

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client_core::api::transaction::{Content, Found, Reply};
use serde::Serialize;
use serde_json::{Value as Json, json};

use crate::transfer::lines::Line;

/// Returns whether a terminal can show the value on one line without escaping.
pub(super) fn is_plain_text(value: &[u8]) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| !text.chars().any(char::is_control))
}

/// Formats bytes as a single line of text, escaping them if necessary.
pub(super) fn display_bytes(bytes: &[u8]) -> String {
    match is_plain_text(bytes) {
        true => String::from_utf8_lossy(bytes).into_owned(),
        false => bytes.escape_ascii().to_string(),
    }
}

/// Formats a value on one line, or its type if the value was not read.
pub(super) fn content_text(content: &Content) -> String {
    match content {
        Content::String(value) => display_bytes(value),
        Content::Hash(fields) => {
            let fields = fields
                .iter()
                .map(|(name, value)| [display_bytes(name), display_bytes(value)].join("="));
            fields.collect::<Vec<_>>().join(" ")
        }
        other => format!("({})", other.type_name()),
    }
}

/// An item in the dump format. An item that was read without its elements shows its type instead.
#[derive(Serialize)]
pub(super) struct ItemLine<'a> {
    #[serde(flatten)]
    line: Line<'a>,
    #[serde(flatten)]
    summary: Option<Summary>,
}

#[derive(Serialize)]
struct Summary {
    r#type: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cas: Option<u64>,
}

impl<'a> ItemLine<'a> {
    pub(super) fn from_item(key: &'a [u8], found: &'a Found, cas: Option<u64>) -> Self {
        if matches!(found.content, Content::String(_) | Content::Hash(_)) {
            let line = Line::of_content(key, &found.content, found.flags, cas);
            return ItemLine { line, summary: None };
        }
        let summary = Summary { r#type: found.content.type_name(), cas };
        ItemLine { line: Line::from_key(key), summary: Some(summary) }
    }

    /// Creates a line for a key that has no item.
    pub(super) fn from_key(key: &'a [u8]) -> Self {
        ItemLine { line: Line::from_key(key), summary: None }
    }

    /// Sets the expiry time, in milliseconds since the Unix epoch.
    pub(super) fn expiring(self, expires_ms: Option<u64>) -> Self {
        ItemLine { line: self.line.with_expiry(expires_ms), ..self }
    }

    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, self)?;
        out.write_all(b"\n")
    }
}

pub(super) fn bytes_json(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": STANDARD.encode(bytes) }), Json::from)
}

/// Converts a reply to JSON. A map becomes a flat array of keys and values, as in RESP2, because
/// its keys may be arbitrary bytes.
pub(super) fn reply_json(reply: &Reply) -> Json {
    match reply {
        Reply::Nil => Json::Null,
        Reply::Status(word) => word.as_str().into(),
        Reply::Error(why) => json!({ "error": why }),
        Reply::Integer(number) => (*number).into(),
        Reply::Bytes(value) => bytes_json(value),
        Reply::Array(parts) => parts.iter().map(reply_json).collect(),
        Reply::Map(pairs) => {
            pairs.iter().flat_map(|(name, it)| [name, it]).map(reply_json).collect()
        }
        other => format!("{other:?}").into(),
    }
}
