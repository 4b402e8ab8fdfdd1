//! The set type, which holds distinct members. A set is a [`Collection`] of entries, each with a
//! key and a value, and a member's *rank* is its position. A small set is *packed* into one buffer.
//! There are three forms:
//!
//! - **Packed.** Each entry has a member as its key and an empty value. While all members
//!   are integers in ascending order, a new integer is inserted in order. Otherwise it is appended.
//! - **Integers**, from version 7 of the data format on. A single entry has an empty key, and its
//!   value holds all members in ascending order (see `integers`).
//! - **Tree.** Each key is `M` followed by the member's hash and the member (see `hashed`), and
//!   each value is empty. The entries are sorted by key.
//!
//! Redis does not guarantee any order, but its small sets are ordered like the packed form, and
//! programs have come to rely on that.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;

use super::integers::{Integers, parse_canonical_integer};
use super::pager::{PageCursor, PageResult, PageSink, read_ranked_page};
use super::{CollectionType, Element, ItemType, hashed};
use crate::collection::{Collection, Contents, seek_cost};
use crate::entry::{Entries, Entry};
use crate::tree::MAX_LEAF_BYTES;

/// The first byte of every key in the tree form.
const MEMBERS: u8 = b'M';

/// The limits up to which Redis keeps a set in a predictable order. The set may have
/// `MAX_PACKED_INTEGERS` members if all are integers, or else `MAX_PACKED_MEMBERS` members of at
/// most `SHORT_BYTES` bytes.
const MAX_PACKED_INTEGERS: usize = 512;
const MAX_PACKED_MEMBERS: usize = 128;
const SHORT_BYTES: usize = 64;

/// A Redis set, in one of the three forms described at the top of this file.
#[derive(Clone, Default, Debug)]
pub struct Set {
    entries: Collection,
    /// A cache of the members as text, filled on first use. It is `Some` exactly if the set is in
    /// the integer form.
    texts: Option<OnceLock<Box<Collection>>>,
}

impl CollectionType for Set {
    const TYPE: ItemType = ItemType::Set;

    fn of(entries: Collection) -> Self {
        Set { texts: Set::is_integer_form(entries.packed().0).then(OnceLock::new), entries }
    }

    fn read_page<S: PageSink>(&self, from: PageCursor, sink: &mut S) -> PageResult<S> {
        read_ranked_page(sink, self.range(from.rank()..self.len()).map(Element::Member), from)
    }

