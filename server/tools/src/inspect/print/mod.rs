//! `store log` and `store keystore`: print the files of a server as text.
//!
//! Both only read, take no lock, and work while the server runs. The output then ends at the last
//! complete write. They show only committed entries, because others may still be replaced. The log
//! records commits up to a heartbeat late; `committed` in the options can contain a newer index
//! from the server itself, or from the [tail](super::tail) of a stopped server's log.
//!
//! The lines of text and of JSON are an interface: fields may be added, and none may change.
//! docs/reference/files.md has the rules for quotes.
//!
//! # Text
//!
//! | line of the log | meaning |
//! | --- | --- |
//! | `7 greeting hello` | a value is stored |
//! | `8 greeting (append " world")`, `(prepend "> ")`, `(incr 5)`, `(decr 2)`, `(delete)` | other changes of an item |
//! | `9 (touch 60 greeting count)` | these keys expire in 60 s |
//! | `10 user:7 (hash name "Ada" age "36")` | a small collection with all its elements |
//! | `10 jobs (edit list (at 0 remove 1) (at 900 insert 2 "a" "b"))` | a change of a large one, or of the chunks of a long string |
//! | `11 (db 3) count 42` | an item in another database than 0 |
//! | `12 (script) SHA1 return 1` | a loaded script |
//! | `12 (channels) news (publish "hello")` | a message. Other lines with `(channels)` count the subscribers of a node |
//! | `13 count (expire 1767225600000)`, `(persist)` | the item is gone from this Unix millisecond on, or never expires |
//! | `14 page (splice string 4096 "new" 128)` | a large value keeps its first 4,096 and its last 128 bytes, and gets `new` between them; also for the stored bytes of a small collection. Changes in several places have a line each |
//! | `15 (flush)`, `15 (db 3) (flush)` | a database is emptied |
//! | `15 (db 3) (swap from db 0)` | database 3 now has what database 0 had |
//! | `16 (noop)`, `(membership 3 voters, 0 learners)`, `(integrity check)`, `(transaction)`, ... | entries that change no item; only with `--all` |
//!
//! # JSON
//!
//! With `--json`, each entry or item is one object. Fields that do not apply are left out:
//!
//! | object | fields |
//! | --- | --- |
//! | entry | `index`, `term`, `clock_ms`, `session`, `sequence`, `op` (`set`, `add`, `transaction`, ...), and those of the `op`: `key`, `keys`, `value`, `flags`, `deadline_ms`, `cas`, `delta`, `members`, `algorithm`, `at`, `digest` |
//! | entry of a transaction | also `flushed`, a list of databases, and `changes` |
//! | one of `changes` | `op` (`set`, `splice`, `edit`, `expire`, `delete`, `swap`), `db`, `key`, `type`, `value`, `fields` or `elements`, `flags`, `deadline_ms`; of a splice also `front` and `back`; of an edit `new`, `from` with `db` and `key`, and `splices`; of a swap only `origins`, the old number of each database |
//! | one of `splices` | `at`, left out for the end; the numbers `removed` and `inserted`; `elements` |
//! | item | `db`, `key`, `type`, `value`, `fields` or `elements`, `flags`, `cas`, `deadline_ms` |
//! | one of a hash's `fields` | `name`, `value`, `deadline_ms` |
//!
//! `db` is left out for database 0, and is 16 for scripts and 17 for channels. So the clients'
//! databases 16 and 17 appear as 256 and 257, except in `origins`. A message has the
//! `op` `publish` or `spublish`, and its channel as `key`. `type` is left out for strings. Bytes
//! that are not UTF-8 are in `key_hex`, `value_hex`, `name_hex` and so on. If one of `keys` is not
//! UTF-8, `keys_hex` has all of them. `dbs` has the database of each evicted key, unless all are in
//! database 0.
//!
//! # Collections
//!
//! | type | text | each of `elements` in JSON |
//! | --- | --- | --- |
//! | hash | `(hash name "Ada" code "7" (expire 1767225600000))`: `code` has a deadline | see `fields` |
//! | list | `(list "a" "b")` | `value` |
//! | set | `(set "a" "b")` | `member` |
//! | sorted set | `(zset "a" 1.5 "b" inf)` | `member`, and `score` as a string |
//! | stream | `(stream PART...)` | `kind`, which is the part's first word, and its fields |
//!
//! | part of a stream | fields |
//! | --- | --- |
//! | `(entry 5-0 name "Ada")` | `id`, `fields` |
//! | `(last-id 5-0)` | `id` |
//! | `(group mail last-id 5-0 read 1)` | `name`, `last_id`, `entries_read` |
//! | `(consumer c1 seen 1767225600000)`, after its group | `name`, `group`, `seen_ms` |
//! | `(pending 5-0 for c1 delivered 1767225600000 times 1)`, after its group | `id`, `group`, `consumer`, `delivered_ms`, `deliveries` |
//!
//! A large collection is a sequence of entries, and the log has its changes by rank, counted from
//! 0. They begin with the item's own entries, with none (`edit list new`), or with those of another
//! key (`edit list from old`, as after `RENAME`). A long edit takes several lines.
//!
//! Sorted sets, streams and hashes with deadlines have entries for their indexes, too. These count
//! in ranks and numbers, but show no element. An edit shows only what the log has:
//!
//! - Removed entries are counted, not named.
//! - Consumers and pending entries lack the names of their group and their owner.
//! - A stream stores the usual names of its fields once. An entry with these names is shown as
//!   `(entry 6-0 (packed "\x03Ada36"))`: its values, each but the last after its length. JSON has
//!   `packed` instead of `fields`.
//! - A field's deadline is an entry of its own, `(expire code 1767225600000)`. If a restore has
//!   postponed the hash's deadlines, it is too early by that time.

