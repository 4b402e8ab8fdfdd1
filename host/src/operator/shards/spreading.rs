//! Spreads database 0 over the shards, which cannot be undone.
//!
//! Database 0 is whole until one shard's layout says otherwise. That change is made first at the
//! shard that owns the database. The other shards also learn of it from each other, so an
//! interrupted command leaves nothing half done.

use cluster::status::Status;
use model::settings::CLUSTER_CLIENTS;
use model::shards::balance::Layouts;

use super::deployment::Deployment;
use super::moves::{holdings, is_whole};
use crate::operator::query;
use crate::output::{CommandResult, Failure, say};

/// Returns whether `cluster-clients` is on at the cluster with this `status`.
pub fn serves_cluster_clients(status: &Status) -> bool {
    status.settings.iter().any(|it| it.name == CLUSTER_CLIENTS && it.value == "true")
}

impl Deployment {
    /// Returns whether database 0 is whole.
    ///
    /// # Errors
    /// Fails if a shard is unreachable.
    pub fn is_whole(&self) -> CommandResult<bool> {
        let layouts = self.ids().map(|id| Ok((id, self.read(id)?)));
        Ok(is_whole(&layouts.collect::<CommandResult<Layouts>>()?))
    }

    /// Returns whether `cluster-clients` is on at all shards. Redis clients then already keep to the
    /// rules of a spread database.
    ///
    /// # Errors
    /// Fails if a shard is unreachable.
    pub fn serves_cluster_clients(&self) -> CommandResult<bool> {
        self.hosts.values().try_fold(true, |all, hosts| {
            let status = query::patient_status(hosts).map_err(Failure::unreachable)?;
            Ok(all && serves_cluster_clients(&status))
        })
    }

    /// Spreads database 0, without moving any of its slots yet. Waits for the moves in progress
    /// first.
    ///
    /// # Errors
    /// Fails if a shard is unreachable or does not serve all of its slots.
    pub fn spread(&self) -> CommandResult {
        let ids = Vec::from_iter(self.ids());
        let mut was_whole = false;
        loop {
            let layouts = self.follow(&ids)?;
            if !is_whole(&layouts) {
                break;
            }
            was_whole = true;
            holdings(&layouts)?;
            for owner in layouts.values().filter(|layout| layout.holds(0)) {
                // If another command has begun a move in the meantime, wait for that one too.
                self.update(owner.own, |layout| {
                    layout.is_whole &= !(layout.holds(0) && layout.moves.is_idle());
                    Ok(())
                })?;
            }
        }
        for id in ids {
            self.update(id, |layout| {
                layout.is_whole = false;
                Ok(())
            })?;
        }
        if was_whole {
            say!("Database 0 is now spread over the shards by hash slot.");
        }
        Ok(())
    }
}
