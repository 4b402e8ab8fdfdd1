//! The text output of `store log` and `store keystore`.
//!
//! The [parent module](super) reads the files, calls [`log_line`] or [`item_line`] for each entry
//! or item, and documents the format. The `put_*` helpers append one part of a line to a buffer.

use std::io::{self, Write};

use model::collections::types::Element;
use model::commands::double_text;
use model::item::{CHANNELS_DB, Db, ItemType, SCRIPTS_DB, Stamp};
use model::operation::{Description, Operation, any_packed_keys, packed_keys};
use model::transaction::{Edit, Effect, Effects};
use raft::{Body, Entry, Index, Suffrage};
use state::command::{Action, Command, Payload, decode_settings_change};
use state::keystore::ItemView;
use storage::replay::decode_command;

use super::elements::{Elements, PrintedElement, PrintedSplice, TreeEdit, TreeEditDecoder};
use super::escapes::{put_key, put_quoted, put_value};
use super::{PrintError, changes, changes_nothing};

/// The buffer size at which a long item's line is flushed to the output.
const FLUSH_THRESHOLD_BYTES: usize = 64 * 1024;

/// Writes the lines for a log entry. Entries that change no item are omitted unless `all` is set.
pub(super) fn log_line(
    out: &mut Vec<u8>,
    entry: &Entry<Payload>,
    all: bool,
) -> Result<(), PrintError> {
    let index = entry.index;
    match &entry.body {
        Body::Noop if all => writeln!(out, "{index} (noop)")?,
        Body::Membership(membership) if all => {
            let voters = membership.voters().count();
            let learners =
                membership.members.values().filter(|m| m.suffrage == Suffrage::Learner).count();
            let dismissed = match membership.dismissed.len() {
                0 => String::new(),
                count => format!(", {count} dismissed"),
            };
            writeln!(out, "{index} (membership {voters} voters, {learners} learners{dismissed})")?;
        }
        Body::Noop | Body::Membership(_) => {}
        Body::Command(payload) => command_lines(out, index, &decode_command(index, payload)?, all)?,
    }
    Ok(())
}

fn command_lines(
    out: &mut Vec<u8>,
    index: Index,
    command: &Command<'_>,
    all: bool,
) -> io::Result<()> {
    match command.action {
        Action::Check { .. } if all => writeln!(out, "{index} (integrity check)")?,
        Action::Verdict { index: check, digest } if all => {
            writeln!(out, "{index} (integrity verdict {digest:016x} at {check})")?;
        }
        Action::Part(part) if all => {
            writeln!(out, "{index} (part {} of a transaction)", part.number)?;
        }
        Action::Clock if all => writeln!(out, "{index} (clock)")?,
        Action::Resign { keeps } if all => writeln!(out, "{index} (resignation after {keeps})")?,
        Action::Configure { change } if all => {
            let change = decode_settings_change(change).map(|change| change.in_words());
            writeln!(out, "{index} ({})", change.unwrap_or_default())?;
        }
        Action::Check { .. }
        | Action::Verdict { .. }
        | Action::Clock
        | Action::Resign { .. }
        | Action::Part(_)
        | Action::Configure { .. } => {}
        Action::Evict { keys, .. } => {
            write!(out, "{index} (evict")?;
            for (db, key) in any_packed_keys(keys) {
                out.push(b' ');
                put_database(out, db);
                put_key(out, key);
            }
            out.extend_from_slice(b")\n");
        }
        Action::Bundle(_) => {
            command.unbundle().try_for_each(|it| command_lines(out, index, &it, all))?;
        }
        Action::Effects(effects) if all && changes_nothing(&effects) => {
            writeln!(out, "{index} (transaction)")?;
        }
        Action::Effects(effects) => effect_lines(out, index, command.stamp(), &effects)?,
        Action::Write(Operation::OpenSession(_)) if !all => {}
        Action::Write(operation) | Action::Format0(operation) => {
            operation_line(out, index, &operation)?;
        }
    }
    Ok(())
}

