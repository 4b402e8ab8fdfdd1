//! Parses and writes a Redis append-only file (AOF). Its manifest has one line for each file:
//!
//! ```text
//! file appendonly.aof.1.base.rdb seq 1 type b
//! file appendonly.aof.1.incr.aof seq 1 type i
//! ```
//!
//! The type is `b` for the base file, `i` for an incremental file, and `h` for an outdated file
//! that is not loaded. Each file may begin with an RDB snapshot, which is followed by commands in
//! RESP and by annotation lines that start with `#`.

use std::ffi::OsStr;
use std::io::{self, BufRead, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base::input::text_file;
use base::os::files::parent_dir;
use model::commands::replication::OwnedArgs;
use model::limits::MAX_STRING_BYTES;
use protocol::resp::split_arguments;

/// The name of the missing file or the unknown command in a guard (see [`guard_contents`]). It is
/// worded as advice, because Redis prints it in its error message.
const GUARD_MESSAGE: &str = "the-data-are-in-store-data--run-store-down-to-write-this-AOF";

/// The maximum length of a line that holds a count or an annotation.
const MAX_LINE_BYTES: u64 = 1024;

/// The maximum capacity reserved up front for an argument. A longer argument's buffer grows as it
/// is read, because its declared length may be corrupt.
const MAX_PREALLOCATED_BYTES: usize = 1024 * 1024;

/// Returns the files listed in a manifest, in load order.
pub(super) fn read_manifest(manifest: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let text = text_file::read_decoded(manifest).map_err(|error| anyhow::anyhow!("{error}"))?;
    let mut base = None;
    let mut increments = Vec::new();
    let mut last_number = 0;
    ensure!(!text.trim_ascii().is_empty(), "{} is empty", manifest.display());
    for (number, line) in (1_u32..).zip(text.lines().map(str::as_bytes)) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let malformed = || format!("line {number} of {} is malformed", manifest.display());

        // A line consists of pairs of a field name and a value. If a name is repeated, the last
        // value counts.
        let words = split_arguments(line).ok().with_context(malformed)?;
        let tokens = Vec::from_iter(words.iter().map(Vec::as_slice));
        let value = |name: &[u8]| {
            tokens
                .as_chunks::<2>()
                .0
                .iter()
                .rfind(|it| it[0].eq_ignore_ascii_case(name))
                .map(|it| it[1])
        };
        let name = value(b"file").filter(|name| !name.contains(&b'/')).with_context(malformed)?;
        let path = parent_dir(manifest).join(OsStr::from_bytes(name));
        let number = value(b"seq").and_then(|it| str::from_utf8(it).ok()?.parse::<u64>().ok());

        // There may be only one base file, and the incremental files must be in ascending order.
        match (value(b"type"), number.filter(|it| *it > 0 && tokens.len().is_multiple_of(2))) {
            (Some([b'b', ..]), Some(_)) if base.is_none() => base = Some(path),
            (Some([b'i', ..]), Some(number)) if number > last_number => {
                last_number = number;
                increments.push(path);
            }
            (Some([b'h', ..]), Some(_)) => {}
            _ => bail!(malformed()),
        }
    }
    Ok(base.into_iter().chain(increments).collect())
}

/// Builds a manifest for the AOF `name`, and returns it with the paths of its base and incremental
/// files. These get unused names, because Redis would append to a leftover file in `folder`.
pub(super) fn new_manifest(folder: &Path, name: &str) -> (String, [PathBuf; 2]) {
    let names =
        |number: u64| ["base.rdb", "incr.aof"].map(|kind| format!("{name}.{number}.{kind}"));
    let is_free = |number: &u64| names(*number).iter().all(|it| !folder.join(it).exists());
    let number = (1..).find(is_free).expect("some sequence number is unused");
    let is_plain = name.bytes().all(|it| it.is_ascii_graphic() && !b"\"'\\".contains(&it));
    let quote = if is_plain { "" } else { "\"" };
    let line = |(file, kind): (String, char)| {
        format!("file {quote}{}{quote} seq {number} type {kind}\n", file.as_bytes().escape_ascii())
    };
    (
        names(number).into_iter().zip(['b', 'i']).map(line).collect(),
        names(number).map(|it| folder.join(it)),
    )
}

/// Returns the contents of a *guard*, which makes Redis refuse to start: a manifest that lists a
/// missing file, or an AOF with an unknown command. Redis's error message shows the name of that
/// file or command, which tells the operator what to do.
pub(super) fn guard_contents(is_manifest: bool) -> String {
    match is_manifest {
        true => format!("file {GUARD_MESSAGE} seq 1 type b\n"),
        false => format!("*1\r\n${}\r\n{GUARD_MESSAGE}\r\n", GUARD_MESSAGE.len()),
    }
}

/// Returns whether this part of an AOF belongs to a guard (see [`guard_contents`]).
pub(super) fn is_guard(part: &Path) -> bool {
    let text = guard_contents(false);
    let has_length = part.metadata().is_ok_and(|it| it.len() == text.len() as u64);
    part.ends_with(GUARD_MESSAGE)
        || has_length && storage::files::read(part).is_ok_and(|it| it == text.as_bytes())
}

/// Reads the next command, which is never empty. Returns `None` at the end of the file.
///
/// # Errors
/// Returns `UnexpectedEof` if the file ends within a command, and `InvalidData` if the input is not
/// a command.
pub(super) fn next_command(input: &mut impl BufRead) -> io::Result<Option<OwnedArgs>> {
    let mut line = Vec::with_capacity(16);
    loop {
        match input.fill_buf()?.first() {
            None => return Ok(None),
            Some(b'#') => read_line(input, b'#', &mut line)?,
            Some(_) => break,
        }
    }
    let mut args = OwnedArgs::new();
    for _ in 0..read_count(input, b'*', &mut line)? {
        let length = read_count(input, b'$', &mut line)?;
        let mut arg = Vec::with_capacity(length.min(MAX_PREALLOCATED_BYTES) + 2);
        if input.by_ref().take(length as u64 + 2).read_to_end(&mut arg)? < length + 2 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        arg.truncate(length);
        args.push(arg);
    }
    if args.is_empty() { Err(damaged_error()) } else { Ok(Some(args)) }
}

/// Reads a line that consists of the byte `marker` and a number, such as `*3` or `$5`.
fn read_count(input: &mut impl BufRead, marker: u8, line: &mut Vec<u8>) -> io::Result<usize> {
    read_line(input, marker, line)?;
    let count = str::from_utf8(line[1..].trim_ascii_end()).ok().and_then(|it| it.parse().ok());
    count.filter(|count| *count <= MAX_STRING_BYTES).ok_or_else(damaged_error)
}

/// Reads a complete line into `line`, and checks that it begins with the byte `marker`.
fn read_line(input: &mut impl BufRead, marker: u8, line: &mut Vec<u8>) -> io::Result<()> {
    line.clear();
    let length = input.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', line)?;
    if line.first().is_some_and(|first| *first != marker) || length as u64 == MAX_LINE_BYTES {
        return Err(damaged_error());
    }
    if line.ends_with(b"\n") { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn damaged_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is damaged: redis-check-aof shows where")
}
