//! The output of `store log --json` and `store keystore --json`: one JSON object per line.
//!
//! The [parent module](super) reads the files, calls [`log_line`] or [`item_line`] for each entry
//! or item, and documents the fields. Other programs parse this output, so existing fields must not
//! change.

use std::io::{self, Write};

use model::collections::types::Element;
use model::commands::double_text;
use model::item::{CHANNELS_DB, Db, ItemType, SCRIPTS_DB, Stamp};
use model::operation::{Description, Operation, any_packed_keys, deadline_ms};
use model::transaction::{Edit, Effect, Effects, Put};
use raft::{Body, Entry, Membership, Suffrage};
use serde::Serialize;
use serde::ser::{SerializeMap, SerializeSeq, SerializeStruct, Serializer};
use serde_json::Value;
use state::command::{Action, Command, Payload, decode_settings_change};
use state::keystore::ItemView;
use storage::replay::decode_command;

use super::elements::{Elements, PrintedElement, PrintedSplice, TreeEditDecoder};
use super::escapes::hex_text;
use super::{PrintError, changes, changes_nothing};

/// One line of output. Fields that do not apply are omitted.
#[derive(Serialize, Default)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    clock_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    op: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<Db>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    /// The keys of a touch or an eviction.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<String>,
    /// All `keys` in hexadecimal, if any of them is not UTF-8.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys_hex: Vec<String>,
    /// The database of each of the `keys`, if any of them is not in database 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dbs: Vec<Db>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    item_type: Option<&'static str>,
    /// The fields of a hash, which replace `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Elements<'a>>,
    /// The elements of a collection other than a hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Elements<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cas: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delta: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    algorithm: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<Member>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dismissed: Vec<Dismissed>,
    /// The databases that a transaction empties.
    #[serde(skip_serializing_if = "Option::is_none")]
    flushed: Option<Vec<Db>>,
    /// For each database, its number before a swap.
    #[serde(skip_serializing_if = "Option::is_none")]
    origins: Option<Vec<u8>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changes: Option<Vec<Line<'a>>>,
    /// The bytes that a splice keeps before and after its value.
    #[serde(skip_serializing_if = "Option::is_none")]
    front: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    back: Option<usize>,
    /// Whether an edit starts from an empty collection.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    new: bool,
    /// The other item whose entries an edit starts from.
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<Box<Line<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    splices: Option<Vec<PrintedSplice<'a>>>,
}

/// Maps a database number to the number that is printed.
///
/// Programs that read the output expect the internal databases for scripts and channels to be 16
/// and 17. Clients can use those numbers too, so the client databases 16 and 17 are printed with
/// the real numbers of the internal databases, 256 and 257.
fn shown_db(db: Db) -> Db {
    match db {
        SCRIPTS_DB => 16,
        CHANNELS_DB => 17,
        16 => SCRIPTS_DB,
        17 => CHANNELS_DB,
        _ => db,
    }
}

#[derive(Serialize)]
struct Member {
    id: u64,
    voter: bool,
    /// The member's directory id, name and addresses.
    info: Value,
}

/// A server that an operator has removed.
#[derive(Serialize)]
struct Dismissed {
    id: u64,
    info: Value,
}

impl<'a> Line<'a> {
    fn key(mut self, db: Db, key: &'a [u8]) -> Self {
        self.db = Some(shown_db(db)).filter(|db| *db != 0);
        (self.key, self.key_hex) = text_or_hex(key);
        self
    }

    fn value(mut self, value: &'a [u8]) -> Self {
        (self.value, self.value_hex) = text_or_hex(value);
        self
    }

    fn of_type(self, item_type: ItemType) -> Self {
        Line { item_type: (item_type != ItemType::String).then(|| item_type.name()), ..self }
    }

    fn content(self, item: ItemView<'a>, stamp: Stamp) -> Self {
        let elements = || Some(Elements::of(item.item_type, item.collection(), stamp));
        let line = self.of_type(item.item_type);
        match item.item_type {
            ItemType::String => line.value(item.value),
            ItemType::Hash => Line { fields: elements(), ..line },
            _ => Line { elements: elements(), ..line },
        }
    }

    fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, self)?;
        out.write_all(b"\n")
    }
}

fn text_or_hex(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(hex_text(bytes))),
    }
}

