//! Decides which transaction entries in the log take effect and which are skipped.

use std::collections::BTreeMap;

use model::collections::MAX_LEAF_BYTES;
use model::item::ItemType;
use model::transaction::{Edit, Effects};
use raft::{Index, Term};
use state::command::{Action, Command};

use super::Counts;
use crate::history::OpId;
use crate::oracle::Rules;

/// The entries so far.
#[derive(Default)]
pub(in crate::oracle) struct Entries {
    /// The hash of the indexes of all skipped writes, as in a guard.
    skips: u64,
    /// The transactions with ids that took effect, by their session and their number.
    firsts: BTreeMap<(u64, u64), First>,
    pub(in crate::oracle) counts: Counts,
}

struct First {
    term: Term,
    op: Option<OpId>,
    repeats: u32,
}

impl Entries {
    /// Notes a write that is skipped, as a repeat or for want of a session.
    pub(in crate::oracle) fn skipped(&mut self, index: Index, term: Term, command: &Command<'_>) {
        if Rules::of(command.version).guards_count_skips {
            self.skips = xxhash_rust::xxh3::xxh3_64_with_seed(&index.to_le_bytes(), self.skips);
        }
        if let (Some(id), Action::Effects(_)) = (command.id, command.action)
            && let Some(first) = self.firsts.get_mut(&(id.session, id.sequence))
        {
            first.repeats += 1;
            self.counts.repeated += 1;
            self.counts.repeated_after_failover += u64::from(first.term != term);
        }
    }

    /// Whether the leader has computed these effects from another state.
    pub(in crate::oracle) fn is_outdated(&mut self, effects: &Effects<'_>) -> bool {
        let is_outdated = effects.guard.is_some_and(|guard| guard != self.skips);
        self.counts.outdated += u64::from(is_outdated);
        is_outdated
    }

    /// Notes effects that count, and their operation if that is known.
    pub(in crate::oracle) fn applied(
        &mut self,
        term: Term,
        (command, effects): (&Command<'_>, &Effects<'_>),
        op: Option<OpId>,
    ) {
        effects.iter().for_each(|effect| self.count(effect.edit));
        self.counts.applied += 1;
        if let Some(id) = command.id {
            self.firsts.insert((id.session, id.sequence), First { term, op, repeats: 0 });
        }
    }

    fn count(&mut self, edit: Edit<'_>) {
        let counts = &mut self.counts;
        match edit {
            Edit::Remove
            | Edit::Deadline(_)
            | Edit::Publish(..)
            | Edit::Configure(_)
            | Edit::Swap(_) => {}
            Edit::Put(put) => {
                counts.partial_changes += u64::from(put.front + put.back > 0);
                counts.collections +=
                    u64::from(!matches!(put.item_type, ItemType::String | ItemType::Hash));
            }
            Edit::Hold => counts.moved_trees += 1,
            Edit::Splice(spliced) if !spliced.is_last => counts.continued += 1,
            Edit::Splice(spliced) => {
                counts.collections += 1;
                counts.chunked += u64::from(spliced.item_type == ItemType::String);
                counts.trees += u64::from(spliced.tree_bytes > MAX_LEAF_BYTES);
            }
        }
    }

    /// The operations of these `sessions` that were repeated at least so many times.
    pub(in crate::oracle) fn repeated(
        &self,
        sessions: &[u64],
        times: u32,
    ) -> impl Iterator<Item = OpId> {
        self.firsts
            .iter()
            .filter(move |((session, _), first)| {
                first.repeats >= times && sessions.contains(session)
            })
            .filter_map(|(_, first)| first.op)
    }
}
