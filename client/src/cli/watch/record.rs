//! An event, a listed item or a bookmark, as a line of text or of JSON.

use std::io;
use std::time::SystemTime;

use serde::Serialize;

use crate::api::transaction::Found;
use crate::api::watch::{Event, EventId, EventKind};
use crate::cli::text::{ItemLine, content_text, shown};

/// What one line says.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    /// A listed item has none: a watch that resumed there would miss the other items.
    pub(super) id: Option<EventId>,
    /// `None` for a bookmark.
    pub(super) kind: Option<EventKind>,
    pub(super) key: &'a [u8],
    pub(super) item: Option<&'a Found>,
    expires: Option<SystemTime>,
}

#[derive(Serialize)]
struct Members<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    event: String,
    #[serde(flatten)]
    line: ItemLine<'a>,
}

impl<'a> Record<'a> {
    pub(super) fn of_event(event: &'a Event) -> Self {
        let Event { id, kind, key, item, expires } = event;
        Record { id: Some(*id), kind: Some(*kind), key, item: item.as_ref(), expires: *expires }
    }

    pub(super) fn of_item(key: &'a [u8], item: &'a Found) -> Self {
        Record {
            id: None,
            kind: Some(EventKind::Set),
            key,
            item: Some(item),
            expires: item.expires,
        }
    }

    pub(super) fn bookmark(id: EventId, prefix: &'a [u8]) -> Self {
        Record { id: Some(id), kind: None, key: prefix, item: None, expires: None }
    }

    pub(super) fn name(&self) -> String {
        self.kind.map_or_else(|| "bookmark".to_owned(), |kind| kind.to_string())
    }

    /// The deadline in milliseconds since 1970.
    pub(super) fn expires_ms(&self) -> Option<u64> {
        let since = self.expires?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        since.as_millis().try_into().ok()
    }

    /// The line for people, with its end. The key is one word.
    pub(super) fn text(&self) -> Vec<u8> {
        let id = self.id.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let mut words = vec![id, self.name(), word(self.key)];
        match self.item.map(|item| &item.content) {
            Some(content) => words.push(content_text(content)),
            None if self.kind == Some(EventKind::Deadline) => {
                words.push(self.expires_ms().map_or_else(|| "never".into(), |ms| ms.to_string()));
            }
            None => {}
        }
        (words.join(" ") + "\n").into_bytes()
    }

    /// The line for programs, with its end. The item is as in a dump.
    pub(super) fn json(&self) -> io::Result<Vec<u8>> {
        let line = match self.item {
            Some(item) => ItemLine::of(self.key, item, Some(item.token)),
            None => ItemLine::of_key(self.key),
        };
        let (id, line) = (self.id.map(|id| id.to_string()), line.expiring(self.expires_ms()));
        let mut json = serde_json::to_vec(&Members { id, event: self.name(), line })?;
        json.push(b'\n');
        Ok(json)
    }
}

/// A key as one word.
pub(super) fn word(key: &[u8]) -> String {
    if key.is_empty() { "\"\"".to_owned() } else { shown(key).replace(' ', "\\x20") }
}
