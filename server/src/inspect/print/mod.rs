//! `store log` and `store keystore`: print the files of a server as text.
//!
//! Both only read, take no lock, and work while the server runs. The output then ends at the last
//! complete write. They show only committed entries, because others may still be replaced. The log
//! records commits up to a heartbeat late; `committed` in the options can contain a newer index
//! from the server itself.
//!
//! # Lines
//!
//! [`print_log_file`] prints `<index> <key> <value>` for entries that store a value. Other commands
//! are in parentheses in the place of the value:
//!
//! ```text
//! 7 greeting hello
//! 8 greeting (append " world")
//! 9 greeting (prepend "> ")
//! 10 count (incr 5)
//! 11 count (decr 2)
//! 12 greeting (delete)
//! 13 (touch 60 greeting count)  expires in 60 s
//! 14 (noop)                     only with `all`
//! 15 (membership 3 voters, 0 learners)   only with `all`
//! 16 (integrity check)          only with `all`
//! 17 (integrity verdict 00c0ffee00c0ffee at 16)   only with `all`
//! ```
//! For `add`, `replace` and `cas`, this is the value that they would store. Whether they did is
//! shown by [`print_keystore_file`]. It prints `<key> <value>`, sorted by key, from the checkpoint
//! and the committed entries after it.
//!
//! # Values
//!
//! Plain text is printed unchanged. A value is printed in double quotes if it is empty or not
//! UTF-8, begins or ends with a blank, begins with `"` or `(`, or contains control characters. The
//! escapes are `\"`, `\\`, `\n`, `\r`, `\t`, and `\xNN` for other unprintable bytes. The same
//! applies to keys, and also to those with a blank. So each item is one line.
//!
//! # JSON
//!
//! One object per line. An entry has `index`, `term`, `clock_ms`, `op`, which is the word of the
//! text or the command (`set`, `add`, ...), and the fields of that: `key`, `keys`, `value`, `flags`,
//! `deadline_ms`, `cas`, `delta`, `session`, `members`, `algorithm`, `at`, `digest`. An item has
//! `key`, `value`, `flags`, `cas` and `deadline_ms`. Bytes that are not UTF-8 are in `key_hex` and
//! `value_hex` instead. If one of `keys` is not UTF-8, `keys_hex` has all of them exactly.

mod json;
#[cfg(test)]
mod tests;
mod text;

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use raft::Index;
use storage::keystore_file::KeystoreFileError;
use storage::log_file::{LogError, LogReader};
use storage::replay::{OfflineError, State, each, look_up_to};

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
    /// Whether to print no-ops, memberships and integrity checks, too.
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

/// Prints committed entries, then new ones as they are committed, until `goes_on` returns false or
/// the last requested one is printed.
///
/// # Errors
/// As [`print_log_file`].
pub fn follow_log_file(
    log_file: &Path,
    out: &mut dyn Write,
    options: PrintOptions,
    mut goes_on: impl FnMut() -> bool,
) -> Result<(), PrintError> {
    let mut next = options.from.unwrap_or(0);
    loop {
        // Asked before reading, so that the last entries are not missed.
        let last_look = !goes_on();
        print_committed(log_file, &mut next, out, options)?;
        if last_look || options.to.is_some_and(|to| next > to) {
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
    let state = State::of_files(keystore_file, log_file, options.committed)?;
    let frozen = state.keystore.freeze();
    let wanted = |key: &[u8]| {
        options.from.as_deref().is_none_or(|from| key >= from)
            && options.to.as_deref().is_none_or(|to| key <= to)
    };
    let mut items: Vec<_> = frozen.items().filter(|item| wanted(item.key)).collect();
    items.sort_unstable_by_key(|item| item.key);
    let mut line = Vec::new();
    for item in items {
        line.clear();
        match options.json {
            true => json::item_line(&mut line, item)?,
            false => text::item_line(&mut line, item),
        }
        out.write_all(&line)?;
    }
    Ok(out.flush()?)
}

/// A byte as two hexadecimal digits.
fn hex(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]
}
