//! The outcomes of writes in the words of each of the three protocols.

use bytes::BytesMut;
use model::operation::Outcome;

use super::status::{self, Status};
use super::texts::{NON_NUMERIC, OK};
use super::words::{put_line, put_number};

/// An outcome in the words of each protocol.
pub(super) struct Wording {
    /// The line of a text command. A number has its digits instead.
    pub(super) text: &'static str,
    /// The status of a meta command. `None` if it answers with the line of the text command.
    pub(super) meta: Option<&'static str>,
    /// The status of a binary frame.
    pub(super) binary: Status,
}

/// The status of meta commands that have done what they should.
pub(super) const META_DONE: &str = "HD";

impl Wording {
    /// The words for `outcome`. A new outcome gets its words in all protocols here.
    #[inline]
    pub(super) fn of(outcome: Outcome) -> Wording {
        let (text, meta, binary) = match outcome {
            Outcome::Stored => ("STORED", Some(META_DONE), status::DONE),
            Outcome::NotStored => ("NOT_STORED", Some("NS"), status::NOT_STORED),
            Outcome::Exists => ("EXISTS", Some("EX"), status::EXISTS),
            Outcome::NotFound => ("NOT_FOUND", Some("NF"), status::NOT_FOUND),
            Outcome::Deleted => ("DELETED", Some(META_DONE), status::DONE),
            Outcome::Touched => ("TOUCHED", Some(META_DONE), status::DONE),
            Outcome::Opened | Outcome::Flushed | Outcome::Replied => {
                (OK, Some(META_DONE), status::DONE)
            }
            Outcome::NonNumeric => (NON_NUMERIC, None, status::NO_NUMBER),
            Outcome::Number(_) => ("", Some(META_DONE), status::DONE),
            // Only `mg` has these outcomes, and it answers with the item.
            Outcome::Found | Outcome::Won => (META_DONE, Some(META_DONE), status::DONE),
        };
        Wording { text, meta, binary }
    }
}

/// Writes the line that answers a text command.
#[inline]
pub(super) fn put_outcome_line(outcome: Outcome, out: &mut BytesMut) {
    if let Outcome::Number(number) = outcome {
        put_number(out, number);
    }
    put_line(Wording::of(outcome).text, out);
}
