//! The sorted set type, whose distinct members are ordered by score and then by their bytes.
//!
//! A small set is *packed* into one buffer, and a large one is a tree. A member's *rank* is its
//! position in the order. A score has two encodings: the *ordered* one is 8 bytes that sort like
//! the scores, and the *compact* one is shorter for integers of up to 7 bytes.
//!
//! In the packed form, each entry has a member as its key and the compact score as its value. The
//! tree form is sorted by key, and has two sections with one entry per member in each:
//!
//! - In the *score section*, the key is `A`, the ordered score and the member. The value is empty.
//! - In the *member section*, the key is `M` followed by the member's name, encoded as in `hashed`.
//!   The value is the ordered score and a separator.
//!
//! **A long member is stored only once**, in the score section. A member is *long* if it has at
//! least 32 bytes. A short member is its own *name* and has an empty separator. A long member's
//! name is its SHA-256 digest, so a scan of the member section must look up the member itself in
//! the score section. The *separator* makes that possible with a single search. It is a prefix of
//! the member that is long enough to sort after all earlier members with the same score:
//!
//! ```text
//! score  member              separator
//! 5      {"job":"mail",…}    (empty: first with this score)
//! 7      {"job":"mail",…}    (empty: first with this score)
//! 7      {"job":"sync",…}    {"job":"s
//! ```
//!
//! Inserting a member may lengthen the separator of the next member. Removing a member leaves all
//! separators valid.

use std::cmp::Ordering;
use std::ops::Range;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use smallvec::SmallVec;

use super::hashed::{self, Key};
use super::pager::{PageCursor, PageResult, PageSink, read_ranked_page};
use super::{CollectionType, Element, ItemType};
use crate::collection::{Collection, seek_cost};
use crate::entry::{Entries, Entry};
use crate::tree::MAX_LEAF_BYTES;

/// The first byte of keys in the score section. That section comes first in the tree, so the rank
/// of an entry in it equals the rank of its member.
const BY_SCORE: u8 = b'A';
const BY_MEMBER: u8 = b'M';

/// Redis scans a sorted set in a single page if it has at most `MAX_PACKED_MEMBERS` members and
/// none is longer than `SHORT_BYTES`. Such a set therefore stays packed. `SHORT_BYTES` is unrelated
/// to the *long* members of the tree form (see `is_long`).
const MAX_PACKED_MEMBERS: usize = 128;
const SHORT_BYTES: usize = 64;

/// A member with its score, which is never NaN.
pub type Scored<'a> = (&'a [u8], f64);

/// A Redis sorted set, ordered by score and then by member.
#[derive(Clone, Default, Debug)]
pub struct SortedSet {
    entries: Collection,
}

/// The result of looking up a member.
struct Found {
    /// The member's key in the member section. Empty for the packed form.
    key: Key,
    /// The rank at which `key` is or would be stored, or the rank of the member's packed entry.
    at: usize,
    /// The member's score, or `None` if the member is missing.
    score: Option<f64>,
}

impl CollectionType for SortedSet {
    const TYPE: ItemType = ItemType::SortedSet;

    fn of(entries: Collection) -> Self {
        SortedSet { entries }
    }

    fn read_page<S: PageSink>(&self, from: PageCursor, sink: &mut S) -> PageResult<S> {
        let members = self.range(from.rank()..self.len());
        read_ranked_page(sink, members.map(|(member, score)| Element::Scored(member, score)), from)
    }

