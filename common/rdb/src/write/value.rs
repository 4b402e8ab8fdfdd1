//! Writes a value in the plainest encoding of its type.

use std::io::{Error, Result, Write};

use collections::types::{Hash, List, Set, SortedSet, Stream, StringView};

use super::format::{Format, REDIS_5, REDIS_7_4, VALKEY_9};
use super::output::Output;
use super::stream;

/// A value to be written.
#[derive(Debug)]
pub enum Value<'a> {
    /// A string.
    String(StringView<'a>),
    /// A list.
    List(List),
    /// A set.
    Set(Set),
    /// A sorted set.
    SortedSet(SortedSet),
    /// A hash.
    Hash {
        /// Its fields.
        hash: Hash,
        /// How far their deadlines are ahead of Redis's times of expiry.
        ahead_ms: u64,
    },
    /// A stream.
    Stream(Stream),
}

impl Value<'_> {
    /// What `DUMP` returns.
    pub fn payload(&self) -> Vec<u8> {
        /// The code, a length, the version and the checksum.
        const FRAME_BYTES: usize = 20;
        let known_bytes = if let Value::String(string) = self { string.len() } else { 0 };
        let mut out = Output::new(Vec::with_capacity(known_bytes + FRAME_BYTES), Format::Redis);
        self.write(None, &mut out).expect("this format has all values, and memory takes all bytes");
        out.into_payload()
    }

    pub(super) fn write(&self, key: Option<&[u8]>, out: &mut Output<impl Write>) -> Result<()> {
        let mut begin = |code, count| {
            out.begin((code, REDIS_5), key)?;
            out.count(count)
        };
        match self {
            Value::String(string) => {
                begin(0, string.len())?;
                string.parts(0..string.len()).try_for_each(|part| out.raw(part))
            }
            Value::List(list) => {
                begin(1, list.len())?;
                list.range(0..list.len()).try_for_each(|element| out.text(element))
            }
            Value::Set(set) => {
                begin(2, set.len())?;
                set.members().try_for_each(|member| out.text(member))
            }
            Value::SortedSet(set) => {
                begin(5, set.len())?;
                set.members().try_for_each(|(member, score)| {
                    out.text(member)?;
                    out.raw(&score.to_le_bytes())
                })
            }
            Value::Hash { hash, ahead_ms } => write_hash(hash, *ahead_ms, key, out),
            Value::Stream(stream) => stream::write(stream, key, out),
        }
    }
}

fn write_hash(
    hash: &Hash,
    ahead_ms: u64,
    key: Option<&[u8]>,
    out: &mut Output<impl Write>,
) -> Result<()> {
    let expiry = |name: &[u8]| hash.deadline_ms(name).map(|ms| ms.saturating_sub(ahead_ms));
    let earliest_ms = hash.fields().filter_map(|(name, _)| expiry(name)).min();
    match (earliest_ms, out.format) {
        (None, _) => out.begin((4, REDIS_5), key)?,
        (Some(_), Format::Valkey) => out.begin((22, VALKEY_9), key)?,
        (Some(_), Format::Redis | Format::Redis88) => {
            out.begin((24, REDIS_7_4), key)?;
            out.time(earliest_ms)?;
        }
        (Some(_), Format::Redis70) => {
            return Err(Error::other(format!(
                "the hash `{}` has fields that expire, which Redis 7.0 lacks: choose the format \
                 redis or valkey, or use HPERSIST",
                key.unwrap_or_default().escape_ascii()
            )));
        }
    }
    out.count(hash.len())?;
    for (name, value) in hash.fields() {
        if let (Some(earliest_ms), Format::Redis | Format::Redis88) = (earliest_ms, out.format) {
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

/// The code of libraries, as `FUNCTION DUMP` returns it.
pub fn payload_of_libraries<'a>(libraries: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Output::new(Vec::new(), Format::Redis);
    for code in libraries {
        out.library(code).expect("memory takes all bytes");
    }
    out.into_payload()
}
