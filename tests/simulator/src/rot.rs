//! Simulates bit rot, in which durable data becomes unreadable. The damage is detected when the
//! data is next read.
//!
//! - At startup, a server determines how much of its data is left. If it has lost entries but still
//!   knows how it voted and where its log ended, the other servers resend the entries. Until its
//!   log reaches that position, called the *floor*, the server does not campaign and votes as if
//!   its log were intact. A server that no longer has this information becomes a new server.
//! - A leader that finds damage while reading old entries or its checkpoint for a slow peer writes
//!   a new checkpoint from memory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use raft::{Body, Entry, Index, NodeId, Position, Term};
use state::command::Payload;
use storage::recovery::{
    Damage, DiskContents, FoundCheckpoint, FoundLog, LogRepair, LogScan, Recovery, Stretch,
};

use crate::disk::{CHECKPOINT, Disk, decode_keystore};
use crate::rng::Rng;

/// The damaged parts. Data that are written again are valid.
#[derive(Default, Debug)]
pub(crate) struct Rot {
    /// Records of entries.
    entries: BTreeSet<Index>,
    /// The newest record of term and vote.
    hard_state: bool,
    /// The end of the stream. No valid record follows the damage.
    end: bool,
    /// The whole log is lost.
    log: bool,
    /// The rest of a log whose last segments are lost or outdated.
    older: Option<Box<Disk>>,
    checkpoint: bool,
}

impl Rot {
    fn any(&self) -> bool {
        let lost = self.has_lost_files();
        !self.entries.is_empty() || self.hard_state || self.end || lost || self.checkpoint
    }

    /// Whether files of the log are lost.
    pub(crate) fn has_lost_files(&self) -> bool {
        self.log || self.older.is_some()
    }

    /// Notes new records: perhaps a hard state, and entries from `first` on.
    pub(crate) fn written(&mut self, hard_state: bool, first: Option<Index>) {
        self.hard_state &= !hard_state;
        self.end &= !hard_state && first.is_none();
        if let Some(first) = first {
            self.entries.split_off(&first);
        }
    }

    /// The records of these entries are missing.
    pub(crate) fn lose_entries(&mut self, first: Index, last: Index) {
        self.entries.extend(first..=last);
    }

    /// Notes that entries before `first` were removed.
    pub(crate) fn dropped_before(&mut self, first: Index) {
        self.entries = self.entries.split_off(&first);
        self.end &= !self.entries.is_empty();
    }

    pub(crate) fn new_checkpoint(&mut self) {
        self.checkpoint = false;
    }
}