    fn add_elements(&mut self, elements: &[Element<'_>]) -> bool {
        let members = elements.iter().map(|element| match *element {
            Element::Scored(member, score) => Some((member, score)),
            _ => None,
        });
        let Some(members) = members.collect::<Option<Vec<_>>>() else { return false };
        self.try_fill(&members)
            || members.into_iter().all(|(member, score)| self.insert(member, score).is_none())
    }

    fn decode_entry(entry: Entry<'_>) -> Option<Element<'_>> {
        SortedSet::decode_member(entry).map(|(member, score)| Element::Scored(member, score))
    }

    fn into_collection(self) -> Collection {
        self.entries
    }
}

impl SortedSet {
    /// Creates a sorted set from `members`, which must be distinct.
    pub fn from_members(mut members: Vec<Scored<'_>>) -> Self {
        members.sort_unstable_by(SortedSet::order);
        let mut entries = Collection::default();
        if fits_packed(members.len(), members.iter().map(|(member, _)| member.len())) {
            let scores: Vec<_> = members.iter().map(|(_, score)| encode_compact(*score)).collect();
            let packed = members.iter().zip(&scores).map(|(it, score)| Entry::new(it.0, score));
            entries.splice(0..0, packed);
        } else {
            entries.replace_with_sorted_tree(&tree_entries(&members));
        }
        SortedSet { entries }
    }

    /// Adds all `members` in one pass, and returns `true`, if the set is empty and they are
    /// distinct.
    pub fn try_fill(&mut self, members: &[Scored<'_>]) -> bool {
        let can_fill = self.is_empty() && hashed::are_distinct(members.iter().map(|it| it.0));
        if can_fill {
            *self = SortedSet::from_members(members.to_vec());
        }
        can_fill
    }

    /// Estimates the cost of one member in [`SortedSet::from_members`], as the number of bytes that
    /// could be copied in the same time.
    pub fn build_cost(member: &[u8]) -> usize {
        // A long member costs more because its SHA-256 digest must be computed.
        512 + if is_long(member) { 512 + 16 * member.len() } else { 0 }
    }

    /// Compares two members by score, and then by their bytes.
    pub fn order(one: &Scored<'_>, other: &Scored<'_>) -> Ordering {
        one.1.partial_cmp(&other.1).unwrap_or(Ordering::Equal).then_with(|| one.0.cmp(other.0))
    }

    /// Decodes an entry of a sorted set's tree, or returns `None` if it is not in the score
    /// section.
    fn decode_member(entry: Entry<'_>) -> Option<Scored<'_>> {
        let (score, member) =
            entry.key.strip_prefix(&[BY_SCORE])?.split_at_checked(ORDERED_BYTES)?;
        Some((member, decode_ordered(score)))
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        if self.entries.is_packed() { self.entries.len() } else { self.entries.len() / 2 }
    }

    /// Returns whether the set has no members.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Estimates the cost of looking up `member`, as the number of bytes that could be copied in
    /// the same time.
    pub fn lookup_cost(&self, member: &[u8]) -> usize {
        match self.entries.is_packed() {
            true => 16 * (1 + self.len()),
            false => MAX_LEAF_BYTES + 4 * member.len(),
        }
    }

    /// Iterates over the members at `ranks`. Ranks past the end are ignored.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Scored<'_>> + ExactSizeIterator + Clone {
        self.entries.range(ranks.start..ranks.end.min(self.len())).map(|entry| self.scored(entry))
    }

    /// Iterates over all members in order.
    pub fn members(
        &self,
    ) -> impl DoubleEndedIterator<Item = Scored<'_>> + ExactSizeIterator + Clone {
        self.range(0..self.len())
    }

    /// Returns the member at `rank`.
    pub fn at(&self, rank: usize) -> Option<Scored<'_>> {
        self.range(rank..self.len()).next()
    }

    /// Returns about `count` members starting at `cursor`, and the next cursor. A packed set is
    /// returned as a single page.
    pub fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = Scored<'_>>, u64) {
        let (ranks, next) = match self.entries.is_packed() {
            true => (0..self.len(), 0),
            false => hashed::page(&self.entries, BY_MEMBER, cursor, count),
        };
        let members =
            self.entries.range(ranks).filter_map(|entry| match self.entries.is_packed() {
                true => Some(self.scored(entry)),
                false => self.resolve(entry),
            });
        (members, next)
    }

