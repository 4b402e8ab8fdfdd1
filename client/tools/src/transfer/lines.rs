//! The dump format, which has one item per line:
//!
//! ```text
//! {"key":"greeting","value":"hello"}
//! {"key":"session:7","value":"...","flags":1,"expires":1767225600}
//! {"key":"photo","value_base64":"/9j/4AAQSkZJRg=="}
//! ```
//!
//! Each line is a JSON object. `expires` is a Unix timestamp in seconds, and is absent or 0 if the
//! item never expires. Keys and values that are not UTF-8 are encoded in base64 and use different
//! member names. The same item always produces the same line, so sorted dumps can be compared.
//! `client get --json` prints the same lines without `expires`, and `gets` adds `cas`, which is
//! ignored on input.
//!
//! Items that meta commands cannot carry have additional members. [`parse`] rejects such lines, but
//! `client load` accepts them:
//!
//! ```text
//! {"db":3,"key":"user:7","hash":{"name":"Ada"},"expires_ms":1767225600250}
//! {"key":"","hash_base64":{"/w==":"AA=="}}
//! {"key":"scores","zset":{"Ada":"1.5"}}
//! {"key":"jobs","part":1,"parts":2,"list":["a","b"]}
//! {"key":"jobs","part":2,"parts":2,"list":["c"]}
//! ```
//!
//! `docs/reference/commands.md` lists all members.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::io::{self, Write};

use base::input::expiry::FIRST_UNIX_TIME;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client_core::api::meta::check_any_key;
use client_core::api::transaction::Content;
use model::collections::types::ElementKind;
use model::item::ItemType;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::element::{
    Consumer, DumpedElement, Group, Idempotency, Pending, Receipt, StreamEntry, StreamMetadata,
};
use super::record::{Contents, Entry, ExtendedItem, Part, Record};
use super::text::{Pairs, Text};

/// The JSON members of one line.
#[derive(Serialize, Default)]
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
    /// A valid line has at most one.
    #[serde(flatten)]
    collections: BTreeMap<Holder, Elements>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field_expires_ms: Option<Pairs<u64>>,
    #[serde(skip_serializing_if = "is_zero")]
    flags: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cas: Option<u64>,
}

impl<'a> Line<'a> {
    /// Creates a line for an item of any type, without its database and expiry time.
    pub(crate) fn of_content(
        key: &'a [u8],
        content: &'a Content,
        flags: u32,
        cas: Option<u64>,
    ) -> Self {
        let (key, key_base64) = text_or_base64(key);
        let mut line = Line { key, key_base64, flags, cas, ..Line::default() };
        if let Content::String(value) = content {
            (line.value, line.value_base64) = text_or_base64(value);
        } else if let Content::Hash(fields) = content {
            let fields = fields.iter().cloned();
            let fields =
                fields.map(|(name, value)| DumpedElement::Field(Text(name), Text(value), None));
            line.set_elements(ItemType::Hash, fields.collect());
        }
        line
    }

    /// Creates a line for one page of a collection whose total number of parts is unknown.
    pub(crate) fn of_page(
        key: &'a [u8],
        page: &'a Contents,
        part: Option<u64>,
        cas: Option<u64>,
    ) -> Self {
        let (key, key_base64) = text_or_base64(key);
        let mut line = Line::of_contents(page);
        if let Some(Elements::Stream(stream)) = line.collections.values_mut().next() {
            stream.entries.get_or_insert_default();
        }
        Line { key, key_base64, part, cas, field_expires_ms: None, ..line }
    }

    fn of_contents(contents: &'a Contents) -> Self {
        let mut line = Line::default();
        match contents {
            Contents::String(value) => (line.value, line.value_base64) = text_or_base64(value),
            Contents::Collection(item_type, all) => line.set_elements(*item_type, all.clone()),
        }
        line
    }

