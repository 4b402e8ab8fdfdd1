//! Writes `DUMP` payloads and RDB snapshots. Each gets the oldest RDB version that can hold its
//! values, so most servers accept it.
//!
//! A snapshot takes two passes over its keys. The first builds an [`Outline`], because the version
//! and the sizes of the databases precede the keys. The second uses a [`SnapshotWriter`].

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufWriter, Error, Result, Sink, Write};
use std::str::FromStr;

use collections::Collection;
use collections::types::{Element, Hash, ItemType, PageCursor, StringView, TypedCollection};

use crate::checksum::crc64;
use crate::lzf::Compressor;
use crate::snapshot::{AUXILIARY, DATABASE, DATABASE_SIZES, END, EXPIRY_MS, LIBRARY};
use crate::write_stream::write_stream;

const BUFFER_BYTES: usize = 64 * 1024;

/// The length above which a value of type string stays uncompressed, because compressing it takes
/// up to twice its size in memory. The limit does not apply to the elements of collections.
const MAX_COMPRESSED_BYTES: usize = 64 * 1024 * 1024;

/// The size of the header, the end marker and the checksum.
const FRAME_BYTES: u64 = 9 + 1 + 8;

/// A key with its value.
#[derive(Debug)]
pub struct Record<'a> {
    /// The key's database. A snapshot's databases may come in any order.
    pub db: u8,
    /// The key.
    pub key: &'a [u8],
    /// The key's expiry in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The value.
    pub value: Value<'a>,
}

/// For each database, the number of keys and the number of keys with a TTL.
type Sizes = BTreeMap<u8, [u64; 2]>;

/// Writes the part of a snapshot between the header and the end marker.
#[derive(Debug)]
struct Body<W> {
    out: Output<W>,
    selected: Option<u8>,
    /// The sizes of the databases that have not been selected yet.
    sizes: Sizes,
}

impl<W: Write> Body<W> {
    fn add(&mut self, record: &Record<'_>) -> Result<()> {
        if self.selected.replace(record.db) != Some(record.db) {
            self.out.raw(&[DATABASE])?;
            self.out.number(record.db.into())?;
            if let Some(sizes) = self.sizes.remove(&record.db) {
                write_sizes(sizes, &mut self.out)?;
            }
        }
        if record.expires_ms.is_some() {
            self.out.raw(&[EXPIRY_MS])?;
            self.out.time(record.expires_ms)?;
        }
        record.value.write(Some(record.key), &mut self.out)
    }
}

fn write_sizes(sizes: [u64; 2], out: &mut Output<impl Write>) -> Result<()> {
    out.raw(&[DATABASE_SIZES])?;
    sizes.into_iter().try_for_each(|size| out.number(size))
}

/// The information about a snapshot that must be collected before it can be written.
#[derive(Debug)]
pub struct Outline {
    body: Body<Sink>,
    fields: Vec<(&'static str, String)>,
    is_compressed: bool,
    sizes: Sizes,
}

impl Outline {
    /// Creates an empty outline for an uncompressed snapshot.
    pub fn new(format: Format) -> Self {
        let out = Output::new(io::sink(), format);
        Outline {
            body: Body { out, selected: None, sizes: Sizes::new() },
            sizes: Sizes::new(),
            fields: Vec::new(),
            is_compressed: false,
        }
    }

    /// Creates an empty outline for a compressed file, which may turn out shorter than
    /// [`Outline::bytes`].
    ///
    /// If `has_field_expiry` is `false`, hash fields are written without their TTLs. This suits the
    /// snapshot at the start of an append-only file, because later commands in that file can set
    /// the TTLs.
    pub fn for_file(format: Format, has_field_expiry: bool) -> Self {
        let mut outline = Outline { is_compressed: true, ..Outline::new(format) };
        outline.body.out.has_field_expiry = has_field_expiry;
        outline
    }

    /// Adds an auxiliary field, which servers skip.
    pub fn add_field(&mut self, name: &'static str, value: String) {
        self.body.out.field(name, &value).expect("writing to a sink cannot fail");
        self.fields.push((name, value));
    }

    /// Adds a key. Fails if the format cannot hold its value.
    pub fn add(&mut self, record: &Record<'_>) -> Result<()> {
        let [keys, expiring] = self.sizes.entry(record.db).or_default();
        *keys += 1;
        *expiring += u64::from(record.expires_ms.is_some());
        self.body.add(record)
    }

    /// Adds the code of a library of functions.
    pub fn add_library(&mut self, code: &[u8]) -> Result<()> {
        self.body.out.library(code)
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        self.sizes.values().map(|[keys, _]| keys).sum()
    }

