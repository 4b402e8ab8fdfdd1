//! Excerpts, which are standalone files of committed entries. Together with a backup, they allow
//! restoring to any point in time after the backup.
//!
//! # Format, version 1
//!
//! Integers are little-endian.
//!
//! ```text
//! excerpt   0   8  "STOREEXC"
//!           8   4  version (1)
//!           12  8  index of the first entry
//!           20  8  index of the last entry
//!           28  4  CRC32C of bytes 0..28; also the seed of the records
//!           32  .  the entries, each as a record of a log-file; `durable` and `votes` are 0
//! ```

use bytes::{Buf, BufMut, Bytes};
use raft::Entry;
use state::command::Payload;

use super::frame::{FrameContext, ProbeResult, RECORD_HEADER_BYTES as FRAME_HEAD_BYTES, probe};
use super::record::{Record, decode, entry_bytes, put_entry};

const MAGIC: &[u8; 8] = b"STOREEXC";
const VERSION: u32 = 1;
const EXCERPT_HEADER_BYTES: usize = 32;

/// Encodes `entries`, which must be consecutive, as an excerpt.
pub fn write_excerpt(entries: &[Entry<Payload>]) -> Vec<u8> {
    let index = |entry: Option<&Entry<Payload>>| entry.map_or(0, |entry| entry.index);
    let length = entries.iter().map(entry_bytes).sum::<usize>();
    let mut out = Vec::with_capacity(EXCERPT_HEADER_BYTES + length);
    out.put_slice(MAGIC);
    out.put_u32_le(VERSION);
    out.put_u64_le(index(entries.first()));
    out.put_u64_le(index(entries.last()));
    let seed = crc32c::crc32c(&out);
    out.put_u32_le(seed);
    for entry in entries {
        put_entry(&mut out, FrameContext { seed, offset: 0, durable: 0, votes: 0 }, entry);
    }
    out
}

/// Decodes a complete excerpt.
///
/// # Errors
/// Returns a description of the problem. A damaged excerpt is never decoded partially.
pub fn read_excerpt(bytes: &Bytes) -> Result<Vec<Entry<Payload>>, &'static str> {
    let head = bytes.get(..EXCERPT_HEADER_BYTES).ok_or("its header is truncated")?;
    let mut fields = head.strip_prefix(MAGIC).ok_or("it is not a log excerpt")?;
    let version = fields.get_u32_le();
    let first = fields.get_u64_le();
    let last = fields.get_u64_le();
    let seed = fields.get_u32_le();
    if seed != crc32c::crc32c(&head[..EXCERPT_HEADER_BYTES - 4]) {
        return Err("the checksum of its header does not match");
    }
    if version != VERSION {
        return Err("a newer program wrote it");
    }
    let mut entries = Vec::new();
    let mut at = EXCERPT_HEADER_BYTES;
    for index in first..=last {
        let ProbeResult::Record(head) = probe(&bytes[at..], seed, at) else {
            return Err("an entry in it is damaged");
        };
        let body = at + FRAME_HEAD_BYTES..at + FRAME_HEAD_BYTES + head.length;
        at += head.total();
        match decode(head, bytes.slice(body)) {
            Some(Record::Entry(entry)) if entry.index == index => entries.push(entry),
            _ => return Err("its entries are not consecutive"),
        }
    }
    if at == bytes.len() { Ok(entries) } else { Err("there are bytes after its last entry") }
}

#[cfg(test)]
mod tests {
    use raft::{Body, Membership, NodeId};

    use super::*;

    #[test]
    fn excerpt_round_trips_and_rejects_any_damage() {
        let membership = Membership::from_voters([(NodeId(3), b"there".as_slice().into())]);
        let bodies = [
            Body::Noop,
            Body::Command(Payload(Bytes::from_static(b"set color blue"))),
            Body::Membership(membership),
        ];
        let entries: Vec<_> =
            (7..).zip(bodies).map(|(index, body)| Entry { index, term: 2, body }).collect();
        let bytes = Bytes::from(write_excerpt(&entries));
        assert_eq!(read_excerpt(&bytes), Ok(entries));
        for at in 0..bytes.len() {
            assert!(read_excerpt(&bytes.slice(..at)).is_err(), "cut at {at}");
            let mut changed = bytes.to_vec();
            changed[at] ^= 0x10;
            assert!(read_excerpt(&changed.into()).is_err(), "changed at {at}");
        }
        assert!(read_excerpt(&[&bytes[..], b"x"].concat().into()).is_err());
    }
}
