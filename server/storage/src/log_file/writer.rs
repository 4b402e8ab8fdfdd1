//! Appends records to the write-ahead log, and moves to the next segment file when the active one
//! is full.
//!
//! Besides entries, the log holds *promises* (the server's term, vote and floor) and *marks*, which
//! record the commit index and compactions. See the [parent module](super) for the record kinds and
//! for the high-water files, which record how far the log has reached.

use std::path::PathBuf;
use std::sync::Arc;

use raft::{Entry, HardState, Index, Position};
use state::command::Payload;

use super::LogOptions;
use super::error::LogError;
use super::frame::FrameContext;
use super::high_water::{HighWater, LogEnd};
use super::reader::LogReader;
use super::record::{
    COMMIT_BYTES, COMPACTED_BYTES, PROMISE_BYTES, Promise, RESERVED_TAIL_BYTES, RESET_BYTES,
    Record, START_BYTES, STOP_BYTES, SegmentStart, entry_bytes, put, put_entry,
};
use super::segment::{HEADER_BYTES, Segment};
use super::spare::SpareMaker;
use crate::files::File;
use crate::legacy::log::Encoding;

/// The maximum size of a segment, which is limited by the 32-bit offsets in records.
pub(super) const MAX_SEGMENT_BYTES: usize = 1 << 31;

/// The capacity that the write buffer shrinks back to once batches are small again.
const BUFFER_BYTES: usize = 1024 * 1024;

/// The page size. A write that enters a new page pads it with zeros.
const PAGE_BYTES: usize = 4096;

/// The write-ahead log, open for writing. See the [module documentation](super) for its contract.
#[derive(Debug)]
pub struct LogFile {
    pub(super) dir: PathBuf,
    pub(super) options: LogOptions,
    /// The size up to which new segments grow.
    pub(super) segment_bytes: usize,
    /// The id of the log.
    pub(super) log: u128,
    pub(super) active: Segment,
    /// The file of the active segment.
    pub(super) file: Arc<File>,
    /// Whether the active segment has its start record.
    pub(super) started: bool,
    /// The offset of the next record.
    pub(super) end: usize,
    /// Everything before this offset of the active segment is durable.
    pub(super) durable: usize,
    pub(super) last: Position,
    pub(super) promise: Promise,
    /// The number of promise records in the log, modulo 65536.
    pub(super) votes: u16,
    /// The number of times that entries have been replaced or dropped.
    pub(super) turns: u64,
    pub(super) commit: Index,
    /// The number of the first segment that is still needed.
    pub(super) first_segment: u64,
    /// Segments that can be freed once the compaction mark is durable.
    pub(super) freed: Vec<Segment>,
    pub(super) buffer: Vec<u8>,
    /// The end of the bytes that a failed attempt may have left after `end`.
    pub(super) failed_write_end: usize,
    /// The background thread that prepares the next segment and disposes of old ones.
    pub(super) spare: SpareMaker,
    pub(super) reader: LogReader,
    /// Whether the high-water files must be updated after the next sync.
    pub(super) high_water_is_stale: bool,
    /// Whether a write or sync has failed in a way that leaves the state of the disk unknown.
    pub(super) poisoned: bool,
}

impl LogFile {
    /// Waits until the background thread that creates and frees segments is idle. Tests use this to
    /// get a deterministic order of file operations.
    #[cfg(any(test, feature = "faults"))]
    pub fn settle(&self) {
        self.spare.settle();
    }

