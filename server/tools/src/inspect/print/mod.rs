//! Implements `store log` and `store keystore`, which print a server's files as text or JSON.
//!
//! Both commands are read-only, take no lock, and work while the server is running, in which case
//! the output ends at the last complete write. They show only committed entries, because other
//! entries may still be replaced. The log records its commit index up to a heartbeat late, so the
//! `committed` option can supply a newer index from the server itself, or from the
//! [tail](super::tail) of a stopped server's log.
//!
//! Both output formats are stable interfaces: fields may be added, but existing ones must not
//! change. See docs/reference/files.md for the quoting rules.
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
//! | `(released 5-0 times 1)`, after its group | `id`, `group`, `deliveries` |
//! | `(receipt 5-0 PRODUCER MESSAGE)` | `id`, `producer`, `message` |
//! | `(idempotency seconds 100 max 100)` | `duration_s`, `max_receipts` |
//!
//! A large collection is stored as a sequence of entries, and the log records its changes by
//! zero-based position. An edit starts from the item's own entries, from an empty collection (`edit
//! list new`), or from the entries of another key (`edit list from old`, as after `RENAME`). A long
//! edit spans several lines.
//!
//! Sorted sets, streams and hashes with deadlines also contain internal index entries. These are
//! included in positions and counts, but are not printed as elements. An edit shows only what the
//! log contains:
//!
//! - Removed entries are counted, not named.
//! - Consumers and pending entries lack the names of their group and their owner.
//! - A stream stores its common field names only once. An entry with those names is shown as
//!   `(entry 6-0 (packed "\x03Ada36"))`, where every value but the last is prefixed with its
//!   length. The JSON output has `packed` instead of `fields`.
//! - A field's deadline is a separate entry, `(expire code 1767225600000)`. If a restore has
//!   postponed the hash's deadlines, the printed deadline is too early by that amount.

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
use model::item::{CHANNELS_DB, ItemType, ItemView, Stamp};
use model::transaction::{Edit, Effect, Effects, Hunk, Hunks, Put};
use raft::{Body, Entry, Index};
use state::command::{Action, Command, Fragment, Part, Payload};
use storage::keystore_file::KeystoreFileError;
use storage::log_file::{LogError, LogReader};
use storage::replay::{OfflineError, ReplayedState, for_each_entry, open_log_up_to};

/// The polling interval when following a log.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Which entries to print, and how.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PrintOptions {
    /// The first index to print, or `None` to start at the beginning.
    pub from: Option<Index>,
    /// The last index to print, or `None` for the last committed entry.
    pub to: Option<Index>,
    /// An index known to be committed, even if the log does not record that yet, or 0 if unknown.
    pub committed: Index,
    /// Whether to print the entries that change no item, too.
    pub all: bool,
    /// Whether to print JSON instead of text.
    pub json: bool,
}

/// Which items to print, and how.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ItemOptions {
    /// The first key to print, or `None` to start at the beginning.
    pub from: Option<Vec<u8>>,
    /// The last key to print, or `None` to continue to the end.
    pub to: Option<Vec<u8>>,
    /// An index known to be committed, as in [`PrintOptions`].
    pub committed: Index,
    /// Whether to print JSON instead of text.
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

/// Prints the committed entries of the log in the directory `log_file`.
///
/// # Errors
/// Fails if the log is damaged or missing, or `out` cannot be written.
pub fn print_log_file(
    log_file: &Path,
    out: &mut dyn Write,
    options: PrintOptions,
) -> Result<(), PrintError> {
    let mut next = options.from.unwrap_or(0);
    print_committed(log_file, &mut next, out, options)
}

/// Prints the committed entries, and then new entries as they are committed, until the server stops
/// or the last requested entry has been printed. `stopped_at` must return `None` while the server
/// is running, and its commit index once it has stopped.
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
        // Check for the stop before reading, so that the last entries are not missed.
        let end = stopped_at();
        options.committed = options.committed.max(end.unwrap_or(0));
        print_committed(log_file, &mut next, out, options)?;
        if end.is_some() || options.to.is_some_and(|to| next > to) {
            return Ok(());
        }
        std::thread::sleep(FOLLOW_POLL_INTERVAL);
    }
}