    /// Returns the member and the score for an entry of the member section.
    #[inline]
    fn resolve<'a>(&'a self, entry: Entry<'a>) -> Option<Scored<'a>> {
        match hashed::member(entry.key) {
            // A long member is stored only in the score section. Find it by its score and
            // separator.
            name if is_long(name) => {
                self.at(self.entries.rank(&hashed::join([BY_SCORE], entry.value)))
            }
            member => Some((member, decode_ordered(entry.value))),
        }
    }

    /// Returns whether the set is stored as a tree, which [`SortedSet::compare`] requires.
    pub fn is_tree(&self) -> bool {
        !self.entries.is_packed()
    }

    /// Looks up each member of this set in `others`, and computes a combined score for it. Yields
    /// one value per member, in arbitrary order: the member with that score, or `None` if it was
    /// dropped.
    ///
    /// `weigh` turns the member's own score into the initial score. For each of `others` in turn,
    /// `combine` then receives that set's index, the score so far, and the member's score in that
    /// set. It returns the new score, or `None` to drop the member.
    ///
    /// All sets must be [trees](SortedSet::is_tree). They order their members in the same way, so
    /// sets of similar size are walked in step instead of being searched.
    pub fn compare<'a>(
        &'a self,
        others: impl Iterator<Item = &'a SortedSet>,
        weigh: impl Fn(f64) -> f64,
        combine: impl Fn(usize, f64, Option<f64>) -> Option<f64>,
    ) -> impl Iterator<Item = Option<Scored<'a>>> {
        // A seeker compares the number of lookups with its tree's length, which is two entries per
        // member, so double the number. The member section is the second half of the tree.
        let mut seekers: Vec<_> = others.map(|it| it.entries.seeker(2 * self.len())).collect();
        self.entries.range(self.len()..self.entries.len()).map(move |entry| {
            let mut score = weigh(decode_ordered(entry.value));
            for (index, seeker) in seekers.iter_mut().enumerate() {
                let other = seeker.seek(entry.key).map(|(_, value)| decode_ordered(value));
                score = combine(index, score, other)?;
            }
            Some((self.resolve(entry)?.0, score))
        })
    }

    /// Estimates the cost of checking one member of `first` against this set in
    /// [`SortedSet::compare`], in the unit of [`SortedSet::lookup_cost`].
    pub fn compare_cost(&self, first: &SortedSet) -> usize {
        seek_cost(self.len(), first.len())
    }

    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.entries.is_packed() {
            true => self.rank(member).map(|(_, score)| score),
            false => self.entries.get(&member_key(member)).map(decode_ordered),
        }
    }

    /// Returns the rank and score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        if self.entries.is_packed() {
            let found = self.entries.packed().find_key(member);
            return found.map(|(rank, score)| (rank, decode_compact(score)));
        }
        self.score(member).map(|score| (self.count_before((member, score)), score))
    }

    /// Counts the members whose score is less than `score`, or also equal to it if `or_equal` is
    /// set.
    pub fn count_below_score(&self, score: f64, or_equal: bool) -> usize {
        match or_equal {
            true if score == f64::INFINITY => self.len(),
            true => self.count_before((b"", score.next_up())),
            false => self.count_before((b"", score)),
        }
    }

    /// Counts the members that sort before `member` by their bytes, including `member` itself if
    /// `or_equal` is set. This assumes that the members are in byte order, as they are when all
    /// scores are equal.
    pub fn count_below_member(&self, member: &[u8], or_equal: bool) -> usize {
        let is_below = |(other, _): &Scored<'_>| *other < member || or_equal && *other == member;
        if self.entries.is_packed() {
            return self.members().take_while(is_below).count();
        }

        // If all scores are equal, one search in the score section is enough.
        if let (Some((_, first)), Some((_, last))) = (self.at(0), self.members().next_back())
            && first == last
        {
            let found = self.entries.search(&score_key((member, first)));
            return found.map_or_else(|rank| rank, |(rank, _)| rank + usize::from(or_equal));
        }

        // Otherwise, use a binary search over the ranks.
        let mut ranks = 0..self.len();
        while !ranks.is_empty() {
            let middle = ranks.start.midpoint(ranks.end);
            match self.at(middle).filter(is_below) {
                Some(_) => ranks.start = middle + 1,
                None => ranks.end = middle,
            }
        }
        ranks.start
    }

    /// Sets a member's score, which must not be NaN. Returns the previous score.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.update(member, |_| Some(score))
    }

    /// Calls `choose` with a member's current score, and sets the score that it returns, if any.
    /// The new score must not be NaN. Returns the previous score.
    pub fn update(
        &mut self,
        member: &[u8],
        choose: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        let found = self.find(member);
        if let Some(score) = choose(found.score).filter(|new| found.score != Some(*new)) {
            self.put(&found, (member, score));
        }
        found.score
    }

    /// Removes a member. Returns whether it was present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let Found { at, score: Some(score), .. } = self.find(member) else { return false };
        let rank = (!self.entries.is_packed()).then(|| self.count_before((member, score)));
        // In a tree, remove the member section's entry first. It comes later, so `rank` stays
        // valid.
        [at].into_iter().chain(rank).for_each(|at| self.entries.remove_range(at..at + 1));
        true
    }

    /// Removes the members at `ranks`. Each costs a lookup, unless all members are removed.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        let ranks = ranks.start..ranks.end.min(self.len());
        if ranks.len() == self.len() {
            return self.entries.remove_range(0..self.entries.len());
        }
        if !self.entries.is_packed() {
            let keys: Vec<_> = self.range(ranks.clone()).map(|it| member_key(it.0)).collect();
            self.entries.remove_keys(keys);
        }
        self.entries.remove_range(ranks);
    }

    /// Decodes a packed entry, or an entry from the score section.
    fn scored<'a>(&self, entry: Entry<'a>) -> Scored<'a> {
        if self.entries.is_packed() {
            return (entry.key, decode_compact(entry.value));
        }
        let (score, member) = entry.key.split_at_checked(1 + ORDERED_BYTES).unwrap_or_default();
        (member, decode_ordered(score.get(1..).unwrap_or_default()))
    }

    fn count_before(&self, scored @ (member, score): Scored<'_>) -> usize {
        let is_before = |entry: &Entry<'_>| {
            let other = decode_compact(entry.value);
            other < score || other == score && entry.key < member
        };
        match self.entries.is_packed() {
            true => self.entries.packed().take_while(is_before).count(),
            false => self.entries.rank(&score_key(scored)),
        }
    }

    fn find(&self, member: &[u8]) -> Found {
        if self.entries.is_packed() {
            let (at, score) = self.rank(member).unzip();
            return Found { key: Key::new(), at: at.unwrap_or_default(), score };
        }
        let key = member_key(member);
        match self.entries.search(&key) {
            Ok((at, value)) => Found { key, at, score: Some(decode_ordered(value)) },
            Err(at) => Found { key, at, score: None },
        }
    }

    /// Adds a member or changes its score.
    fn put(&mut self, found: &Found, new @ (member, score): Scored<'_>) {
        if !self.entries.is_packed() {
            return self.put_in_tree(found, new);
        }
        if found.score.is_none() && self.convert_to_tree_if_needed(member) {
            return self.put_in_tree(&self.find(member), new);
        }
        let old_rank = found.score.map(|_| found.at);
        self.move_entry(
            old_rank,
            self.count_before(new),
            Entry::new(member, &encode_compact(score)),
        );
    }

    /// Stores a member in both sections of the tree, and lengthens the separator of the next member
    /// if necessary.
    fn put_in_tree(&mut self, found: &Found, new @ (member, _): Scored<'_>) {
        let old_rank = found.score.map(|old| self.count_before((member, old)));
        let by_score = score_key(new);
        let rank = self.entries.rank(&by_score);
        // The member's old entry is still in the tree, so it may be one of the neighbors. That is
        // harmless: its score differs from the new one, so no member on that side has the new score
        // and no separator is affected.
        let neighbour = |rank| self.entries.at(rank).and_then(SortedSet::decode_member);
        let earlier = rank.checked_sub(1).filter(|_| is_long(member)).and_then(neighbour);
        let value = member_value(earlier, new);

        // If the next member is long and has the same score, its separator must now sort after the
        // new member.
        if let Some(next) =
            neighbour(rank).filter(|(other, score)| *score == new.1 && is_long(other))
        {
            let key = member_key(next.0);
            let needed = member_value(Some(new), next);
            if self.entries.get(&key).is_some_and(|value| value.len() < needed.len()) {
                self.entries.insert(&key, &needed);
            }
        }

        // Write the member section first. It comes later in the tree, so the ranks in the score
        // section stay valid.
        let replaced = found.at..found.at + usize::from(old_rank.is_some());
        self.entries.splice(replaced, [Entry::new(&found.key, &value)]);
        self.move_entry(old_rank, rank, Entry::new(&by_score, b""));
    }

    /// Inserts `entry` at `rank` and removes the entry at `old_rank`, if given. Both ranks refer to
    /// the state before the change, so the higher one is spliced first.
    fn move_entry(&mut self, old_rank: Option<usize>, rank: usize, entry: Entry<'_>) {
        match old_rank {
            None => self.entries.splice(rank..rank, [entry]),
            Some(old) if old > rank => {
                self.entries.remove_range(old..old + 1);
                self.entries.splice(rank..rank, [entry]);
            }
            Some(old) if old + 1 < rank => {
                self.entries.splice(rank..rank, [entry]);
                self.entries.remove_range(old..old + 1);
            }
            // The new position is next to the old entry, so replace that entry in place.
            Some(old) => self.entries.splice(old..old + 1, [entry]),
        }
    }

    /// Converts the set to a tree if adding `member` would make it too large for the packed form.
    /// Returns whether the set is now a tree.
    fn convert_to_tree_if_needed(&mut self, member: &[u8]) -> bool {
        let lengths = self.entries.packed().map(|entry| entry.key.len()).chain([member.len()]);
        if !fits_packed(self.len() + 1, lengths) {
            let entries = tree_entries(&Vec::from_iter(self.members()));
            self.entries.replace_with_sorted_tree(&entries);
        }
        !self.entries.is_packed()
    }
}

