//! Builds a keystore from the items of a checkpoint.

use collections::{Entries, Tree};
use model::operation::SCRIPTS_DB;

use crate::keystore::dataset::expiry::Expiry;
use crate::keystore::indexes::deadlines::Deadlines;
use crate::keystore::indexes::fields::ExpiringFields;
use crate::keystore::indexes::locks::Locks;
use crate::keystore::indexes::longest::Longest;
use crate::keystore::indexes::removals::Removals;
use crate::keystore::indexes::script_cache::ScriptCache;
use crate::keystore::items::hash::KeyHasher;
use crate::keystore::items::item::Item;
use crate::keystore::items::sums::{Sum, Sums};
use crate::keystore::items::table::{GROUPS, Shard, Table, group_of, in_db, shard_of};
use crate::keystore::{Keystore, KeystoreLimits, Position};

/// Collects the items of some groups. Several restorers can work in parallel, each on its own
/// groups.
pub struct Restorer {
    groups: Vec<Option<Vec<Shard>>>,
    hasher: KeyHasher,
    expected: u64,
    sum: Sum,
    sums: Box<Sums>,
    has_stale: bool,
    locks: Locks,
    longest: Longest,
    deadlines: Deadlines,
    expiring_fields: ExpiringFields,
    scripts: Vec<Item>,
    /// An item whose tree is not complete yet.
    growing: Option<(Item, Tree)>,
}

impl Restorer {
    /// `expected` is the approximate number of items in the whole keystore. It determines the size
    /// of the tables.
    pub fn new(hasher: KeyHasher, expected: u64) -> Self {
        let groups = (0..GROUPS).map(|_| None).collect();
        let (sum, sums, has_stale, locks, deadlines, scripts) = Default::default();
        Restorer {
            groups,
            hasher,
            expected,
            sum,
            sums,
            has_stale,
            locks,
            deadlines,
            expiring_fields: ExpiringFields::default(),
            longest: Longest::default(),
            scripts,
            growing: None,
        }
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
        let hash = in_db(self.hasher.hash(item.key()), item.db());
        let number = group_of(hash);
        if group.is_some_and(|group| group != number) {
            return Err("an item in the wrong group");
        }
        let expected = self.expected;
        let shards = self.groups[number].get_or_insert_with(|| Shard::group(expected));
        let shard = &mut shards[shard_of(hash)];
        if shard.get(hash, item.key()).is_some() {
            return Err("the same key twice");
        }
        let sum = Sum::of(&item);
        self.has_stale |= item.view().marks.stale;
        self.locks.stored(&item);
        self.longest.stored(item.item_type(), hash, &item);
        self.deadlines.change(hash, 0, item.deadline_ms());
        if item.tree().is_some() {
            self.expiring_fields.stored(hash, &item);
        }
        if item.db() == SCRIPTS_DB {
            self.scripts.push(item.clone());
        }
        self.sum.add(sum);
        self.sums.add(item.db(), item.step_ms(), sum);
        shard.insert(hash, item, self.hasher);
        Ok(())
    }

    /// Combines the parts. Index, clock and cas counter come from `position`, everything else from
    /// the items.
    pub fn finish(
        hasher: KeyHasher,
        position: Position,
        parts: impl IntoIterator<Item = Restorer>,
    ) -> Keystore {
        let mut table = Table::new(hasher);
        let (mut locks, mut deadlines) = (Locks::default(), Deadlines::default());
        let (mut sum, mut sums, mut may_be_stale) = (Sum::default(), Sums::default(), false);
        let mut script_cache = ScriptCache::default();
        let mut expiring_fields = ExpiringFields::default();
        let mut longest = Longest::default();
        for part in parts {
            longest.merge(part.longest);
            part.scripts.iter().for_each(|script| script_cache.stored(script));
            sum.add(part.sum);
            sums.merge(*part.sums);
            may_be_stale |= part.has_stale;
            locks.extend(part.locks);
            deadlines.merge(part.deadlines);
            expiring_fields.merge(part.expiring_fields);
            let groups = part.groups.into_iter().enumerate();
            for (number, shards) in groups.filter_map(|(number, group)| Some((number, group?))) {
                table.put_group(number, shards);
            }
        }
        let position = Position { sum, ..position };
        let (expiry, limits) = (Expiry::restored(sums), KeystoreLimits::default());
        let removals = Removals::after(position.applied);
        deadlines.pass(position.alive.clock_ms);
        Keystore {
            locks,
            deadlines,
            expiring_fields,
            longest,
            removals,
            script_cache,
            may_be_stale,
            ..Keystore::with(table, position, expiry, limits)
        }
    }
}

#[cfg(test)]
mod tests {
    use model::operation::Marks;

    use crate::keystore::items::item::Head;
    use model::operation::ItemView;

    use super::*;

    /// A keystore with an item from each of several restorers.
    fn restored(are_stale: &[bool]) -> Keystore {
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
            let (head, mut bytes) = (Head { item, index: 1, now_ms: 0 }, Vec::new());
            Item::build(&mut Vec::new(), &head, b"").encode(&mut bytes);
            let mut part = Restorer::new(hasher, 1);
            part.put(None, &bytes).unwrap();
            part
        });
        Restorer::finish(hasher, Position::default(), parts)
    }

    /// If there may be one, each `mg` looks up its item once more.
    #[test]
    fn a_restored_keystore_knows_whether_it_has_a_stale_item() {
        assert!(!restored(&[]).may_be_stale());
        assert!(!restored(&[false, false]).may_be_stale());
        assert!(restored(&[false, true, false]).may_be_stale());
    }
}
