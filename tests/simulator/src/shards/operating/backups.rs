//! Simulates an operator who runs `store backup`, which backs up one shard after the other while
//! slots move, and takes backups again until they cover every slot.

use std::collections::BTreeMap;

use model::shards::{Layout, ShardId, coverage};
use state::keystore::Keystore;

use super::deployment::Deployment;
use crate::oracle::Violation;
use crate::shards::cluster::Cluster;
use crate::shards::disk::Checkpoint;

#[derive(Default)]
pub(super) struct Backups {
    /// The newest backup from which each cluster can be restored.
    pub(super) newest: BTreeMap<usize, Checkpoint>,
    run: Option<Run>,
}

/// One run of `store backup`.
struct Run {
    /// The keys that had been acknowledged when it began.
    keys: Vec<usize>,
    /// The shards that are still to be backed up.
    remaining: Vec<ShardId>,
    taken: BTreeMap<ShardId, Keystore>,
}

impl Backups {
    /// Backs up a single shard.
    pub(super) fn take(&mut self, cluster: &mut Cluster) {
        if cluster.is_current() {
            self.newest.insert(cluster.number, cluster.backup());
        }
    }

    /// Sometimes takes the next step of a run. The run fails while a shard is lost.
    pub(super) fn advance(
        &mut self,
        deployment: &mut Deployment,
        is_shard_lost: bool,
    ) -> Result<(), Violation> {
        self.run.take_if(|_| is_shard_lost);
        if is_shard_lost || !deployment.network.rng.chance(5) {
            return Ok(());
        }
        let directory = deployment.directory();
        let mut run = self.run.take().unwrap_or_else(|| Run {
            keys: deployment.ledger.required(),
            remaining: directory.keys().copied().collect(),
            taken: BTreeMap::new(),
        });
        let network = &mut deployment.network;
        let id = run.remaining.swap_remove(network.rng.below(run.remaining.len() as u64) as usize);
        let cluster = directory.get(&id).map(|number| &mut network.clusters[*number]);
        let is_shard = |it: &&mut Cluster| it.layout().is_some_and(Layout::is_established);
        let Some(cluster) = cluster.filter(|it| it.is_current()).filter(is_shard) else {
            return Ok(());
        };
        self.take(cluster);
        run.taken.insert(id, self.newest[&cluster.number].load(&mut network.rng).0);

        if run.remaining.is_empty() {
            let layouts = run.taken.values().filter_map(|it| it.settings().shard_layout().cloned());
            let Err(gap) = coverage::check(&Vec::from_iter(layouts)) else {
                let backups = Vec::from_iter(run.taken.into_values());
                return deployment.ledger.check_backups(&run.keys, &backups);
            };
            run.remaining.extend(gap.behind);
        }
        self.run = Some(run);
        Ok(())
    }
}
