//! Creates, lists and reads segments, the numbered files that make up the write-ahead log. See the
//! [parent module](super) for their layout.
//!
//! Segments are prepared before they are needed. In a prepared segment, the header is followed by
//! zeros or by the stale contents of a reused file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes};
use raft::Index;

use super::error::{Context, LogError};
use super::high_water;
use crate::files::errors::{Reaction, diagnose};
use crate::files::{self, File, sync_dir};
use crate::legacy::log::Encoding;

/// The size of a segment's header, which is also the offset of the first record.
pub(super) const HEADER_BYTES: usize = 64;

const MAGIC: &[u8; 8] = b"STORELOG";
const VERSION: u32 = 1;
const SUFFIX: &str = "segment";
/// The suffix of a segment that is being created.
pub(super) const TEMP_SUFFIX: &str = "segment.tmp";
/// The suffix of an old segment that waits to be reused.
pub(super) const FREE_SUFFIX: &str = "segment.free";
/// The subdirectory of the log for segments that are kept permanently.
pub(super) const ARCHIVE: &str = "archive";

/// The number of zeros written between syncs when filling a segment. Small steps keep the syncs of
/// the active segment from waiting for one large sync.
const STEP_BYTES: usize = 256 * 1024;

/// The size of each read when a file cannot be read in one piece.
const BLOCK_BYTES: usize = 4096;

/// The header of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    /// The id of the log, which is the same in all of its segments.
    pub(super) log: u128,
    /// The segment number, starting at 1.
    pub(super) number: u64,
    /// The seed for the checksums of the segment's records.
    pub(super) seed: u32,
    /// Whether the file was filled with zeros, as opposed to being reused from an old segment.
    pub(super) zeroed: bool,
}

/// A segment that can be written and read. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) seed: u32,
    pub(super) zeroed: bool,
    /// The size of the file, which must hold all records including the seal.
    pub(super) capacity: usize,
    pub(super) path: Arc<Path>,
    /// The open file, while the segment is being written. Other segments are opened for each read.
    pub(super) file: Option<Arc<File>>,
    /// The last index of the log before this segment, or `None` if the segment has no start record.
    pub(super) before: Option<Index>,
    /// The encoding of the commands. Entries may be appended only if it is the current one.
    pub(super) encoding: Encoding,
}

pub(super) fn path_of(dir: &Path, number: u64) -> PathBuf {
    path_with_suffix(dir, number, SUFFIX)
}

pub(super) fn path_with_suffix(dir: &Path, number: u64, suffix: &str) -> PathBuf {
    dir.join(format!("{number:010}.{suffix}"))
}

/// The files in a log directory. Segments are sorted by number.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) segments: Vec<(u64, PathBuf)>,
    pub(super) free: Vec<(u64, PathBuf)>,
    /// Temporary files left by a process that exited while creating a segment.
    pub(super) temp_files: Vec<PathBuf>,
}

/// Lists the segments in `dir`.
///
/// # Errors
/// Fails if the directory cannot be read or contains unexpected files.
pub(super) fn list(dir: &Path) -> Result<Listing, LogError> {
    let mut listing = Listing::default();
    for path in files::list(dir).context("cannot list", dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name == ARCHIVE || high_water::COPIES.contains(&&*name) {
            continue;
        }
        let (number, suffix) = name.split_once('.').unwrap_or((&name, ""));
        let number =
            number.parse::<u64>().ok().filter(|n| path == path_with_suffix(dir, *n, suffix));
        match (number, suffix) {
            (Some(number), SUFFIX) => listing.segments.push((number, path)),
            (Some(number), FREE_SUFFIX) => listing.free.push((number, path)),
            (Some(_), TEMP_SUFFIX) => listing.temp_files.push(path),
            _ => return Err(LogError::Foreign { file: path, what: "its name".to_owned() }),
        }
    }
    listing.segments.sort_unstable();
    listing.free.sort_unstable();
    Ok(listing)
}

/// The result of reading a segment's header.
#[derive(Debug)]
pub(super) enum HeaderFound {
    Good(Header),
    /// The header had one flipped bit, which has been corrected here.
    Corrected(Header),
    Damaged(&'static str),
}

impl Header {
    pub(super) fn encode(&self, salt: u64) -> [u8; HEADER_BYTES] {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(HEADER_BYTES as u32);
        bytes.put_u128_le(self.log);
        bytes.put_u64_le(self.number);
        bytes.put_u64_le(salt);
        bytes.put_u8(u8::from(!self.zeroed));
        bytes.resize(HEADER_BYTES - 4, 0);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        let mut header = [0; HEADER_BYTES];
        header.copy_from_slice(&bytes);
        header
    }

