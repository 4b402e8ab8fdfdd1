//! Records a change of a shard's [`Layout`] in its settings.

use crate::commands::draft::Draft;
use crate::settings::{CLUSTER_CLIENTS, DATABASE_ARRIVALS, SHARD_LAYOUT};
use crate::shards::{Layout, Slots};

/// Records that the transaction gives slots to the shard. See
/// [`with_arrival`](crate::settings::ClusterSettings::with_arrival) for the arguments.
pub(super) fn record_arrival(draft: &mut Draft<'_>, gain: (&Layout, &Slots), last_revision: u64) {
    if let Some(value) = draft.settings().with_arrival(gain, draft.revision() + 1, last_revision) {
        draft.configure(DATABASE_ARRIVALS, &value);
    }
}

/// Replaces the layout with `json`. `forwards` is whether the new layout
/// [does](Layout::forwards).
pub(super) fn store_layout(draft: &mut Draft<'_>, json: &str, forwards: bool) {
    // A shard of release 1.1.0 has served cluster clients even if the setting was off.
    let is_upgrade = forwards && draft.shard_layout().is_some_and(|old| !old.forwards());
    if is_upgrade && draft.settings().get(CLUSTER_CLIENTS) == Some(false) {
        draft.configure(CLUSTER_CLIENTS, "true");
    }
    draft.configure(SHARD_LAYOUT, json);
}
