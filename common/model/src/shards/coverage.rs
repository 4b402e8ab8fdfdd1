//! Decides whether the backups of several shards add up to a complete deployment.
//!
//! Each shard is backed up at its own point in time. If a slot moves from a shard that has not been
//! backed up yet to one that has, neither backup has the slot's items. Every backup contains its
//! shard's [`Layout`], so the layouts alone reveal such a *gap*: a set of backups *covers* a slot
//! if the newest owner that any of them records also holds the slot in its own backup.
//!
//! All functions take one layout for each backup. The layouts must belong to different shards of
//! the same deployment.

use std::collections::BTreeSet;
use std::fmt;

use super::layout::{Host, Layout, Member, Stage};
use super::map::ShardId;
use super::restore;
use super::slots::{SlotRange, Slots};

/// The slots that a set of backups does not cover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    /// The slots whose items a restore would lack.
    pub slots: Slots,
    /// The owners of `slots`, whose backups are absent or too old. Newer backups of these shards
    /// close the gap.
    pub behind: BTreeSet<ShardId>,
    /// The other shards whose backups record that `slots` have moved to those owners. Backups of
    /// these shards from before the move close the gap too.
    pub ahead: BTreeSet<ShardId>,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owners = Vec::from_iter(self.behind.iter().map(|id| format!("shard {id}")));
        write!(f, "the backups lack {} of {}", self.slots.describe(), owners.join(" and "))
    }
}

/// Returns the newest members and slot owners that any of `layouts` records, or `None` if there are
/// no layouts.
pub fn overview(layouts: &[Layout]) -> Option<Layout> {
    let (first, others) = layouts.split_first()?;
    let mut known = first.clone();
    others.iter().for_each(|layout| known.merge(layout));
    Some(known)
}

/// Checks that the backups with these `layouts` cover every slot.
///
/// # Errors
/// Returns the slots that are not covered, and the shards whose backups must change.
pub fn check(layouts: &[Layout]) -> Result<(), Gap> {
    let Some(known) = overview(layouts) else {
        let slots = Slots::from_iter([SlotRange::ALL]);
        return Err(Gap { slots, behind: BTreeSet::new(), ahead: BTreeSet::new() });
    };
    let mut slots = known.slots.slots_where(|_| true);
    for layout in layouts {
        slots = &slots - &(&layout.slots_in_backup(&known) & &known.slots.slots_of(layout.own));
    }
    if slots.is_empty() {
        return Ok(());
    }
    let lacked_by = |id: ShardId| &slots & &known.slots.slots_of(id);
    let ids = known.members.iter().map(|member| member.id);
    let behind = BTreeSet::from_iter(ids.filter(|id| !lacked_by(*id).is_empty()));
    let is_ahead = |layout: &&Layout| {
        let mut owners = behind.iter().filter(|id| **id != layout.own);
        owners.any(|id| layout.slots.slots_of(*id).overlaps(&lacked_by(*id)))
    };
    let ahead = layouts.iter().filter(is_ahead).map(|layout| layout.own).collect();
    Err(Gap { slots, behind, ahead })
}

/// Returns the layouts with which the backups start as the new deployment `deployment`, ordered by
/// shard. `place` is called once for each of these shards, and returns the id of its new cluster
/// and a first address.
///
/// The new deployment has no connection to the original, so its shards are active at once. It
/// leaves out the shards that have been removed or have no backup. Slots that the backups do not
/// cover are [missing](super::Moves::missing).
///
/// # Errors
/// Returns the first error of `place`.
pub fn restore_deployment<E>(
    layouts: &[Layout],
    deployment: u64,
    mut place: impl FnMut(ShardId) -> Result<(String, Host), E>,
) -> Result<Vec<Layout>, E> {
    let Some(mut known) = overview(layouts) else { return Ok(Vec::new()) };
    (known.deployment, known.stage) = (deployment, Stage::Active);
    let mut restored = Vec::new();
    for member in known.members.iter_mut().filter(|member| !member.is_removed) {
        let Some(layout) = layouts.iter().find(|layout| layout.own == member.id) else {
            *member = member.removed();
            continue;
        };
        let (cluster, host) = place(member.id)?;
        let (id, generation) = (member.id, member.generation + 1);
        let (hosts, names, client_info) = (vec![host], Vec::new(), Default::default());
        *member = Member { id, cluster, generation, is_removed: false, hosts, names, client_info };
        restored.push(layout);
    }

    // Every slot needs an owner, so the first shard inherits those of the shards that are left out.
    let is_left_out = |id| restored.iter().all(|layout| layout.own != id);
    let orphans = known.slots.slots_where(|grant| is_left_out(grant.shard));
    if let Some(first) = restored.first().filter(|_| !orphans.is_empty()) {
        known.moves.last_epoch = known.moves.last_epoch.max(known.slots.last_epoch()) + 1;
        known.slots.grant(&orphans, first.own, known.moves.last_epoch);
    }

    let held =
        |layout: &Layout| &layout.slots_in_backup(&known) & &known.slots.slots_of(layout.own);
    let covered = restored.iter().fold(Slots::default(), |all, layout| &all | &held(layout));
    let resume = |old: &&Layout| {
        let known = Layout { own: old.own, ..known.clone() };
        let mut layout = restore::readmit(old, &known, std::iter::empty());
        // A slot that moved between two backups can be in both. Its owner has the items, so the
        // other copy is not needed.
        let duplicates = &layout.moves.kept & &covered;
        layout.moves.discard(&duplicates);
        layout.moves.failure = None;
        layout
    };
    Ok(restored.iter().map(resume).collect())
}

