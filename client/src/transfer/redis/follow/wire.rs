//! What a Redis sends to a replica.
//!
//! ```text
//! +FULLRESYNC id offset, a snapshot, commands   |   +CONTINUE [id], commands
//! snapshot   $length bytes   |   $EOF:mark bytes mark           from its disk, or diskless
//! ```
//!
//! While it prepares a snapshot, it sends empty lines.

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

use super::backlog::Words;
use crate::api::transaction::printable;
use crate::connection::protocol::MAX_REPLY_LINE_BYTES;
use crate::transfer::redis::link::{SourceError, within};
use crate::transfer::spool::{cannot_write, nameless_file};

/// The link counts as broken after so long, as by Redis's `repl-timeout`.
const MAX_SILENCE: Duration = Duration::from_secs(60);

const MARK_BYTES: usize = 40;

pub(super) struct Wire<R> {
    input: R,
    /// It grows with each byte of a line or a command.
    pub(super) offset: u64,
}

pub(super) fn garbage() -> SourceError {
    SourceError::Refused("what it sends to a replica is malformed".to_owned())
}

impl<R: AsyncBufRead + Unpin> Wire<R> {
    pub(super) fn new(input: R) -> Self {
        Wire { input, offset: 0 }
    }

    /// The next line that is not empty.
    pub(super) async fn text(&mut self) -> Result<String, SourceError> {
        loop {
            if let line @ [_, ..] = within(MAX_SILENCE, self.line()).await?.trim_ascii() {
                return Ok(printable(line));
            }
        }
    }

    /// Receives a snapshot into a temporary file.
    pub(super) async fn snapshot(&mut self) -> Result<File, SourceError> {
        let head = self.text().await?;
        let mark = head.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES);
        let length = head.strip_prefix('$').and_then(|digits| digits.parse().ok());
        let length: u64 = length.or(mark.map(|_| u64::MAX)).ok_or_else(garbage)?;
        let folder = std::env::temp_dir();
        let failed = |error| SourceError::Spool(cannot_write(&folder, &error).to_string());
        let mut file = nameless_file(&folder).map_err(failed)?;
        let mut tail = Vec::new();
        let mut received = 0;
        // Nothing follows a mark until the replica has acknowledged.
        while received < length && mark.is_none_or(|mark| tail != mark.as_bytes()) {
            let buffer = within(MAX_SILENCE, self.input.fill_buf()).await?;
            let count = (length - received).min(buffer.len() as u64) as usize;
            if count == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            file.write_all(&buffer[..count]).map_err(failed)?;
            tail.extend_from_slice(&buffer[count.saturating_sub(MARK_BYTES)..count]);
            tail.drain(..tail.len().saturating_sub(MARK_BYTES));
            self.input.consume(count);
            received += count as u64;
        }
        file.set_len(received - mark.map_or(0, str::len) as u64).map_err(failed)?;
        Ok(file)
    }

    /// The next command, which has at least one word. `None` if it would end after `last_offset`.
    pub(super) async fn command(&mut self, last_offset: u64) -> Result<Option<Words>, SourceError> {
        within(MAX_SILENCE, async { Ok(self.words(last_offset).await) }).await?
    }

    async fn words(&mut self, last_offset: u64) -> Result<Option<Words>, SourceError> {
        let mut words = Vec::new();
        for _ in 0..self.count('*').await? {
            let length = self.count('$').await? as usize;
            self.offset += length as u64 + 2;
            if self.offset > last_offset {
                return Ok(None);
            }
            let mut word = vec![0; length + 2];
            self.input.read_exact(&mut word).await?;
            if !word.ends_with(b"\r\n") {
                return Err(garbage());
            }
            word.truncate(length);
            words.push(word);
        }
        if words.is_empty() { Err(garbage()) } else { Ok(Some(words)) }
    }

    async fn count(&mut self, code: char) -> Result<u32, SourceError> {
        let line = self.line().await?;
        let digits = str::from_utf8(&line).ok().and_then(|line| line.strip_prefix(code));
        digits.and_then(|digits| digits.trim_end().parse().ok()).ok_or_else(garbage)
    }

    async fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.input).take(MAX_REPLY_LINE_BYTES as u64).read_until(b'\n', &mut line).await?;
        self.offset += line.len() as u64;
        let is_cut = !line.ends_with(b"\n") && line.len() < MAX_REPLY_LINE_BYTES;
        if is_cut { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(line) }
    }
}
