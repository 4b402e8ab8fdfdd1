//! Stores the state of `store migrate` in the cluster, because that tool may be killed at any time.
//!
//! While the tool replicates from Redis, expiry times are postponed, or [held](super::held_expiry).
//! The *holder* is the run of the tool that is responsible for this, and a *mark* records the
//! holder of a database.
//!
//! - `move.hold take ID DB...` marks `ID` as the holder of these databases, unless another holder
//!   is alive.
//! - `move.hold renew ID DB...` shows that the holder is still alive. It fails if another holder
//!   has taken over.
//! - `move.hold end ID DB...` performs the same check, and removes the marks.
//! - `move.note DB TEXT` stores a note about what has been copied into a database. The next run
//!   that copies into the database reads it.
//! - `move.notes` returns the latest CAS token, followed by the note of each database.
//! - `move.stamp` ends each transaction that copies items. It gives the *stamp*, a hidden item, a
//!   new CAS token, so that the next run knows where a killed run has stopped. It returns the
//!   stamp's previous token and the last token before the transaction. If the two differ, another
//!   client has written in between.
//! - `move.status` returns the stamp's token, followed by the databases that were flushed after
//!   their note was stored.
//!
//! Marks and notes are stored in two hashes in [`CHANNELS_DB`], with one field per database. A
//! flush adds a [second field](flushed_field) beside the database's note.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use collections::types::Hash;

use crate::commands::arguments::{is_keyword, number};
use crate::commands::draft::{CommandResult, Draft, Item, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{ANY_KEY, FULL_PERMISSIONS, INTERNAL, NO_KEY, Spec, since};
use crate::item::{CHANNELS_DB, Db, FIRST_HIGH_DB, ItemType};
use crate::version::COPY_STAMPS;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("move.hold", -4, NO_KEY, hold).with(FLAGS),
    Spec::write("move.note", 3, NO_KEY, note).with(FLAGS),
    Spec::read("move.notes", 1, NO_KEY, notes).with(FLAGS),
    Spec::write("move.stamp", 1, NO_KEY, stamp).with(FLAGS | since(COPY_STAMPS)),
    Spec::read("move.status", 1, NO_KEY, status).with(FLAGS | since(COPY_STAMPS)),
];

const FLAGS: u64 = ANY_KEY | INTERNAL | FULL_PERMISSIONS;

/// The key of the hash of marks. Each mark consists of the holder's ID and the Unix time in
/// milliseconds of its last renewal.
pub static HOLDS: Bytes = Bytes::from_static(b"move-holds");
static NOTES: Bytes = Bytes::from_static(b"move-notes");
static STAMP: Bytes = Bytes::from_static(b"move-stamp");

/// How long a holder is considered alive after a renewal.
pub const HOLD_LEASE: Duration = Duration::from_secs(5);

/// The prefix of the error for a database that is held by another `store migrate`.
pub const HELD_BY_OTHER: &str = "BUSY another `store migrate`";

/// The maximum size of a note. A bound is needed because notes are exempt from the memory limit.
const MAX_NOTE_BYTES: usize = 2048;

/// Returns a bit mask of the databases whose holder is no longer alive. The top bit also stands for
/// all higher databases.
pub fn abandoned_holds(holds: &Hash, now_ms: i64) -> u16 {
    let abandoned =
        (0..=u8::MAX).filter(|db| matches!(holder(holds, *db, now_ms), Some((_, false))));
    abandoned.fold(0, |bits, db| bits | 1 << db.min(FIRST_HIGH_DB - 1))
}

/// Returns the ID of a database's holder and whether it is alive. Uses the absolute time
/// difference, because the cluster's clock may have been set back.
fn holder(holds: &Hash, db: u8, now_ms: i64) -> Option<(i64, bool)> {
    let ([id, renewed_ms], []) = holds.get(&[db])?.as_chunks() else { return None };
    let since_renewal = Duration::from_millis(now_ms.abs_diff(i64::from_be_bytes(*renewed_ms)));
    Some((i64::from_be_bytes(*id), since_renewal < HOLD_LEASE))
}

