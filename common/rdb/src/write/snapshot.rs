//! Writes a snapshot in two passes over its keys. The first makes an [`Outline`], because the
//! version and the sizes of the databases come before the keys.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Result, Sink, Write};

use super::format::{Format, REDIS_5, REDIS_7_0, REDIS_7_2, REDIS_7_4, REDIS_8_8, VALKEY_9};
use super::output::Output;
use super::value::Value;
use crate::checksum::crc64;
use crate::snapshot::{DATABASE, DATABASE_SIZES, END, EXPIRY_MS};

const BUFFER_BYTES: usize = 64 * 1024;

/// The header, the end and the checksum.
const FRAME_BYTES: u64 = 9 + 1 + 8;

/// A key with its value.
#[derive(Debug)]
pub struct Record<'a> {
    /// Its database. Those of a snapshot may come in any order.
    pub db: u8,
    /// The key.
    pub key: &'a [u8],
    /// Its expiry in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The value.
    pub value: Value<'a>,
}

/// For each database, the numbers of its keys and of those that expire.
type Sizes = BTreeMap<u8, [u64; 2]>;

/// What lies between the header and the end.
#[derive(Debug)]
struct Body<W> {
    out: Output<W>,
    selected: Option<u8>,
    /// Those that are not written yet.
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

/// What must be known about a snapshot before it is written.
#[derive(Debug)]
pub struct Outline {
    body: Body<Sink>,
    sizes: Sizes,
}

impl Outline {
    /// That of a snapshot without keys.
    pub fn new(format: Format) -> Self {
        let out = Output::new(io::sink(), format);
        Outline { body: Body { out, selected: None, sizes: Sizes::new() }, sizes: Sizes::new() }
    }

    /// Adds a key, unless the format cannot hold it.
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

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.sizes.values().map(|[keys, _]| keys).sum()
    }

    /// The length of the snapshot, if its keys come in the same order.
    pub fn bytes(&self) -> u64 {
        let mut out = Output::new(io::sink(), self.body.out.format);
        for sizes in self.sizes.values() {
            write_sizes(*sizes, &mut out).expect("a sink takes all bytes");
        }
        FRAME_BYTES + out.position + self.body.out.position
    }

    /// The servers that load the snapshot, in words.
    pub fn readers(&self) -> &'static str {
        match self.body.out.version {
            REDIS_5 => "Redis from 5 on, and Valkey",
            REDIS_7_0 => "Redis from 7.0 on, and Valkey",
            REDIS_7_2 => "Redis from 7.2 on, and Valkey",
            REDIS_7_4 => "Redis from 7.4 on, but not Valkey",
            REDIS_8_8 => "Redis from 8.8 on, but not Valkey",
            _ => "Valkey from 9.1 on, but not Redis",
        }
    }
}

/// Writes the keys of an [`Outline`].
#[derive(Debug)]
pub struct SnapshotWriter<W: Write>(Body<BufWriter<Summed<W>>>);

impl<W: Write> SnapshotWriter<W> {
    /// Writes the header.
    pub fn new(outline: &Outline, out: W) -> Result<Self> {
        let buffered = BufWriter::with_capacity(BUFFER_BYTES, Summed { out, checksum: 0 });
        let mut out = Output::new(buffered, outline.body.out.format);
        let header = match outline.body.out.version {
            VALKEY_9 => format!("VALKEY{VALKEY_9:03}"),
            version => format!("REDIS{version:04}"),
        };
        out.raw(header.as_bytes())?;
        Ok(SnapshotWriter(Body { out, selected: None, sizes: outline.sizes.clone() }))
    }

    /// Writes a key.
    pub fn add(&mut self, record: &Record<'_>) -> Result<()> {
        self.0.add(record)
    }

    /// Writes the code of a library of functions. It may stand between any two keys.
    pub fn add_library(&mut self, code: &[u8]) -> Result<()> {
        self.0.out.library(code)
    }

    /// Writes the end, without which no server loads the snapshot.
    pub fn finish(mut self) -> Result<()> {
        self.0.out.raw(&[END])?;
        let Summed { mut out, checksum } = self.0.out.out.into_inner()?;
        out.write_all(&checksum.to_le_bytes())?;
        out.flush()
    }
}

#[derive(Debug)]
struct Summed<W> {
    out: W,
    checksum: u64,
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let written = self.out.write(bytes)?;
        self.checksum = crc64(self.checksum, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> Result<()> {
        self.out.flush()
    }
}