/// Prints the entries from `next` on, and advances `next`. A running server may remove a segment
/// while it is being read, so an error is only reported if it recurs at the same entry.
fn print_committed(
    log_file: &Path,
    next: &mut Index,
    out: &mut dyn Write,
    options: PrintOptions,
) -> Result<(), PrintError> {
    let mut failed_at = None;
    loop {
        let (reader, commit) = open_log_up_to(log_file, options.committed)?;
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
    for_each_entry(reader, *next, to, |entry| -> Result<(), PrintError> {
        let joined = join_series(reader, entry)?;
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

/// Prints the items of a server, by applying the committed log entries to its checkpoint.
///
/// # Errors
/// As [`print_log_file`], and also if the checkpoint is damaged.
pub fn print_keystore_file(
    keystore_file: &Path,
    log_file: &Path,
    out: &mut dyn Write,
    options: &ItemOptions,
) -> Result<(), PrintError> {
    let state = ReplayedState::from_files(keystore_file, log_file, options.committed)?;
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

/// Returns `item` with the deadline that clients see. This only differs for a hash whose fields all
/// expire. Such a hash is stored with the latest deadline of its fields, but clients must see the
/// deadline that was set on the key itself.
pub(crate) fn with_own_deadline(item: ItemView<'_>, stamp: Stamp) -> ItemView<'_> {
    let deadlines =
        item.tree.filter(|_| item.item_type == ItemType::Hash).and_then(FieldDeadlines::of);
    let own_ms = deadlines.map(|deadlines| stamp.deadline_in_unix_ms(deadlines.item_ms()));
    ItemView { deadline_ms: own_ms.unwrap_or(item.deadline_ms), ..item }
}

/// Returns the changes in `effects`, splitting an edit of several ranges of a value into one change
/// per range.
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

/// Returns whether a transaction has no effects, and so was logged only for its reply.
fn changes_nothing(effects: &Effects<'_>) -> bool {
    effects.flushes.is_empty() && effects.changes.is_empty()
}

// A large transaction spans a *series* of entries. It is printed at the last entry, where it takes
// effect.

fn decode_part(entry: &Entry<Payload>) -> Option<(Command<'_>, Part<'_>)> {
    let Body::Command(payload) = &entry.body else { return None };
    let command = Command::decode(&payload.0).ok()?;
    let Action::Part(part) = command.action else { return None };
    Some((command, part))
}

/// Returns whether `part` is a fragment of a single large change, and its encoded changes.
fn part_changes(part: Part<'_>) -> (bool, Vec<u8>) {
    (Fragment::decode(part.encoded()).is_some(), part.effects().changes.to_vec())
}

/// If `entry` ends a series, returns one entry that combines the changes of all its parts that are
/// still in the log.
fn join_series(
    reader: &LogReader,
    entry: &Entry<Payload>,
) -> Result<Option<Entry<Payload>>, OfflineError> {
    let Some((command, last)) = decode_part(entry).filter(|(_, part)| part.is_last) else {
        return Ok(None);
    };
    let mut pieces = vec![part_changes(last)];
    let mut index = entry.index;

    // Walk backward to collect the `last.number` earlier parts. Membership entries may be
    // interleaved with the parts.
    while pieces.len() <= last.number as usize && index > reader.range().0 {
        index -= 1;
        for_each_entry(reader, index, index, |earlier| {
            pieces.extend(decode_part(earlier).map(|(_, part)| part_changes(part)));
            Ok::<_, OfflineError>(())
        })?;
    }

    // If the first parts have been compacted, skip the leading fragments, whose change is
    // incomplete.
    let is_cut = pieces.len() <= last.number as usize;
    let whole = pieces.into_iter().rev().skip_while(|(is_fragment, _)| is_cut && *is_fragment);
    let changes = &Vec::from_iter(whole.map(|(_, piece)| piece)).concat();

    // Encode the combined changes as an ordinary transaction, which both formats can print.
    let action = Action::Effects(Effects { changes, ..last.effects() });
    let mut payload = BytesMut::new();
    Command { action, ..command }.encode(&mut payload);
    Ok(Some(Entry { body: Body::Command(Payload(payload.freeze())), ..*entry }))
}