fn parse_database(arg: &Bytes) -> Result<u8, Reply> {
    u8::try_from(number(arg)?).or(Err(SYNTAX_ERROR))
}

fn hold(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let verb = ["take", "renew", "end"].into_iter().find(|verb| is_keyword(&args[1], verb));
    let verb = verb.ok_or(SYNTAX_ERROR)?;
    let id = number(&args[2])?;
    let now_ms = draft.now_ms();
    draft.within(CHANNELS_DB, |draft| {
        let mut holds = draft.open::<Hash>(&HOLDS)?;
        for arg in &args[3..] {
            draft.step()?;
            let db = parse_database(arg)?;

            // The caller must already hold the database, or be taking one that is free or
            // abandoned.
            match holder(&holds, db, now_ms) {
                Some((holder, _)) if holder == id => {}
                None | Some((_, false)) if verb == "take" => {}
                _ => return Err(Reply::error(format!("{HELD_BY_OTHER} has taken database {db}"))),
            }
            match verb {
                "end" => _ = holds.remove(&[db]),
                _ => _ = holds.insert(&[db], [id, now_ms].map(i64::to_be_bytes).as_flattened()),
            }
        }
        draft.save(holds).map(|()| Reply::OK)
    })
}

fn note(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let db = parse_database(&args[1])?;
    if args[2].len() > MAX_NOTE_BYTES {
        return Err(SYNTAX_ERROR);
    }
    draft.within(CHANNELS_DB, |draft| {
        let mut notes = draft.open::<Hash>(&NOTES)?;
        notes.insert(&[db], &args[2]);
        notes.remove(&flushed_field(db));
        draft.save(notes).map(|()| Reply::OK)
    })
}

fn notes(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let notes = draft.within(CHANNELS_DB, |draft| draft.open::<Hash>(&NOTES))?;
    let mut parts = vec![Reply::Integer(draft.last_token().cast_signed())];
    for db in 0..=u8::MAX {
        parts.push(draft.bulk(notes.get(&[db]).unwrap_or_default())?);
    }
    Ok(Reply::Array(parts))
}

fn stamp(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let tokens = [stamp_token(draft), draft.last_token()];
    draft
        .within(CHANNELS_DB, |draft| draft.put(&STAMP, Item::new(ItemType::String, Vec::new())))?;
    Ok(Reply::Array(tokens.map(|token| Reply::Integer(token.cast_signed())).into()))
}

fn stamp_token(draft: &mut Draft<'_>) -> u64 {
    draft.within(CHANNELS_DB, |draft| draft.get_with_token(&STAMP)).map_or(0, |(_, token)| token)
}

fn status(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let notes = draft.within(CHANNELS_DB, |draft| draft.open::<Hash>(&NOTES))?;
    let flushed = (0..=u8::MAX).filter(|db| notes.get(&flushed_field(*db)).is_some());
    let numbers = [stamp_token(draft).cast_signed()].into_iter().chain(flushed.map(i64::from));
    Ok(Reply::Array(numbers.map(Reply::Integer).collect()))
}

/// Returns the field of the notes that exists if `db` was flushed after its note was stored.
fn flushed_field(db: u8) -> [u8; 2] {
    [db, b'f']
}

/// Records a flush of those `databases` that have a note. The next copy can then tell a database
/// that was emptied on purpose from one whose keys the applications have consumed.
pub(super) fn record_flush(draft: &mut Draft<'_>, databases: &Range<Db>) -> Result<(), Reply> {
    if draft.version() < COPY_STAMPS {
        return Ok(());
    }
    draft.within(CHANNELS_DB, |draft| {
        if !draft.contains(&NOTES) {
            return Ok(());
        }
        let mut notes = draft.open::<Hash>(&NOTES)?;
        let flushed = databases.clone().filter_map(|db| u8::try_from(db).ok());
        let is_news =
            |db: &u8| notes.get(&[*db]).is_some() && notes.get(&flushed_field(*db)).is_none();
        let news = Vec::from_iter(flushed.filter(is_news));
        for db in &news {
            notes.insert(&flushed_field(*db), b"");
        }
        if news.is_empty() { Ok(()) } else { draft.save(notes) }
    })
}