#[cfg(test)]
mod tests {
    use super::super::{Moves, SlotMap};
    use super::*;

    fn host(number: u8) -> Host {
        let address = ([127, 0, 0, number], 5002).into();
        Host { client: address, peer: address }
    }

    /// Returns the layout of shard `own` of three, after the `moves` of single slots to a shard.
    fn layout(own: ShardId, moves: &[(u16, ShardId)]) -> Layout {
        let member = |id: ShardId| Member {
            id,
            cluster: format!("old-{id}"),
            generation: 1,
            is_removed: false,
            hosts: vec![host(1)],
            names: vec!["old:5001".to_owned()],
            client_info: Default::default(),
        };
        let mut slots = SlotMap::even(3);
        for ((slot, to), epoch) in moves.iter().zip(1..) {
            slots.grant(&Slots::from_iter([SlotRange::single(*slot)]), *to, epoch);
        }
        let (members, moves) = ((1..=3).map(member).collect(), Moves::default());
        Layout {
            deployment: 1,
            revision: 1,
            stage: Stage::Active,
            own,
            members,
            slots,
            moves,
            is_whole: false,
            is_grown: false,
        }
    }

    fn gap(slots: &str, behind: &[ShardId], ahead: &[ShardId]) -> Result<(), Gap> {
        let [behind, ahead] = [behind, ahead].map(|ids| ids.iter().copied().collect());
        Err(Gap { slots: slots.parse().unwrap(), behind, ahead })
    }

    fn restore(layouts: &[Layout]) -> Vec<Layout> {
        let place = |id| Ok::<_, ()>((format!("new-{id}"), host(2)));
        let restored = restore_deployment(layouts, 2, place).unwrap();
        restored.iter().map(|layout| layout.to_string().parse().unwrap()).collect()
    }

    /// Slot 6000 moves from shard 2 to shard 1.
    const MOVE: &[(u16, ShardId)] = &[(6000, 1)];

    #[test]
    fn a_moved_slot_is_covered_unless_only_its_new_owner_was_backed_up_before_the_move() {
        for (moves, expected) in [
            ([&[][..], &[], &[]], Ok(())),
            ([MOVE, MOVE, MOVE], Ok(())),
            ([MOVE, &[], &[]], Ok(())),
            ([&[], MOVE, &[]], gap("6000", &[1], &[2])),
            ([&[], MOVE, MOVE], gap("6000", &[1], &[2, 3])),
            ([&[], &[], MOVE], gap("6000", &[1], &[3])),
        ] {
            let layouts = Vec::from_iter((1..).zip(moves).map(|(id, moves)| layout(id, moves)));
            assert_eq!(check(&layouts), expected, "{moves:?}");
        }
    }

    #[test]
    fn a_backup_from_before_the_upgrade_covers_only_databases_that_have_not_moved() {
        let mut layouts = [1, 2, 3].map(|id| layout(id, &[]));
        layouts[1].slots = SlotMap::even(3).with_databases_on(1);
        assert_eq!(check(&layouts), Ok(()));
        assert_eq!(restore(&layouts)[0].held_slots().to_string(), "0-5460,db1-255");

        layouts[1].slots.grant(&Slots::of_database(3), 3, 1);
        assert_eq!(
            check(&layouts).unwrap_err().to_string(),
            "the backups lack database 3 of shard 3"
        );
    }

    #[test]
    fn absent_backups_and_missing_slots_are_gaps() {
        assert_eq!(check(&[]), gap("0-16383", &[], &[]));
        assert_eq!(check(&[layout(1, &[]), layout(2, &[])]), gap("10923-16383", &[3], &[1, 2]));
        let mut layouts = [1, 2, 3].map(|id| layout(id, &[]));
        layouts[0].moves.missing = "7".parse().unwrap();
        assert_eq!(check(&layouts), gap("7", &[1], &[2, 3]));
    }

    #[test]
    fn a_restored_deployment_is_active_and_gives_each_slot_one_holder() {
        let restored = restore(&[layout(2, &[]), layout(1, MOVE), layout(3, &[])]);
        let held = Vec::from_iter(restored.iter().map(|it| it.held_slots().to_string()));
        assert_eq!(held, ["0-5460,6000", "5461-5999,6001-10922", "10923-16383"]);
        assert_eq!(restored[1].moves.leftovers.to_string(), "6000");
        for layout in &restored {
            assert_eq!((layout.deployment, layout.stage), (2, Stage::Active));
            assert_eq!(layout.own_member().cluster, format!("new-{}", layout.own));
            assert!(layout.members.iter().all(|it| it.hosts == [host(2)] && it.names.is_empty()));
        }
    }

    #[test]
    fn a_restored_deployment_marks_uncovered_slots_as_missing() {
        let restored = restore(&[layout(1, &[]), layout(2, MOVE)]);
        assert_eq!(restored.len(), 2);
        assert_eq!(restored[0].moves.missing.to_string(), "6000,10923-16383");
        assert!(restored.iter().all(|layout| layout.current_members().count() == 2));
    }
}
