//! What this load balancer tells Redis Cluster clients about hosts and shards: where clients reach
//! each host, and which shards have failed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::shards::ShardState;
use model::shards::{Announcement, ClientInfo, Layout, Member, ShardId, Stage};
use protocol::resp::ShardHealth;

use super::Balancer;

/// A shard is reported as failed once it has not been seen serving for this long. That is longer
/// than a failover takes, so an election or a lost link does not make clients drop the shard.
const FAILED_AFTER: Duration = Duration::from_secs(4);

#[derive(Default, Debug)]
pub(super) struct ClientView {
    /// How clients reach this load balancer.
    pub(super) announcement: Announcement,
    /// The last time at which each shard was known to serve, or else the time at which this load
    /// balancer first learned of the shard.
    served_at: BTreeMap<ShardId, Duration>,
}

impl Balancer {
    /// Sets how clients reach this load balancer.
    #[must_use]
    pub fn with_announcement(mut self, announcement: Announcement) -> Self {
        self.client_view.announcement = announcement;
        self
    }

    /// Returns the latest announcement of the host with the given client address, or `None` if
    /// neither this shard nor a report of another shard lists that host.
    pub fn announcement_of(&self, client: SocketAddr) -> Option<Announcement> {
        let own = self.own_announcements().find(|(address, _)| *address == client);
        own.map(|(_, announcement)| announcement.clone()).or_else(|| {
            self.shard_reports().values().find_map(|(_, it)| it.member.announcement_of(client))
        })
    }

    /// Returns the health of each shard.
    pub fn shard_health(&self) -> BTreeMap<ShardId, ShardHealth> {
        let Some(layout) = self.established_layout() else { return BTreeMap::new() };
        let is_recent = |at: Duration| self.now < at + FAILED_AFTER;
        let health = self.client_view.served_at.iter().map(|(id, served_at)| {
            let (is_connected, missing_slots) = match self.shard_reports().get(id) {
                _ if *id == layout.own => (true, layout.moves.missing.hash_slots().count()),
                Some((at, report)) => (is_recent(*at), report.moves.missing.hash_slots().count()),
                None => (false, 0),
            };
            let health = match (is_recent(*served_at), is_connected) {
                (true, _) => ShardHealth::Serving { missing_slots },
                (false, true) => ShardHealth::Failed,
                (false, false) => ShardHealth::Disconnected,
            };
            (*id, health)
        });
        health.collect()
    }

    /// Returns whether the cluster is a shard whose cluster clients know another load balancer as
    /// its master.
    pub fn is_shard_replica(&self) -> bool {
        self.established_layout().is_some()
            && self.serves_cluster_clients()
            && self.shard().is_replica()
    }

    /// Returns the current [`ClientInfo`] of this shard, for its entry in `layout`.
    pub(super) fn client_info(&self, layout: &Layout) -> ClientInfo {
        let mut announcements = BTreeMap::new();
        for (client, announcement) in self.own_announcements() {
            announcements.entry(client).or_insert_with(|| announcement.clone());
        }
        announcements.retain(|_, announcement| !announcement.is_empty());
        ClientInfo { epoch: layout.highest_epoch(layout.own_member()), announcements }
    }

    /// Records which shards are serving.
    pub(super) fn track_serving_shards(&mut self) {
        let Some(layout) = self.established_layout().cloned() else { return };
        for member in &layout.members {
            let seen_at = self.seen_serving_at(&layout, member).unwrap_or_default();
            let served_at = self.client_view.served_at.entry(member.id).or_insert(self.now);
            *served_at = seen_at.max(*served_at);
        }
    }

    /// Returns the time of the latest news about `member`, if it was serving then. A removed shard
    /// has nothing to serve, and so never fails.
    fn seen_serving_at(&self, layout: &Layout, member: &Member) -> Option<Duration> {
        if member.is_removed {
            Some(self.now)
        } else if member.id == layout.own {
            (layout.stage == Stage::Active && self.routes.leader.is_some()).then_some(self.now)
        } else {
            let (at, report) = self.shard_reports().get(&member.id)?;
            (report.state == ShardState::Serving).then_some(*at)
        }
    }

    /// Iterates over the announcements of this cluster's load balancers. This one comes first,
    /// because its entry in the leader's list may be outdated.
    fn own_announcements(&self) -> impl Iterator<Item = (SocketAddr, &Announcement)> {
        let listed = self.lb_list().balancers.iter().map(|lb| (lb.client, &lb.announcement));
        [(self.settings.client, &self.client_view.announcement)].into_iter().chain(listed)
    }
}