    /// Returns the length of the uncompressed snapshot, assuming that its keys are written in the
    /// same order as they were added to the outline.
    pub fn bytes(&self) -> u64 {
        let mut out = Output::new(io::sink(), self.body.out.format);
        for sizes in self.sizes.values() {
            write_sizes(*sizes, &mut out).expect("writing to a sink cannot fail");
        }
        FRAME_BYTES + out.position + self.body.out.position
    }

    /// Returns a description, for users, of the servers that can load the snapshot.
    pub fn compatible_servers(&self) -> &'static str {
        match self.body.out.version {
            REDIS_5 => "Redis from 5 on, and Valkey",
            REDIS_7_0 => "Redis from 7.0 on, and Valkey",
            REDIS_7_2 => "Redis from 7.2 on, and Valkey",
            REDIS_7_4 => "Redis from 7.4 on, but not Valkey",
            REDIS_8_6 => "Redis from 8.6 on, but not Valkey",
            REDIS_8_8 => "Redis from 8.8 on, but not Valkey",
            _ => "Valkey from 9.1 on, but not Redis",
        }
    }
}

/// Writes the keys of an [`Outline`].
#[derive(Debug)]
pub struct SnapshotWriter<W: Write>(Body<BufWriter<ChecksumWriter<W>>>);

impl<W: Write> SnapshotWriter<W> {
    /// Writes the header.
    pub fn new(outline: &Outline, out: W) -> Result<Self> {
        let buffered = BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter { out, checksum: 0 });
        let mut out = Output::new(buffered, outline.body.out.format);
        let header = match outline.body.out.version {
            VALKEY_9 => format!("VALKEY{VALKEY_9:03}"),
            version => format!("REDIS{version:04}"),
        };
        out.raw(header.as_bytes())?;
        outline.fields.iter().try_for_each(|(name, value)| out.field(name, value))?;
        out.has_field_expiry = outline.body.out.has_field_expiry;
        out.compressor = outline.is_compressed.then(Compressor::new);
        Ok(SnapshotWriter(Body { out, selected: None, sizes: outline.sizes.clone() }))
    }

    /// Writes a key.
    pub fn add(&mut self, record: &Record<'_>) -> Result<()> {
        self.0.add(record)
    }

    /// Writes the code of a function library. It may be placed between any two keys.
    pub fn add_library(&mut self, code: &[u8]) -> Result<()> {
        self.0.out.library(code)
    }

    /// Writes the end marker and the checksum, without which no server loads the snapshot.
    pub fn finish(mut self) -> Result<()> {
        self.0.out.raw(&[END])?;
        let ChecksumWriter { mut out, checksum } = self.0.out.out.into_inner()?;
        out.write_all(&checksum.to_le_bytes())?;
        out.flush()
    }
}

/// A writer that computes the checksum of everything written to it.
#[derive(Debug)]
struct ChecksumWriter<W> {
    out: W,
    checksum: u64,
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let written = self.out.write(bytes)?;
        self.checksum = crc64(self.checksum, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> Result<()> {
        self.out.flush()
    }
}

// The servers for which a snapshot is written.

/// The RDB version that came with Redis 5.
pub const REDIS_5: u16 = 9;
/// The RDB version that came with Redis 7.0.
pub const REDIS_7_0: u16 = 10;
pub(crate) const REDIS_7_2: u16 = 11;
/// The RDB version that came with Redis 7.4.
pub const REDIS_7_4: u16 = 12;
/// The RDB version that came with Redis 8.6.
pub const REDIS_8_6: u16 = 13;
/// The RDB version that came with Redis 8.8.
pub const REDIS_8_8: u16 = 14;
/// The RDB version that came with Valkey 9.
pub const VALKEY_9: u16 = 80;

/// The target server. It matters only for the few values that have no encoding which all servers
/// read:
///
/// | format | TTLs of hash fields | idempotent producers | released entries |
/// | --- | --- | --- | --- |
/// | `Redis`, `Redis88` | kept | kept | kept |
/// | `Redis86` | kept | kept | reassigned |
/// | `Redis74`, `Valkey` | kept | dropped | reassigned |
/// | `Redis70`, `Redis6` | an error | dropped | reassigned |
///
/// *Idempotent producers* are a stream's records of `XADD IDMP`. *Released entries* are pending
/// entries that `XNACK` has left without a consumer. Where the format cannot express them, they are
/// reassigned to a consumer with an empty name.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Format {
    /// Writes each value in an encoding that loses nothing, for the oldest Redis that has one.
    #[default]
    Redis,
    /// For Redis 7.4.
    Redis74,
    /// For Redis 8.6.
    Redis86,
    /// For Redis 7.0. Stream consumers also lose the times of their last deliveries.
    Redis70,
    /// For Valkey 9.1, which has its own encodings for TTLs of hash fields and for stream nodes.
    Valkey,
    /// For Redis 8.8. Unlike `Redis`, this always uses that version's encoding of stream nodes.
    Redis88,
    /// For Redis 6. Stream consumers also lose the times of their last deliveries, and streams lose
    /// their counters of added, deleted and read entries.
    Redis6,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Format::Redis => "redis",
            Format::Redis6 => "redis-6",
            Format::Redis70 => "redis-7.0",
            Format::Redis74 => "redis-7.4",
            Format::Redis86 => "redis-8.6",
            Format::Redis88 => "redis-8.8",
            Format::Valkey => "valkey",
        })
    }
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let all = [
            Format::Redis,
            Format::Redis6,
            Format::Redis70,
            Format::Redis74,
            Format::Redis86,
            Format::Redis88,
            Format::Valkey,
        ];
        let found = all.into_iter().find(|it| it.to_string().eq_ignore_ascii_case(text.trim()));
        found.ok_or("write redis, redis-6, redis-7.0, redis-7.4, redis-8.6, redis-8.8 or valkey")
    }
}

