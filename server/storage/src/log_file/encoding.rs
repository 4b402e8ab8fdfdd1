//! Determines the [`Encoding`] of a segment, and converts its entries.

use raft::{Body, Entry};

use super::frame::{RECORD_HEADER_BYTES, parse};
use super::record::{COMMAND, Record, START};
use super::segment::HEADER_BYTES;
use super::walk::Walk;
use crate::legacy::log::Encoding;

/// Returns the encoding of the segment in `bytes`. If its start record is damaged, the encoding is
/// inferred from its commands, and is an old one only if all of them appear to have it.
pub(super) fn of_segment(bytes: &[u8], walk: &Walk) -> Encoding {
    let mut gaps = walk.gaps.iter().peekable();
    let mut at = HEADER_BYTES;
    let mut inferred = Encoding::Current;
    while at < walk.end {
        if let Some(gap) = gaps.next_if(|gap| gap.at == at) {
            at = gap.end;
            continue;
        }
        let head = parse(&bytes[at..at + RECORD_HEADER_BYTES]);
        let body = &bytes[at + RECORD_HEADER_BYTES..][..head.length];
        match head.kind {
            START => return Encoding::of_start_record(head.length),
            COMMAND => {
                // Skip the entry's index and term, which take 16 bytes.
                inferred = Encoding::of_command(body.get(16..).unwrap_or_default());
                if inferred == Encoding::Current {
                    break;
                }
            }
            _ => {}
        }
        at += head.total();
    }
    inferred
}

/// Converts a record of a segment with this encoding. Returns `None` if the record holds a command
/// that cannot be converted.
pub(super) fn convert(encoding: Encoding, record: Record) -> Option<Record> {
    match record {
        Record::Entry(Entry { index, term, body: Body::Command(command) }) => {
            let body = Body::Command(encoding.convert(command)?);
            Some(Record::Entry(Entry { index, term, body }))
        }
        record => Some(record),
    }
}
