//! The outcomes of writes in the words of each protocol, and replies of one line.

use bytes::BufMut;
use model::operation::{MAX_DIGITS, Outcome, put_fields};

use super::binary::status::{self, Status};
use super::texts::{NON_NUMERIC, OK};

/// The line that ends a get.
pub(super) const END_LINE: &[u8] = b"END\r\n";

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
            Outcome::Opened | Outcome::Flushed => (OK, Some(META_DONE), status::DONE),
            Outcome::NonNumeric => (NON_NUMERIC, None, status::NO_NUMBER),
            Outcome::Number(_) => ("", Some(META_DONE), status::DONE),
            // Only `mg` has these outcomes, and it answers with the item.
            Outcome::Found | Outcome::Won => (META_DONE, Some(META_DONE), status::DONE),
        };
        Wording { text, meta, binary }
    }
}

/// The answer to one request other than a get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The outcome of a write.
    Outcome(Outcome),
    /// A whole line without CRLF, e.g. `SERVER_ERROR out of memory storing object`.
    Line(&'static str),
}

impl Reply {
    /// Writes the reply line.
    pub fn write(self, out: &mut impl BufMut) {
        if let Reply::Outcome(Outcome::Number(number)) = self {
            out.put_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        let text = match self {
            Reply::Outcome(outcome) => Wording::of(outcome).text,
            Reply::Line(line) => line,
        };
        out.put_slice(text.as_bytes());
        out.put_slice(b"\r\n");
    }
}

/// Writes a `VALUE` line. The caller must write the value and a line end after it.
pub(super) fn write_value_line(
    out: &mut impl BufMut,
    key: &[u8],
    flags: u32,
    cas: Option<u64>,
    bytes: usize,
) {
    /// Three numbers with a blank before each, and a line end.
    const NUMBERS_BYTES: usize = 3 * (1 + MAX_DIGITS) + 2;
    out.put_slice(b"VALUE ");
    out.put_slice(key);
    put_fields::<NUMBERS_BYTES>(out, |out| {
        let numbers = [Some(flags.into()), Some(bytes as u64), cas];
        for number in numbers.into_iter().flatten() {
            out.put_u8(b' ');
            out.put_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        out.put_slice(b"\r\n");
    });
}

/// Writes the line that ends a get.
pub fn write_end(out: &mut impl BufMut) {
    out.put_slice(END_LINE);
}