/// A value to be written.
#[derive(Debug)]
pub enum Value<'a> {
    /// A string.
    String(StringView<'a>),
    /// A collection, and how far the stored expiry times of its elements are ahead of the Unix
    /// times that Redis expects, in milliseconds. The writer subtracts that difference.
    Collection(Box<TypedCollection>, u64),
}

impl Value<'_> {
    /// Wraps a collection, omitting the elements whose deadlines are at or before `passed_ms`.
    pub fn of(item_type: ItemType, collection: Collection, passed_ms: u64, ahead_ms: u64) -> Self {
        Value::Collection(TypedCollection::of(item_type, collection, passed_ms).into(), ahead_ms)
    }

    /// Serializes the value as `DUMP` does.
    pub fn payload(&self) -> Vec<u8> {
        /// Space for the type code, a length, the version and the checksum.
        const FRAME_BYTES: usize = 20;
        let known_bytes = if let Value::String(string) = self { string.len() } else { 0 };
        let mut out = Output::new(Vec::with_capacity(known_bytes + FRAME_BYTES), Format::Redis);
        self.write(None, &mut out).expect("writing `Format::Redis` to a Vec cannot fail");
        out.into_payload()
    }

    fn write(&self, key: Option<&[u8]>, out: &mut Output<impl Write>) -> Result<()> {
        match self {
            Value::String(string) => {
                out.begin((ItemType::String.info().rdb_code, REDIS_5), key)?;
                // A string must be contiguous to be compressed. Otherwise it is written in parts.
                if out.compressor.is_some() && string.len() <= MAX_COMPRESSED_BYTES {
                    return out.text(&string.full_slice());
                }
                out.count(string.len())?;
                string.parts(0..string.len()).try_for_each(|part| out.raw(part))
            }
            Value::Collection(collection, ahead_ms) => match &**collection {
                TypedCollection::Hash(hash) => write_hash(hash, *ahead_ms, key, out),
                TypedCollection::Stream(stream) => write_stream(stream, key, out),
                other => write_rows(other, key, out),
            },
        }
    }
}

/// Writes a collection as a count followed by its members, each with its score if it has one.
fn write_rows(
    collection: &TypedCollection,
    key: Option<&[u8]>,
    out: &mut Output<impl Write>,
) -> Result<()> {
    out.begin((collection.item_type().info().rdb_code, REDIS_5), key)?;
    out.count(collection.length())?;
    let mut write_row = |element: Element<'_>| match element {
        Element::Member(member) => out.text(member),
        Element::Scored(member, score) => {
            out.text(member).and_then(|()| out.raw(&score.to_le_bytes()))
        }
        other => unreachable!("{other:?} needs a writer of its own"),
    };
    collection.read_page(PageCursor::default(), &mut write_row).map(drop)
}