    /// Decodes and verifies the header of segment `number`. `path` is used only in error messages.
    ///
    /// # Errors
    /// Fails if the file is not this segment or was written by a newer version.
    pub(super) fn decode(bytes: &[u8], path: &Path, number: u64) -> Result<HeaderFound, LogError> {
        let header = bytes.get(..HEADER_BYTES).and_then(|bytes| bytes.try_into().ok());
        let Some(mut header): Option<[u8; HEADER_BYTES]> = header else {
            return Ok(HeaderFound::Damaged("it is shorter than its header"));
        };
        if checksum_matches(&header) {
            return Ok(HeaderFound::Good(Self::parse(&header, path, number)?));
        }

        // Check whether a single flipped bit explains the mismatch.
        for bit in 0..HEADER_BYTES * 8 {
            header[bit / 8] ^= 1 << (bit % 8);
            if &header[..8] == MAGIC && checksum_matches(&header) {
                return Ok(HeaderFound::Corrected(Self::parse(&header, path, number)?));
            }
            header[bit / 8] ^= 1 << (bit % 8);
        }

        // The file is a damaged segment if its magic or its number survives, or if the header is
        // all zeros. Otherwise, it is some other file.
        let number_matches = (&header[32..40]).get_u64_le() == number;
        if &header[..8] != MAGIC && !number_matches && header.iter().any(|byte| *byte != 0) {
            let what = "it does not begin with a segment header".to_owned();
            return Err(LogError::Foreign { file: path.to_owned(), what });
        }
        Ok(HeaderFound::Damaged("the checksum of its header does not match"))
    }

    fn parse(header: &[u8; HEADER_BYTES], path: &Path, number: u64) -> Result<Self, LogError> {
        let file = || path.to_owned();
        if &header[..8] != MAGIC {
            let what = "it does not begin with a segment header".to_owned();
            return Err(LogError::Foreign { file: file(), what });
        }
        let seed = (&header[HEADER_BYTES - 4..]).get_u32_le();
        let mut rest = &header[8..];
        let version = rest.get_u32_le();
        if version != VERSION {
            return Err(LogError::NewerVersion { file: file(), version, known: VERSION });
        }
        rest.advance(4);
        let log = rest.get_u128_le();
        let found = rest.get_u64_le();
        rest.advance(8);
        let zeroed = rest.get_u8() == 0;
        if found != number {
            let what = format!("it is segment {found} under another name");
            return Err(LogError::Foreign { file: file(), what });
        }
        Ok(Header { log, number, seed, zeroed })
    }
}

fn checksum_matches(header: &[u8; HEADER_BYTES]) -> bool {
    let (bytes, mut crc) = header.split_at(HEADER_BYTES - 4);
    crc.get_u32_le() == crc32c::crc32c(bytes)
}

impl Segment {
    /// Durably creates segment `number`, filled with zeros. Aborts with `Interrupted` once `stop`
    /// is set.
    pub(super) fn create(
        dir: &Path,
        log: u128,
        number: u64,
        capacity: usize,
        stop: &AtomicBool,
    ) -> io::Result<Segment> {
        Self::create_with(dir, log, number, |file, _| fill_with_zeros(file, 0, capacity, stop))
    }

    /// Durably creates segment `number`. `content` receives the file and the checksum seed, and
    /// writes the contents.
    pub(super) fn create_with(
        dir: &Path,
        log: u128,
        number: u64,
        content: impl FnOnce(&File, u32) -> io::Result<()>,
    ) -> io::Result<Segment> {
        let temp_path = path_with_suffix(dir, number, TEMP_SUFFIX);
        let header = Header { log, number, seed: 0, zeroed: true };
        let result = File::create(&temp_path)
            .and_then(|file| Self::install(dir, file, &temp_path, header, content));
        if result.is_err() {
            // Do not let a partial file occupy space on a full disk. If it cannot be removed now,
            // the next start removes it.
            let _ = files::remove_file(&temp_path);
        }
        result
    }

    /// Durably turns the free segment at `free` into segment `number`. Its blocks are already
    /// allocated, and the new salt invalidates its old records.
    pub(super) fn recycle(dir: &Path, log: u128, number: u64, free: &Path) -> io::Result<Segment> {
        let header = Header { log, number, seed: 0, zeroed: false };
        Self::install(dir, File::open_rw(free)?, free, header, |_, _| Ok(()))
    }

