//! Parses the decimal numbers of commands such as `INCRBYFLOAT`.

use crate::commands::draft::{Draft, Reply};
use crate::commands::float::Float;

pub(super) const NOT_A_FLOAT: Reply = Reply::static_error("ERR value is not a valid float");

/// No valid float is this long, so the rest of a longer string need not be read.
pub(super) const TOO_LONG_FOR_A_FLOAT: usize = 8 * 1024;

/// Parses a number, and charges the transaction for the work.
pub(super) fn parse_float(draft: &mut Draft<'_>, text: &[u8]) -> Option<Float> {
    let mut work_bytes = 0;
    let float = Float::parse(text, &mut work_bytes);
    draft.charge(work_bytes);
    float
}
