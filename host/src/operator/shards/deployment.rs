//! Reads and changes the layouts of a running deployment, and removes shards from it.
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
use model::shards::{Layout, ShardId, Stage};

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
        };
        self.hosts.iter().map(target).collect()
    }

    /// Returns the status once it matches the shards' layouts, or after `SETTLING_TIME` even if it
    /// does not. The status lags behind because the shards' reports take a moment to reach the load
    /// balancer that produces it.
    ///
    /// # Errors
    /// Fails if the shard with the lowest number does not reply.
    pub fn settled_status(&self) -> CommandResult<Status> {
        let layouts = Vec::from_iter(self.ids().filter_map(|id| self.read(id).ok()));
        let deadline = Instant::now() + SETTLING_TIME;
        loop {
            let status = self.status()?;
            let is_shown = |layout: &Layout| {
                status.shards.iter().any(|shard| {
                    shard.id == layout.own
                        && shard.slots == layout.slots.slots_of(layout.own).ranges()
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

    /// Returns the status as reported by the shard with the lowest number.
    pub(super) fn status(&self) -> CommandResult<Status> {
        let clients = self.hosts.values().next().map_or(&[][..], Vec::as_slice);
        query::status(clients).map_err(Failure::unreachable)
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

    /// Removes a shard that has no slots from the deployment. The shard does not need to be
    /// running.
    ///
    /// # Errors
    /// Fails if the shard owns slots or is receiving some, or if another shard is unreachable.
    pub fn remove(&mut self, id: ShardId) -> CommandResult {
        let others = Vec::from_iter(self.ids().filter(|other| *other != id));
        let layouts = others.iter().map(|other| self.read(*other));
        let layouts: Vec<_> = layouts.collect::<Result<_, _>>()?;
        let mut known = layouts[0].clone();
        layouts.iter().for_each(|layout| known.merge(layout));
        let in_use = || {
            Failure::refused(format!(
                "cannot remove shard {id}, because it owns or is receiving slots: repeat this \
                 command to move them away"
            ))
        };
        let is_target = |layout: &Layout| layout.moves.plan.iter().any(|it| it.to == id);
        if !known.slots.slots_of(id).is_empty() || layouts.iter().any(is_target) {
            return Err(in_use());
        }
        let Some(member) = known.member(id) else { return Ok(()) };
        let removed = if member.is_removed { member.clone() } else { member.removed() };

        // Update the removed shard itself only if it is reachable. Otherwise, it learns of its
        // removal from the other shards if it ever returns.
        if query::status(&self.hosts[&id]).is_ok() {
            self.update(id, |layout| {
                layout.learn(&removed);
                (layout.stage == Stage::Removed).then_some(()).ok_or_else(in_use)
            })?;
        }
        self.hosts.remove(&id);
        // Record the removal on the remaining shards. Also give them the newest owner of each slot,
        // so that none of them still redirects clients to the removed shard.
        others.into_iter().try_for_each(|other| {
            self.update(other, |layout| {
                known.slots.grants().iter().for_each(|grant| layout.learn_grant(*grant));
                layout.learn(&removed);
                Ok(())
            })
        })
    }

    fn client(&self, id: ShardId) -> client::Cluster {
        connect(&self.hosts[&id], REQUEST_TIMEOUT)
    }

    fn failure(&self, id: ShardId, error: &TransactionError) -> Failure {
        let shard = format!("shard {id} at {}", self.hosts[&id][0]);
        match error {
            TransactionError::Failed(why) => {
                Failure::refused(format!("{shard}: {}", why.strip_prefix("ERR ").unwrap_or(why)))
            }
            other => Failure::unreachable(format!(
                "{shard}: {other}; repeat this command once the shard is available"
            )),
        }
    }
}
