//! Checks the invariants that must hold across the states of all shards at all times.

use model::response::ItemSource as _;
use model::shards::{Layout, Stage, slot_of};
use state::keystore::Keystore;

use super::clients::KEYS;
use super::cluster::Cluster;
use crate::oracle::Violation;

/// Checks that a shard stores only keys of its own slots. Any other key would be hidden.
pub(super) fn check_stored_keys(cluster: usize, keystore: &Keystore) -> Result<(), Violation> {
    let Some(layout) = keystore.settings().shard_layout() else { return Ok(()) };
    let is_own =
        |key: &str| layout.stage != Stage::Reserved && layout.holds(slot_of(key.as_bytes()));
    match KEYS
        .into_iter()
        .find(|key| !is_own(key) && keystore.lookup(key.as_bytes(), false).is_ok())
    {
        None => Ok(()),
        Some(key) => Err(Violation::new(
            "a shard stores only keys of its own slots",
            format!("cluster {cluster} stores {key:?} with the layout {layout}"),
        )),
    }
}

/// Checks that no slot is served by two clusters, and that no cluster to which an active shard
/// redirects clients still serves all keys.
pub(super) fn check_ownership(clusters: &[Cluster]) -> Result<(), Violation> {
    let running = || clusters.iter().filter(|cluster| cluster.is_running());
    for cluster in running() {
        let Some(layout) = active_layout(cluster) else { continue };
        for other in running().filter(|other| other.number != cluster.number) {
            let is_member = layout.members.iter().any(|member| member.cluster == other.id());
            let has_joined = other.layout().is_some_and(|it| {
                it.deployment == layout.deployment && it.stage != Stage::Proposed
            });
            let overlaps = active_layout(other)
                .is_some_and(|it| it.held_slots().overlaps(&layout.held_slots()));
            if overlaps || (is_member && !has_joined) {
                return Err(Violation::new(
                    "each slot has one owner",
                    format!(
                        "{} has {layout}, and {} has {:?}",
                        cluster.id(),
                        other.id(),
                        other.layout()
                    ),
                ));
            }
        }
    }
    Ok(())
}

fn active_layout(cluster: &Cluster) -> Option<&Layout> {
    cluster.layout().filter(|layout| layout.stage == Stage::Active)
}