    /// Adds a collection. If any name or value is not UTF-8, all of them are encoded in base64.
    fn set_elements(&mut self, item_type: ItemType, mut elements: Vec<DumpedElement>) {
        let is_base64 =
            elements.iter().flat_map(DumpedElement::texts).any(|it| str::from_utf8(it).is_err());
        if is_base64 {
            for text in elements.iter_mut().flat_map(DumpedElement::texts_mut) {
                text.0 = STANDARD.encode(&text.0).into_bytes();
            }
        }
        let mut all = GroupedElements::default();
        elements.into_iter().for_each(|element| all.push(element));
        self.field_expires_ms = (!all.expiries.is_empty()).then_some(Pairs(all.expiries));
        let elements = match item_type.info().elements {
            ElementKind::Member => Elements::Members(all.members),
            ElementKind::Scored => Elements::Scores(Pairs(all.scores)),
            ElementKind::Field => Elements::Fields(Pairs(all.fields)),
            ElementKind::Stream => Elements::Stream(all.stream),
        };
        self.collections.insert(Holder { item_type, is_base64 }, elements);
    }

    /// Validates the line's value or collection and converts it, decoding base64 if necessary.
    fn into_contents(mut self) -> Result<Contents, String> {
        let values = [(self.value.is_some(), false), (self.value_base64.is_some(), true)];
        let values = values.into_iter().filter(|(is_there, _)| *is_there);
        let mut holders = values
            .map(|(_, is_base64)| Holder { item_type: ItemType::String, is_base64 })
            .chain(self.collections.keys().copied());
        if let (Some(holder), Some(other)) = (holders.next(), holders.next()) {
            return Err(format!("there are both `{holder}` and `{other}`"));
        }
        let (holder, mut elements) = match self.collections.pop_first() {
            Some((it, Elements::Fields(all))) => (it, hash_elements(all, self.field_expires_ms)?),
            _ if self.field_expires_ms.is_some() => {
                return Err("only a hash has `field_expires_ms`".into());
            }
            Some((it, Elements::Members(all))) => {
                (it, all.into_iter().map(DumpedElement::Member).collect())
            }
            Some((it, Elements::Scores(all))) => (it, scored_elements(all)),
            Some((it, Elements::Stream(stream))) => (it, stream_elements(*stream)?),
            None => {
                return decode_member(self.value, self.value_base64, "value").map(Contents::String);
            }
        };
        if holder.is_base64 {
            decode_collection(&mut elements).map_err(|error| format!("{holder}: {error}"))?;
        }
        let item_type = holder.item_type;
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

    /// Creates a line for a key that has no item.
    pub(crate) fn from_key(key: &'a [u8]) -> Self {
        let (key, key_base64) = text_or_base64(key);
        Line { key, key_base64, ..Line::default() }
    }

    /// Sets the expiry time, in Unix milliseconds.
    pub(crate) fn with_expiry(self, expires_ms: Option<u64>) -> Self {
        Line { expires_ms, ..self }
    }

    /// Deserializes one line. An error omits serde's line number, which is not that of the file.
    fn read(line: &'a [u8]) -> Result<Self, String> {
        let mut line: Self = serde_json::from_slice(line).map_err(|error| {
            let text = error.to_string();
            let column = error.column();
            let text = text.split(" at line").next().unwrap_or_default();
            format!("{text} (column {column})")
        })?;
        // As with every other expiry time, 0 means never.
        line.expires.take_if(|at| *at == 0);
        line.expires_ms.take_if(|at| *at == 0);
        line.field_expires_ms.iter_mut().for_each(|all| all.0.retain(|(_, at)| *at != 0));
        Ok(line)
    }

    /// Rejects an expiry time that was probably meant as a duration or in another unit, because the
    /// item would be silently skipped as expired. The value 1 is allowed, because it is a common
    /// way to say "long ago".
    fn check_expiry_times(&self) -> Result<(), String> {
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
        let mut field_expiries = self.field_expires_ms.iter().flat_map(|all| &all.0);
        field_expiries.try_for_each(|(_, at)| check("field_expires_ms", "milliseconds", 1000, *at))
    }

    pub(crate) fn write(&self, mut out: impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut out, self)?;
        out.write_all(b"\n")
    }