/// Writes the lines for a log entry. Entries that change no item are omitted unless `all` is set.
pub(super) fn log_line(
    out: &mut Vec<u8>,
    entry: &Entry<Payload>,
    all: bool,
) -> Result<(), PrintError> {
    let mut put = |line: Line<'_>| {
        Line { index: Some(entry.index), term: Some(entry.term), ..line }.write_to(out)
    };
    let line = match &entry.body {
        Body::Noop if all => Line { op: Some("noop"), ..Line::default() },
        Body::Membership(membership) if all => {
            let members = Some(members(membership));
            let dismissed = dismissed(membership);
            Line { op: Some("membership"), members, dismissed, ..Line::default() }
        }
        Body::Noop | Body::Membership(_) => return Ok(()),
        Body::Command(payload) => {
            let command = decode_command(entry.index, payload)?;
            let mut shown = command.unbundle().filter(|it| all || !is_internal(it));
            return Ok(shown.try_for_each(|member| put(command_line(&member)))?);
        }
    };
    Ok(put(line)?)
}

/// Returns whether `command` is internal bookkeeping that changes no item.
fn is_internal(command: &Command<'_>) -> bool {
    matches!(
        command.action,
        Action::Check { .. }
            | Action::Verdict { .. }
            | Action::Clock
            | Action::Resign { .. }
            | Action::Part(_)
            | Action::Configure { .. }
            | Action::Write(Operation::OpenSession(_))
    ) || matches!(&command.action, Action::Effects(effects) if changes_nothing(effects))
}

fn command_line<'a>(command: &'a Command<'a>) -> Line<'a> {
    let line = Line {
        clock_ms: Some(command.stamp().unix_ms()),
        session: command.id.map(|id| format!("{:016x}", id.session)),
        sequence: command.id.map(|id| id.sequence),
        ..Line::default()
    };
    match &command.action {
        Action::Write(operation) | Action::Format0(operation) => {
            operation_line(line, command.stamp(), operation)
        }
        Action::Effects(effects) => Line {
            op: Some("transaction"),
            flushed: Some(effects.flushed().map(shown_db).collect()),
            changes: Some(change_lines(command.stamp(), effects)),
            ..line
        },
        Action::Bundle(_) => unreachable!("each bundled transaction has its own line"),
        Action::Part(_) => Line { op: Some("part"), ..line },
        Action::Clock => Line { op: Some("clock"), ..line },
        Action::Resign { .. } => Line { op: Some("resign"), ..line },
        Action::Configure { change } => {
            let change = decode_settings_change(change).map(|change| change.in_words()).ok();
            Line { op: Some("configure"), change, ..line }
        }
        Action::Evict { keys, .. } => Line {
            op: Some("evict"),
            keys: keys_as_text(keys),
            keys_hex: keys_as_hex_if_binary(keys),
            dbs: key_databases(keys),
            ..line
        },
        Action::Check { algorithm } => {
            Line { op: Some("check"), algorithm: Some(*algorithm), ..line }
        }
        Action::Verdict { index, digest } => {
            let digest = Some(format!("{digest:016x}"));
            Line { op: Some("verdict"), at: Some(*index), digest, ..line }
        }
    }
}

fn change_lines<'a>(stamp: Stamp, effects: &Effects<'a>) -> Vec<Line<'a>> {
    let mut trees = TreeEditDecoder::default();
    changes(effects).filter_map(|effect| change_line(stamp, effect, &mut trees)).collect()
}

