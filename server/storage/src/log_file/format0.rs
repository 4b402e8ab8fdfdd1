//! Detects segments in [format 0](crate::format0) and converts their entries.

use raft::{Body, Entry};

use super::frame::{RECORD_HEADER_BYTES, RecordHeader, parse};
use super::record::{COMMAND, Record, START};
use super::segment::HEADER_BYTES;
use super::walk::Walk;
use crate::format0::{self, START_BODY_BYTES};

/// Returns whether `head` is the header of a format 0 start record.
pub(super) fn is_start_record(head: RecordHeader) -> bool {
    head.kind == START && head.length == START_BODY_BYTES
}

/// Returns whether the segment in `bytes` is in format 0. If its start record is damaged, the
/// format is inferred from its commands.
pub(super) fn is_segment(bytes: &[u8], walk: &Walk) -> bool {
    let mut gaps = walk.gaps.iter().peekable();
    let mut at = HEADER_BYTES;
    let mut has_commands = false;
    while at < walk.end {
        if let Some(gap) = gaps.next_if(|gap| gap.at == at) {
            at = gap.end;
            continue;
        }
        let head = parse(&bytes[at..at + RECORD_HEADER_BYTES]);
        let body = &bytes[at + RECORD_HEADER_BYTES..][..head.length];
        match head.kind {
            START => return is_start_record(head),
            // Skip the entry's index and term, which take 16 bytes.
            COMMAND if body.get(16..).is_some_and(format0::is_command) => has_commands = true,
            COMMAND => return false,
            _ => {}
        }
        at += head.total();
    }
    has_commands
}

/// Converts `record` to the current format if `is_format0` is set. Returns `None` if the record
/// holds an invalid format 0 command.
pub(super) fn convert(is_format0: bool, record: Record) -> Option<Record> {
    match record {
        Record::Entry(Entry { index, term, body: Body::Command(old) }) if is_format0 => {
            let body = Body::Command(format0::convert_command(&old.0)?);
            Some(Record::Entry(Entry { index, term, body }))
        }
        record => Some(record),
    }
}
