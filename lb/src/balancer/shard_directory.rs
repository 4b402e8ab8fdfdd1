//! Derives the forwarder's [`Directory`] from this shard's layout and the other shards' reports, and
//! decides when a deployment of release 1.1.0 begins to forward.

use std::sync::Arc;

use cluster::control::LbState;
use cluster::shards::{ShardReport, ShardState};
use model::shards::{Layout, ShardId, Stage};
use model::version::FORWARDING;

use super::Balancer;
use crate::forwarding::{Directory, DirectoryEntry};

/// The current directory, and what it was derived from.
#[derive(Default, Debug)]
pub(super) struct DirectoryCache {
    directory: Option<Arc<Directory>>,
    settings_version: u64,
    /// The number and layout version of each shard, and whether it is serving.
    shards: Vec<(ShardId, u64, bool)>,
}

impl Balancer {
    /// Returns the directory as of the last [`Balancer::update_directory`]. There is none unless the
    /// cluster is a shard that forwards, and is active or removed.
    pub fn directory(&self) -> Option<Arc<Directory>> {
        self.directory_cache.directory.clone()
    }

    /// Brings the directory up to date, and returns whether it has changed.
    pub fn update_directory(&mut self) -> bool {
        let settings = self.cluster_settings().0;
        let layout = self.established_layout().filter(|it| it.forwards());
        let Some(layout) = layout.filter(|it| it.stage != Stage::Suspended) else {
            return std::mem::take(&mut self.directory_cache).directory.is_some();
        };
        let listed = layout.members.iter().filter(|it| !it.is_removed || it.id == layout.own);
        let shards =
            Vec::from_iter(listed.map(|member| match self.usable_report(layout, member.id) {
                _ if member.id == layout.own => (
                    member.id,
                    layout.version(),
                    self.routes.leader.is_some() || !self.routes.servers.is_empty(),
                ),
                Some(report) => {
                    let is_serving = report.state == ShardState::Serving && self.reaches(member.id);
                    (member.id, report.layout_version, is_serving)
                }
                None => (member.id, 0, false),
            }));
        let cache = &self.directory_cache;
        if (cache.settings_version, &cache.shards) == (settings.version(), &shards) {
            return false;
        }

        let mut is_whole = layout.is_whole;
        let entries = shards.iter().map(|&(id, version, is_serving)| {
            let (grants, moved_at_ms) = match self.usable_report(layout, id) {
                _ if id == layout.own => (layout.own_grants(), layout.moves.moved_at_ms),
                Some(report) => {
                    is_whole &= report.is_whole;
                    (report.grants.clone(), report.moves.moved_at_ms)
                }
                None => (Vec::new(), 0),
            };
            DirectoryEntry { id, version, grants, is_serving, moved_at_ms, is_superseded: false }
        });
        let (own, entries) = ((layout.own, layout.stage == Stage::Removed), entries.collect());
        let directory = Directory::new(own, entries, is_whole, settings.serves_cluster_clients());
        let (directory, settings_version) = (Some(Arc::new(directory)), settings.version());
        self.directory_cache = DirectoryCache { directory, settings_version, shards };
        true
    }

    /// Returns the latest report of the shard `id`, if the directory may be based on it. That
    /// excludes a replaced or suspended cluster, and a shard that does not forward yet.
    fn usable_report(&self, layout: &Layout, id: ShardId) -> Option<&ShardReport> {
        let (_, report) = self.shard_reports().get(&id)?;
        let is_current = layout.member(id).is_some_and(|it| it.claim() <= report.member.claim());
        let is_usable = report.layout_version != 0 && report.state != ShardState::Suspended;
        (is_current && is_usable).then_some(report)
    }

    /// Returns whether all servers and load balancers of this cluster support forwarding.
    pub(super) fn is_upgraded(&self) -> bool {
        let mut balancers = self.lb_list().balancers.iter();
        self.link_to_leader().is_some()
            && self.registry.iter().all(|entry| entry.report.newest_format >= FORWARDING)
            && balancers.all(|lb| lb.forwards || lb.state == LbState::Silent)
    }

    /// Gives the database slots an owner, in a `layout` in which they have none yet. They go to the
    /// shard that holds slot 0, once all shards are upgraded. The others learn that from its reports.
    pub(super) fn assign_databases(&self, layout: &mut Layout) {
        if layout.forwards() || !self.is_upgraded() {
            return;
        }
        let report = |id| self.shard_reports().get(&id).map(|(_, report)| report);
        let others = layout.current_members().filter(|member| member.id != layout.own);
        let reports = Vec::from_iter(others.map(|member| report(member.id)));
        if let Some(upgraded) = reports.iter().flatten().find(|it| !it.databases.is_empty()) {
            layout.learn_grants(&upgraded.databases);
        } else if reports.iter().all(|report| report.is_some_and(|it| it.is_upgraded))
            && layout.stage == Stage::Active
            && layout.slots.grant_of(0).shard == layout.own
            && layout.moves.export.is_none()
        {
            layout.slots = layout.slots.clone().with_databases_on(layout.own);
        }
    }
}
