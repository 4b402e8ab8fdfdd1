//! Writes from the log of format 0 keep the meaning that they had.

use model::operation::{Operation, Outcome, Stamp};

use crate::keystore::{Applied, Keystore};

/// The index of every item that format 0 has stored. Its checkpoints do not have the real ones. It
/// is lower than that of any flush.
pub const ITEM_INDEX: u64 = 0;

/// Whether `incr` and `decr` took this value for a number, if it fits into 64 bits. Today they also
/// take a sign, white space, and more leading zeros.
fn is_number(value: &[u8]) -> bool {
    (1..=20).contains(&value.len()) && value.iter().all(u8::is_ascii_digit)
}

impl Keystore {
    /// Like [`Keystore::execute`]. The item is the same as if it came from a checkpoint of format 0.
    #[cold]
    pub(crate) fn execute_format0(
        &mut self,
        stamp: Stamp,
        operation: &Operation<&[u8]>,
        hash: u64,
    ) -> Applied {
        if let Operation::Arithmetic(count) = operation
            && self.find(hash, count.key).is_some_and(|item| !is_number(item.value))
        {
            return Applied::Done(Outcome::NonNumeric);
        }
        let applied = std::mem::replace(&mut self.position.applied, ITEM_INDEX);
        let result = self.execute(stamp, operation, hash);
        self.position.applied = applied;
        result
    }
}
