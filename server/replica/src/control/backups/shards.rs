//! Makes a shard's scheduled backups follow changes to its deployment.
//!
//! After slots have moved, the newest backups of the source and the target may both lack them. A
//! restore also relies on each backup to name the other shards' clusters. The leader therefore
//! orders a backup, regardless of the schedule, whenever the shard's slots or the deployment's
//! members have changed.

use std::time::Duration;

use model::shards::{Layout, Slots};
use raft::{NodeId, Time};

use super::super::elapsed;
use crate::requests::Now;

/// How long a backup waits for the end of the shard's moves. A series of short moves then leads to
/// a single backup, and so does not displace many older backups.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// The leader's record of the changes that the scheduled backups must follow.
#[derive(Default)]
pub(super) struct LayoutChanges {
    /// The revision of the layout that the leader examined last.
    revision: Option<u64>,
    /// The relevant parts of that layout, or `None` until the leader has examined the settings.
    seen: Option<Option<Outline>>,
    /// When the leader noticed the oldest change that no backup contains yet.
    pending_since: Option<Time>,
    /// The server that was told to write a backup after the latest change, and the time of the
    /// newest backup that it knew of then.
    author: Option<(NodeId, Option<u64>)>,
}

/// The parts of a layout that a restore depends on.
#[derive(PartialEq, Eq)]
struct Outline {
    held: Slots,
    /// The generation and the cluster of each member.
    claims: Vec<(u64, String)>,
}

impl LayoutChanges {
    /// Returns whether a backup is due because of a change to `layout`. `newest_ms` is the time of
    /// the cluster's newest backup, and `known_to` returns that of the newest one that a given
    /// server knows of.
    pub(super) fn is_backup_due(
        &mut self,
        now: Now,
        layout: Option<&Layout>,
        newest_ms: Option<u64>,
        known_to: impl Fn(NodeId) -> Option<u64>,
    ) -> bool {
        if self.author.is_some_and(|(id, before)| known_to(id).is_some_and(|it| Some(it) != before))
        {
            (self.pending_since, self.author) = (None, None);
        }
        let revision = layout.map(|it| it.revision);
        if self.seen.is_none() || revision != self.revision {
            let outline = layout.map(|layout| Outline {
                held: layout.held_slots(),
                claims: layout
                    .members
                    .iter()
                    .map(|it| (it.generation, it.cluster.clone()))
                    .collect(),
            });
            let has_changed = match &self.seen {
                Some(seen) => *seen != outline,
                // A new leader has not seen the earlier layouts, so it compares times instead.
                None => layout.zip(newest_ms).is_some_and(|(it, ms)| ms < it.moves.moved_at_ms),
            };
            if has_changed {
                self.pending_since.get_or_insert(now.mono_us);
                self.author = None;
            }
            (self.revision, self.seen) = (revision, Some(outline));
        }
        let is_moving = layout.is_some_and(|it| !it.moves.is_idle());
        self.pending_since.is_some_and(|since| !is_moving || elapsed(now, since) >= MAX_DELAY)
    }

    /// Records that `author` was told to write a backup, and knew of one from `known_ms` then.
    pub(super) fn ordered(&mut self, author: NodeId, known_ms: Option<u64>) {
        self.author = Some((author, known_ms));
    }
}

#[cfg(test)]
mod tests {
    use model::shards::{Member, Moves, SlotMap, Stage, Transfer};

    use super::*;

    const AUTHOR: NodeId = NodeId(2);

    fn layout() -> Layout {
        let member = |id| Member {
            id,
            cluster: id.to_string(),
            generation: 1,
            is_removed: false,
            hosts: Vec::new(),
            names: Vec::new(),
            client_info: Default::default(),
        };
        let (members, slots, moves) =
            ([1, 2].map(member).into(), SlotMap::even(2), Moves::default());
        Layout {
            deployment: 1,
            revision: 1,
            stage: Stage::Active,
            own: 1,
            members,
            slots,
            moves,
            is_whole: false,
            is_grown: false,
        }
    }

    /// Gives `slot` to the second shard.
    fn give_away(layout: &mut Layout, slot: &str) {
        layout.slots.grant(&slot.parse().unwrap(), 2, 1);
        layout.revision += 1;
    }

    fn is_due(changes: &mut LayoutChanges, secs: u64, layout: &Layout, newest_ms: u64) -> bool {
        let now = Now { mono_us: secs * 1_000_000, wall_ms: 0 };
        changes.is_backup_due(now, Some(layout), Some(newest_ms), |_| Some(newest_ms))
    }

    #[test]
    fn a_change_stays_due_until_a_backup_that_began_after_it_is_complete() {
        let (mut changes, mut layout) = (LayoutChanges::default(), layout());
        assert!(!is_due(&mut changes, 0, &layout, 10));
        layout.revision += 1;
        assert!(!is_due(&mut changes, 0, &layout, 10), "neither slots nor members have changed");
        give_away(&mut layout, "1");
        assert!(is_due(&mut changes, 0, &layout, 10));
        changes.ordered(AUTHOR, Some(10));
        assert!(is_due(&mut changes, 0, &layout, 10), "the backup may fail");
        give_away(&mut layout, "2");
        assert!(is_due(&mut changes, 0, &layout, 10));
        assert!(is_due(&mut changes, 0, &layout, 20), "that backup began before the second move");
        changes.ordered(AUTHOR, Some(20));
        assert!(!is_due(&mut changes, 0, &layout, 30));
        layout.members[1].generation += 1;
        layout.revision += 1;
        assert!(is_due(&mut changes, 0, &layout, 30));
    }

    #[test]
    fn a_backup_waits_a_minute_for_further_moves() {
        let (mut changes, mut layout) = (LayoutChanges::default(), layout());
        assert!(!is_due(&mut changes, 0, &layout, 10));
        layout.moves.plan.push(Transfer { to: 2, slots: "2".parse().unwrap() });
        give_away(&mut layout, "1");
        assert_eq!(
            [1, 60, 61].map(|at| is_due(&mut changes, at, &layout, 10)),
            [false, false, true]
        );
    }

    #[test]
    fn a_new_leader_orders_a_backup_if_the_newest_predates_a_move() {
        let mut layout = layout();
        layout.moves.moved_at_ms = 15;
        let due = [10, 20].map(|ms| is_due(&mut LayoutChanges::default(), 0, &layout, ms));
        assert_eq!(due, [true, false]);
    }
}
