//! The checker's knowledge about a node: the contents of its disk, and its losses.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::interface::output::DurableMark;
use crate::interface::types::{HardState, Index, Membership, Position, Term};

/// The checker's knowledge about a node.
#[derive(Clone, Debug)]
pub(super) struct Watched {
    pub(super) hard: HardState,
    pub(super) commit: Index,
    pub(super) applied: Index,
    /// The term that the node leads, and its last index.
    pub(super) leads: Option<(Term, Index)>,
    /// The last known membership in force.
    pub(super) membership: Membership,
    /// The index and term of its entry.
    pub(super) membership_entry: (Index, Option<Term>),
    pub(super) disk: Disk,
    /// The durable data that the node has lost, until its disk has reached the same position again.
    pub(super) lost: Option<Lost>,
    pub(super) open_round: Option<super::rounds::OpenRound>,
}

/// Durable data that a node has lost.
#[derive(Clone, Debug)]
pub(super) struct Lost {
    /// The position where its log ended.
    pub(super) floor: Position,
    /// Whether its log has reached the floor again since its start.
    pub(super) reached: bool,
    /// The contents of its earlier disks, because of which it has acknowledged entries.
    pub(super) disks: Vec<Disk>,
}

/// The contents of a node's disk, by the synced batches.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) hard: HardState,
    /// Entries up to this index are in a snapshot, or older.
    pub(super) base: Index,
    /// The term of the entry at `base`.
    pub(super) base_term: Term,
    /// The terms of the entries after `base`.
    pub(super) terms: Vec<Term>,
    pub(super) batches: VecDeque<Batch>,
}

#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) mark: DurableMark,
    pub(super) first: Index,
    pub(super) terms: Vec<Term>,
}

impl Disk {
    pub(super) fn holds(&self, index: Index, term: Term) -> bool {
        index <= self.base
            || self.terms.get((index - self.base - 1) as usize).is_some_and(|&at| at == term)
    }

    pub(super) fn last(&self) -> Position {
        let index = self.base + self.terms.len() as u64;
        Position { index, term: self.terms.last().copied().unwrap_or(self.base_term) }
    }

    /// The end of the log, without entries that unsynced batches may have replaced.
    pub(super) fn settled(&self) -> Position {
        let replaced = self.batches.iter().map(|batch| batch.first).min();
        let kept = replaced.unwrap_or(Index::MAX).saturating_sub(self.base + 1);
        match self.terms.get(..kept as usize) {
            Some(terms) => Position {
                index: self.base + kept,
                term: terms.last().copied().unwrap_or(self.base_term),
            },
            None => self.last(),
        }
    }

    pub(super) fn write(&mut self, batch: &Batch) {
        self.hard = batch.mark.hard_state;
        if let Some(keep) = batch.first.checked_sub(self.base + 1)
            && !batch.terms.is_empty()
        {
            self.terms.truncate(keep as usize);
            self.terms.extend_from_slice(&batch.terms);
        }
    }
}

impl Watched {
    /// Whether the node has the entry, or votes as if it had it because it has acknowledged and
    /// lost it.
    pub(super) fn vouches(&self, index: Index, term: Term) -> bool {
        let had = self.lost.iter().flat_map(|lost| &lost.disks);
        self.disk.holds(index, term) || had.into_iter().any(|disk| disk.holds(index, term))
    }

    /// The loss if the node starts again with `disk`.
    pub(super) fn lost_by(&self, disk: &Disk) -> Option<Lost> {
        let had = &self.disk;
        let settled = had.settled();
        let held =
            |(index, &term): (Index, &Term)| index > settled.index || disk.holds(index, term);
        let mut lost = self.lost.clone();
        if had.base > disk.last().index || !(had.base + 1..).zip(&had.terms).all(held) {
            let lost = lost.get_or_insert(Lost {
                floor: Position::default(),
                reached: false,
                disks: Vec::new(),
            });
            lost.floor = lost.floor.furthest(settled);
            lost.disks.push(Disk { batches: VecDeque::new(), ..had.clone() });
        }
        lost.map(|lost| Lost { reached: disk.last().covers(lost.floor), ..lost })
    }
}