/// Writes one line for each flush and each change of a transaction.
fn effect_lines(
    out: &mut Vec<u8>,
    index: Index,
    stamp: Stamp,
    effects: &Effects<'_>,
) -> io::Result<()> {
    for db in effects.flushed() {
        write!(out, "{index} ")?;
        put_database(out, db);
        out.extend_from_slice(b"(flush)\n");
    }
    let mut trees = TreeEditDecoder::default();
    for Effect { db, key, edit } in changes(effects) {
        let start = out.len();
        write!(out, "{index} ")?;
        put_db_and_key(out, if matches!(edit, Edit::Configure(_)) { 0 } else { db }, key);
        match edit {
            Edit::Remove => write!(out, "(delete)")?,
            Edit::Deadline(0) => write!(out, "(persist)")?,
            Edit::Deadline(ms) => write!(out, "(expire {})", stamp.deadline_in_unix_ms(ms))?,
            Edit::Configure(value) => {
                write!(out, "(config set ")?;
                put_quoted(out, value);
                out.push(b')');
            }
            Edit::Publish(audience, payload) => {
                write!(out, "({} ", audience.verb())?;
                put_quoted(out, payload);
                out.push(b')');
            }
            Edit::Swap(swap) => {
                // A swap has no key. Discard the prefix and write one line per affected database.
                out.truncate(start);
                for db in swap.changed() {
                    write!(out, "{index} ")?;
                    put_database(out, db);
                    writeln!(out, "(swap from db {})", swap.origin(db))?;
                }
                continue;
            }
            Edit::Hold => {
                // This only sets the item's collection aside for a later effect, as in `RENAME`.
                // Print nothing, because the line of that effect names this item.
                trees.hold(db, key);
                out.truncate(start);
                continue;
            }
            Edit::Splice(spliced) => {
                put_tree_edit(out, spliced.item_type, trees.decode(spliced, stamp))?;
            }
            // No bytes of the old value are kept, so `middle` is the complete new value.
            Edit::Put(put) if put.front == 0 && put.back == 0 => {
                let item =
                    ItemView { item_type: put.item_type, value: put.middle, ..ItemView::default() };
                put_content(out, item, stamp, |_| Ok(()))?;
            }
            Edit::Put(put) => {
                write!(out, "(splice {} {} ", put.item_type.name(), put.front)?;
                put_quoted(out, put.middle);
                write!(out, " {})", put.back)?;
            }
        }
        out.push(b'\n');
    }
    Ok(())
}

/// Writes the line for an operation: the stored value, or any other action in parentheses.
fn operation_line(out: &mut Vec<u8>, index: Index, operation: &Operation<&[u8]>) -> io::Result<()> {
    let Description { name, key, keys, value, is_part, flags: _, cas: _, delta, exptime, session } =
        operation.describe();
    write!(out, "{index} ")?;
    if let Some(key) = key {
        put_key(out, key);
        out.push(b' ');
    }
    if let Some(value) = value.filter(|_| !is_part) {
        put_value(out, value);
        out.push(b'\n');
        return Ok(());
    }
    write!(out, "({name}")?;
    if let Some(delta) = delta {
        write!(out, " {delta}")?;
    }
    if let Some(exptime) = exptime {
        write!(out, " {exptime}")?;
    }
    if let Some(session) = session {
        write!(out, " {session:016x}")?;
    }
    if let Some(value) = value {
        out.push(b' ');
        put_quoted(out, value);
    }
    put_keys(out, packed_keys(keys));
    out.push(b'\n');
    Ok(())
}

/// Writes the line for an item. `line` is a scratch buffer that must be empty, and is left empty.
pub(super) fn item_line(
    out: &mut impl Write,
    line: &mut Vec<u8>,
    item: ItemView<'_>,
    stamp: Stamp,
) -> io::Result<()> {
    let mut pass_on = |line: &mut Vec<u8>| out.write_all(line.drain(..).as_slice());
    put_db_and_key(line, item.db, item.key);
    put_content(line, item, stamp, &mut pass_on)?;
    line.push(b'\n');
    pass_on(line)
}

/// Writes the prefix for database `db`, or nothing for database 0. The prefix cannot be mistaken
/// for a key, because keys that begin with `(` are quoted.
fn put_database(out: &mut Vec<u8>, db: Db) {
    match db {
        0 => {}
        CHANNELS_DB => out.extend_from_slice(b"(channels) "),
        SCRIPTS_DB => out.extend_from_slice(b"(script) "),
        _ => out.extend_from_slice(format!("(db {db}) ").as_bytes()),
    }
}

/// Writes the database prefix, the key and a space.
fn put_db_and_key(out: &mut Vec<u8>, db: Db, key: &[u8]) {
    put_database(out, db);
    put_key(out, key);
    out.push(b' ');
}

