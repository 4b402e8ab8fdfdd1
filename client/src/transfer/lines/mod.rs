//! Items as text, one per line:
//!
//! ```text
//! {"key":"greeting","value":"hello"}
//! {"key":"session:7","value":"...","flags":1,"expires":1767225600}
//! {"key":"photo","value_base64":"/9j/4AAQSkZJRg=="}
//! ```
//!
//! Each line is a JSON object. `expires` is in seconds since 1970, and absent or 0 if the item never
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
//! {"key":"scores","zset":{"Ada":"1.5"}}
//! {"key":"jobs","part":1,"parts":2,"list":["a","b"]}
//! {"key":"jobs","part":2,"parts":2,"list":["c"]}
//! ```
//!
//! `docs/commands.md` has all members.

mod collections;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::io::{self, Write};

use base::input::expiry::FIRST_UNIX_TIME;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use model::operation::{DATABASES, ItemType};
use serde::{Deserialize, Serialize};

use super::element::Element;
use super::entry::Entry;
use super::record::{Contents, Extended, Part, Record};
use super::text::{Pairs, Text};
use crate::api::meta::check_any_key;
use crate::api::transaction::Content;
use collections::{Score, Sorted, Stream};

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
    part: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parts: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<Pairs<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash_base64: Option<Pairs<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field_expires_ms: Option<Pairs<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    list: Option<Vec<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    list_base64: Option<Vec<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    set: Option<Vec<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    set_base64: Option<Vec<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zset: Option<Pairs<Score>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zset_base64: Option<Pairs<Score>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<Stream>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_base64: Option<Stream>,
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
        if let Content::String(value) = content {
            (line.value, line.value_base64) = texts(value);
        } else if let Content::Hash(fields) = content {
            let fields = fields.iter().cloned();
            let fields = fields.map(|(name, value)| Element::Field(Text(name), Text(value), None));
            line.set_elements(ItemType::Hash, fields.collect());
        }
        line
    }

    /// A page of a collection whose number of parts is not known.
    pub(crate) fn of_page(
        key: &'a [u8],
        page: &'a Contents,
        part: Option<u64>,
        cas: Option<u64>,
    ) -> Self {
        let (key, key_base64) = texts(key);
        let mut line = Line::of_contents(page);
        for stream in [&mut line.stream, &mut line.stream_base64].into_iter().flatten() {
            stream.entries.get_or_insert_default();
        }
        Line { key, key_base64, part, cas, field_expires_ms: None, ..line }
    }

    fn of_contents(contents: &'a Contents) -> Self {
        let mut line = Line::default();
        match contents {
            Contents::String(value) => (line.value, line.value_base64) = texts(value),
            Contents::Collection(item_type, all) => line.set_elements(*item_type, all.clone()),
        }
        line
    }

    fn set_elements(&mut self, item_type: ItemType, elements: Vec<Element>) {
        fn either<T>(is_base64: bool, member: T) -> (Option<T>, Option<T>) {
            if is_base64 { (None, Some(member)) } else { (Some(member), None) }
        }
        let Sorted { is_base64, members, scores, fields, expiries, stream } = Sorted::of(elements);
        self.field_expires_ms = (!expiries.is_empty()).then_some(Pairs(expiries));
        match item_type {
            ItemType::String => {}
            ItemType::Hash => (self.hash, self.hash_base64) = either(is_base64, Pairs(fields)),
            ItemType::List => (self.list, self.list_base64) = either(is_base64, members),
            ItemType::Set => (self.set, self.set_base64) = either(is_base64, members),
            ItemType::SortedSet => (self.zset, self.zset_base64) = either(is_base64, Pairs(scores)),
            ItemType::Stream => (self.stream, self.stream_base64) = either(is_base64, stream),
        }
    }

    /// The names of its members that hold the contents. A valid line has one.
    fn holders(&self) -> impl Iterator<Item = &'static str> + use<> {
        let members = [
            ("value", self.value.is_some()),
            ("value_base64", self.value_base64.is_some()),
            ("hash", self.hash.is_some()),
            ("hash_base64", self.hash_base64.is_some()),
            ("list", self.list.is_some()),
            ("list_base64", self.list_base64.is_some()),
            ("set", self.set.is_some()),
            ("set_base64", self.set_base64.is_some()),
            ("zset", self.zset.is_some()),
            ("zset_base64", self.zset_base64.is_some()),
            ("stream", self.stream.is_some()),
            ("stream_base64", self.stream_base64.is_some()),
        ];
        members.into_iter().filter_map(|(name, is_there)| is_there.then_some(name))
    }

    fn into_contents(self) -> Result<Contents, String> {
        let mut holders = self.holders();
        let holder = holders.next().unwrap_or_default();
        if let Some(other) = holders.next() {
            return Err(format!("there are both `{holder}` and `{other}`"));
        }
        let (item_type, mut elements) = if let Some(fields) = self.hash.or(self.hash_base64) {
            (ItemType::Hash, collections::of_fields(fields, self.field_expires_ms)?)
        } else if self.field_expires_ms.is_some() {
            return Err("only a hash has `field_expires_ms`".into());
        } else if let Some(members) = self.list.or(self.list_base64) {
            (ItemType::List, collections::of_members(members))
        } else if let Some(members) = self.set.or(self.set_base64) {
            (ItemType::Set, collections::of_members(members))
        } else if let Some(scores) = self.zset.or(self.zset_base64) {
            (ItemType::SortedSet, collections::of_scores(scores))
        } else if let Some(stream) = self.stream.or(self.stream_base64) {
            (ItemType::Stream, collections::of_stream(stream)?)
        } else {
            return bytes(self.value, self.value_base64, "value").map(Contents::String);
        };
        if holder.ends_with("_base64") {
            collections::decode(&mut elements).map_err(|error| format!("{holder}: {error}"))?;
        }
        match item_type {
            ItemType::Hash if elements.is_empty() => Err("a hash needs a field".into()),
            ItemType::Hash => Ok(Contents::Collection(item_type, elements)),
            _ if self.flags != 0 => Err("only strings and hashes have `flags`".into()),
            _ if elements.is_empty() && item_type != ItemType::Stream => {
                Err(format!("a {} needs an element", item_type.name()))
            }
            _ => Ok(Contents::Collection(item_type, elements)),
        }
    }

    fn part(&self) -> Result<Option<Part>, String> {
        match (self.part, self.parts) {
            (None, None) => Ok(None),
            (Some(number), Some(parts)) if (1..=parts).contains(&number) => {
                Ok(Some(Part { number, parts }))
            }
            _ => Err("`part` must be a number from 1 to `parts`".into()),
        }
    }

    fn is_string(&self) -> bool {
        self.holders().all(|name| name.starts_with("value"))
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
        let mut line: Self = serde_json::from_slice(line).map_err(|error| {
            let (text, column) = (error.to_string(), error.column());
            let text = text.split(" at line").next().unwrap_or_default();
            format!("{text} (column {column})")
        })?;
        // As wherever an expiry is given, 0 means never.
        line.expires.take_if(|at| *at == 0);
        line.expires_ms.take_if(|at| *at == 0);
        line.field_expires_ms.iter_mut().for_each(|all| all.0.retain(|(_, at)| *at != 0));
        Ok(line)
    }

    /// Refuses a deadline that was meant as a length of time, or in another unit: its item would be
    /// left out as expired. Only 1 is a usual way to say "long ago".
    fn check_deadlines(&self) -> Result<(), String> {
        let check = |name, unit, per_second: u64, at: u64| {
            if at == 1 || at / per_second >= FIRST_UNIX_TIME.unsigned_abs() {
                return Ok(());
            }
            Err(format!(
                "`{name}` is {at}, which is before 2002: write a Unix time in {unit}, not a length \
                 of time, or 0 for never"
            ))
        };
        self.expires.map_or(Ok(()), |at| check("expires", "seconds", 1, at))?;
        self.expires_ms.map_or(Ok(()), |at| check("expires_ms", "milliseconds", 1000, at))?;
        let mut of_fields = self.field_expires_ms.iter().flat_map(|all| &all.0);
        of_fields.try_for_each(|(_, at)| check("field_expires_ms", "milliseconds", 1000, *at))
    }

    pub(crate) fn write(&self, mut out: impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut out, self)?;
        out.write_all(b"\n")
    }

    /// Whether an [`Entry`] can hold it.
    fn is_entry(&self) -> bool {
        let has_more = self.expires_ms.or(self.part).or(self.parts).is_some()
            || self.field_expires_ms.is_some();
        self.is_string() && self.db.unwrap_or(0) == 0 && !has_more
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
        Record::Extended(item) => {
            let mut line = Line::of_contents(&item.contents);
            line.db = Some(item.db).filter(|db| *db > 0);
            (line.key, line.key_base64) = texts(&item.key);
            (line.part, line.parts) = item.part.map(|it| (it.number, it.parts)).unzip();
            Line { flags: item.flags, expires_ms: item.expires_ms, ..line }.write(out)
        }
    }
}

