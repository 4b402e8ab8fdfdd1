//! The outcomes of writes.

use bytes::{Buf, BufMut};

/// The outcome of an applied operation, which is the same on all replicas. The replicated state
/// keeps the outcomes of writes that may be retried.
///
/// ```text
/// outcome  code:u8 [number:u64 when code = 255]
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The item was stored.
    Stored,
    /// A condition of the operation was not met.
    NotStored,
    /// The item has changed since its CAS token was read.
    Exists,
    /// The item does not exist.
    NotFound,
    /// The item was removed.
    Deleted,
    /// The session was opened.
    Opened,
    /// The value is not a number.
    NonNumeric,
    /// The expiry time was changed.
    Touched,
    /// The items were removed, or will be removed at the given time.
    Flushed,
    /// The item exists.
    Found,
    /// The item exists, and this client should compute a new value for it.
    Won,
    /// A transaction ran. Its reply is stored alongside this outcome.
    Replied,
    /// The new value after an increment or decrement.
    Number(u64),
}

/// The outcomes that carry no number, indexed by their on-disk codes. Add new outcomes only at the
/// end, and never reorder this list.
const CODES: [Outcome; 12] = [
    Outcome::Stored,
    Outcome::NotStored,
    Outcome::Exists,
    Outcome::NotFound,
    Outcome::Deleted,
    Outcome::Opened,
    Outcome::NonNumeric,
    Outcome::Touched,
    Outcome::Flushed,
    Outcome::Found,
    Outcome::Won,
    Outcome::Replied,
];

const NUMBER: u8 = u8::MAX;

impl Outcome {
    /// Returns whether the reply to the write is the item itself.
    pub fn returns_item(self) -> bool {
        matches!(self, Outcome::Found | Outcome::Won)
    }

    fn code(self) -> u8 {
        match self {
            Outcome::Stored => 0,
            Outcome::NotStored => 1,
            Outcome::Exists => 2,
            Outcome::NotFound => 3,
            Outcome::Deleted => 4,
            Outcome::Opened => 5,
            Outcome::NonNumeric => 6,
            Outcome::Touched => 7,
            Outcome::Flushed => 8,
            Outcome::Found => 9,
            Outcome::Won => 10,
            Outcome::Replied => 11,
            Outcome::Number(_) => NUMBER,
        }
    }

    /// Appends the encoded outcome to `out`.
    pub fn encode(self, out: &mut impl BufMut) {
        out.put_u8(self.code());
        if let Outcome::Number(number) = self {
            out.put_u64_le(number);
        }
    }

    /// Decodes an outcome from the front of `input`. Returns `None` if it is invalid.
    pub fn decode(input: &mut impl Buf) -> Option<Self> {
        match input.try_get_u8().ok()? {
            NUMBER => Some(Outcome::Number(input.try_get_u64_le().ok()?)),
            code => CODES.get(usize::from(code)).copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_round_trip() {
        for outcome in CODES.into_iter().chain([Outcome::Number(0), Outcome::Number(u64::MAX)]) {
            let mut bytes = Vec::new();
            outcome.encode(&mut bytes);
            let mut input = &bytes[..];
            assert_eq!(Outcome::decode(&mut input), Some(outcome));
            assert!(input.is_empty(), "{outcome:?}");
            assert_eq!(Outcome::decode(&mut &bytes[..bytes.len() - 1]), None, "{outcome:?}");
        }
        assert_eq!(Outcome::decode(&mut &[CODES.len() as u8][..]), None);
    }
}
