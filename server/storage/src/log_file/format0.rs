//! Segments of [format 0](crate::format0): recognises them, and has their entries converted.

use raft::{Body, Entry};

use super::frame::{HEAD_BYTES, Head, parse};
use super::record::{COMMAND, Record, START};
use super::segment::HEADER_BYTES;
use super::walk::Walk;
use crate::format0::{self, START_BODY_BYTES};

/// Whether this is the head of a start record of format 0.
pub(super) fn starts(head: Head) -> bool {
    head.kind == START && head.length == START_BODY_BYTES
}

/// Whether the segment with these bytes has format 0. If its start record is damaged, the commands
/// in it tell.
pub(super) fn is_segment(bytes: &[u8], walk: &Walk) -> bool {
    let (mut gaps, mut at, mut has_commands) = (walk.gaps.iter().peekable(), HEADER_BYTES, false);
    while at < walk.end {
        if let Some(gap) = gaps.next_if(|gap| gap.at == at) {
            at = gap.end;
            continue;
        }
        let head = parse(&bytes[at..at + HEAD_BYTES]);
        let body = &bytes[at + HEAD_BYTES..][..head.length];
        match head.kind {
            START => return starts(head),
            // An entry begins with its index and term.
            COMMAND if body.get(16..).is_some_and(format0::is_command) => has_commands = true,
            COMMAND => return false,
            _ => {}
        }
        at += head.total();
    }
    has_commands
}

/// A record in today's form, if it comes from a segment that `is_format0`. `None`: it is not valid.
pub(super) fn convert(is_format0: bool, record: Record) -> Option<Record> {
    match record {
        Record::Entry(Entry { index, term, body: Body::Command(old) }) if is_format0 => {
            let body = Body::Command(format0::convert_command(&old.0)?);
            Some(Record::Entry(Entry { index, term, body }))
        }
        record => Some(record),
    }
}