fn write_hash(
    hash: &Hash,
    ahead_ms: u64,
    key: Option<&[u8]>,
    out: &mut Output<impl Write>,
) -> Result<()> {
    let expiry = |name: &[u8]| hash.deadline_ms(name).map(|ms| ms.saturating_sub(ahead_ms));
    let earliest_ms =
        hash.fields().filter_map(|(name, _)| expiry(name)).min().filter(|_| out.has_field_expiry);

    // Choose the type code. A hash needs a newer encoding only if some field has a TTL.
    match (earliest_ms, out.format) {
        (None, _) => out.begin((ItemType::Hash.info().rdb_code, REDIS_5), key)?,
        (Some(_), Format::Valkey) => out.begin((22, VALKEY_9), key)?,
        (Some(_), Format::Redis | Format::Redis74 | Format::Redis86 | Format::Redis88) => {
            out.begin((24, REDIS_7_4), key)?;
            out.time(earliest_ms)?;
        }
        (Some(_), Format::Redis6 | Format::Redis70) => {
            return Err(Error::other(format!(
                "the hash `{}` has fields that expire, which Redis 7.0 lacks: choose the format \
                 redis or valkey, or use HPERSIST",
                key.unwrap_or_default().escape_ascii()
            )));
        }
    }

    // Redis stores a relative expiry before each field, and Valkey an absolute one after it.
    out.count(hash.len())?;
    for (name, value) in hash.fields() {
        if let (
            Some(earliest_ms),
            Format::Redis | Format::Redis74 | Format::Redis86 | Format::Redis88,
        ) = (earliest_ms, out.format)
        {
            out.number(expiry(name).map_or(0, |ms| ms - earliest_ms + 1))?;
        }
        out.text(name)?;
        out.text(value)?;
        if let (Some(_), Format::Valkey) = (earliest_ms, out.format) {
            out.time(expiry(name))?;
        }
    }
    Ok(())
}

/// Serializes the code of function libraries as `FUNCTION DUMP` does.
pub fn payload_of_libraries<'a>(libraries: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Output::new(Vec::new(), Format::Redis);
    for code in libraries {
        out.library(code).expect("writing to a Vec cannot fail");
    }
    out.into_payload()
}

// Writes numbers and strings in the encodings that `input.rs` reads.

#[derive(Debug)]
pub(crate) struct Output<W> {
    out: W,
    pub(crate) format: Format,
    /// The RDB version that the values so far need.
    pub(crate) version: u16,
    /// The number of bytes written so far.
    position: u64,
    has_field_expiry: bool,
    compressor: Option<Compressor>,
}

impl<W: Write> Output<W> {
    fn new(out: W, format: Format) -> Self {
        Output {
            out,
            format,
            version: REDIS_5,
            position: 0,
            has_field_expiry: true,
            compressor: None,
        }
    }

    /// Writes a value's type code and key, and raises the RDB version to the one that introduced
    /// the code. A payload has no key.
    pub(crate) fn begin(&mut self, (code, version): (u8, u16), key: Option<&[u8]>) -> Result<()> {
        self.version = self.version.max(version);
        self.raw(&[code])?;
        key.map_or(Ok(()), |key| self.text(key))
    }

    fn library(&mut self, code: &[u8]) -> Result<()> {
        self.begin((LIBRARY, REDIS_7_0), None)?;
        self.text(code)
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.position += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    pub(crate) fn number(&mut self, number: u64) -> Result<()> {
        let bytes = number.to_be_bytes();
        let (first, rest) = match number {
            ..0x40 => return self.raw(&bytes[7..]),
            0x40..0x4000 => (0x40 | bytes[6], 7),
            0x4000..0x1_0000_0000 => (0x80, 4),
            _ => (0x81, 0),
        };
        self.raw(&[first])?;
        self.raw(&bytes[rest..])
    }

    pub(crate) fn count(&mut self, count: usize) -> Result<()> {
        self.number(count as u64)
    }

    pub(crate) fn text(&mut self, text: &[u8]) -> Result<()> {
        let mut compressor = self.compressor.take();
        let stored = compressor.as_mut().and_then(|it| it.compress(text));
        if let Some(stored) = stored {
            self.raw(&[0xc3])?;
            self.count(stored.len())?;
        }
        self.count(text.len())?;
        self.raw(stored.unwrap_or(text))?;
        self.compressor = compressor;
        Ok(())
    }

    fn field(&mut self, name: &str, value: &str) -> Result<()> {
        self.raw(&[AUXILIARY])?;
        self.text(name.as_bytes())?;
        self.text(value.as_bytes())
    }

    /// Writes a time in Unix milliseconds, or -1 for none.
    pub(crate) fn time(&mut self, ms: Option<u64>) -> Result<()> {
        self.raw(&ms.map_or(-1, |ms| i64::try_from(ms).unwrap_or(i64::MAX)).to_le_bytes())
    }
}

impl Output<Vec<u8>> {
    /// Adds the version and the checksum.
    fn into_payload(self) -> Vec<u8> {
        let mut payload = self.out;
        payload.extend(self.version.to_le_bytes());
        payload.extend(crc64(0, &payload).to_le_bytes());
        payload
    }
}