    /// Returns whether the line can be represented as an [`Entry`].
    fn is_entry(&self) -> bool {
        let has_more = self.expires_ms.or(self.part).or(self.parts).is_some()
            || self.field_expires_ms.is_some();
        self.collections.is_empty() && self.db.unwrap_or(0) == 0 && !has_more
    }
}

impl<'de> Deserialize<'de> for Line<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Line::default())
    }
}

/// Fills in an empty line. `flatten` cannot derive this, because it would accept unknown members.
impl<'de> Visitor<'de> for Line<'_> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct Line")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        let mut seen = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            match &*name {
                _ if seen.contains(&name) => {
                    return Err(de::Error::custom(format!("duplicate field `{name}`")));
                }
                "db" => self.db = map.next_value()?,
                "key" => self.key = map.next_value()?,
                "key_base64" => self.key_base64 = map.next_value()?,
                "part" => self.part = map.next_value()?,
                "parts" => self.parts = map.next_value()?,
                "value" => self.value = map.next_value()?,
                "value_base64" => self.value_base64 = map.next_value()?,
                "field_expires_ms" => self.field_expires_ms = map.next_value()?,
                "flags" => self.flags = map.next_value()?,
                "expires" => self.expires = map.next_value()?,
                "expires_ms" => self.expires_ms = map.next_value()?,
                "cas" => self.cas = map.next_value()?,
                _ => {
                    let holder = Holder::named(&name).map_err(de::Error::custom)?;
                    let elements = match holder.item_type.info().elements {
                        ElementKind::Member => {
                            map.next_value::<Option<_>>()?.map(Elements::Members)
                        }
                        ElementKind::Scored => map.next_value::<Option<_>>()?.map(Elements::Scores),
                        ElementKind::Field => map.next_value::<Option<_>>()?.map(Elements::Fields),
                        ElementKind::Stream => map.next_value::<Option<_>>()?.map(Elements::Stream),
                    };
                    self.collections.extend(elements.map(|elements| (holder, elements)));
                }
            }
            seen.push(name);
        }
        Ok(self)
    }
}

/// The name of a JSON member that holds an item's contents, such as `list` or `list_base64`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    item_type: ItemType,
    is_base64: bool,
}

impl Holder {
    /// Parses the name of a collection's member. The error lists all members of a line.
    fn named(name: &str) -> Result<Holder, String> {
        let (type_name, is_base64) =
            name.strip_suffix("_base64").map_or((name, false), |it| (it, true));
        let item_type = ItemType::named(type_name.as_bytes()).filter(|it| *it != ItemType::String);
        item_type.map(|item_type| Holder { item_type, is_base64 }).ok_or_else(|| {
            let members = |item_type: ItemType| {
                let [text, base64] = [false, true].map(|is_base64| Holder { item_type, is_base64 });
                let more = if item_type == ItemType::Hash { " `field_expires_ms`," } else { "" };
                format!("`{text}`, `{base64}`,{more}")
            };
            format!(
                "unknown field `{name}`, expected one of `db`, `key`, `key_base64`, `part`, \
                 `parts`, {} `flags`, `expires`, `expires_ms`, `cas`",
                ItemType::ALL.map(members).join(" ")
            )
        })
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.item_type == ItemType::String { "value" } else { self.item_type.name() };
        write!(f, "{name}{}", if self.is_base64 { "_base64" } else { "" })
    }
}

