//! Moves items to the clusters that own their keys, for `store rebalance`.
//!
//! An item in any other cluster is *misplaced*. This file finds these items, and `mover` moves them.
//! Nothing is remembered between runs: the clusters' contents say what is left to do.

mod mover;
mod plan;

use super::evictions::Copied;
use super::keys::{Keys, Known};
use super::progress::Progress;
use crate::api::transaction::{Op, Transaction};
use crate::error::Error;
use mover::Mover;

pub use plan::{Plan, Prefer, RebalanceError, Report};

impl Plan {
    /// Moves each item to the cluster whose index `owner` returns for its key.
    ///
    /// # Errors
    /// See [`RebalanceError`].
    ///
    /// # Panics
    /// If `owner` returns an index that no cluster has.
    pub async fn run(&self, owner: impl Fn(&[u8]) -> usize) -> Result<Report, RebalanceError> {
        let mut report = Report { items: self.check().await?, ..Report::default() };
        let mut copied = Vec::new();
        for (at, (_, cluster)) in self.clusters.iter().enumerate() {
            copied.push(Copied::watch(cluster).await.map_err(self.blame(at))?);
        }
        let progress = Progress::new("rebalance", None);
        let moved = self.move_all(&owner, &copied, &progress, &mut report).await;
        progress.finish();
        moved?;
        if self.is_dry_run {
            return Ok(report);
        }
        for (at, copied) in copied.into_iter().enumerate() {
            report.evicted += copied.evicted(&self.clusters[at].1).await.map_err(self.blame(at))?;
        }
        // A proxy with the old configuration may have written behind the scan.
        for mut scan in self.scans() {
            while let Some(keys) = scan.next(self, &owner).await? {
                report.misplaced += keys.len() as u64;
            }
        }
        Ok(report)
    }

    /// Makes sure that the clusters differ, and show all their items. Returns the number of items.
    async fn check(&self) -> Result<u64, RebalanceError> {
        let (mut ids, mut items) = (Vec::new(), 0);
        for (at, (name, cluster)) in self.clusters.iter().enumerate() {
            // This is refused for a user with a prefix, who would not see all keys.
            for db in &self.databases {
                let size = Transaction::in_database(*db).then([Op::command(["dbsize"])]);
                let done = cluster.transact(&size).await.map_err(Error::from);
                items += done.map_err(self.blame(at))?.results[0].number().unwrap_or(0) as u64;
            }
            let stats = cluster.stats("").await.map_err(self.blame(at))?;
            let id = stats.into_iter().find(|(stat, _)| stat == "lb.cluster" || stat == "cluster");
            let (_, id) = id.ok_or_else(|| RebalanceError::NoCluster(name.clone()))?;
            if let Some(twin) = ids.iter().position(|other| *other == id) {
                let twin = self.clusters[twin].0.clone();
                return Err(RebalanceError::SameCluster(twin, name.clone()));
            }
            ids.push(id);
        }
        Ok(items)
    }

    async fn move_all(
        &self,
        owner: &impl Fn(&[u8]) -> usize,
        copied: &[Copied],
        progress: &Progress,
        report: &mut Report,
    ) -> Result<(), RebalanceError> {
        for mut scan in self.scans() {
            let mover = |(to, copied)| Mover::new(self, scan.db, (scan.at, to), copied);
            let mut movers: Vec<_> = copied.iter().enumerate().map(mover).collect();
            while let Some(keys) = scan.next(self, owner).await? {
                let mut by_owner = vec![Vec::new(); movers.len()];
                keys.into_iter().for_each(|key| by_owner[owner(&key)].push(key));
                for (mover, keys) in movers.iter_mut().zip(by_owner) {
                    mover.move_keys(&keys, report).await?;
                }
                let moved = report.moved.values().sum();
                progress.show(moved, moved);
            }
        }
        Ok(())
    }

    fn scans(&self) -> impl Iterator<Item = Scan<'_>> {
        (0..self.clusters.len()).flat_map(move |at| {
            self.databases.iter().map(move |&db| {
                let keys = Keys::new(&self.clusters[at].1, db);
                Scan { at, db, keys, known: Known::default() }
            })
        })
    }
}

/// Lists the misplaced keys in one database of one cluster, each once.
struct Scan<'a> {
    at: usize,
    db: u8,
    keys: Keys<'a>,
    known: Known,
}

impl Scan<'_> {
    async fn next(
        &mut self,
        plan: &Plan,
        owner: &impl Fn(&[u8]) -> usize,
    ) -> Result<Option<Vec<Vec<u8>>>, RebalanceError> {
        let page = self.keys.next().await.map_err(plan.blame(self.at))?;
        let Some(mut keys) = page else { return Ok(None) };
        keys.retain(|key| owner(key) != self.at && self.known.insert(key));
        Ok(Some(keys))
    }
}

#[cfg(test)]
mod tests;
