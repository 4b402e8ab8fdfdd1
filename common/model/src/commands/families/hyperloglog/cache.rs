//! The last counts of this thread, by the hashes of their sketches. They are no part of the state.

use std::cell::RefCell;

use xxhash_rust::xxh3::xxh3_128;

use super::estimate::{self, REGISTERS};
use super::sketch::Sketch;
use crate::commands::draft::Reply;

const SLOTS: usize = 4096;

thread_local! {
    static COUNTS: RefCell<Vec<Option<(u128, u64)>>> = RefCell::new(vec![None; SLOTS]);
}

/// The number of distinct elements in a sketch.
pub(super) fn count(sketch: &Sketch) -> Result<u64, Reply> {
    let hash = xxh3_128(sketch.bytes());
    COUNTS.with_borrow_mut(|counts| match &mut counts[hash as usize % SLOTS] {
        Some((known, count)) if *known == hash => Ok(*count),
        slot => {
            let mut registers = [0; REGISTERS];
            sketch.merge_into(&mut registers)?;
            Ok(slot.insert((hash, estimate::count(&registers))).1)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sketches_that_share_a_slot_keep_their_counts() {
        let mut sketch = Sketch::default();
        let mut registers = [0; REGISTERS];
        for register in 0..400 {
            sketch.raise(register, 1).unwrap();
            registers[register] = 1;
            let expected = estimate::count(&registers);
            assert_eq!([count(&sketch), count(&sketch)], [Ok(expected), Ok(expected)]);
        }
        assert!(COUNTS.with_borrow(|counts| counts.iter().flatten().count()) < 400);
    }
}
