//! How often Redis's clients got each kind of error.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::os::sync::locked;

/// Scripts can invent any number of codes.
const MAX_CODES: usize = 128;
const MAX_CODE_BYTES: usize = 32;

/// Stands for the codes above the limit, and for first words that are no codes. Those may be a user's
/// data, and all users see the counts.
const OTHER: &str = "OTHER";

/// The number of error replies for each code, such as `WRONGTYPE`.
#[derive(Default, Debug)]
pub struct ErrorStats(Mutex<BTreeMap<String, u64>>);

impl ErrorStats {
    /// Counts an error with this text.
    pub fn add(&self, text: &[u8]) {
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let is_code = (1..=MAX_CODE_BYTES).contains(&word.len())
            && word.iter().all(|byte| matches!(byte, b'A'..=b'Z' | b'_'));
        let mut counts = locked(&self.0);
        let fits = |code: &&str| counts.len() < MAX_CODES || counts.contains_key(*code);
        let code = str::from_utf8(word).ok().filter(|_| is_code).filter(fits).unwrap_or(OTHER);
        *counts.entry(code.to_owned()).or_default() += 1;
    }

    /// The counts, by the codes of the errors.
    pub fn all(&self) -> BTreeMap<String, u64> {
        locked(&self.0).clone()
    }

    /// Forgets all counts.
    pub fn reset(&self) {
        locked(&self.0).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_codes_take_bounded_memory() {
        let stats = ErrorStats::default();
        for first in b'A'..=b'Z' {
            (b'A'..=b'Z').for_each(|second| stats.add(&[first, second]));
        }
        stats.add(b"AA again");
        let all = stats.all();
        assert_eq!((all.len(), all["AA"]), (MAX_CODES + 1, 2));
        assert_eq!(all.values().sum::<u64>(), 26 * 26 + 1);
    }
}
