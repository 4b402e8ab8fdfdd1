//! Chooses the load balancer that deals with another [shard](model::shards) on behalf of this one.
//!
//! That load balancer is the other shard's *contact*. It relays the messages of slot moves to the
//! shard, and records the shard's addresses and slots in the layout. The contact is the first
//! serving host that has a link to the shard, starting with the master.
//!
//! Each load balancer publishes the shards that it cannot reach in the cluster's list of load
//! balancers. While a change of that list spreads, a shard may briefly have two contacts or none.
//! Both are safe: a move's messages may be duplicated or delayed, and the layout is changed by
//! compare-and-set.

use std::collections::BTreeMap;
use std::time::Duration;

use model::shards::{Host, ShardId};

use super::{Balancer, GREETING_TIMEOUT};

/// When each other shard last replied over a link that this load balancer has opened.
pub(super) type ShardReplies = BTreeMap<ShardId, Duration>;

impl Balancer {
    /// Returns whether this load balancer should act as the *courier*, which relays the leader's
    /// messages to the target shard of a slot move.
    pub fn is_courier(&self) -> bool {
        let export = self.established_layout().and_then(|layout| layout.moves.export.as_ref());
        export.is_some_and(|export| self.is_contact_of(export.transfer.to))
    }

    /// Returns whether this load balancer is the contact of `shard`. If no host has a link to that
    /// shard, the master is.
    pub(super) fn is_contact_of(&self, shard: ShardId) -> bool {
        let own = self.settings.client;
        let listed =
            |host: &Host| self.lb_list().balancers.iter().find(|it| it.client == host.client);
        let reaches = |host: &&Host| match host.client == own {
            true => self.reaches(shard),
            false => listed(host).is_some_and(|lb| !lb.unreached_shards.contains(&shard)),
        };
        let (hosts, live_hosts) = self.own_hosts();
        hosts[..live_hosts].iter().find(reaches).unwrap_or(&hosts[0]).client == own
    }

    /// Returns the other shards to which this load balancer has no link.
    pub(super) fn unreached_shards(&self) -> Vec<ShardId> {
        let Some(layout) = self.established_layout() else { return Vec::new() };
        let ids = layout.current_members().map(|member| member.id);
        ids.filter(|id| *id != layout.own && !self.reaches(*id)).collect()
    }

    pub(super) fn reaches(&self, shard: ShardId) -> bool {
        self.shard_replies.get(&shard).is_some_and(|at| self.now < *at + GREETING_TIMEOUT)
    }
}
