//! The delivery tags that were requeued while the cluster had no pop of theirs.
//!
//! A node may give up a pop that is still on its way, as at a deposed leader. Then the requeue overtakes
//! it, and the pop must take nothing: nobody would settle it.

use bytes::Bytes;
use collections::types::SortedSet;

use crate::commands::draft::{Draft, Reply};
use crate::limits::SESSION_TTL;
use crate::operation::CHANNELS_DB;

/// A sorted set in [`CHANNELS_DB`]: each tag, big-endian, with the Unix milliseconds of its requeue.
static WITHDRAWN: Bytes = Bytes::from_static(b"withdrawn");

/// Beyond so many tags, the oldest are forgotten early. Their pops would then be in doubt.
const MOST_TAGS: usize = 64 * 1024;

/// Notes these tags. It forgets old ones, whose sessions have ended or moved past their pops.
pub(super) fn note(draft: &mut Draft<'_>, tags: &[u64]) -> Result<(), Reply> {
    draft.within(CHANNELS_DB, |draft| {
        let now_ms = draft.now_ms() as f64;
        let mut all = draft.open::<SortedSet>(&WITHDRAWN)?;
        for tag in tags {
            draft.step()?;
            all.insert(&tag.to_be_bytes(), now_ms);
        }
        let old = all.count_below_score(now_ms - 2.0 * SESSION_TTL.as_millis() as f64, false);
        let forgotten = old.max(all.len().saturating_sub(MOST_TAGS));
        if forgotten > 0 {
            all.remove_range(0..forgotten);
        }
        draft.save(all)
    })
}

/// Whether the node of this pop has given it up.
pub(crate) fn is_withdrawn(draft: &mut Draft<'_>, tag: u64) -> bool {
    let all = draft.within(CHANNELS_DB, |draft| draft.open::<SortedSet>(&WITHDRAWN));
    all.is_ok_and(|all| all.score(&tag.to_be_bytes()).is_some())
}