impl Disk {
    /// Damages something, if possible.
    pub(crate) fn damage(&mut self, rng: &mut Rng) -> Option<&'static str> {
        match rng.below(20) {
            0 => {
                self.rot.log = true;
                return Some("its log is gone");
            }
            1..4 if self.hard_state.term > 0 => {
                self.rot.hard_state = true;
                return Some("its vote is damaged");
            }
            4..9 if self.damage_checkpoint(rng) => return Some("its checkpoint is damaged"),
            _ if self.entries.is_empty() => return None,
            _ => {}
        }
        // Damage to new entries is most interesting.
        let count = self.entries.len() as u64;
        let reach = *rng.pick(&[1, 3, 20, count]);
        let index = self.last().index - rng.below(reach.min(count));
        let length = *rng.pick(&[1, 1, 1, 2, 10]);
        self.rot.entries.extend(index..(index + length).min(self.last().index + 1));
        let to_the_end = self.rot.entries.contains(&self.last().index);
        self.rot.end |= to_the_end && rng.chance(300);
        Some(if self.rot.end { "the end of its log is damaged" } else { "an entry is damaged" })
    }

    /// Damages the first entry, if the checkpoint names no other voter. A repair then cuts off all
    /// entries that name them. Returns whether it has.
    pub(crate) fn damage_growth(&mut self) -> bool {
        let has_grown = self.meta.membership.voters().eq(self.id) && !self.entries.is_empty();
        has_grown && self.rot.entries.insert(self.base + 1)
    }

    /// Loses files of the log: all of them, all but the prepared segment, or those written since
    /// `earlier`.
    pub(crate) fn lose_files(&mut self, earlier: Option<&Disk>, rng: &mut Rng) -> &'static str {
        let older = match (rng.below(4), earlier) {
            (0, _) => {
                self.rot.log = true;
                return "its log is gone";
            }
            (1, _) | (_, None) => Disk::empty(false),
            (_, Some(earlier)) => earlier.saved(),
        };
        self.rot.older = Some(Box::new(older));
        "its log is an older one"
    }

    /// A planted bug: the rest of the log counts as the whole log.
    pub(crate) fn believe_what_is_left(&mut self) {
        let Some(older) = self.rot.older.take() else { return };
        let Disk { hard_state, base, entries, commit, dropped, floor, records, .. } = *older;
        (self.hard_state, self.base, self.entries) = (hard_state, base, entries);
        (self.commit, self.dropped, self.floor) = (commit, dropped, floor);
        (self.records, self.high_water) = (records, records);
    }

    /// Damages the checkpoint, if it is valid.
    pub(crate) fn damage_checkpoint(&mut self, rng: &mut Rng) -> bool {
        if self.checkpoint.is_empty() || self.rot.checkpoint {
            return false;
        }
        let at = rng.below(self.checkpoint.len() as u64) as usize;
        self.checkpoint[at] ^= 1 << rng.below(8);
        self.rot.checkpoint = true;
        true
    }

    /// Whether any part is unreadable.
    pub(crate) fn is_damaged(&self) -> bool {
        self.rot.any()
    }

    pub(crate) fn is_readable(&self, index: Index) -> bool {
        !self.rot.entries.contains(&index)
    }

    /// Whether the checkpoint is damaged.
    pub(crate) fn has_bad_checkpoint(&self) -> bool {
        self.rot.checkpoint
    }

    /// The data that a start finds, in the form for the server's own recovery.
    pub(crate) fn found(&self, id: NodeId) -> DiskContents<Payload> {
        let bad_checkpoint = !self.checkpoint.is_empty() && {
            let whole = decode_keystore(&self.checkpoint).is_some();
            assert_eq!(whole, !self.rot.checkpoint, "a checkpoint tells that it is damaged");
            !whole
        };
        let checkpoint = if bad_checkpoint {
            FoundCheckpoint::Damaged(damage(CHECKPOINT))
        } else {
            FoundCheckpoint::Intact(self.meta.clone())
        };
        let after = if bad_checkpoint { 0 } else { self.meta.index };
        let log = if self.rot.log {
            FoundLog::Missing(PathBuf::from(LOG))
        } else if let Some(older) = &self.rot.older {
            let hard_state_certain = older.records >= self.high_water;
            let damage = vec![damage(LOG)];
            FoundLog::Read(LogScan { hard_state_certain, damage, ..older.scan(after) })
        } else {
            FoundLog::Read(self.scan(after))
        };
        DiskContents { id, checkpoint, log }
    }

    fn scan(&self, after: Index) -> LogScan<Payload> {
        let mut stretches = Vec::new();
        let mut stretch = Stretch { is_log_start: true, ..stretch_from(self.base + 1, None) };
        let mut before: Option<Term> = None;
        let mut open = true;
        for entry in &self.entries {
            if self.rot.entries.contains(&entry.index) {
                if open {
                    stretches.push(std::mem::replace(&mut stretch, stretch_from(0, None)));
                }
                open = false;
            } else {
                if !open {
                    // The first entry of a leader contains the previous term, so each entry does.
                    let first = matches!(entry.body, Body::Noop | Body::Membership(_));
                    let term = before.filter(|term| first || *term == entry.term);
                    stretch = stretch_from(entry.index, term);
                    open = true;
                }
                add(&mut stretch, entry, after);
            }
            before = Some(entry.term);
        }
        if open {
            // The exact place of a commit mark does not matter: only the last one counts.
            stretch.commit = self.commit.min(stretch.last);
            stretches.push(stretch);
        }
        let damaged = !self.rot.entries.is_empty() || self.rot.hard_state || self.rot.end;
        LogScan {
            hard_state: self.hard_state,
            hard_state_certain: !self.rot.hard_state && !self.rot.end,
            stretches,
            end: self.last(),
            floor: self.floor,
            damage: if damaged { vec![damage(LOG)] } else { Vec::new() },
        }
    }

    /// Repairs the log as recovery has decided.
    pub(crate) fn repair(&mut self, recovery: &Recovery<Payload>) {
        match recovery.repair {
            LogRepair::Keep => {}
            LogRepair::Cut { first, last } => {
                self.entries.retain(|entry| entry.index >= first && entry.index <= last);
                self.base = first - 1;
            }
            LogRepair::Restart(index) => {
                self.entries.clear();
                self.base = index;
            }
        }
        if recovery.checkpoint_lost {
            self.meta = recovery.restored.snapshot.clone();
            self.checkpoint.clear();
        }
        self.commit = recovery.restored.commit;
        self.floor = recovery.restored.floor;
        self.wants_refetch = false;
        self.rot = Rot::default();
    }

    /// The end of the log.
    pub(crate) fn last(&self) -> Position {
        let index = self.base + self.entries.len() as u64;
        let before = match self.base {
            base if base == self.meta.index => self.meta.term,
            base if base == self.dropped.index => self.dropped.term,
            _ => 0,
        };
        Position { index, term: self.entries.last().map_or(before, |entry| entry.term) }
    }
}

const LOG: &str = "log-file";

fn damage(file: &str) -> Damage {
    Damage { file: file.into(), offset: 0, bytes: 0, what: "a bit has rotten".to_owned() }
}

fn stretch_from(first: Index, prev_term: Option<Term>) -> Stretch<Payload> {
    Stretch {
        is_log_start: false,
        first,
        prev_term,
        spans: Vec::new(),
        last: first.saturating_sub(1),
        memberships: Vec::new(),
        entries: Vec::new(),
        commit: 0,
    }
}

fn add(stretch: &mut Stretch<Payload>, entry: &Entry<Payload>, after: Index) {
    if stretch.spans.last().is_none_or(|(_, term)| *term != entry.term) {
        stretch.spans.push((entry.index, entry.term));
    }
    stretch.last = entry.index;
    if entry.index > after {
        if let Body::Membership(membership) = &entry.body {
            stretch.memberships.push((entry.index, membership.clone()));
        }
        stretch.entries.push(entry.clone());
    }
}
