//! Remembers why items left the table, so that `stats` can report why a `get` missed.
//!
//! For example, `user/7` expires, and the sweep frees it a few milliseconds later (see `expiry`).
//! When a client asks for `user/7` a minute later, the table has no trace of it, but the request
//! should still count toward `get_expired`.
//!
//! This is a direct-mapped cache in which the latest key wins its slot, so it takes little memory
//! and remembers roughly the last [`SLOTS`] removals. It is not part of the replicated state.

use model::response::MissReason;

const SLOTS: usize = 1 << 16;

/// The number of separately allocated parts that the slots are divided into.
const PARTS: usize = 1 << 7;

/// The mask for an entry's low bits, which hold the reason. The other bits come from the key's
/// hash.
const REASON_MASK: u64 = 3;
const EXPIRED: u64 = 1;
const FLUSHED: u64 = 2;

/// One entry per slot, where 0 means empty. Each part is allocated on first use, so a few expired
/// items cost little memory.
#[derive(Default)]
pub(crate) struct MissReasons(Vec<Vec<u64>>);

impl MissReasons {
    /// Records why the item with this hash left the table.
    pub(crate) fn record(&mut self, hash: u64, why: MissReason) {
        let reason = match why {
            MissReason::Absent if self.reason_for(hash) == MissReason::Absent => return,
            MissReason::Absent => 0,
            MissReason::Expired => EXPIRED,
            MissReason::Flushed => FLUSHED,
        };
        let (part, at) = locate(hash);
        self.0.resize(PARTS, Vec::new());
        self.0[part].resize(SLOTS / PARTS, 0);
        self.0[part][at] = hash & !REASON_MASK | reason;
    }

    /// Returns the reason why there is no item with this hash.
    #[inline]
    pub(crate) fn reason_for(&self, hash: u64) -> MissReason {
        let (part, at) = locate(hash);
        let entry = self.0.get(part).and_then(|part| part.get(at));
        // The XOR leaves only the reason bits if the entry belongs to this hash.
        match entry.map(|entry| entry ^ hash & !REASON_MASK) {
            Some(EXPIRED) => MissReason::Expired,
            Some(FLUSHED) => MissReason::Flushed,
            _ => MissReason::Absent,
        }
    }
}

/// Returns the part that holds the entry for `hash`, and the index within that part.
fn locate(hash: u64) -> (usize, usize) {
    let place = (hash >> 32) as usize % SLOTS;
    (place % PARTS, place / PARTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_reason_is_known_until_another_key_takes_the_place() {
        let mut reasons = MissReasons::default();
        let key = 0x1234_5678_9abc_def0;
        let other = 0xffff_5678_9abc_def0;
        reasons.record(key, MissReason::Absent);
        assert_eq!(reasons.reason_for(key), MissReason::Absent);
        for why in
            [MissReason::Expired, MissReason::Flushed, MissReason::Absent, MissReason::Expired]
        {
            reasons.record(key, why);
            assert_eq!(reasons.reason_for(key), why);
            assert_eq!(reasons.reason_for(other), MissReason::Absent);
        }
        reasons.record(other, MissReason::Absent);
        assert_eq!(
            reasons.reason_for(key),
            MissReason::Expired,
            "nothing was known of the other one"
        );
        reasons.record(other, MissReason::Flushed);
        assert_eq!(
            (reasons.reason_for(key), reasons.reason_for(other)),
            (MissReason::Absent, MissReason::Flushed)
        );
    }
}
