//! Remembers delivery tags that were requeued before the cluster had seen their pops.
//!
//! A *delivery tag* identifies one attempt of a blocking pop. A node *requeues* a tag to ask the
//! cluster to put the popped elements back. The node may do this while the pop is still in flight,
//! for example at a deposed leader, so the requeue can arrive first. The late pop must then take
//! nothing, because no node would ever acknowledge or requeue its elements.

use bytes::Bytes;
use collections::types::SortedSet;

use crate::commands::draft::{Draft, Reply};
use crate::item::CHANNELS_DB;
use crate::limits::SESSION_TTL;

/// The key of a sorted set in [`CHANNELS_DB`]. Each member is a big-endian tag, scored by the Unix
/// time of its requeue in milliseconds.
static WITHDRAWN: Bytes = Bytes::from_static(b"withdrawn");

/// The maximum number of tags. Beyond this, the oldest are forgotten early. If the pop of a
/// forgotten tag still arrives, it takes its elements, and the cluster keeps them as a pop in doubt
/// (see `unacked.rs`).
const MAX_TAGS: usize = 64 * 1024;

/// Records `tags` as withdrawn. Also forgets old tags, whose sessions have expired or advanced past
/// their pops.
pub(super) fn record(draft: &mut Draft<'_>, tags: &[u64]) -> Result<(), Reply> {
    draft.within(CHANNELS_DB, |draft| {
        let now_ms = draft.now_ms() as f64;
        let mut withdrawn = draft.open::<SortedSet>(&WITHDRAWN)?;
        for tag in tags {
            draft.step()?;
            withdrawn.insert(&tag.to_be_bytes(), now_ms);
        }
        let expired =
            withdrawn.count_below_score(now_ms - 2.0 * SESSION_TTL.as_millis() as f64, false);
        let forgotten = expired.max(withdrawn.len().saturating_sub(MAX_TAGS));
        if forgotten > 0 {
            withdrawn.remove_range(0..forgotten);
        }
        draft.save(withdrawn)
    })
}

/// Returns whether the client's node has given up on the pop with this tag.
pub(crate) fn is_withdrawn(draft: &mut Draft<'_>, tag: u64) -> bool {
    let withdrawn = draft.within(CHANNELS_DB, |draft| draft.open::<SortedSet>(&WITHDRAWN));
    withdrawn.is_ok_and(|withdrawn| withdrawn.score(&tag.to_be_bytes()).is_some())
}
