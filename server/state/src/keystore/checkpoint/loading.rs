//! Builds a keystore from the items of a checkpoint.

use collections::{Entries, Tree};

use crate::keystore::dataset::Dataset;
use crate::keystore::indexes::removals::Removals;
use crate::keystore::indexes::{Indexes, Replaced};
use crate::keystore::items::{
    GROUPS, Item, KeyHasher, Keyspace, Position, Shard, Sum, Sums, Table, group_of, in_db, shard_of,
};

/// Collects the items of some groups. Several restorers can work in parallel, each on its own
/// groups.
pub struct Restorer {
    /// As [`Table::put_group`] takes them.
    groups: Vec<Option<Vec<(Shard, u32)>>>,
    hasher: KeyHasher,
    expected: u64,
    sum: Sum,
    sums: Box<Sums>,
    indexes: Indexes,
    /// An item whose tree is not complete yet.
    growing: Option<(Item, Tree)>,
}

impl Restorer {
    /// `expected` is the approximate number of items in the whole keystore. It determines the size
    /// of the tables.
    pub fn new(hasher: KeyHasher, expected: u64) -> Self {
        let groups = (0..GROUPS).map(|_| None).collect();
        let (sum, sums, indexes) = Default::default();
        Restorer { groups, hasher, expected, sum, sums, indexes, growing: None }
    }

    /// Adds an item with its cas token, or the next [piece](Tree::pieces) of the last item's tree.
    ///
    /// # Errors
    /// The bytes are invalid, the key exists already, or it does not belong to `group`.
    pub fn put(&mut self, group: Option<usize>, bytes: &[u8]) -> Result<(), &'static str> {
        let (item, tree) = match self.growing.take() {
            None => (Item::decode(bytes).ok_or("these bytes are no item")?, Tree::default()),
            Some(_) if !Entries(bytes).are_whole() => return Err("these bytes are no entries"),
            Some((item, mut tree)) => {
                tree.append(bytes);
                (item, tree)
            }
        };
        match item.totals() {
            None => self.insert(group, item),
            Some(totals) if totals == tree.totals() => self.insert(group, item.with_tree(&tree)),
            Some(totals) if totals.bytes > tree.totals().bytes => {
                self.growing = Some((item, tree));
                Ok(())
            }
            Some(_) => Err("the entries of a collection are not those that were written"),
        }
    }

    fn insert(&mut self, group: Option<usize>, item: Item) -> Result<(), &'static str> {
        let hash = in_db(self.hasher.hash(item.key()), item.database());
        let number = group_of(hash);
        if group.is_some_and(|group| group != number) {
            return Err("an item in the wrong group");
        }
        let expected = self.expected;
        let empty = || Shard::group(expected).into_iter().map(|shard| (shard, 0)).collect();
        let (shard, ids) = &mut self.groups[number].get_or_insert_with(empty)[shard_of(hash)];
        *ids |= 1 << item.database().0;
        if shard.get(hash, item.key()).is_some() {
            return Err("the same key twice");
        }
        let sum = Sum::of(&item);
        // The indexes tell only internal databases by their numbers, and those equal their ids.
        self.indexes.stored(hash, &item, &item.view_in(item.database().0), Replaced::default());
        self.sum.add(sum);
        self.sums.add(item.database(), item.step_ms(), sum);
        shard.insert(hash, item, self.hasher);
        Ok(())
    }

    /// Combines the parts. The sums of `position` are replaced by those of the items.
    pub(crate) fn finish(hasher: KeyHasher, position: Position, parts: Vec<Restorer>) -> Dataset {
        let position = Position { sum: Sum::default(), ..position };
        let mut keyspace = Keyspace::new(Table::new(hasher), position, Sums::default());
        let mut indexes =
            Indexes { removals: Removals::after(position.applied), ..Indexes::default() };
        for part in parts {
            keyspace.position.sum.add(part.sum);
            keyspace.sums.merge(*part.sums);
            indexes.merge(part.indexes);
            let groups = part.groups.into_iter().enumerate();
            for (number, shards) in groups.filter_map(|(number, group)| Some((number, group?))) {
                keyspace.table.put_group(number, shards);
            }
        }
        indexes.deadlines.pass(position.alive.clock_ms);
        Dataset::new(keyspace, indexes)
    }
}

#[cfg(test)]
mod tests {
    use model::operation::Marks;

    use crate::keystore::items::{DatabaseId, Head};
    use model::operation::ItemView;

    use super::*;

    /// The indexes of an item from each of several restorers.
    fn restored(are_stale: &[bool]) -> Indexes {
        let hasher = KeyHasher::with_seed(1);
        let parts = (0u8..).zip(are_stale).map(|(key, &stale)| {
            let marks = Marks { stale, claimed: false };
            let item = ItemView {
                key: &[key],
                flags: 0,
                cas: 1,
                deadline_ms: 0,
                marks,
                value: b"",
                ..ItemView::default()
            };
            let (head, mut bytes) =
                (Head { item, database: DatabaseId(0), index: 1, now_ms: 0 }, Vec::new());
            Item::build(&mut Vec::new(), &head, b"").encode(&mut bytes);
            let mut part = Restorer::new(hasher, 1);
            part.put(None, &bytes).unwrap();
            part
        });
        Restorer::finish(hasher, Position::default(), parts.collect()).indexes
    }

    /// If there may be one, each `mg` looks up its item once more.
    #[test]
    fn a_restored_keystore_knows_whether_it_has_a_stale_item() {
        assert!(!restored(&[]).may_be_stale);
        assert!(!restored(&[false, false]).may_be_stale);
        assert!(restored(&[false, true, false]).may_be_stale);
    }
}