/// Builds the line for one effect.
///
/// Returns `None` for `Edit::Hold`, which only sets an item's collection aside so that a later
/// effect can give it to another item, as in `RENAME`. The line of that later effect names the
/// source item.
fn change_line<'a>(
    stamp: Stamp,
    Effect { db, key, edit }: Effect<'a>,
    trees: &mut TreeEditDecoder<'a>,
) -> Option<Line<'a>> {
    let line = Line::default().key(db, key);
    let deadline = |ms| Some(stamp.deadline_in_unix_ms(ms));
    Some(match edit {
        Edit::Remove => Line { op: Some("delete"), ..line },
        Edit::Deadline(ms) => Line { op: Some("expire"), deadline_ms: deadline(ms), ..line },
        Edit::Configure(value) => {
            Line { op: Some("config-set"), ..Line::default() }.key(0, key).value(value)
        }
        Edit::Publish(audience, payload) => {
            Line { op: Some(audience.verb()), ..line }.value(payload)
        }
        Edit::Swap(swap) => {
            let origins = Some(swap.all_origins().to_vec());
            Line { op: Some("swap"), origins, ..Line::default() }
        }
        Edit::Hold => {
            trees.hold(db, key);
            return None;
        }
        Edit::Splice(spliced) => {
            let edit = trees.decode(spliced, stamp);
            Line {
                op: Some("edit"),
                flags: Some(spliced.flags),
                deadline_ms: deadline(spliced.deadline_ms),
                new: edit.is_new,
                from: edit.from.map(|(db, key)| Box::new(Line::default().key(db, key))),
                splices: Some(edit.splices),
                ..line.of_type(spliced.item_type)
            }
        }
        Edit::Put(Put { deadline_ms, item_type, flags, front, back, middle, .. }) => {
            let line = Line { flags: Some(flags), deadline_ms: deadline(deadline_ms), ..line };

            // `front` and `back` count the bytes kept from the old value. If none are kept,
            // `middle` is the complete new value.
            if front == 0 && back == 0 {
                let item = ItemView { item_type, value: middle, ..ItemView::default() };
                return Some(Line { op: Some("set"), ..line }.content(item, stamp));
            }
            let line = Line { op: Some("splice"), front: Some(front), back: Some(back), ..line };
            line.of_type(item_type).value(middle)
        }
    })
}

/// Returns the keys in the packed key list as text, replacing invalid UTF-8.
fn keys_as_text(packed: &[u8]) -> Vec<String> {
    any_packed_keys(packed).map(|(_, key)| String::from_utf8_lossy(key).into_owned()).collect()
}

/// Returns all keys in hexadecimal if any of them is not UTF-8, and otherwise an empty list.
fn keys_as_hex_if_binary(packed: &[u8]) -> Vec<String> {
    let is_binary = any_packed_keys(packed).any(|(_, key)| str::from_utf8(key).is_err());
    any_packed_keys(packed).filter(|_| is_binary).map(|(_, key)| hex_text(key)).collect()
}

/// Returns the database of each key, or an empty list if all keys are in database 0.
fn key_databases(packed: &[u8]) -> Vec<Db> {
    let has_others = any_packed_keys(packed).any(|(db, _)| db != 0);
    any_packed_keys(packed).filter(|_| has_others).map(|(db, _)| shown_db(db)).collect()
}

fn operation_line<'a>(
    line: Line<'a>,
    stamp: Stamp,
    operation: &'a Operation<&'a [u8]>,
) -> Line<'a> {
    let Description { name, key, keys, value, is_part: _, flags, cas, delta, exptime, session } =
        operation.describe();
    let (key, key_hex) = key.map_or_default(text_or_hex);
    let (value, value_hex) = value.map_or_default(text_or_hex);
    Line {
        op: Some(name),
        key,
        key_hex,
        keys: keys_as_text(keys),
        keys_hex: keys_as_hex_if_binary(keys),
        value,
        value_hex,
        flags,
        cas,
        delta,
        deadline_ms: exptime.map(|exptime| stamp.deadline_in_unix_ms(deadline_ms(exptime, stamp))),
        session: session.map(|session| format!("{session:016x}")).or(line.session),
        ..line
    }
}

fn decode_member_info(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}

fn members(membership: &Membership) -> Vec<Member> {
    let members = membership.members.iter();
    members
        .map(|(id, member)| Member {
            id: id.0,
            voter: member.suffrage == Suffrage::Voter,
            info: decode_member_info(&member.info),
        })
        .collect()
}

fn dismissed(membership: &Membership) -> Vec<Dismissed> {
    let dismissed = membership.dismissed.iter();
    dismissed.map(|(id, bytes)| Dismissed { id: id.0, info: decode_member_info(bytes) }).collect()
}

/// Writes a line for an item.
pub(super) fn item_line(out: &mut impl Write, item: ItemView<'_>, stamp: Stamp) -> io::Result<()> {
    let line = Line {
        flags: Some(item.flags),
        cas: Some(item.cas),
        deadline_ms: Some(item.deadline_ms),
        ..Line::default()
    };
    let line = line.key(item.db, item.key);
    if item.item_type == ItemType::String {
        return line.value(&item.string().full_slice()).write_to(out);
    }
    line.content(item, stamp).write_to(out)
}

// The elements of collections in JSON.

impl Serialize for Elements<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(None)?;
        self.try_for_each(|element| list.serialize_element(&element))?;
        list.end()
    }
}

