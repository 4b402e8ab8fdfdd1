//! Follows the index of keys through one prefix, a few leaves at a time.

use crate::keystore::checkpoint::Frozen;
use crate::keystore::dataset::Dataset;
use crate::keystore::indexes::index_key;
use crate::keystore::items::Item;

pub(super) struct Cursor {
    /// As the index has them: the prefix, and the first key that is not examined yet.
    prefix: Vec<u8>,
    from: Box<[u8]>,
}

impl Cursor {
    pub(super) fn new(db: u8, prefix: &[u8], after: Option<&[u8]>) -> Self {
        // No key lies between a key and the same with a zero behind it.
        let next = after.map_or(Vec::new(), |after| [after, &[0]].concat());
        let from = index_key(db, next.as_slice().max(prefix)).into();
        Cursor { prefix: index_key(db, prefix), from }
    }

    /// Passes keys with their items in `frozen` to `visit`, which adds to the cost, and returns
    /// whether the page is full. Stops after about so many `slots`. Returns the cost and, if the
    /// page is complete, whether there may be keys after it.
    pub(super) fn advance(
        &mut self,
        data: &mut Dataset,
        frozen: &Frozen,
        slots: usize,
        mut visit: impl FnMut(&[u8], Option<&Item>, &mut usize) -> bool,
    ) -> (usize, Option<bool>) {
        let table = &data.keyspace.table;
        let mut cost = 0;
        let mut has_more = None;
        while cost < slots && has_more.is_none() {
            let (of_leaf, next) = data.indexes.keys.visit(&self.from, |indexed| {
                if has_more.is_some() || !indexed.starts_with(&self.prefix) {
                    has_more.get_or_insert(false);
                    return true;
                }
                let key = &indexed[1..];
                let hash = table.hash_in(indexed[0], key);
                let item = frozen.get(hash, key);
                has_more = visit(key, item, &mut cost).then_some(true);
                // The index drops the keys of removed items.
                item.is_some() || table.get(hash, key).is_some()
            });
            cost += of_leaf;
            match next {
                Some(next) => self.from = next,
                None => has_more = has_more.or(Some(false)),
            }
        }
        (cost, has_more)
    }
}