/// Writes the value or the elements of an item. `pass_on` is called to flush `out` whenever it
/// reaches `FLUSH_THRESHOLD_BYTES`.
fn put_content(
    out: &mut Vec<u8>,
    item: ItemView<'_>,
    stamp: Stamp,
    mut pass_on: impl FnMut(&mut Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    if item.item_type == ItemType::String {
        put_value(out, &item.string().full_slice());
        return Ok(());
    }
    write!(out, "({}", item.item_type.name())?;
    Elements::of(item.item_type, item.collection(), stamp).try_for_each(|element| {
        put_element(out, &element)?;
        if out.len() < FLUSH_THRESHOLD_BYTES { Ok(()) } else { pass_on(out) }
    })?;
    write!(out, ")")
}

fn put_tree_edit(out: &mut Vec<u8>, item_type: ItemType, edit: TreeEdit<'_>) -> io::Result<()> {
    write!(out, "(edit {}{}", item_type.name(), if edit.is_new { " new" } else { "" })?;
    if let Some((db, key)) = edit.from {
        write!(out, " from ")?;
        put_database(out, db);
        put_key(out, key);
    }
    for PrintedSplice { at, removed, inserted, elements } in edit.splices {
        match at {
            Some(at) => write!(out, " (at {at}")?,
            None => write!(out, " (at end")?,
        }
        if removed > 0 {
            write!(out, " remove {removed}")?;
        }
        if inserted > 0 {
            write!(out, " insert {inserted}")?;
        }
        elements.try_for_each(|element| put_element(out, &element))?;
        out.push(b')');
    }
    write!(out, ")")
}

/// Writes a space followed by an element.
fn put_element(out: &mut Vec<u8>, printed: &PrintedElement<'_>) -> io::Result<()> {
    let (element, has_owners) = match *printed {
        PrintedElement::Element { element, has_owners, .. } => (element, has_owners),
        PrintedElement::Deadline { name, deadline_ms } => {
            put_name(out, " (expire", name);
            return write!(out, " {deadline_ms})");
        }
        PrintedElement::PackedEntry { id, values } => {
            write!(out, " (entry {id} (packed")?;
            put_text(out, values);
            return write!(out, "))");
        }
    };
    match element {
        Element::Member(value) => put_text(out, value),
        Element::Scored(member, score) => {
            put_text(out, member);
            write!(out, " {}", double_text(score))?;
        }
        Element::Field(name, value, deadline_ms) => {
            put_field(out, (name, value));
            deadline_ms.map_or(Ok(()), |ms| write!(out, " (expire {ms})"))?;
        }

        Element::Entry(id, fields) => {
            write!(out, " (entry {id}")?;
            fields.iter().for_each(|field| put_field(out, (*field).into()));
            out.push(b')');
        }
        Element::Past { last_id: id, .. } => write!(out, " (last-id {id})")?,
        Element::Group { name, last_id, entries_read } => {
            put_name(out, " (group", name);
            write!(out, " last-id {last_id}")?;
            entries_read.map_or(Ok(()), |read| write!(out, " read {read}"))?;
            out.push(b')');
        }
        Element::Consumer { name, seen_ms, .. } => {
            put_name(out, " (consumer", name);
            write!(out, " seen {seen_ms})")?;
        }
        Element::Pending { consumer, id, delivered_ms, deliveries, .. } => {
            write!(out, " (pending {id}")?;
            if has_owners {
                put_name(out, " for", consumer);
            }
            write!(out, " delivered {delivered_ms} times {deliveries})")?;
        }
        Element::Released { id, deliveries, .. } => {
            write!(out, " (released {id} times {deliveries})")?;
        }
        Element::Receipt(receipt) => {
            write!(out, " (receipt {}", receipt.id)?;
            put_field(out, (receipt.producer, receipt.message));
            out.push(b')');
        }
        Element::Idempotency(state) => {
            write!(out, " (idempotency seconds {} max {})", state.duration_s, state.max_receipts)?;
        }
    }
    Ok(())
}

fn put_field(out: &mut Vec<u8>, (name, value): (&[u8], &[u8])) {
    put_name(out, "", name);
    put_text(out, value);
}

/// Writes `before`, a space, and `name`.
fn put_name(out: &mut Vec<u8>, before: &str, name: &[u8]) {
    out.extend_from_slice(before.as_bytes());
    out.push(b' ');
    put_key(out, name);
}

/// Writes a space followed by the quoted `value`.
fn put_text(out: &mut Vec<u8>, value: &[u8]) {
    out.push(b' ');
    put_quoted(out, value);
}

/// Writes each key after a space, and then a closing parenthesis.
fn put_keys<'a>(out: &mut Vec<u8>, keys: impl Iterator<Item = &'a [u8]>) {
    for key in keys {
        out.push(b' ');
        put_key(out, key);
    }
    out.push(b')');
}
