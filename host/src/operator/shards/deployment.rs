//! Reads and changes the layouts of a running deployment.
//!
//! Each shard stores its own [`Layout`], which lists all shards and the owner of each slot. A
//! layout is authoritative only for that shard's own slots. The [`Status`] is one load balancer's
//! summary of all shards, and can lag behind the layouts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use client::transaction::TransactionError;
use cluster::shards::MoveStatus;
use cluster::status::Status;
use model::commands::{LAYOUT_CHANGED, SET_LAYOUT};
use model::shards::{Layout, ShardId};

use super::connection::{REQUEST_TIMEOUT, Target, connect, read_layout};
use crate::operator::query;
use crate::output::{CommandResult, Failure};

/// The delay before polling the status again, or before retrying a layout change that conflicted
/// with another one.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The maximum time to wait for the status to catch up with the shards' layouts.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The shards of a running deployment.
pub struct Deployment {
    /// The client addresses of each shard's load balancers.
    pub(super) hosts: BTreeMap<ShardId, Vec<SocketAddr>>,
}

impl Deployment {
    /// Returns the deployment that `status` describes. `clients` are the addresses at which the
    /// status was requested, and are listed first for the shard that produced it. A cluster without
    /// shards counts as shard 1.
    pub fn of(status: &Status, clients: &[SocketAddr]) -> Deployment {
        let mut hosts =
            BTreeMap::from_iter(status.shards.iter().map(|it| (it.id, it.hosts.clone())));
        let own = status.shards.iter().find(|shard| shard.is_own).map_or(1, |shard| shard.id);
        let own = hosts.entry(own).or_default();
        own.retain(|host| !clients.contains(host));
        own.splice(..0, clients.iter().copied());
        Deployment { hosts }
    }

    /// Iterates over the shards' numbers, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = ShardId> {
        self.hosts.keys().copied()
    }

    /// Returns the shard that has a load balancer at one of `clients`.
    pub fn shard_at(&self, clients: &[SocketAddr]) -> Option<ShardId> {
        self.ids().find(|id| self.hosts[id].iter().any(|host| clients.contains(host)))
    }

    /// Returns the shards in the form that [`form`](super::form()) takes.
    pub fn targets(&self) -> Vec<Target> {
        let target = |(id, clients): (&ShardId, &Vec<SocketAddr>)| Target {
            label: format!("shard {id} at {}", clients[0]),
            clients: clients.clone(),
            host_name: None,
            // A lone cluster may have no shards yet, and cannot be removed.
            is_shard: self.hosts.len() > 1,
        };
        self.hosts.iter().map(target).collect()
    }

    /// Returns the status once it matches the shards' layouts, or after `SETTLING_TIME` even if it
    /// does not. The status lags behind because the shards' reports take a moment to reach the load
    /// balancer that produces it.
    ///
    /// # Errors
    /// Fails if no shard replies.
    pub fn settled_status(&self) -> CommandResult<Status> {
        let layouts = Vec::from_iter(self.ids().filter_map(|id| self.probe(id).ok()));
        let deadline = Instant::now() + SETTLING_TIME;
        loop {
            let status = self.status()?;
            let is_shown = |layout: &Layout| {
                status.shards.iter().any(|shard| {
                    shard.id == layout.own
                        && shard.owned() == layout.slots.slots_of(layout.own)
                        && shard.databases == layout.databases_of(layout.own)
                        && MoveStatus { progress: None, ..shard.moves.clone() }
                            == MoveStatus::new(layout, None)
                })
            };
            let is_settled =
                status.shards.len() == self.hosts.len() && layouts.iter().all(is_shown);
            if is_settled || Instant::now() >= deadline {
                return Ok(status);
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Returns the status as reported by the first shard that replies, starting with the lowest
    /// number.
    pub(super) fn status(&self) -> CommandResult<Status> {
        let clients = Vec::from_iter(self.hosts.values().flatten().copied());
        query::patient_status(&clients).map_err(Failure::unreachable)
    }

    /// Reads the layout of a shard.
    pub(super) fn read(&self, id: ShardId) -> CommandResult<Layout> {
        let read = query::block_on(async { read_layout(&self.client(id)).await })?;
        let layout = read.map_err(|error| self.failure(id, &error))?.0;
        layout.filter(|it| it.own == id && it.is_established()).ok_or_else(|| {
            Failure::refused(format!(
                "{} is not shard {id} of a deployment: run `store shards form` with one host of \
                 each shard",
                self.hosts[&id][0]
            ))
        })
    }

    /// Applies `change` to a shard's layout with a compare-and-set. If the layout changes
    /// concurrently, reads it again and calls `change` again.
    pub(super) fn update(
        &self,
        id: ShardId,
        change: impl Fn(&mut Layout) -> CommandResult,
    ) -> CommandResult {
        loop {
            let old = self.read(id)?;
            let mut new = old.clone();
            change(&mut new)?;
            if new == old {
                return Ok(());
            }
            let (token, json) = (Layout::token(Some(&old)), new.next(new.stage).to_string());
            let set = async { self.client(id).command([SET_LAYOUT, &token, &json]).await };
            match query::block_on(set)? {
                Ok(_) => return Ok(()),
                Err(TransactionError::Failed(why)) if why == LAYOUT_CHANGED => {
                    std::thread::sleep(RETRY_DELAY);
                }
                Err(error) => return Err(self.failure(id, &error)),
            }
        }
    }

    fn client(&self, id: ShardId) -> client::Cluster {
        connect(&self.hosts[&id], REQUEST_TIMEOUT)
    }

    fn failure(&self, id: ShardId, error: &TransactionError) -> Failure {
        let shard = format!("shard {id} at {}", self.hosts[&id][0]);
        match error {
            TransactionError::Failed(why) => {
                Failure::refused(format!("{shard}: {}", why.trim_prefix("ERR ")))
            }
            other => Failure::unreachable(format!(
                "{shard}: {other}; repeat this command once the shard is available"
            )),
        }
    }
}
