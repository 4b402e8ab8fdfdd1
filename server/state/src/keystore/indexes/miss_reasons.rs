//! Remembers why items have left the table, so that `stats` can say why a `get` found nothing.
//!
//! For example, `user/7` expires, and the sweep frees its memory a few milliseconds later (see
//! `expiry`). When a client asks for `user/7` after a minute, the table knows nothing of it, but
//! `get_expired` should count that request.
//!
//! There is one place for many keys, and the last one has it. So this takes little memory, and
//! knows the latest [`PLACES`] or so. It is not part of the replicated state.

use model::response::Missing;

const PLACES: usize = 1 << 16;

/// The places are in so many parts.
const PARTS: usize = 1 << 7;

/// The lowest bits of an entry are the reason, the others are from the hash of the key.
const REASON: u64 = 3;
const EXPIRED: u64 = 1;
const FLUSHED: u64 = 2;

/// An entry for each place; 0 for none. A part has no memory before it has an entry, so a few expired
/// items cost little.
#[derive(Default)]
pub(crate) struct MissReasons(Vec<Vec<u64>>);

impl MissReasons {
    /// Notes that the item with this hash has left the table.
    pub(crate) fn note(&mut self, hash: u64, why: Missing) {
        let reason = match why {
            Missing::Absent if self.why(hash) == Missing::Absent => return,
            Missing::Absent => 0,
            Missing::Expired => EXPIRED,
            Missing::Flushed => FLUSHED,
        };
        let (part, at) = locate(hash);
        self.0.resize(PARTS, Vec::new());
        self.0[part].resize(PLACES / PARTS, 0);
        self.0[part][at] = hash & !REASON | reason;
    }

    /// Why there is no item with this hash.
    #[inline]
    pub(crate) fn why(&self, hash: u64) -> Missing {
        let (part, at) = locate(hash);
        let entry = self.0.get(part).and_then(|part| part.get(at));
        match entry.map(|entry| entry ^ hash & !REASON) {
            Some(EXPIRED) => Missing::Expired,
            Some(FLUSHED) => Missing::Flushed,
            _ => Missing::Absent,
        }
    }
}

/// The part of an entry, and its place there.
fn locate(hash: u64) -> (usize, usize) {
    let place = (hash >> 32) as usize % PLACES;
    (place % PARTS, place / PARTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_reason_is_known_until_another_key_takes_the_place() {
        let mut reasons = MissReasons::default();
        let (key, other) = (0x1234_5678_9abc_def0, 0xffff_5678_9abc_def0);
        reasons.note(key, Missing::Absent);
        assert_eq!(reasons.why(key), Missing::Absent);
        for why in [Missing::Expired, Missing::Flushed, Missing::Absent, Missing::Expired] {
            reasons.note(key, why);
            assert_eq!(reasons.why(key), why);
            assert_eq!(reasons.why(other), Missing::Absent);
        }
        reasons.note(other, Missing::Absent);
        assert_eq!(reasons.why(key), Missing::Expired, "nothing was known of the other one");
        reasons.note(other, Missing::Flushed);
        assert_eq!((reasons.why(key), reasons.why(other)), (Missing::Absent, Missing::Flushed));
    }
}