mod elements;
mod escapes;
mod json;
#[cfg(test)]
mod tests;
mod text;

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use model::collections::types::FieldDeadlines;
use model::operation::{CHANNELS_DB, ItemType, ItemView, Stamp};
use model::transaction::{Edit, Effect, Effects, Hunk, Hunks, Put};
use raft::{Body, Entry, Index};
use state::command::{Action, Command, Fragment, Part, Payload};
use storage::keystore_file::KeystoreFileError;
use storage::log_file::{LogError, LogReader};
use storage::replay::{OfflineError, ReplayedState, each, look_up_to};

/// The interval for reading a log that is followed.
const FOLLOW_PAUSE: Duration = Duration::from_millis(50);

/// Which entries to print, and how.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PrintOptions {
    /// First index. `None` for the beginning.
    pub from: Option<Index>,
    /// Last index. `None` for the last committed one.
    pub to: Option<Index>,
    /// Entries up to this one are committed, even if the log does not say so yet. 0 if unknown.
    pub committed: Index,
    /// Whether to print the entries that change no item, too.
    pub all: bool,
    /// As JSON.
    pub json: bool,
}

/// Which items to print, and how.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ItemOptions {
    /// First key. `None` for the beginning.
    pub from: Option<Vec<u8>>,
    /// Last key. `None` for the end.
    pub to: Option<Vec<u8>>,
    /// As in [`PrintOptions`].
    pub committed: Index,
    /// As JSON.
    pub json: bool,
}

/// The reason why the files cannot be printed.
#[derive(Debug, thiserror::Error)]
pub enum PrintError {
    /// The files cannot be read.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The output cannot be written.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl From<LogError> for PrintError {
    fn from(error: LogError) -> Self {
        PrintError::Offline(error.into())
    }
}

impl From<KeystoreFileError> for PrintError {
    fn from(error: KeystoreFileError) -> Self {
        PrintError::Offline(error.into())
    }
}

/// Prints the committed entries of the log in the folder `log_file`.
///
/// # Errors
/// When the log is damaged or missing, or `out` fails.
pub fn print_log_file(
    log_file: &Path,
    out: &mut dyn Write,
    options: PrintOptions,
) -> Result<(), PrintError> {
    let mut next = options.from.unwrap_or(0);
    print_committed(log_file, &mut next, out, options)
}

/// Prints committed entries, then new ones as they are committed, until the server has stopped or
/// the last requested one is printed. `stopped_at` returns `None` while the server runs, and then
/// its last committed entry.
///
/// # Errors
/// As [`print_log_file`].
pub fn follow_log_file(
    log_file: &Path,
    out: &mut dyn Write,
    mut options: PrintOptions,
    mut stopped_at: impl FnMut() -> Option<Index>,
) -> Result<(), PrintError> {
    let mut next = options.from.unwrap_or(0);
    loop {
        // Asked before reading, so that the last entries are not missed.
        let end = stopped_at();
        options.committed = options.committed.max(end.unwrap_or(0));
        print_committed(log_file, &mut next, out, options)?;
        if end.is_some() || options.to.is_some_and(|to| next > to) {
            return Ok(());
        }
        std::thread::sleep(FOLLOW_PAUSE);
    }
}

/// Prints from `next` on, and advances it. A running server may remove a segment that is being
/// read. So after an error, the entries are read again, and damage is reported only if it is found
/// twice.
fn print_committed(
    log_file: &Path,
    next: &mut Index,
    out: &mut dyn Write,
    options: PrintOptions,
) -> Result<(), PrintError> {
    let mut failed_at = None;
    loop {
        let (reader, commit) = look_up_to(log_file, options.committed)?;
        *next = (*next).max(reader.range().0);
        match print_entries(&reader, next, commit, out, options) {
            Err(PrintError::Offline(OfflineError::Log(_))) if failed_at != Some(*next) => {
                failed_at = Some(*next);
            }
            result => return result,
        }
    }
}

