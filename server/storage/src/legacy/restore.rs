//! The format of the first entry of a cluster that is restored or recovered from old data.

use state::keystore::Keystore;

use super::checkpoint::COUNTED_WRITES;

/// The first format whose releases know the revision offset, which the first entry raises.
const REVISION_OFFSETS: u32 = 4;

/// Returns the format for the first entry of a new cluster that starts with `keystore`.
///
/// Releases that do not know the revision offset must not read the entry. A recovered cluster must
/// also count client writes: if it meets the cluster that it replaced, those counts decide which of
/// them keeps running.
pub fn first_entry_format(keystore: &Keystore, is_recovered: bool) -> u32 {
    keystore.stamp().version.max(if is_recovered { COUNTED_WRITES } else { REVISION_OFFSETS })
}

/// Returns the number of client writes in `keystore`, or `None` if its format does not count them.
pub fn counted_writes(keystore: &Keystore) -> Option<u64> {
    (keystore.stamp().version >= COUNTED_WRITES).then(|| keystore.position().writes)
}