impl Serialize for Holder {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The JSON form of each [`ElementKind`].
#[derive(Serialize)]
#[serde(untagged)]
enum Elements {
    Members(Vec<Text>),
    Scores(Pairs<Score>),
    Fields(Pairs<Text>),
    Stream(Box<Stream>),
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
fn is_zero(flags: &u32) -> bool {
    *flags == 0
}

/// Returns the bytes as text if they are UTF-8, and in base64 otherwise.
fn text_or_base64(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

/// Returns the bytes of the JSON member `what` or of its `_base64` form. Exactly one of the two
/// must be present.
fn decode_member(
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

/// Returns the name and value of the JSON member for `key`.
pub(crate) fn key_member(key: &[u8]) -> (&'static str, serde_json::Value) {
    match text_or_base64(key) {
        (Some(text), _) => ("key", text.into()),
        (None, base64) => ("key_base64", base64.into()),
    }
}

/// Writes an item as one line, including its cas token if one is given.
///
/// # Errors
/// Fails if writing to `out` fails.
pub fn print(entry: &Entry, cas: Option<u64>, out: impl Write) -> io::Result<()> {
    let (key, key_base64) = text_or_base64(&entry.key);
    let (value, value_base64) = text_or_base64(&entry.value);
    let flags = entry.flags;
    let expires = entry.expires;
    Line { key, key_base64, value, value_base64, flags, expires, cas, ..Line::default() }.write(out)
}

/// Writes an item of any type and database as one line.
pub(crate) fn print_record(record: &Record, out: impl Write) -> io::Result<()> {
    match record {
        Record::Plain(entry) => print(entry, None, out),
        Record::Extended(item) => {
            let mut line = Line::of_contents(&item.contents);
            line.db = Some(item.db).filter(|db| *db > 0);
            (line.key, line.key_base64) = text_or_base64(&item.key);
            (line.part, line.parts) = item.part.map(|it| (it.number, it.parts)).unzip();
            Line { flags: item.flags, expires_ms: item.expires_ms, ..line }.write(out)
        }
    }
}

/// Encodes a line that contains only `contents`.
pub(super) fn print_contents(contents: &Contents) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Line::of_contents(contents))?)
}

/// The inverse of [`print_contents`].
pub(super) fn parse_contents(line: &[u8]) -> Result<Contents, String> {
    Line::read(line)?.into_contents()
}

/// Parses one line, with or without its line ending.
///
/// # Errors
/// Returns a description of the problem if the line is invalid.
pub fn parse(line: &[u8]) -> Result<Entry, String> {
    let line = Line::read(line)?;
    if !line.is_entry() {
        return Err("only `client load` reads collections, `db` and `expires_ms`".into());
    }
    Ok(Entry {
        key: decode_member(line.key, line.key_base64, "key")?,
        value: decode_member(line.value, line.value_base64, "value")?,
        flags: line.flags,
        expires: line.expires,
        line: 0,
    })
}

/// Like [`parse`], but for an item of any type and database. `number` is the line number in the
/// file.
pub(crate) fn parse_record(line: &[u8], number: u64) -> Result<Record, String> {
    let mut line = Line::read(line)?;
    line.check_expiry_times()?;
    let is_entry = line.is_entry();
    let part = line.part()?;
    let Line { db, flags, expires, expires_ms, .. } = line;
    let key = decode_member(line.key.take(), line.key_base64.take(), "key")?;
    let contents = line.into_contents()?;
    if expires.is_some() && expires_ms.is_some() {
        return Err("there are both `expires` and `expires_ms`".into());
    }
    let db = db.unwrap_or(0);
    Ok(match contents {
        Contents::String(value) if is_entry && check_any_key(&key).is_ok() => {
            Record::Plain(Entry { key, value, flags, expires, line: number })
        }
        contents => {
            let expires_ms = expires_ms.or(expires.map(|at| at.saturating_mul(1000)));
            Record::Extended(ExtendedItem {
                db,
                key,
                contents,
                part,
                flags,
                expires_ms,
                line: number,
            })
        }
    })
}

/// A score. Dumps write scores as strings, because JSON has no infinity and JSON
/// parsers round numbers.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "a score must be a number or a string")]
enum Score {
    Text(String),
    Number(serde_json::Number),
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct Stream {
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<Vec<StreamEntry>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<Group>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumers: Vec<Consumer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pending: Vec<Pending>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    receipts: Vec<Receipt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency: Option<Idempotency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries_added: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_deleted_id: Option<String>,
}

/// A collection's elements, grouped by kind. Only the fields for one collection type are filled.
#[derive(Default)]
struct GroupedElements {
    members: Vec<Text>,
    scores: Vec<(Text, Score)>,
    fields: Vec<(Text, Text)>,
    expiries: Vec<(Text, u64)>,
    stream: Box<Stream>,
}

impl GroupedElements {
    fn push(&mut self, element: DumpedElement) {
        match element {
            DumpedElement::Member(member) => self.members.push(member),
            DumpedElement::Scored(member, score) => self.scores.push((member, Score::Text(score))),
            DumpedElement::Field(name, value, expires_ms) => {
                self.expiries.extend(expires_ms.map(|at_ms| (name.clone(), at_ms)));
                self.fields.push((name, value));
            }
            DumpedElement::Entry(entry) => self.stream.entries.get_or_insert_default().push(entry),
            DumpedElement::Group(group) => self.stream.groups.push(group),
            DumpedElement::Consumer(consumer) => self.stream.consumers.push(consumer),
            DumpedElement::Pending(pending) => self.stream.pending.push(pending),
            DumpedElement::Receipt(receipt) => self.stream.receipts.push(receipt),
            DumpedElement::Idempotency(state) => self.stream.idempotency = Some(state),
            DumpedElement::Past(past) => {
                self.stream.last_id = Some(past.last_id);
                self.stream.entries_added = past.entries_added;
                self.stream.max_deleted_id = past.max_deleted_id;
            }
        }
    }
}

/// Decodes the base64 names and values of these elements in place.
fn decode_collection(elements: &mut [DumpedElement]) -> Result<(), base64::DecodeError> {
    for text in elements.iter_mut().flat_map(DumpedElement::texts_mut) {
        text.0 = STANDARD.decode(&text.0)?;
    }
    Ok(())
}

fn scored_elements(scores: Pairs<Score>) -> Vec<DumpedElement> {
    let element = |(member, score)| match score {
        Score::Text(score) => DumpedElement::Scored(member, score),
        Score::Number(score) => DumpedElement::Scored(member, score.to_string()),
    };
    scores.0.into_iter().map(element).collect()
}

/// Converts fields and their expiry times to elements, or explains why they do not form a valid
/// hash.
fn hash_elements(
    fields: Pairs<Text>,
    expiries: Option<Pairs<u64>>,
) -> Result<Vec<DumpedElement>, String> {
    let mut names = HashSet::new();
    if let Some((name, _)) = fields.0.iter().find(|(name, _)| !names.insert(name)) {
        return Err(format!("the hash has the field `{}` twice", name.escape_ascii()));
    }
    let expiries: HashMap<_, _> = expiries.into_iter().flat_map(|pairs| pairs.0).collect();
    if let Some(name) = expiries.keys().find(|name| !names.contains(name)) {
        return Err(format!(
            "`field_expires_ms` has `{}`, which is not a field",
            name.escape_ascii()
        ));
    }
    let element = |(name, value): (Text, Text)| {
        let expires_ms = expiries.get(&name).copied();
        DumpedElement::Field(name, value, expires_ms)
    };
    Ok(fields.0.into_iter().map(element).collect())
}

/// Converts a stream to elements, or explains why it is invalid.
fn stream_elements(stream: Stream) -> Result<Vec<DumpedElement>, String> {
    let Stream { entries_added, max_deleted_id, .. } = stream;
    if stream.last_id.is_none() && (entries_added.is_some() || max_deleted_id.is_some()) {
        return Err("`entries_added` and `max_deleted_id` need a `last_id`".into());
    }
    let past =
        stream.last_id.map(|last_id| StreamMetadata { last_id, entries_added, max_deleted_id });
    let mut elements: Vec<_> =
        stream.entries.into_iter().flatten().map(DumpedElement::Entry).collect();
    elements.extend(stream.groups.into_iter().map(DumpedElement::Group));
    elements.extend(stream.consumers.into_iter().map(DumpedElement::Consumer));
    elements.extend(stream.pending.into_iter().map(DumpedElement::Pending));
    elements.extend(stream.receipts.into_iter().map(DumpedElement::Receipt));
    elements.extend(stream.idempotency.map(DumpedElement::Idempotency));
    elements.extend(past.map(DumpedElement::Past));
    Ok(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn print_and_parse_round_trip() {
        let text = |key: &[u8], value: &[u8], flags, expires| {
            let key = key.to_vec();
            let value = value.to_vec();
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
    fn records_of_all_types_round_trip() {
        for (line, is_plain) in [
            (r#"{"key":"a b","value":"x","flags":7,"expires":1900000000}"#, true),
            (r#"{"key":"","value":"x"}"#, false),
            (r#"{"db":15,"key":"a","value":"x","expires_ms":1900000000001}"#, false),
            (r#"{"key":"a","hash":{"z":"1","":""}}"#, false),
            (r#"{"key_base64":"/w==","hash_base64":{"/w==":"AA==","YQ==":""}}"#, false),
            (r#"{"key":"a","hash":{"f":"1","g":"2"},"field_expires_ms":{"g":1}}"#, false),
            (r#"{"key":"a","hash_base64":{"/w==":""},"field_expires_ms":{"/w==":1}}"#, false),
            (r#"{"key":"a","part":2,"parts":3,"list":["x","","x"],"expires_ms":1}"#, false),
            (r#"{"key":"a","set_base64":["/w==","YQ=="]}"#, false),
            (r#"{"key":"a","zset":{"x":"-inf","y":"0.1"}}"#, false),
            (r#"{"key":"a","part":1,"parts":2,"value":"x","flags":7}"#, false),
            (r#"{"key":"a","stream":{}}"#, false),
            (r#"{"key":"a","stream":{"entries":[{"id":"1-0","fields":{"f":"","f":""}}]}}"#, false),
            (r#"{"key":"a","stream_base64":{"groups":[{"name":"/w==","last_id":"0"}]}}"#, false),
        ] {
            let record = parse_record(line.as_bytes(), 1).unwrap();
            let mut again = Vec::new();
            assert_eq!(matches!(record, Record::Plain(_)), is_plain, "{line}");
            print_record(&record, &mut again).unwrap();
            assert_eq!(String::from_utf8(again).unwrap(), format!("{line}\n"));
        }
        assert!(parse(br#"{"db":1,"key":"a","value":"x"}"#).is_err());
        for (members, why) in [
            (r#""db":256,"value":"""#, "256"),
            (r#""hash":{}"#, "needs a field"),
            (r#""hash":{"a":"1","a":"2"}"#, "`a` twice"),
            (r#""hash":{"a":1}"#, "expected a string"),
            (r#""hash":["a"]"#, "an object of fields"),
            (r#""hash_base64":{"?":""}"#, "hash_base64: Invalid"),
            (r#""hash":{"a":""},"value":"""#, "both `value` and `hash`"),
            (r#""list":["a"],"set":["a"]"#, "both `list` and `set`"),
            (r#""list":["a"],"list":["b"]"#, "duplicate field `list` (column 30)"),
            (r#""list":null"#, "there is no `value`"),
            (r#""string":"a""#, "`hash_base64`, `field_expires_ms`, `list`, `list_base64`, `set`,"),
            (r#""list":[]"#, "a list needs an element"),
            (r#""set":["a"],"flags":1"#, "only strings and hashes"),
            (r#""zset":{"a":null}"#, "a score must be"),
            (r#""hash":{"a":""},"field_expires_ms":{"b":1}"#, "`b`, which is not a field"),
            (r#""value":"","field_expires_ms":{}"#, "only a hash"),
            (r#""stream":{"entries_added":1}"#, "need a `last_id`"),
            (r#""stream":{"entry":[]}"#, "unknown field `entry`"),
            (r#""list":["a"],"part":1"#, "from 1 to `parts`"),
            (r#""list":["a"],"part":3,"parts":2"#, "from 1 to `parts`"),
            (r#""value":"","expires":1,"expires_ms":1"#, "both `expires` and"),
        ] {
            let said =
                parse_record(format!(r#"{{"key":"k",{members}}}"#).as_bytes(), 1).unwrap_err();
            assert!(said.contains(why), "{members}: {said}");
        }
    }

    #[test]
    fn parse_explains_invalid_lines() {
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