fn fits_packed(count: usize, mut lengths: impl Iterator<Item = usize> + Clone) -> bool {
    count <= MAX_PACKED_MEMBERS
        && (lengths.clone().sum::<usize>() <= MAX_LEAF_BYTES || lengths.all(|it| it <= SHORT_BYTES))
}

/// Packs the entries of both sections for members that are in sorted order.
fn tree_entries(members: &[Scored<'_>]) -> Vec<u8> {
    let mut packed = Vec::with_capacity(members.iter().map(|it| 96 + it.0.len()).sum());

    // Write the score section, and collect the names and values of the member section.
    let mut named = Vec::with_capacity(members.len() * 40);
    let mut offsets = Vec::with_capacity(members.len());
    let mut earlier = None;
    for &scored in members {
        Entry::new(&score_key(scored), b"").pack(&mut packed);
        offsets.push(named.len());
        let value = member_value(earlier.replace(scored), scored);
        with_name(scored.0, |name| Entry::new(name, &value).pack(&mut named));
    }
    let entry = |at: usize| Entries(&named[offsets[at]..]).pairs().next().unwrap_or_default();
    hashed::pack_section(BY_MEMBER, members.len(), entry, &mut packed);
    packed
}

/// Returns whether a member is named by its digest. Short members are shorter than a digest, so
/// they cannot be mistaken for the name of a long member.
fn is_long(member: &[u8]) -> bool {
    member.len() >= SHA256_OUTPUT_LEN
}

#[inline]
fn score_key((member, score): Scored<'_>) -> Key {
    let mut head = [BY_SCORE; 1 + ORDERED_BYTES];
    head[1..].copy_from_slice(&encode_ordered(score));
    hashed::join(head, member)
}

/// Calls `visit` with the member's name, which is its SHA-256 digest if the member is long, and
/// otherwise the member itself.
#[inline]
fn with_name<T>(member: &[u8], visit: impl FnOnce(&[u8]) -> T) -> T {
    if is_long(member) { visit(digest(&SHA256, member).as_ref()) } else { visit(member) }
}

fn member_key(member: &[u8]) -> Key {
    with_name(member, |name| hashed::key(BY_MEMBER, name))
}

/// Returns a member's value in the member section: its score, followed by the shortest separator
/// that sorts after `earlier`, the preceding member.
fn member_value(earlier: Option<Scored<'_>>, (member, score): Scored<'_>) -> Key {
    let tied = earlier.filter(|(_, other)| *other == score && is_long(member));
    let shared =
        tied.map(|(other, _)| other.iter().zip(member).take_while(|(a, b)| a == b).count());
    let separator = shared.and_then(|shared| member.get(..=shared)).unwrap_or_default();
    hashed::join(encode_ordered(score), separator)
}

// The two binary encodings of a score. A score is never NaN, and both encodings store negative zero
// as positive zero.

/// The length of the [ordered](encode_ordered) form.
const ORDERED_BYTES: usize = 8;

const SIGN: u64 = 1 << 63;

/// Encodes a score so that the bytes sort in the same order as the scores.
fn encode_ordered(score: f64) -> [u8; ORDERED_BYTES] {
    // Adding zero turns a negative zero into a positive one.
    let bits = (score + 0.0).to_bits();
    (if bits & SIGN == 0 { bits | SIGN } else { !bits }).to_be_bytes()
}

/// Decodes the [ordered](encode_ordered) form at the start of `bytes`.
fn decode_ordered(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().map_or(SIGN, |first| u64::from_be_bytes(*first));
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN })
}

