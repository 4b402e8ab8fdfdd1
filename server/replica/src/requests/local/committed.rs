//! Committed entries that are not applied yet.

use raft::{Entry, Index, Term};
use state::command::Payload;

/// The entries in their order. After one that this server cannot read, none follows: without it, the
/// data would differ from those of servers that can read it.
#[derive(Default)]
pub(crate) struct Committed {
    entries: Vec<Entry<Payload>>,
    unreadable: Option<String>,
}

impl Committed {
    /// Adds newly committed entries.
    pub(crate) fn append(&mut self, entries: &mut Vec<Entry<Payload>>) {
        match self.entries.is_empty() {
            true => std::mem::swap(&mut self.entries, entries),
            false => self.entries.append(entries),
        }
    }

    /// The number of entries that can be applied.
    pub(crate) fn len(&self) -> usize {
        if self.unreadable.is_some() { 0 } else { self.entries.len() }
    }

    /// The entry at `index`, if it is among them.
    pub(crate) fn get(&self, index: Index) -> Option<&Entry<Payload>> {
        self.entries.get(usize::try_from(index.checked_sub(self.entries.first()?.index)?).ok()?)
    }

    /// Whether the first entry is of this term.
    pub(crate) fn begins_in(&self, term: Term) -> bool {
        self.entries.first().is_some_and(|first| first.term == term)
    }

    /// Takes the first entries, to apply them.
    pub(crate) fn take(&mut self, most: usize) -> Vec<Entry<Payload>> {
        let rest = self.entries.split_off(self.len().min(most));
        std::mem::replace(&mut self.entries, rest)
    }

    /// Takes back the buffer of the entries that were taken, with those that are not applied yet.
    pub(crate) fn reuse(&mut self, mut left: Vec<Entry<Payload>>) {
        left.append(&mut self.entries);
        self.entries = left;
    }

    /// A snapshot contains the entries up to `index`.
    pub(crate) fn skip(&mut self, index: Index) {
        self.entries.retain(|entry| entry.index > index);
    }

    /// An entry cannot be applied, for this reason.
    pub(crate) fn end(&mut self, why: String) {
        self.unreadable = Some(why);
    }

    /// Why no more entries are applied, if that is so.
    pub(crate) fn unreadable(&self) -> Option<&str> {
        self.unreadable.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use raft::Body;

    use super::*;

    #[test]
    fn nothing_follows_an_entry_that_cannot_be_read() {
        let mut committed = Committed::default();
        let add = |committed: &mut Committed, indexes: std::ops::RangeInclusive<Index>| {
            let entries = indexes.map(|index| Entry { index, term: 1, body: Body::Noop });
            committed.append(&mut entries.collect());
        };
        add(&mut committed, 1..=5);
        committed.skip(3);
        for index in [4, 5] {
            let mut taken = committed.take(1);
            assert_eq!(taken.drain(..).map(|entry| entry.index).collect::<Vec<_>>(), [index]);
            committed.reuse(taken);
        }
        committed.end("of a newer version".to_owned());
        add(&mut committed, 6..=7);
        assert!(committed.take(9).is_empty() && committed.unreadable().is_some());
    }
}