/// A line with nothing but these contents.
pub(super) fn print_contents(contents: &Contents) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Line::of_contents(contents))?)
}

/// The inverse of [`print_contents`].
pub(super) fn parse_contents(line: &[u8]) -> Result<Contents, String> {
    Line::read(line)?.into_contents()
}

/// Parses a line, with or without its line end.
///
/// # Errors
/// The reason why the line is invalid.
pub fn parse(line: &[u8]) -> Result<Entry, String> {
    let line = Line::read(line)?;
    if !line.is_entry() {
        return Err("only `client load` reads collections, `db` and `expires_ms`".into());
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
    let mut line = Line::read(line)?;
    line.check_deadlines()?;
    let (is_entry, part) = (line.is_entry(), line.part()?);
    let Line { db, flags, expires, expires_ms, .. } = line;
    let key = bytes(line.key.take(), line.key_base64.take(), "key")?;
    let contents = line.into_contents()?;
    if expires.is_some() && expires_ms.is_some() {
        return Err("there are both `expires` and `expires_ms`".into());
    }
    let db = db.unwrap_or(0);
    if db >= DATABASES {
        return Err(format!("`db` is {db}, but the databases are 0 to {}", DATABASES - 1));
    }
    Ok(match contents {
        Contents::String(value) if is_entry && check_any_key(&key).is_ok() => {
            Record::Plain(Entry { key, value, flags, expires, line: number })
        }
        contents => {
            let expires_ms = expires_ms.or(expires.map(|at| at.saturating_mul(1000)));
            Record::Extended(Extended { db, key, contents, part, flags, expires_ms, line: number })
        }
    })
}