    /// Writes a batch consisting of the term and vote, the entries, and a commit mark if `commit`
    /// has advanced. The batch is durable after the next [`LogFile::sync`]. An entry with an
    /// existing index replaces all entries from that index on.
    ///
    /// # Errors
    /// After [`LogError::NoRoom`] or [`LogError::OutOfOrder`], the log is unchanged. After
    /// [`LogError::Io`], the process must exit.
    pub fn append(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry<Payload>],
        commit: Index,
    ) -> Result<(), LogError> {
        let last = self.check_order(entries)?;
        let commit = commit.min(last);
        let commit_advances = commit > self.commit;
        let size = if hard_state.is_some() { PROMISE_BYTES } else { 0 }
            + entries.iter().map(entry_bytes).sum::<usize>()
            + if commit_advances { COMMIT_BYTES } else { 0 };
        if size == 0 {
            return if self.poisoned { Err(LogError::Poisoned) } else { Ok(()) };
        }

        // Encode the batch. The promise and the commit index change here, and are restored if the
        // write fails.
        let mut context = self.begin(size)?;
        let saved_state = (self.promise, self.votes, self.commit);
        if let Some(hard_state) = hard_state {
            self.promise.hard_state = hard_state;
            put(&mut self.buffer, context, &Record::Promise(self.promise));
            self.votes = self.votes.wrapping_add(1);
            context.votes = self.votes;
            self.high_water_is_stale = true;
        }
        let entries_offset = self.end + self.buffer.len();
        for entry in entries {
            put_entry(&mut self.buffer, context, entry);
        }
        if commit_advances {
            put(&mut self.buffer, context, &Record::Commit(commit));
            self.commit = commit;
        }
        self.write().inspect_err(|_| (self.promise, self.votes, self.commit) = saved_state)?;

        // The batch is in the file, so make its entries visible to readers.
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            self.turns += u64::from(first.index <= self.last.index);
            self.last = Position { index: last.index, term: last.term };
            self.promise.clear_floor_if_reached(self.last);
            self.reader.lock().appended_batch(entries, self.active.number, entries_offset);
        }
        Ok(())
    }

    /// Makes everything written so far durable, with one fdatasync.
    ///
    /// # Errors
    /// After [`LogError::Io`], the process must exit, because the log can no longer guarantee
    /// durability.
    pub fn sync(&mut self) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        if self.durable != self.end {
            self.file.sync_data().map_err(|source| self.sync_failed(source))?;
            self.durable = self.end;
        }
        if std::mem::take(&mut self.high_water_is_stale) {
            self.spare.update_high_water(self.high_water());
        }
        if !self.freed.is_empty() {
            let freed = self.freed.drain(..);
            self.spare.free(freed.map(|freed| (freed.number, freed.path.to_path_buf())).collect());
        }
        Ok(())
    }

    pub(super) fn sync_failed(&mut self, source: std::io::Error) -> LogError {
        self.poisoned = true;
        LogError::Io { what: "cannot sync", path: self.active.path.to_path_buf(), source }
    }

    /// Limits new segments to `bytes`, or to the size in the options if that is smaller.
    ///
    /// Much larger existing segments release their space: free segments immediately, and the active
    /// segment at the next compaction.
    ///
    /// # Errors
    /// Fails like [`LogFile::append`]. The limit takes effect regardless.
    pub fn limit_segment_size(&mut self, bytes: usize) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        self.segment_bytes = bytes.min(self.options.segment_bytes);
        self.spare.resize(self.segment_bytes);
        self.request_spare();
        if self.started && self.active.capacity > 2 * self.segment_bytes {
            self.roll(0)?;
            // Write the new segment's start record now. Compaction always keeps the last segment
            // that has a start record, so it could not free the oversized segment otherwise.
            self.begin(0)?;
            self.write()?;
            self.sync()?;
        }
        Ok(())
    }

    /// Writes a commit mark for the entries up to `commit`, unless the active segment has no space
    /// for it. The mark does not need a sync.
    ///
    /// Call this when idle, so that tools that read the files see all committed entries.
    ///
    /// # Errors
    /// Fails like [`LogFile::append`].
    pub fn record_commit(&mut self, commit: Index) -> Result<(), LogError> {
        let commit = commit.min(self.last.index);
        if commit > self.commit && self.started && self.fits(COMMIT_BYTES) {
            return self.append(None, &[], commit);
        }
        Ok(())
    }

    /// Empties the log so that it continues after `base`, the last entry of a snapshot. The reset
    /// is durable after the next [`LogFile::sync`], which also frees the earlier segments.
    ///
    /// # Errors
    /// Fails like [`LogFile::append`].
    pub fn reset(&mut self, base: Position) -> Result<(), LogError> {
        let context = self.begin(RESET_BYTES + COMPACTED_BYTES)?;
        put(&mut self.buffer, context, &Record::Reset(base));
        let segment = self.active.number;
        put(&mut self.buffer, context, &Record::Compacted { segment, base });
        self.write()?;
        self.turns += 1;
        self.last = base;
        self.commit = self.commit.max(base.index);
        self.promise.clear_floor_if_reached(base);
        self.first_segment = segment;
        self.high_water_is_stale = true;
        let mut index = self.reader.lock();
        index.reset(base);
        self.freed.extend(index.drop_segments(segment));
        Ok(())
    }

    /// Frees the segments that hold only entries before `first`, and returns the first index that
    /// remains. The freed entries must be committed and covered by a durable checkpoint. The active
    /// segment is never freed.
    ///
    /// This call only writes a compaction mark. After the next [`LogFile::sync`], the background
    /// thread reuses, removes or archives the segments.
    ///
    /// # Errors
    /// Fails like [`LogFile::append`].
    pub fn compact(&mut self, first: Index) -> Result<Index, LogError> {
        let first = first.min(self.commit + 1);

        // Find the last segment that can become the first one: all entries before it precede
        // `first`. `base` is the last of those entries.
        let found = {
            let index = self.reader.lock();
            let starts = index.segments().filter_map(|segment| {
                let before = segment.before?;
                (before < first && before >= index.range().0).then_some((segment.number, before))
            });
            starts.last().and_then(|(segment, before)| {
                let term = index.term_at(before)?;
                Some((segment, Position { index: before, term }))
            })
        };
        let Some((segment, base)) = found else { return Ok(self.reader.range().0) };
        // Every segment reserves space for this mark, so no extra space is requested.
        let context = self.begin(0)?;
        put(&mut self.buffer, context, &Record::Compacted { segment, base });
        self.write()?;
        self.first_segment = segment;
        self.high_water_is_stale = true;
        let mut index = self.reader.lock();
        index.compact(base);
        self.freed.extend(index.drop_segments(segment));
        Ok(base.index + 1)
    }

    /// Durably marks a clean shutdown. The log is then known to be complete, so damage in the last
    /// batch is not mistaken for a torn write. More records may still be appended afterwards.
    ///
    /// # Errors
    /// Fails like [`LogFile::sync`].
    pub fn finish(&mut self) -> Result<(), LogError> {
        self.sync()?;
        if self.started && self.fits(STOP_BYTES) {
            self.buffer.clear();
            let context = self.context();
            put(&mut self.buffer, context, &Record::Stop);
            self.write()?;
        }
        self.high_water_is_stale = true;
        self.sync()
    }

    /// Returns a reader that can be used on any thread.
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Returns the size of the log excluding unused space in its segments, accurate to about one
    /// segment.
    pub fn bytes(&self) -> u64 {
        let index = self.reader.lock();
        let full = index
            .segments()
            .filter(|segment| segment.before.is_some() && segment.number != self.active.number);
        full.map(|segment| segment.capacity as u64).sum::<u64>() + self.end as u64
    }

    /// Returns the index of the last entry.
    pub fn last_index(&self) -> Index {
        self.last.index
    }

    /// Checks that `entries` are consecutive, leave no gap in the log and replace no committed
    /// entry. Returns the index at which the log will end.
    fn check_order(&self, entries: &[Entry<Payload>]) -> Result<Index, LogError> {
        let mut last = self.last.index;
        for (position, entry) in entries.iter().enumerate() {
            let index = entry.index;
            let commit = self.commit;
            if index <= commit || index > last + 1 || (position > 0 && index != last + 1) {
                return Err(LogError::OutOfOrder { index, last, commit });
            }
            last = index;
        }
        Ok(last)
    }

    /// Returns whether `size` more bytes fit into the active segment without using the space
    /// reserved at its end.
    fn fits(&self, size: usize) -> bool {
        self.end + size + RESERVED_TAIL_BYTES <= self.active.capacity
    }

    /// Starts a batch, moving to the next segment if the active one cannot hold `size` more bytes.
    fn begin(&mut self, size: usize) -> Result<FrameContext, LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }

        // A segment with an old encoding must not receive current entries, so it counts as full.
        let start = if self.started { 0 } else { START_BYTES };
        if !self.fits(start + size) || (self.active.encoding != Encoding::Current && size > 0) {
            self.roll(HEADER_BYTES + START_BYTES + size + RESERVED_TAIL_BYTES)?;
        }
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES.max(8 * size));
        let context = self.context();
        if !self.started {
            let LogFile { last, promise, commit, first_segment, turns, .. } = *self;
            let bytes = self.active.capacity as u64;
            let start = SegmentStart { last, promise, commit, first_segment, turns, bytes };
            put(&mut self.buffer, context, &Record::Start(start));
            self.high_water_is_stale = true;
            self.active.before = Some(last.index);
            self.reader.lock().add_segment(self.active.clone());
        }
        Ok(context)
    }

    /// Writes the buffered batch at the end of the log, and overwrites anything left by an earlier
    /// failed attempt. See "Writing again" in the [module documentation](super).
    fn write(&mut self) -> Result<(), LogError> {
        let end = self.end + self.buffer.len();
        // Pad a new page with zeros, because a partial write to an uncached page makes the kernel
        // read the page first.
        let begins_page = (end - 1) / PAGE_BYTES * PAGE_BYTES >= self.end;
        let filled = if begins_page { end.next_multiple_of(PAGE_BYTES) } else { end };
        self.buffer
            .resize(filled.min(self.active.capacity).max(self.failed_write_end) - self.end, 0);
        if let Err(source) = self.file.write_all_at(&self.buffer, self.end as u64) {
            self.failed_write_end = self.failed_write_end.max(end);
            let error = LogError::of_call("cannot write", &self.active.path, source);
            self.poisoned = !matches!(error, LogError::NoRoom { .. });
            return Err(error);
        }
        self.end = end;
        self.failed_write_end = 0;
        self.started = true;
        Ok(())
    }

    /// Moves to the next segment, ensuring that it has a capacity of at least `needed` bytes.
    fn roll(&mut self, needed: usize) -> Result<(), LogError> {
        if needed > MAX_SEGMENT_BYTES {
            return Err(self.no_space_error(std::io::ErrorKind::InvalidInput.into()));
        }
        if !self.started {
            // The active segment is still empty, so it is enlarged instead.
            return self.active.grow(needed).map_err(|source| self.no_space_error(source));
        }
        self.request_spare();
        let dir = &self.dir;
        let no_room = |source| LogError::NoRoom { path: dir.clone(), source };
        let spare = self.spare.wait().map_err(no_room)?;
        if spare.capacity < needed {
            spare.grow(needed).map_err(no_room)?;
        }
        let file = spare.open().map_err(no_room)?;
        self.seal()?;
        if let Some(next) = self.spare.take() {
            self.reader.lock().add_segment(self.active.closed());
            self.active = next;
            self.file = file;
            self.started = false;
            self.end = HEADER_BYTES;
            self.durable = HEADER_BYTES;
        }
        self.request_spare();
        Ok(())
    }

    /// Appends a seal to the active segment and syncs it.
    fn seal(&mut self) -> Result<(), LogError> {
        self.buffer.clear();
        let context = self.context();
        put(&mut self.buffer, context, &Record::Seal);
        self.write()?;
        self.sync()
    }

    fn high_water(&self) -> HighWater {
        let end = LogEnd { segment: self.active.number, offset: self.durable as u32 };
        HighWater { end, log: self.log }
    }

    fn context(&self) -> FrameContext {
        let offset = self.end as u32;
        let durable = self.durable as u32;
        FrameContext { seed: self.active.seed, offset, durable, votes: self.votes }
    }

    pub(super) fn request_spare(&mut self) {
        let capacity = (self.active.capacity * 2).min(self.segment_bytes);
        self.spare.request(self.active.number + 1, capacity);
    }

    fn no_space_error(&self, source: std::io::Error) -> LogError {
        LogError::NoRoom { path: self.dir.clone(), source }
    }
}
