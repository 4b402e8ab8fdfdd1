//! An ordered map that holds a single entry without allocating, because most transactions change
//! only one key.

use std::collections::BTreeMap;

/// Up to this many entries, a linear search is faster than constructing a key for a lookup.
const LINEAR_SEARCH_MAX_LEN: usize = 8;

/// An ordered map that stores a single entry inline. At most one of the two fields is populated.
pub(super) struct SmallMap<K, V> {
    single: Option<(K, V)>,
    many: Option<BTreeMap<K, V>>,
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(super) fn new() -> Self {
        SmallMap { single: None, many: None }
    }

    pub(super) fn len(&self) -> usize {
        self.many.as_ref().map_or(self.single.is_some().into(), BTreeMap::len)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value whose key satisfies `is_key`. `key` is called to construct the key only if
    /// the map is large.
    #[inline]
    pub(super) fn get(&self, is_key: impl Fn(&K) -> bool, key: impl Fn() -> K) -> Option<&V> {
        match (&self.single, &self.many) {
            (Some((only, value)), _) => is_key(only).then_some(value),
            (_, Some(many)) if many.len() > LINEAR_SEARCH_MAX_LEN => many.get(&key()),
            (_, few) => few.as_ref()?.iter().find_map(|(key, it)| is_key(key).then_some(it)),
        }
    }

    /// Inserts a value, and returns the key's previous value.
    #[inline]
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.many.is_none() && self.single.as_ref().is_none_or(|(only, _)| *only == key) {
            return self.single.replace((key, value)).map(|(_, old)| old);
        }
        let many = self.many.get_or_insert_default();
        many.extend(self.single.take());
        many.insert(key, value)
    }

    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let mut only = self.single.as_ref().map(|(key, value)| (key, value));
        let mut many = self.many.as_ref().map(BTreeMap::iter);
        std::iter::from_fn(move || only.take().or_else(|| many.as_mut()?.next()))
    }

    /// Removes and returns all entries.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (K, V)> + use<K, V> {
        self.single.take().into_iter().chain(self.many.take().into_iter().flatten())
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let only = self.single.iter_mut().map(|(key, value)| (&*key, value));
        only.chain(self.many.iter_mut().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn get_finds_keys_at_any_size() {
        let mut map = SmallMap::new();
        for len in 0..2 * LINEAR_SEARCH_MAX_LEN {
            for key in 0..=len {
                assert_eq!(map.get(|it| *it == key, || key), (key < len).then_some(&key));
            }
            map.insert(len, len);
        }
    }

    #[test]
    fn matches_btree_map_after_any_four_inserts() {
        for keys in 0..=u8::MAX {
            let mut small = SmallMap::new();
            let mut twin = BTreeMap::new();
            assert!(small.is_empty());
            for step in 0..4 {
                let key = keys >> (2 * step) & 3;
                assert_eq!(small.insert(key, step), twin.insert(key, step));
                assert_eq!(small.len(), twin.len());
                assert!((0..4).all(|key| small.get(|it| *it == key, || key) == twin.get(&key)));
                assert!(small.iter().eq(&twin) && small.iter_mut().eq(&mut twin));
            }
        }
    }
}
