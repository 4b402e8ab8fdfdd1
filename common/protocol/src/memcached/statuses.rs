//! How the outcome of a write is expressed in the text, meta and binary protocols.

use bytes::BytesMut;
use model::operation::Outcome;

use super::status::{self, Status};
use super::texts::{NON_NUMERIC, OK};
use super::tokens::{put_line, put_number};

/// The representation of one outcome in each protocol.
pub(super) struct OutcomeStatus {
    /// The reply line for a text command. Empty for `Outcome::Number`, whose reply is the number
    /// itself.
    pub(super) text: &'static str,
    /// The status for a meta command, or `None` if it replies with the text command's line.
    pub(super) meta: Option<&'static str>,
    /// The status of a binary frame.
    pub(super) binary: Status,
}

/// The status of a successful meta command.
pub(super) const META_DONE: &str = "HD";

impl OutcomeStatus {
    /// Returns the representations of `outcome`. This is the one place to extend when an outcome is
    /// added.
    #[inline]
    pub(super) fn of(outcome: Outcome) -> OutcomeStatus {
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
            Outcome::NonNumeric => (NON_NUMERIC, None, status::NOT_A_NUMBER),
            Outcome::Number(_) => ("", Some(META_DONE), status::DONE),
            // Only `mg` produces these outcomes, and it replies with the item.
            Outcome::Found | Outcome::Won => (META_DONE, Some(META_DONE), status::DONE),
        };
        OutcomeStatus { text, meta, binary }
    }
}

/// Writes the reply line for a text command's outcome.
#[inline]
pub(super) fn put_outcome_line(outcome: Outcome, out: &mut BytesMut) {
    if let Outcome::Number(number) = outcome {
        put_number(out, number);
    }
    put_line(OutcomeStatus::of(outcome).text, out);
}
