//! Lines of text, as docs/files.md describes them.

use std::io::{self, Write};

use model::collections::Entries;
use model::operation::{
    Description, ItemType, Operation, SCRIPTS_DB, Stamp, any_packed_keys, packed_keys,
};
use model::transaction::{Edit, Effect, Effects};
use raft::{Body, Entry, Index, Suffrage};
use state::command::{Action, Command, Payload, change_of};
use state::keystore::ItemView;
use storage::replay::command;

use super::{PrintError, changes_nothing, hex};

/// The lines of an entry; nothing for one that stores nothing, unless `all`.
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
        Body::Command(payload) => command_lines(out, index, &command(index, payload)?, all)?,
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
        Action::Configure { change } if all => {
            let change = change_of(change).map(|change| change.in_words());
            writeln!(out, "{index} ({})", change.unwrap_or_default())?;
        }
        Action::Check { .. }
        | Action::Verdict { .. }
        | Action::Clock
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

/// A line for each flush and each change of a transaction.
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
    for Effect { db, key, edit } in effects.iter() {
        write!(out, "{index} ")?;
        put_place(out, db, key);
        match edit {
            Edit::Remove => write!(out, "(delete)")?,
            Edit::Deadline(0) => write!(out, "(persist)")?,
            Edit::Deadline(ms) => write!(out, "(expire {})", stamp.deadline_in_unix_ms(ms))?,
            Edit::Hold => write!(out, "(hold)")?,
            Edit::Splice(spliced) => write!(out, "(edit {})", spliced.item_type.name())?,
            Edit::Put(put) if put.front == 0 && put.back == 0 => {
                put_content(out, put.item_type, put.middle);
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

/// The value that an operation stores, or in parentheses what else it does.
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

/// One line for an item.
pub(super) fn item_line(out: &mut Vec<u8>, item: ItemView<'_>) {
    put_place(out, item.db, item.key);
    put_content(out, item.item_type, item.value);
    out.push(b'\n');
}

/// Nothing for database 0. It cannot be taken for a key: one that begins with `(` is quoted.
fn put_database(out: &mut Vec<u8>, db: u8) {
    match db {
        0 => {}
        SCRIPTS_DB => out.extend_from_slice(b"(script) "),
        _ => out.extend_from_slice(format!("(db {db}) ").as_bytes()),
    }
}

/// A database, a key and a blank.
fn put_place(out: &mut Vec<u8>, db: u8, key: &[u8]) {
    put_database(out, db);
    put_key(out, key);
    out.push(b' ');
}

fn put_content(out: &mut Vec<u8>, item_type: ItemType, value: &[u8]) {
    match item_type {
        ItemType::String => put_value(out, value),
        ItemType::List | ItemType::Set | ItemType::SortedSet | ItemType::Stream => {
            out.extend_from_slice(format!("({})", item_type.name()).as_bytes())
        }
        ItemType::Hash => {
            out.extend_from_slice(b"(hash");
            for (name, value) in Entries(value).pairs() {
                out.push(b' ');
                put_key(out, name);
                out.push(b' ');
                put_quoted(out, value);
            }
            out.push(b')');
        }
    }
}

/// The end of a parenthesis that lists keys.
fn put_keys<'a>(out: &mut Vec<u8>, keys: impl Iterator<Item = &'a [u8]>) {
    for key in keys {
        out.push(b' ');
        put_key(out, key);
    }
    out.push(b')');
}

pub(super) fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    if is_plain(key) && !key.contains(&b' ') {
        out.extend_from_slice(key);
    } else {
        put_quoted(out, key);
    }
}

pub(super) fn put_value(out: &mut Vec<u8>, value: &[u8]) {
    if is_plain(value) {
        out.extend_from_slice(value);
    } else {
        put_quoted(out, value);
    }
}

fn is_plain(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    !text.is_empty()
        && text.trim() == text
        && !text.starts_with(['"', '('])
        && !text.chars().any(breaks_lines)
}

/// Control characters, and what some programs take for the end of a line.
fn breaks_lines(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}')
}

fn put_quoted(out: &mut Vec<u8>, bytes: &[u8]) {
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
                _ if breaks_lines(character) => put_hex(out, encoded),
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
