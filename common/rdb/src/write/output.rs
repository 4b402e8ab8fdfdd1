//! Writes the numbers and strings of `input.rs`.

use std::io::{Result, Write};

use super::format::{Format, REDIS_5, REDIS_7_0};
use crate::checksum::crc64;
use crate::snapshot::LIBRARY;

#[derive(Debug)]
pub(super) struct Output<W> {
    pub(super) out: W,
    pub(super) format: Format,
    /// The version that the values so far need.
    pub(super) version: u16,
    /// How many bytes it has written.
    pub(super) position: u64,
}

impl<W: Write> Output<W> {
    pub(super) fn new(out: W, format: Format) -> Self {
        Output { out, format, version: REDIS_5, position: 0 }
    }

    /// Begins a value whose code came with `version`. In a payload, it has no key.
    pub(super) fn begin(&mut self, (code, version): (u8, u16), key: Option<&[u8]>) -> Result<()> {
        self.version = self.version.max(version);
        self.raw(&[code])?;
        key.map_or(Ok(()), |key| self.text(key))
    }

    pub(super) fn library(&mut self, code: &[u8]) -> Result<()> {
        self.begin((LIBRARY, REDIS_7_0), None)?;
        self.text(code)
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.position += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    pub(super) fn number(&mut self, number: u64) -> Result<()> {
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

    pub(super) fn count(&mut self, count: usize) -> Result<()> {
        self.number(count as u64)
    }

    pub(super) fn text(&mut self, text: &[u8]) -> Result<()> {
        self.count(text.len())?;
        self.raw(text)
    }

    /// A time in Unix milliseconds, or -1 for none.
    pub(super) fn time(&mut self, ms: Option<u64>) -> Result<()> {
        self.raw(&ms.map_or(-1, |ms| i64::try_from(ms).unwrap_or(i64::MAX)).to_le_bytes())
    }
}

impl Output<Vec<u8>> {
    /// Adds the version and the checksum.
    pub(super) fn into_payload(self) -> Vec<u8> {
        let mut payload = self.out;
        payload.extend(self.version.to_le_bytes());
        payload.extend(crc64(0, &payload).to_le_bytes());
        payload
    }
}