    fn add_elements(&mut self, elements: &[Element<'_>]) -> bool {
        let Some(members) = Element::members(elements) else { return false };
        self.try_fill(&members) || members.into_iter().all(|member| self.insert(member))
    }

    fn decode_entry(entry: Entry<'_>) -> Option<Element<'_>> {
        Some(Element::Member(hashed::member(entry.key)))
    }

    fn into_collection(self) -> Collection {
        self.entries
    }
}

impl Set {
    /// Creates a set from `members`, which must be distinct. This is faster than inserting them one
    /// by one.
    pub fn from_distinct(mut members: Vec<&[u8]>) -> Set {
        let mut entries = Collection::default();
        if fits_packed(members.iter().copied(), members.len()) {
            Set::sort_like_packed(&mut members);
            entries.splice(0..0, members.into_iter().map(|member| Entry::new(member, b"")));
        } else {
            entries.replace_with_sorted_tree(&tree_entries(&members));
        }
        Set::of(entries)
    }

    /// Adds all `members` in one pass, and returns `true`, if the set is empty and they are
    /// distinct.
    pub fn try_fill(&mut self, members: &[&[u8]]) -> bool {
        let can_fill = self.is_empty() && hashed::are_distinct(members.iter().copied());
        if can_fill {
            *self = Set::from_distinct(members.to_vec());
        }
        can_fill
    }

    /// Returns whether the packed entries of a set are in the integer form.
    #[inline]
    pub fn is_integer_form(packed: &[u8]) -> bool {
        // Only the integer form has an entry with an empty key and a non-empty value.
        matches!(packed, [0, 1..=u8::MAX, ..])
    }

    /// Converts the packed entries of a set to the integer form. `None` if they are in that form
    /// already, or cannot take it.
    pub fn as_integers(packed: &[u8]) -> Option<Bytes> {
        let integers: Vec<i64> =
            Entries(packed).map(|it| parse_canonical_integer(it.key)).collect::<Option<_>>()?;
        (!integers.is_empty() && integers.is_sorted()).then(|| {
            let mut packed = Vec::new();
            Entry::new(b"", &Integers::encode(&integers)).pack(&mut packed);
            packed.into()
        })
    }

    /// Switches to the integer form, if the members allow it. Converting the members resets
    /// [`Collection::work_bytes`] to 0, so the set counts as unchanged afterwards. Call this before
    /// making any change that must be saved.
    pub fn use_integers(&mut self) {
        if self.entries.is_empty() && self.entries.is_packed() {
            self.texts = Some(OnceLock::new());
        } else if let Some(packed) = Set::as_integers(self.entries.packed().0) {
            let texts = std::mem::replace(&mut self.entries, Contents::Packed(packed).into());
            self.texts = Some(Box::new(texts).into());
        }
    }

    /// Returns the members, if the set is in the integer form.
    #[inline]
    fn integers(&self) -> Option<Integers<'_>> {
        self.texts
            .as_ref()
            .map(|_| Integers::of(self.entries.packed().next().unwrap_or_default().value))
    }

    fn store_integers(&mut self, encoded: &[u8]) {
        let entry = (Integers::of(encoded).len() > 0).then(|| Entry::new(b"", encoded));
        self.entries.splice(0..1, entry);
        self.texts = Some(OnceLock::new());
    }

    /// Returns a collection with one entry per member, regardless of the set's form.
    #[inline]
    fn member_entries(&self) -> &Collection {
        let Some((texts, integers)) = self.texts.as_ref().zip(self.integers()) else {
            return &self.entries;
        };
        texts.get_or_init(|| {
            let mut packed = Vec::new();
            let mut digits = itoa::Buffer::new();
            integers
                .iter()
                .for_each(|it| Entry::new(digits.format(it).as_bytes(), b"").pack(&mut packed));
            Box::new(Contents::Packed(packed.into()).into())
        })
    }

    /// Orders distinct members as a packed set would, if they were added to it in turn: the
    /// integers before the first non-integer are sorted, and the rest keep their order. Does
    /// nothing if there are too many members for any packed set.
    pub fn sort_like_packed(members: &mut [&[u8]]) {
        if members.len() <= MAX_PACKED_INTEGERS {
            let integers =
                members.iter().map_while(|member| parse_canonical_integer(member)).count();
            members[..integers].sort_by_cached_key(|member| parse_canonical_integer(member));
        }
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.integers().map_or(self.entries.len(), Integers::len)
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Estimates the cost of one lookup, as the number of bytes that could be copied in the same
    /// time.
    pub fn lookup_cost(&self) -> usize {
        if self.entries.is_packed() { 16 * (1 + self.entries.len()) } else { MAX_LEAF_BYTES }
    }

    /// Iterates over all members.
    pub fn members(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator + Clone {
        self.range(0..self.len())
    }

    /// Iterates over the members at `ranks` among [all members](Set::members). Ranks past the end
    /// are ignored.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator + Clone {
        let is_packed = self.entries.is_packed();
        let entries = self.member_entries().range(ranks);
        entries.map(move |entry| if is_packed { entry.key } else { hashed::member(entry.key) })
    }

    /// Returns the member at `rank`.
    pub fn at(&self, rank: usize) -> Option<&[u8]> {
        self.range(rank..self.len()).next()
    }

    /// Returns about `count` members starting at `cursor`, and the next cursor. A packed set is
    /// returned as a single page.
    pub fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = &[u8]>, u64) {
        let (ranks, next) = match self.entries.is_packed() {
            true => (0..self.len(), 0),
            false => hashed::page(&self.entries, MEMBERS, cursor, count),
        };
        (self.range(ranks), next)
    }

    /// Returns whether the set contains `member`.
    pub fn contains(&self, member: &[u8]) -> bool {
        self.rank(member).is_some()
    }

    /// Iterates over this set's members, each paired with whether it matches `others`. If `in_all`
    /// is set, a member matches if all of `others` contain it. Otherwise it matches if none of them
    /// does.
    ///
    /// All trees use the same order, so trees of similar size are walked in step instead of being
    /// searched.
    pub fn compare<'a>(
        &'a self,
        others: &[&'a Set],
        in_all: bool,
    ) -> impl Iterator<Item = (&'a [u8], bool)> + use<'a> {
        let is_tree = !self.entries.is_packed();
        let with_seeker = |other: &&'a Set| {
            let are_trees = is_tree && !other.entries.is_packed();
            (*other, are_trees.then(|| other.entries.seeker(self.len())))
        };
        let mut others: Vec<_> = others.iter().map(with_seeker).collect();
        self.member_entries().entries().map(move |Entry { key, .. }| {
            let member = if is_tree { hashed::member(key) } else { key };
            let matches = others.iter_mut().all(|(other, seeker)| match seeker {
                Some(seeker) => seeker.seek(key).is_some() == in_all,
                None => other.contains(member) == in_all,
            });
            (member, matches)
        })
    }

    /// Estimates the cost of checking one member of `first` against this set in [`Set::compare`],
    /// in the unit of [`Set::lookup_cost`].
    pub fn compare_cost(&self, first: &Set) -> usize {
        match self.entries.is_packed() || first.entries.is_packed() {
            true => self.lookup_cost(),
            false => seek_cost(self.len(), first.len()),
        }
    }

    /// Removes duplicates from `members`. A small result is ordered as if the members had been
    /// added to a packed set one by one. A large result is in the order of the tree form.
    pub fn distinct(members: Vec<&[u8]>) -> Vec<&[u8]> {
        let with_hash = |(at, member)| (hashed::hash(member), member, at);
        let mut keyed: Vec<(u32, &[u8], usize)> =
            members.into_iter().enumerate().map(with_hash).collect();
        // Members that come from a tree are already sorted, and the stable sort merges such runs
        // cheaply.
        keyed.sort_by_key(|&(hash, member, _)| (hash, member));
        keyed.dedup_by_key(|&mut (hash, member, _)| (hash, member));
        if keyed.len() <= MAX_PACKED_INTEGERS {
            keyed.sort_unstable_by_key(|&(.., at)| at);
        }
        let mut members: Vec<_> = keyed.into_iter().map(|(_, member, _)| member).collect();
        Set::sort_like_packed(&mut members);
        members
    }

    /// Adds a member. Returns whether it is new.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        if let Some(integers) = self.integers() {
            match parse_canonical_integer(member).map(|new| (new, integers.search(new))) {
                Some((_, Ok(_))) => return false,
                Some((new, Err(rank))) if integers.len() < MAX_PACKED_INTEGERS => {
                    self.store_integers(&integers.with_inserted(rank, new));
                    return true;
                }
                // The member is not an integer, or the set is full. Switch to the packed form.
                _ => *self = Set::of(self.member_entries().clone()),
            }
        }
        if !self.entries.is_packed() {
            let key = hashed::key(MEMBERS, member);
            let Err(at) = self.entries.search(&key) else { return false };
            self.entries.splice(at..at, [Entry::new(&key, b"")]);
        } else if self.contains(member) {
            return false;
        } else if fits_packed(self.members().chain([member]), self.len() + 1) {
            let at = self.rank_among_integers(member).unwrap_or(self.len());
            self.entries.splice(at..at, [Entry::new(member, b"")]);
        } else {
            let entries = tree_entries(&Vec::from_iter(self.members().chain([member])));
            self.entries.replace_with_sorted_tree(&entries);
        }
        true
    }

    /// Removes a member. Returns whether it was present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.rank(member).map(|at| self.remove_range(at..at + 1)).is_some()
    }

    /// Removes the members at `ranks`.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        match self.integers() {
            Some(all) if ranks.start < ranks.end.min(all.len()) => {
                self.store_integers(&all.without(ranks.start..ranks.end.min(all.len())));
            }
            Some(_) => {}
            None => self.entries.remove_range(ranks),
        }
    }

    fn rank(&self, member: &[u8]) -> Option<usize> {
        if let Some(integers) = self.integers() {
            return integers.search(parse_canonical_integer(member)?).ok();
        }
        match self.entries.is_packed() {
            true => self.entries.packed().find_key(member).map(|(rank, _)| rank),
            false => self.entries.search(&hashed::key(MEMBERS, member)).ok().map(|(at, _)| at),
        }
    }

    /// Returns the rank at which to insert `member`, provided that it and all existing members are
    /// integers and the existing members are in ascending order.
    fn rank_among_integers(&self, member: &[u8]) -> Option<usize> {
        let new = parse_canonical_integer(member)?;
        let (rank, _) = self.members().try_fold((0, i64::MIN), |(rank, last), other| {
            let other = parse_canonical_integer(other).filter(|other| *other >= last)?;
            Some((rank + usize::from(other < new), other))
        })?;
        Some(rank)
    }
}