fn print_entries(
    reader: &LogReader,
    next: &mut Index,
    commit: Index,
    out: &mut dyn Write,
    options: PrintOptions,
) -> Result<(), PrintError> {
    let to = options.to.unwrap_or(Index::MAX).min(commit);
    let mut line = Vec::new();
    each(reader, *next, to, |entry| -> Result<(), PrintError> {
        let joined = joined_series(reader, entry)?;
        let entry = joined.as_ref().unwrap_or(entry);
        *next = entry.index + 1;
        line.clear();
        match options.json {
            true => json::log_line(&mut line, entry, options.all)?,
            false => text::log_line(&mut line, entry, options.all)?,
        }
        Ok(out.write_all(&line)?)
    })?;
    Ok(out.flush()?)
}

/// Prints the items of a server: those of its checkpoint, changed by the committed entries after it.
///
/// # Errors
/// As [`print_log_file`], and when the keystore-file is damaged.
pub fn print_keystore_file(
    keystore_file: &Path,
    log_file: &Path,
    out: &mut dyn Write,
    options: &ItemOptions,
) -> Result<(), PrintError> {
    let state = ReplayedState::of_files(keystore_file, log_file, options.committed)?;
    let frozen = state.keystore.freeze();
    let wanted = |key: &[u8]| {
        options.from.as_deref().is_none_or(|from| key >= from)
            && options.to.as_deref().is_none_or(|to| key <= to)
    };
    let mut items: Vec<_> =
        frozen.items().filter(|item| item.db != CHANNELS_DB && wanted(item.key)).collect();
    items.sort_unstable_by_key(|item| (item.db, item.key));
    let stamp = frozen.position().stamp();
    let mut out = BufWriter::new(out);
    let mut line = Vec::new();
    for item in items {
        match options.json {
            true => json::item_line(&mut out, with_own_deadline(item, stamp), stamp)?,
            false => text::item_line(&mut out, &mut line, item, stamp)?,
        }
    }
    Ok(out.flush()?)
}

/// A hash whose fields all expire is stored with the last of their deadlines. Clients see its own.
pub(crate) fn with_own_deadline(item: ItemView<'_>, stamp: Stamp) -> ItemView<'_> {
    let deadlines =
        item.tree.filter(|_| item.item_type == ItemType::Hash).and_then(FieldDeadlines::of);
    let own_ms = deadlines.map(|deadlines| stamp.deadline_in_unix_ms(deadlines.item_ms()));
    ItemView { deadline_ms: own_ms.unwrap_or(item.deadline_ms), ..item }
}

/// The changes of these effects, with one of their own for each hunk of a value.
fn changes<'a>(effects: &Effects<'a>) -> impl Iterator<Item = Effect<'a>> + use<'a> {
    effects.iter().flat_map(|effect| match effect.edit {
        Edit::Put(put) => {
            let only = |Hunk { front, back, middle }| Put {
                front,
                back,
                middle,
                further: Hunks::NONE,
                ..put
            };
            put.hunks().map(|hunk| Effect { edit: Edit::Put(only(hunk)), ..effect }).collect()
        }
        _ => vec![effect],
    })
}

/// Such a transaction has an entry only for its reply.
fn changes_nothing(effects: &Effects<'_>) -> bool {
    effects.flushes.is_empty() && effects.changes.is_empty()
}

// A transaction that takes several entries is printed with its last one, where it takes effect.

fn part_of(entry: &Entry<Payload>) -> Option<(Command<'_>, Part<'_>)> {
    let Body::Command(payload) = &entry.body else { return None };
    let command = Command::decode(&payload.0).ok()?;
    let Action::Part(part) = command.action else { return None };
    Some((command, part))
}

/// Whether a part is a fragment, and its share of the changes.
fn piece_of(part: Part<'_>) -> (bool, Vec<u8>) {
    (Fragment::decode(part.encoded()).is_some(), part.effects().changes.to_vec())
}

/// If `entry` ends a series: an entry with the changes of all parts that the log still has.
fn joined_series(
    reader: &LogReader,
    entry: &Entry<Payload>,
) -> Result<Option<Entry<Payload>>, OfflineError> {
    let Some((command, last)) = part_of(entry).filter(|(_, part)| part.is_last) else {
        return Ok(None);
    };
    let mut pieces = vec![piece_of(last)];
    let mut index = entry.index;
    // Changes of the membership may lie between the parts.
    while pieces.len() <= last.number as usize && index > reader.range().0 {
        index -= 1;
        each(reader, index, index, |earlier| {
            pieces.extend(part_of(earlier).map(|(_, part)| piece_of(part)));
            Ok::<_, OfflineError>(())
        })?;
    }
    // The beginning of the first change may be gone.
    let is_cut = pieces.len() <= last.number as usize;
    let whole = pieces.into_iter().rev().skip_while(|(is_fragment, _)| is_cut && *is_fragment);
    let changes = &Vec::from_iter(whole.map(|(_, piece)| piece)).concat();
    let action = Action::Effects(Effects { changes, ..last.effects() });
    let mut payload = BytesMut::new();
    Command { action, ..command }.encode(&mut payload);
    Ok(Some(Entry { body: Body::Command(Payload(payload.freeze())), ..*entry }))
}
