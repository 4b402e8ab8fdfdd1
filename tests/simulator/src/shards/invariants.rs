//! Checks the invariants that must hold across the states of all shards at all times.

use model::collections::types::{CollectionType, Hash};
use model::commands::{UNACKED, UnackedPop};
use model::item::{CHANNELS_DB, DATABASES, Db};
use model::response::ItemSource as _;
use model::shards::{Layout, Slots, Stage, slot_of};
use state::keystore::Keystore;

use super::cluster::Cluster;
use crate::oracle::Violation;

/// Checks that a shard stores only those of `keys` that are in its own slots. Any other key would be
/// hidden.
pub(super) fn check_stored_keys(
    cluster: usize,
    keystore: &Keystore,
    keys: &[&str],
) -> Result<(), Violation> {
    let Some(layout) = keystore.settings().shard_layout() else { return Ok(()) };
    let is_own =
        |key: &str| layout.stage != Stage::Reserved && layout.holds(slot_of(key.as_bytes()));
    match keys.iter().find(|key| !is_own(key) && keystore.lookup(key.as_bytes(), false).is_ok()) {
        None => Ok(()),
        Some(key) => Err(Violation::new(
            "a shard stores only keys of its own slots",
            format!("cluster {cluster} stores {key:?} with the layout {layout}"),
        )),
    }
}

/// Checks that no slot is served by two clusters, and that no cluster to which an active shard
/// redirects clients still serves all keys.
pub(super) fn check_ownership<'a>(
    clusters: impl Iterator<Item = &'a Cluster> + Clone,
) -> Result<(), Violation> {
    let running = clusters.filter(|cluster| cluster.is_running());
    for cluster in running.clone() {
        let Some(layout) = active_layout(cluster) else { continue };
        for other in running.clone().filter(|other| other.number != cluster.number) {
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

/// Returns whether a shard with `layout` has neither a move nor an upgrade to complete.
pub(super) fn is_at_rest(layout: &Layout) -> bool {
    layout.moves.is_idle() && (layout.forwards() || layout.stage != Stage::Active)
}

/// Checks shards that are [at rest](is_at_rest).
pub(super) fn check_at_rest(shards: &[&Cluster]) -> Result<(), Violation> {
    let layouts = shards.iter().map(|it| it.layout().expect("the cluster is a shard"));
    if layouts.clone().map(|it| it.held_slots().count()).sum::<usize>() != Slots::all().count() {
        let what = Vec::from_iter(layouts.map(Layout::to_string)).join("\n");
        return Err(Violation::new("every slot is served", what));
    }
    for (cluster, layout) in shards.iter().zip(layouts) {
        let expected = &layout.held_slots() | &layout.moves.kept;
        let frozen = cluster.keystore().freeze();
        if let Some(item) =
            frozen.items().find(|it| it.db < DATABASES && !expected.contains_key(it.db, it.key))
        {
            let what = format!("shard {} still has {}", layout.own, item.key.escape_ascii());
            return Err(Violation::new("a shard deletes the items that it has given away", what));
        }
    }
    Ok(())
}

/// Returns the numbers of the jobs in the list `queue` of `db`, and of all unacknowledged pops.
pub(super) fn stored_jobs(keystore: &Keystore, db: Db, queue: &str) -> Vec<usize> {
    let mut jobs = Vec::new();
    if let Some(queue) = keystore.get_in(db, queue.as_bytes()).map(|item| item.collection()) {
        jobs.extend(queue.range(0..queue.len()).map(|entry| job_number(entry.value)));
    }
    if let Some(unacked) = keystore.get_in(CHANNELS_DB, &UNACKED) {
        let unacked = Hash::of(unacked.collection());
        jobs.extend(UnackedPop::all(&unacked).flat_map(|pop| pop.parts()).map(job_number));
    }
    jobs
}

pub(super) fn job_number(job: &[u8]) -> usize {
    String::from_utf8_lossy(job).trim().parse().expect("a job is a number")
}