impl Serialize for PrintedSplice<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Splice", 4)?;
        if let Some(at) = self.at {
            object.serialize_field("at", &at)?;
        }
        object.serialize_field("removed", &self.removed)?;
        object.serialize_field("inserted", &self.inserted)?;
        object.serialize_field("elements", &self.elements)?;
        object.end()
    }
}

impl Serialize for PrintedElement<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = Object(serializer.serialize_map(None)?);
        object.put_element(self)?;
        object.0.end()
    }
}

/// Writes the fields of the JSON object for one element.
struct Object<M>(M);

impl<M: SerializeMap> Object<M> {
    fn put_element(&mut self, printed: &PrintedElement<'_>) -> Result<(), M::Error> {
        let (element, item_type, has_owners) = match *printed {
            PrintedElement::Element { element, item_type, has_owners } => {
                (element, item_type, has_owners)
            }
            PrintedElement::Deadline { name, deadline_ms } => {
                self.put_bytes("name", name)?;
                return self.put("deadline_ms", deadline_ms);
            }
            PrintedElement::PackedEntry { id, values } => {
                self.put("kind", "entry")?;
                self.put("id", id.to_string())?;
                return self.put_bytes("packed", values);
            }
        };
        let label = item_type.info().json_member;
        match element {
            Element::Member(member) => self.put_bytes(label, member),
            Element::Scored(member, score) => {
                self.put_bytes(label, member)?;
                // Use a string, because JSON numbers cannot represent infinity.
                self.put("score", double_text(score))
            }
            Element::Field(name, value, deadline_ms) => {
                self.put_bytes(label, name)?;
                self.put_bytes("value", value)?;
                self.put_optional("deadline_ms", deadline_ms)
            }

            Element::Entry(id, fields) => {
                self.put("kind", "entry")?;
                self.put("id", id.to_string())?;
                let fields = fields.iter().map(|[name, value]| Element::Field(name, value, None));
                self.put(
                    "fields",
                    Vec::from_iter(fields.map(|element| PrintedElement::Element {
                        element,
                        item_type,
                        has_owners,
                    })),
                )
            }
            Element::Past { last_id: id, .. } => {
                self.put("kind", "last-id")?;
                self.put("id", id.to_string())
            }
            Element::Group { name, last_id, entries_read } => {
                self.put("kind", "group")?;
                self.put_bytes("name", name)?;
                self.put("last_id", last_id.to_string())?;
                self.put_optional("entries_read", entries_read)
            }
            Element::Consumer { name, group, seen_ms, .. } => {
                self.put("kind", "consumer")?;
                self.put_bytes("name", name)?;
                if has_owners {
                    self.put_bytes("group", group)?;
                }
                self.put("seen_ms", seen_ms)
            }
            Element::Pending { group, consumer, id, delivered_ms, deliveries } => {
                self.put("kind", "pending")?;
                self.put("id", id.to_string())?;
                if has_owners {
                    self.put_bytes("group", group)?;
                    self.put_bytes("consumer", consumer)?;
                }
                self.put("delivered_ms", delivered_ms)?;
                self.put("deliveries", deliveries)
            }
            Element::Released { group, id, deliveries, .. } => {
                self.put("kind", "released")?;
                self.put("id", id.to_string())?;
                if has_owners {
                    self.put_bytes("group", group)?;
                }
                self.put("deliveries", deliveries)
            }
            Element::Receipt(receipt) => {
                self.put("kind", "receipt")?;
                self.put("id", receipt.id.to_string())?;
                self.put_bytes("producer", receipt.producer)?;
                self.put_bytes("message", receipt.message)
            }
            Element::Idempotency(state) => {
                self.put("kind", "idempotency")?;
                self.put("duration_s", state.duration_s)?;
                self.put("max_receipts", state.max_receipts)
            }
        }
    }

    fn put(&mut self, name: &str, value: impl Serialize) -> Result<(), M::Error> {
        self.0.serialize_entry(name, &value)
    }

    fn put_optional(&mut self, name: &str, value: Option<impl Serialize>) -> Result<(), M::Error> {
        value.map_or(Ok(()), |value| self.put(name, value))
    }

    fn put_bytes(&mut self, name: &str, bytes: &[u8]) -> Result<(), M::Error> {
        match str::from_utf8(bytes) {
            Ok(text) => self.put(name, text),
            Err(_) => self.put(&format!("{name}_hex"), hex_text(bytes)),
        }
    }
}