/// Encodes an integer score in at most 7 little-endian bytes, with the sign in the lowest bit. Any
/// other score uses its [ordered](encode_ordered) form.
fn encode_compact(score: f64) -> SmallVec<u8, ORDERED_BYTES> {
    let integer = score as i64;
    let zigzag = (integer << 1 ^ integer >> 63).cast_unsigned();
    let length = zigzag.bit_width().div_ceil(8) as usize;
    match integer as f64 == score && length < ORDERED_BYTES {
        true => SmallVec::inline_with_length(zigzag.to_le_bytes(), length),
        false => encode_ordered(score).into(),
    }
}

/// Decodes the [compact](encode_compact) form of a score.
fn decode_compact(bytes: &[u8]) -> f64 {
    if bytes.len() >= ORDERED_BYTES {
        return decode_ordered(bytes);
    }
    let zigzag = bytes.iter().rev().fold(0, |zigzag, byte| zigzag << 8 | i64::from(*byte));
    (zigzag >> 1 ^ -(zigzag & 1)) as f64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::Rng;
    use proptest::test_runner::{RngAlgorithm, TestRng};

    use super::*;

    const SCORES: [f64; 12] = [
        f64::NEG_INFINITY,
        -1e300,
        -36_028_797_018_963_968.0,
        -129.0,
        -5e-324,
        0.0,
        0.1,
        128.0,
        7_372_800_000_004_097.0,
        36_028_797_018_963_968.0,
        1e19,
        f64::INFINITY,
    ];

    #[test]
    fn score_encodings_round_trip() {
        assert!(SCORES.map(encode_ordered).is_sorted_by(|a, b| a < b));
        assert_eq!(SCORES.map(|score| decode_ordered(&encode_ordered(score))), SCORES);
        assert_eq!(SCORES.map(|score| decode_compact(&encode_compact(score))), SCORES);
        assert_eq!(
            SCORES.map(|score| encode_compact(score).len()),
            [8, 8, 7, 2, 8, 0, 8, 2, 7, 8, 8, 8]
        );
        assert_eq!(
            (encode_ordered(-0.0), encode_compact(-0.0)),
            (encode_ordered(0.0), encode_compact(0.0))
        );
    }

    fn assert_has(set: &SortedSet, expected: &[Scored<'_>]) {
        assert_eq!(set.members().collect::<Vec<_>>(), expected);
        let mut scanned = Vec::new();
        let mut cursor = Some(0);
        while let Some((members, next)) = cursor.map(|cursor| set.page(cursor, 7)) {
            scanned.extend(members);
            cursor = Some(next).filter(|next| *next != 0);
        }
        scanned.sort_by(SortedSet::order);
        assert_eq!(scanned, expected);
    }

    #[test]
    fn sorted_set_matches_a_sorted_vector() {
        for seed in 1..=6 {
            let mut rng = TestRng::from_seed(RngAlgorithm::XorShift, &[seed; 16]);
            let mut below = |bound: usize| rng.next_u32() as usize % bound;
            let scores = if seed % 2 == 0 { &SCORES[..] } else { &[1.5] };
            let paddings = [0, 29, if seed > 4 { 300 } else { 50 }];
            let names = (0..400).map(|n| format!("{}{}", "x".repeat(paddings[n % 3]), n / 3));
            let names: Vec<_> = names.collect();
            let mut set = SortedSet::default();
            let mut twin = Vec::<Scored<'_>>::new();
            for step in 0..1000 {
                let member = names[below(400)].as_bytes();
                let score = scores[below(scores.len())];
                let found = twin.iter().position(|it| it.0 == member).map(|at| (at, twin[at].1));
                assert_eq!(set.rank(member), found);
                for or_equal in [false, true] {
                    let lower = twin.iter().filter(|it| it.1 < score || or_equal && it.1 == score);
                    assert_eq!(set.count_below_score(score, or_equal), lower.count());
                    let lower =
                        twin.iter().filter(|it| it.0 < member || or_equal && it.0 == member);
                    let counted = set.count_below_member(member, or_equal);
                    assert!(scores.len() > 1 || counted == lower.count());
                }
                match below(50) {
                    0 => {
                        let start = below(twin.len() + 1);
                        set.remove_range(start..start + 9);
                        twin.drain(start..twin.len().min(start + 9));
                    }
                    1..10 => {
                        assert_eq!(set.remove(member), found.map(|it| twin.remove(it.0)).is_some());
                    }
                    _ => {
                        assert_eq!(set.insert(member, score), found.map(|it| twin.remove(it.0).1));
                        let at = twin.partition_point(|it| (it.1, it.0) < (score, member));
                        twin.insert(at, (member, score));
                    }
                }
                if step % 100 == 10 {
                    assert_has(&set, &twin);
                    assert_has(
                        &SortedSet::from_members(twin.iter().rev().copied().collect()),
                        &twin,
                    );
                }
            }
            assert!(!set.entries.is_packed());
            set.remove_range(0..usize::MAX);
            assert!(set.is_empty());
        }
    }

    #[test]
    fn count_below_member_works_with_ascending_scores() {
        let names: Vec<_> = (0..300).map(|n| format!("{n:03}")).collect();
        let members = names.iter().zip(0..).map(|(name, n)| (name.as_bytes(), f64::from(n)));
        let set = SortedSet::from_members(members.collect());
        assert_eq!([false, true].map(|it| set.count_below_member(b"200", it)), [200, 201]);
    }

    #[test]
    fn a_long_member_is_stored_once() {
        for distinct_scores in [1, 200] {
            let mut set = SortedSet::default();
            for n in 0..200 {
                set.insert(format!("{n:<500}").as_bytes(), f64::from(n % distinct_scores));
            }
            assert!(set.entries.bytes() <= 200 * (500 + 64), "{}", set.entries.bytes());
        }
    }
}