/// Returns whether the `len` given members fit the packed form.
fn fits_packed<'a>(mut members: impl Iterator<Item = &'a [u8]> + Clone, len: usize) -> bool {
    if len > MAX_PACKED_MEMBERS {
        return len <= MAX_PACKED_INTEGERS
            && members.all(|member| parse_canonical_integer(member).is_some());
    }
    members.clone().all(|member| member.len() <= SHORT_BYTES)
        || members.map(<[u8]>::len).sum::<usize>() <= MAX_LEAF_BYTES
}

fn tree_entries(members: &[&[u8]]) -> Vec<u8> {
    let mut packed = Vec::new();
    hashed::pack_section(MEMBERS, members.len(), |at| (members[at], b""), &mut packed);
    packed
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn member() -> impl Strategy<Value = String> {
        let edge = (0..64_u32, -1..=1_i64, any::<bool>()).prop_map(|(bits, more, is_negative)| {
            let power = 1_i64 << bits;
            if is_negative { power.wrapping_neg() } else { power }.wrapping_add(more).to_string()
        });
        prop_oneof![30 => edge, 30 => (-9..9_i64).prop_map(|it| it.to_string()), 1 => "[0-]1|x|"]
    }

    proptest! {
        #[test]
        fn integer_form_behaves_like_the_text_form(changes in vec((member(), 0..5_u8), 0..80)) {
            let mut set = Set::default();
            let mut twin = Set::default();
            set.use_integers();
            for (member, how) in changes {
                let [changed, expected] = [&mut set, &mut twin].map(|it| match how {
                    0 => it.remove(member.as_bytes()),
                    1 => {
                        it.remove_range(2..4);
                        it.contains(member.as_bytes())
                    }
                    _ => it.insert(member.as_bytes()),
                });
                prop_assert_eq!((changed, set.len()), (expected, twin.len()));
                set = Set::of(set.into_collection());
                prop_assert!(set.members().eq(twin.members()));
                prop_assert_eq!(set.entries.is_empty(), twin.is_empty());
            }
        }
    }

    #[test]
    fn integer_form_is_compact_until_the_set_becomes_a_tree() {
        let mut set = Set::default();
        set.use_integers();
        let members = Vec::from_iter((0..=MAX_PACKED_INTEGERS).map(|it| (it << 20).to_string()));
        members[1..].iter().for_each(|member| assert!(set.insert(member.as_bytes())));
        assert_eq!(set.entries.bytes(), 4 + 4 * MAX_PACKED_INTEGERS);
        assert!(set.insert(b"0") && !set.entries.is_packed());
        assert!(members.iter().all(|member| set.contains(member.as_bytes())));
    }
}
