//! Reads entries from the write-ahead log on disk, possibly while another thread appends to it.
//!
//! A read finds its starting offset in the shared [`LogIndex`] and does not hold the lock during
//! I/O. If entries were replaced or removed in the meantime, the read is repeated.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft::{Entry, Index};
use state::command::Payload;

use super::encoding;
use super::error::{Context, LogError};
use super::frame::{ProbeResult, RECORD_HEADER_BYTES, parse, probe};
use super::index::{LogIndex, POINT_BYTES, Span};
use super::record::{Record, decode, entry_position, is_entry};
use super::segment::Segment;
use crate::files::File;

/// Statistics about a log's disk usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogUsage {
    /// The number of bytes of entries written since the log was opened.
    pub written_bytes: u64,
    /// The total size of all segments, including their unused space.
    pub bytes: u64,
    /// The number of segments.
    pub segments: u64,
}

/// Reads entries that are no longer in memory. It is cheap to clone, and works on any thread while
/// the log is being written.
#[derive(Clone, Debug)]
pub struct LogReader {
    shared: Arc<Mutex<LogIndex>>,
}

impl LogReader {
    pub(super) fn new(index: LogIndex) -> Self {
        LogReader { shared: Arc::new(Mutex::new(index)) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, LogIndex> {
        // Poisoning can be ignored, because no code panics in the middle of updating the index.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first and last index, or `(last + 1, last)` if the log is empty.
    pub fn range(&self) -> (Index, Index) {
        self.lock().range()
    }

    /// Returns how much has been written to the log and how much disk space the log occupies.
    pub fn usage(&self) -> LogUsage {
        let index = self.lock();
        let (bytes, segments) = index
            .segments()
            .fold((0, 0), |(bytes, count), segment| (bytes + segment.capacity as u64, count + 1));
        LogUsage { written_bytes: index.written_bytes(), bytes, segments }
    }

    /// Reads the entries from `from` through `to`, or through the end of the log if that comes
    /// first.
    ///
    /// Returns at least one entry for a non-empty range, and stops once the entries reach
    /// `max_bytes`. The result is consistent: all returned entries were in the log at the same
    /// time.
    ///
    /// # Errors
    /// Returns [`LogError::NotHere`] if `from` is not in the log, and [`LogError::Damaged`] if the
    /// data on disk is corrupt.
    pub fn read(
        &self,
        from: Index,
        to: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry<Payload>>, LogError> {
        loop {
            let generation = self.lock().generation();
            let entries = self.read_once(from, to, max_bytes, generation);
            if self.lock().generation() == generation {
                return entries;
            }
        }
    }

    /// Makes one attempt to read. The result is valid only if the index is still at `generation`
    /// afterwards.
    fn read_once(
        &self,
        from: Index,
        to: Index,
        max_bytes: usize,
        generation: u64,
    ) -> Result<Vec<Entry<Payload>>, LogError> {
        if from > to {
            return Ok(Vec::new());
        }
        let mut taken = PendingRead { entries: Vec::new(), bytes: 0, next: from, to, max_bytes };
        while !taken.is_done() {
            let (span, (first, last)) = {
                let index = self.lock();
                (index.locate(taken.next), index.range())
            };
            let Some(span) = span else {
                if taken.entries.is_empty() {
                    return Err(LogError::NotHere { from, to, first, last });
                }
                break;
            };
            let reached = taken.read_span(&span)?;

            // Remember where the read stopped, so that the next read need not scan the span from
            // its beginning.
            let mut index = self.lock();
            if index.generation() == generation && taken.next <= span.end {
                index.add_point(taken.next, span.segment.number, reached);
            }
        }
        Ok(taken.entries)
    }
}

/// The entries collected by a read so far, and the limits of that read.
struct PendingRead {
    entries: Vec<Entry<Payload>>,
    bytes: usize,
    next: Index,
    to: Index,
    max_bytes: usize,
}

impl PendingRead {
    fn is_done(&self) -> bool {
        !self.entries.is_empty() && (self.next > self.to || self.bytes >= self.max_bytes)
    }

    /// Reads the requested entries from `span`. Returns the file offset at which reading stopped.
    fn read_span(&mut self, span: &Span) -> Result<usize, LogError> {
        let file = span.segment.file().context("cannot open", &span.segment.path)?;
        let mut offset = span.offset;
        let mut want = POINT_BYTES;
        while self.next <= span.end && !self.is_done() {
            let buffer = span.segment.read(&file, offset, want)?;
            let (used, needed) = self.decode_buffer(span, offset, &buffer)?;
            offset += used;
            want = needed.max(POINT_BYTES);
        }
        Ok(offset)
    }

    /// Decodes the complete records in `buffer`. Returns the number of bytes consumed and the
    /// number of bytes needed for the next record.
    fn decode_buffer(
        &mut self,
        span: &Span,
        start: usize,
        buffer: &Bytes,
    ) -> Result<(usize, usize), LogError> {
        let mut at = 0;
        while self.next <= span.end && !self.is_done() {
            let rest = &buffer[at..];
            let file_offset = start + at;
            let total = rest
                .get(..RECORD_HEADER_BYTES)
                .map_or(RECORD_HEADER_BYTES, |head| parse(head).total());

            // The record extends past the buffer, so the caller must read more.
            if total > rest.len() {
                if file_offset.saturating_add(total) > span.segment.capacity {
                    let what = "the file ends in the middle of a record";
                    return Err(span.segment.damaged(file_offset, what));
                }
                return Ok((at, total));
            }
            let ProbeResult::Record(head) = probe(rest, span.segment.seed, file_offset) else {
                let what = "the checksum of the record does not match";
                return Err(span.segment.damaged(file_offset, what));
            };
            let body = at + RECORD_HEADER_BYTES..at + RECORD_HEADER_BYTES + head.length;
            at += total;

            // Skip other kinds of records, and entries before the requested one.
            if !is_entry(head.kind) {
                continue;
            }
            let index = entry_position(&rest[RECORD_HEADER_BYTES..]).map(|position| position.index);
            if index.is_some_and(|index| index < self.next) {
                continue;
            }
            let record = decode(head, buffer.slice(body));
            match record.and_then(|record| encoding::convert(span.segment.encoding, record)) {
                Some(Record::Entry(entry)) if entry.index == self.next => {
                    self.bytes += total;
                    self.next += 1;
                    self.entries.push(entry);
                }
                _ => {
                    let what = format!("no entry {} where it should be", self.next);
                    return Err(span.segment.damaged(file_offset, what));
                }
            }
        }
        Ok((at, 0))
    }
}

impl Segment {
    /// Reads up to `want` bytes starting at `offset`.
    fn read(&self, file: &File, offset: usize, want: usize) -> Result<Bytes, LogError> {
        let mut buffer = vec![0; want.min(self.capacity.saturating_sub(offset))];
        let read = file.read_exact_at(&mut buffer, offset as u64);
        read.context("cannot read", &self.path)?;
        Ok(buffer.into())
    }
}
