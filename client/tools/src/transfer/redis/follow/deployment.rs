//! Reads which slots each destination owns, and detects that this has changed.
//!
//! A follower sends each key to the shard that owned its slot at the start. A shard refuses the
//! writes to a slot that it has given away, but listing and counting would silently miss the keys of
//! a moving slot. Any slot move therefore makes following fail.

use std::time::Duration;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Op, Transaction, TransactionError};
use futures_util::future::try_join_all;
use model::commands::RELEASE_EXPIRIES;
use model::shards::{Layout, ShardId, SlotRange, Slots, Stage};
use tokio::time::sleep;

use crate::transfer::redis::report::CopyError;
use crate::transfer::redis::target::if_supported;
use crate::transfer::shards::read_layout;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of a shard's layout that must stay the same while it is being written to.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Shard {
    pub(super) id: ShardId,
    pub(super) slots: Slots,
    /// Changes if the shard is restored or replaced.
    generation: u64,
    /// Reveals slots that have moved away and back.
    moved_at_ms: u64,
}

impl Shard {
    /// Fails if the shard is not serving, or is moving slots.
    fn of(layout: &Layout) -> Result<Shard, CopyError> {
        let id = layout.own;
        if layout.stage != Stage::Active {
            return Err(CopyError::Unfit(format!("shard {id} is not serving: see `store status`")));
        } else if !layout.moves.is_idle() {
            return Err(moving_slots(id));
        }
        let mut slots = layout.held_slots();
        // Until the upgrade is complete, no shard owns the other databases. One of them must read
        // their keys nevertheless, to report that they cannot be copied.
        if !layout.forwards() && slots.contains(0) {
            slots = &slots | &Slots::from_iter([SlotRange::DATABASES]);
        }
        let generation = layout.own_member().generation;
        Ok(Shard { id, slots, generation, moved_at_ms: layout.moves.moved_at_ms })
    }
}

/// One unsharded cluster, or all shards of a deployment.
#[derive(Debug)]
pub(super) struct Deployment {
    members: Vec<(Cluster, Option<Shard>)>,
}

impl Deployment {
    /// Fails unless exactly one of `clusters` serves each slot, and none is moving slots.
    pub(super) async fn read(clusters: &[Cluster]) -> Result<Deployment, CopyError> {
        let mut members = Vec::new();
        for cluster in clusters {
            let layout = match read_layout(cluster).await {
                // A restricted user may not run the command.
                read if clusters.len() == 1 => if_supported(read)?.flatten(),
                Err(TransactionError::Failed(why)) => {
                    let needs = "shards need a user with all permissions for this";
                    return Err(CopyError::Unfit(format!("{needs}: {why}")));
                }
                read => read?,
            };
            members.push(match layout {
                Some(layout) => (cluster.pinned(), Some(Shard::of(&layout)?)),
                None => (cluster.clone(), None),
            });
        }
        let shards = || members.iter().filter_map(|(_, shard)| shard.as_ref());
        let covered = shards().fold(Slots::default(), |all, shard| &all | &shard.slots);
        let owned: usize = shards().map(|shard| shard.slots.count()).sum();
        let missing = &Slots::all() - &covered;
        let is_complete =
            shards().count() == members.len() && missing.is_empty() && owned == covered.count();
        if !is_complete && !matches!(members[..], [(_, None)]) {
            let flaw = match missing.is_empty() {
                true => "do not form one deployment".to_owned(),
                false => format!("lack {}", missing.describe()),
            };
            return Err(CopyError::Unfit(format!(
                "the shards that were found {flaw}: see `store status`, and log in as a user with \
                 all permissions"
            )));
        }
        Ok(Deployment { members })
    }

    /// Iterates over the clusters. Each comes with its shard and is pinned to it, unless it is
    /// unsharded.
    pub(super) fn members(&self) -> impl Iterator<Item = (&Cluster, Option<&Shard>)> {
        self.members.iter().map(|(cluster, shard)| (cluster, shard.as_ref()))
    }

    /// Checks that the user may release the expiry times of all keys, which a user with a prefix
    /// may not. On shards, reading the layout has already shown this.
    pub(super) async fn check_permissions(&self) -> Result<(), TransactionError> {
        if let [(cluster, None)] = &self.members[..] {
            // This branch never runs, but the cluster checks its commands.
            let probe = Transaction::new().otherwise([Op::command([RELEASE_EXPIRIES, ""])]);
            cluster.transact(&probe).await?;
        }
        Ok(())
    }

    /// Fails if a shard has moved slots or was replaced since the deployment was read.
    pub(super) async fn check_unchanged(&self) -> Result<(), CopyError> {
        let checks =
            self.members.iter().map(|(cluster, shard)| check_shard(cluster, shard.as_ref()));
        try_join_all(checks).await.map(drop)
    }

    /// Waits until the deployment changes, and returns the error that describes the change.
    pub(super) async fn watch(&self) -> CopyError {
        loop {
            sleep(POLL_INTERVAL).await;
            // Ignore outages here, because the transactions notice them.
            if let Err(changed @ CopyError::Unfit(_)) = self.check_unchanged().await {
                return changed;
            }
        }
    }

    /// Replaces a refusal, such as `MOVED`, with its cause if the deployment has changed.
    pub(super) async fn explain(&self, error: CopyError) -> CopyError {
        match &error {
            CopyError::Source(_) => error,
            CopyError::Store(TransactionError::Store(outage)) if !outage.is_refusal() => error,
            _ => match self.check_unchanged().await {
                Err(changed @ CopyError::Unfit(_)) => changed,
                _ => error,
            },
        }
    }
}

async fn check_shard(cluster: &Cluster, before: Option<&Shard>) -> Result<(), CopyError> {
    // An unsharded cluster refuses to become a shard while its expiry times are held.
    let Some(before) = before else { return Ok(()) };
    match read_layout(cluster).await?.as_ref().map(Shard::of).transpose()? {
        Some(now) if now == *before => Ok(()),
        Some(now) if now.generation == before.generation => Err(moving_slots(before.id)),
        _ => Err(CopyError::Unfit(format!("shard {} was restored or replaced", before.id))),
    }
}

fn moving_slots(shard: ShardId) -> CopyError {
    CopyError::Unfit(format!(
        "slots are moving to or from shard {shard}: try again once `store status` shows no move"
    ))
}
