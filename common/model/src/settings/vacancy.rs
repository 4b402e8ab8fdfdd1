//! Keeps a cluster that should be a [shard](crate::shards), but is none, from serving keys.
//!
//! A shard whose hosts have lost their disks starts as a new, empty cluster at the old addresses.
//! If that cluster served clients, it would report the shard's keys as absent, and accept writes to
//! the slots of all shards. Such a cluster is *vacant* instead: it refuses every command that has a
//! key, until `store shards form` makes it a shard. Other commands work, so that an operator can
//! prepare its users, functions and settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;

use super::{CLUSTER_ENABLED, ClusterSettings};
use crate::shards::{Host, Layout, Member, Moves, SlotMap, Stage};

/// The hidden setting that marks a cluster which a shard has greeted in place of another shard of
/// its deployment. The value is the number of the shard that the sender expected.
pub const EXPECTED_AS_SHARD: &str = "expected-as-shard";

/// The layout that the commands of a vacant cluster obey. It holds no slot, and is never stored.
pub(crate) static VACANT_LAYOUT: LazyLock<Layout> = LazyLock::new(|| {
    let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let member = Member {
        id: 1,
        cluster: String::new(),
        generation: 0,
        is_removed: false,
        hosts: vec![Host { client: nowhere, peer: nowhere }],
        names: Vec::new(),
        client_info: Default::default(),
    };
    let slots = SlotMap::even(1).with_databases_on(1);
    let moves = Moves { missing: slots.slots_of(1), ..Moves::default() };
    let (stage, members) = (Stage::Proposed, vec![member]);
    let (is_whole, is_grown) = (false, false);
    Layout { deployment: 0, revision: 0, stage, own: 1, members, slots, moves, is_whole, is_grown }
});

impl ClusterSettings {
    /// Returns whether the cluster may serve keys only as a shard, but is not a shard yet.
    pub fn is_vacant(&self) -> bool {
        self.shard_layout().is_some_and(|layout| layout.stage == Stage::Proposed)
    }

    /// Like [`ClusterSettings::shard_layout`], but `None` for a vacant cluster.
    pub fn joined_layout(&self) -> Option<&Layout> {
        self.shard_layout().filter(|_| !self.is_vacant())
    }

    /// Returns whether the cluster is vacant, and stands where a deployment expects one of its
    /// shards. That shard has lost its data, and the others may still own slots.
    pub fn is_lost_shard(&self) -> bool {
        self.is_vacant() && self.is_expected_as_shard()
    }

    /// Returns whether the cluster may serve keys only as a shard.
    pub(super) fn serves_only_as_shard(&self) -> bool {
        self.get(CLUSTER_ENABLED) == Some(true) || self.is_expected_as_shard()
    }

    /// Returns whether a shard has greeted this cluster in place of another. An operator's value of
    /// [`CLUSTER_ENABLED`] overrides that, because an unrelated cluster with the same key may have
    /// taken over the addresses of a lost shard.
    fn is_expected_as_shard(&self) -> bool {
        self.entry(EXPECTED_AS_SHARD).is_some() && !self.is_set_by_operator(CLUSTER_ENABLED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Change, SHARD_LAYOUT, Source};

    fn set(settings: &mut ClusterSettings, source: Source, name: &str, value: &str) {
        settings.apply(settings.version() + 1, Change::of(source, name, Some(value.to_owned())));
    }

    #[test]
    fn a_cluster_is_vacant_until_its_setup_has_passed_the_proposal() {
        let mut settings = ClusterSettings::default();
        assert!(!settings.is_vacant());
        set(&mut settings, Source::Options, CLUSTER_ENABLED, "true");
        assert!(settings.is_vacant() && settings.recorded_layout().is_none());
        for (stage, is_vacant) in [(Stage::Proposed, true), (Stage::Active, false)] {
            let layout = Layout { moves: Moves::default(), ..VACANT_LAYOUT.next(stage) };
            set(&mut settings, Source::Options, SHARD_LAYOUT, &layout.to_string());
            assert_eq!(settings.is_vacant(), is_vacant);
            assert_eq!(settings.shard_layout().unwrap().held_slots().is_empty(), is_vacant);
        }
    }

    #[test]
    fn only_an_operator_overrides_a_greeting() {
        let mut settings = ClusterSettings::default();
        let operator = |order| Source::Operator { who: "somebody".to_owned(), order };
        set(&mut settings, operator(1), EXPECTED_AS_SHARD, "2");
        set(&mut settings, Source::Options, CLUSTER_ENABLED, "false");
        assert!(settings.is_vacant());
        set(&mut settings, operator(2), CLUSTER_ENABLED, "false");
        assert!(!settings.is_vacant());
    }
}