    /// Writes the contents and the header, syncs the file and renames it into place. Nothing
    /// depends on the file's contents until the rename.
    fn install(
        dir: &Path,
        file: File,
        from: &Path,
        header: Header,
        content: impl FnOnce(&File, u32) -> io::Result<()>,
    ) -> io::Result<Segment> {
        let Header { number, zeroed, .. } = header;
        let header = header.encode(rand::random());
        let seed = (&header[HEADER_BYTES - 4..]).get_u32_le();
        content(&file, seed)?;
        file.write_all_at(&header, 0)?;
        file.sync_all()?;
        let path = path_of(dir, number);
        files::rename(from, &path)?;
        sync_dir(dir)?;
        let capacity = file.len()? as usize;
        let path = path.into();
        let file = Some(Arc::new(file));
        let encoding = Encoding::Current;
        Ok(Segment { number, seed, zeroed, capacity, path, file, before: None, encoding })
    }

    /// Creates a handle for an existing segment whose header has been read.
    pub(super) fn from_header(path: &Path, header: Header, capacity: usize) -> Segment {
        let Header { number, seed, zeroed, .. } = header;
        let path = path.into();
        let encoding = Encoding::Current;
        Segment { number, seed, zeroed, capacity, path, file: None, before: None, encoding }
    }

    /// Returns the file for writing, opening it if necessary.
    pub(super) fn open(&mut self) -> io::Result<Arc<File>> {
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => Arc::new(File::open_rw(&self.path)?),
        };
        self.file = Some(Arc::clone(&file));
        Ok(file)
    }

    /// Returns a handle for later reads that does not keep the file open.
    pub(super) fn closed(&self) -> Segment {
        Segment { file: None, ..self.clone() }
    }

    /// Returns the file for reading, opening it if necessary.
    pub(super) fn file(&self) -> io::Result<Arc<File>> {
        match &self.file {
            Some(file) => Ok(Arc::clone(file)),
            None => Ok(Arc::new(File::open(&self.path)?)),
        }
    }

    /// Enlarges the segment for a batch that would not fit.
    pub(super) fn grow(&mut self, capacity: usize) -> io::Result<()> {
        let file = self.open()?;
        fill_with_zeros(&file, self.capacity, capacity, &AtomicBool::new(false))?;
        file.sync_all()?;
        self.capacity = capacity;
        Ok(())
    }

    /// Durably overwrites `from..to` with zeros.
    pub(super) fn erase(&mut self, from: usize, to: usize) -> io::Result<()> {
        let file = self.open()?;
        fill_with_zeros(&file, from, to, &AtomicBool::new(false))?;
        file.sync_all()
    }

    pub(super) fn damaged(&self, offset: usize, what: impl Into<String>) -> LogError {
        LogError::damaged(&self.path, offset as u64, what)
    }
}

/// Fills `from..to` with real zeros, so that the blocks are allocated and initialized and a later
/// fdatasync has no metadata to write.
pub(super) fn fill_with_zeros(
    file: &File,
    from: usize,
    to: usize,
    stop: &AtomicBool,
) -> io::Result<()> {
    let zeros = vec![0; STEP_BYTES.min(to.saturating_sub(from))];
    let mut at = from;
    while at < to {
        if stop.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let step = zeros.len().min(to - at);
        file.write_all_at(&zeros[..step], at as u64)?;
        file.sync_data()?;
        at += step;
    }
    Ok(())
}

/// The contents of a file. Ranges that the disk could not read are listed in `unreadable` and
/// filled with zeros.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) bytes: Bytes,
    pub(super) unreadable: Vec<(usize, usize)>,
}

/// Reads an entire file, or as much of it as the disk can read.
pub(super) fn read_all(path: &Path) -> Result<Content, LogError> {
    if let Ok(bytes) = files::read(path) {
        return Ok(Content { bytes: bytes.into(), unreadable: Vec::new() });
    }
    let file = File::open(path).context("cannot open", path)?;
    let size = file.len().context("cannot read the size of", path)? as usize;
    let mut bytes = vec![0; size];
    let mut unreadable = Vec::new();
    for (number, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
        let from = number * BLOCK_BYTES;
        if let Err(error) = file.read_exact_at(block, from as u64) {
            if diagnose(&error).reaction != Reaction::Restart {
                return Err(error).context("cannot read", path);
            }
            block.fill(0);
            unreadable.push((from, from + block.len()));
        }
    }
    Ok(Content { bytes: bytes.into(), unreadable })
}

/// Reads up to `bytes` from the beginning of the file. Also returns the file's size.
pub(super) fn read_head(path: &Path, bytes: usize) -> io::Result<(Vec<u8>, usize)> {
    let file = File::open(path)?;
    let size = file.len()? as usize;
    let mut head = vec![0; size.min(bytes)];
    file.read_exact_at(&mut head, 0)?;
    Ok((head, size))
}
