//! HyperLogLog commands. A HyperLogLog, or *sketch*, is a string that estimates how many distinct
//! elements were added to it.
//!
//! In Redis, `PFCOUNT` caches its result in the string. Here it is read-only, so any server can
//! answer it without writing to the log. The only visible difference is in the eight cache bytes of
//! the string.

use std::cell::RefCell;

use bytes::Bytes;
use collections::types::StringView;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::overlay::Overlay;
use super::strings::{expect_string, value_of, with_new_value};
use crate::commands::category;
use crate::commands::draft::{BYTES_PER_ITEM, CommandResult, Draft, Item, Reply};
use crate::commands::spec::{ALL_KEYS, DENY_OOM, FAST, ONE_KEY, Spec, WRITES_IN_REDIS};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("pfadd", -2, ONE_KEY, pfadd).with(DENY_OOM | FAST).acl(category::HYPERLOGLOG),
    Spec::read("pfcount", -2, ALL_KEYS, pfcount).with(WRITES_IN_REDIS).acl(category::HYPERLOGLOG),
    Spec::write("pfmerge", -2, ALL_KEYS, pfmerge).with(DENY_OOM).acl(category::HYPERLOGLOG),
];

/// The cost of one pass over all registers, as the number of bytes that could be copied in the same
/// time.
const PASS_BYTES: usize = 4 * REGISTERS;

/// From about this many elements, copying a dense sketch is cheaper than locating each register in
/// its chunks.
const MANY_ELEMENTS: usize = 256;

/// Returns the sketch stored in `item`, or an empty sketch if there is no item.
fn sketch_of(draft: &mut Draft<'_>, item: &Option<Item>) -> Result<Sketch, Reply> {
    let Some(item) = item else { return Ok(Sketch::default()) };
    draft.spend(item.string().len())?;
    Sketch::of(item.string().full_slice().into_owned())
}

fn pfadd(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let old = expect_string(draft.get(&args[1]))?;
    if is_dense(value_of(&old)) && args.len() < MANY_ELEMENTS {
        return add_to_dense(draft, args, Overlay::new(old));
    }
    let mut sketch = sketch_of(draft, &old)?;
    let mut has_changed = old.is_none();
    for element in &args[2..] {
        draft.spend(element.len() + sketch.raise_cost_bytes())?;
        let (register, rank) = register_and_rank(element);
        has_changed |= sketch.raise(register, rank)?;
    }
    if has_changed {
        draft.put_and_notify("pfadd", &args[1], with_new_value(old, sketch.into_stale_bytes()))?;
    }
    Ok(Reply::count(has_changed))
}

/// Implements `PFADD` for a dense sketch, without copying the sketch.
fn add_to_dense(draft: &mut Draft<'_>, args: &[Bytes], mut dense: Overlay) -> CommandResult {
    let mut has_changed = false;
    for element in &args[2..] {
        draft.spend(element.len() + BYTES_PER_ITEM / 2)?;
        let (register, rank) = register_and_rank(element);
        has_changed |= raise_dense(&mut dense, register, rank);
    }
    dense.save_and_notify(draft, "pfadd", &args[1]).map(|()| Reply::count(has_changed))
}

/// Returns the estimated number of distinct elements in the sketch stored in `string`.
fn count(string: StringView<'_>) -> Result<i64, Reply> {
    let sketch = Sketch::of(string.full_slice().into_owned())?;
    if let Some(count) = sketch.cached_count() {
        return Ok(count);
    }
    let mut registers = [0; REGISTERS];
    sketch.merge_into(&mut registers)?;
    Ok(i64::try_from(estimate(&registers)).unwrap_or(i64::MAX))
}

fn pfcount(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if let [_, key] = args {
        let item = expect_string(draft.read(key))?;
        if item.is_none() {
            return Ok(Reply::Integer(0));
        }
        let string = value_of(&item);
        let count = || draft.spend(string.len() + PASS_BYTES).and_then(|()| count(string));
        return cached_count(string, count).map(Reply::Integer);
    }

    // For several keys, estimate the size of their union. This result is not cached.
    let mut union = [0; REGISTERS];
    for key in &args[1..] {
        let item = expect_string(draft.read(key))?;
        let sketch = sketch_of(draft, &item)?;
        draft.spend(PASS_BYTES)?;
        sketch.merge_into(&mut union)?;
    }
    Ok(Reply::count(estimate(&union)))
}

/// Implements `PFMERGE`. The target also counts as a source, and becomes dense if any source is
/// dense.
fn pfmerge(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let old = expect_string(draft.get(&args[1]))?;
    let mut target = sketch_of(draft, &old)?;
    let mut original: Registers = [0; REGISTERS];
    draft.spend(2 * PASS_BYTES)?;
    target.merge_into(&mut original)?;
    let mut union = original;
    let mut is_dense = target.is_dense();
    for key in &args[2..] {
        let item = expect_string(draft.read(key))?;
        let source = sketch_of(draft, &item)?;
        draft.spend(PASS_BYTES)?;
        source.merge_into(&mut union)?;
        is_dense |= source.is_dense();
    }
    if is_dense {
        target.set_dense(&union);
    } else {
        for register in (0..REGISTERS).filter(|register| union[*register] > original[*register]) {
            draft.spend(target.raise_cost_bytes())?;
            target.raise(register, union[register])?;
        }
    }
    draft
        .put_and_notify("pfadd", &args[1], with_new_value(old, target.into_stale_bytes()))
        .map(|()| Reply::OK)
}

const MAGIC: &[u8] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;

/// The bit in the header's last byte that marks the cached count as stale.
const STALE_COUNT_BIT: u8 = 0x80;

/// The default of Redis's `hll-sparse-max-bytes`.
const MAX_SPARSE_BYTES: usize = 3000;
const MAX_SPARSE_RANK: u8 = 32;

/// The longest run of empty registers that one byte can encode. `MAX_VALUE_RUN` is the limit for
/// nonempty registers.
const MAX_SHORT_ZERO_RUN: usize = 64;
const MAX_VALUE_RUN: usize = 4;

/// The number of attempts to merge a run with its successor after a change.
const MAX_MERGE_STEPS: usize = 5;

const NOT_A_SKETCH: Reply =
    Reply::static_error("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Reply = Reply::static_error("INVALIDOBJ Corrupted HLL object detected");

/// A run of `length` consecutive registers with the same rank.
#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    length: usize,
}

impl Run {
    fn encode(self, out: &mut Vec<u8>) {
        let Some(extra) = self.length.checked_sub(1) else { return };
        match self.rank {
            0 if self.length <= MAX_SHORT_ZERO_RUN => out.push(extra as u8),
            0 => out.extend((0x4000 | extra as u16).to_be_bytes()),
            rank => out.push(0x80 | (rank - 1) << 2 | extra as u8),
        }
    }
}

/// Unpacks the ranks of eight dense registers.
#[inline(always)]
fn unpack([a, b, c, d, e, f]: [u8; 6]) -> [u8; 8] {
    let packed = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let fours = packed & 0xff_ffff | packed >> 24 << 32;
    let pairs = fours & 0x0000_0fff_0000_0fff | fours << 4 & 0x0fff_0000_0fff_0000;
    (pairs & 0x003f_003f_003f_003f | pairs << 2 & 0x3f00_3f00_3f00_3f00).to_le_bytes()
}

/// Raises each register of `union` to at least its value in the dense registers `packed`.
#[multiversion::multiversion(targets("x86_64+avx2"))]
fn merge_dense(packed: &[u8], union: &mut Registers) {
    // Work on blocks of 256 registers (192 packed bytes), so that the unpacked ranks stay in the L1
    // cache and the compiler can vectorize both inner loops.
    for (block, union) in packed.as_chunks::<192>().0.iter().zip(union.as_chunks_mut::<256>().0) {
        let mut own = [[0; 8]; 32];
        own.iter_mut().zip(block.as_chunks().0).for_each(|(ranks, group)| *ranks = unpack(*group));
        union.iter_mut().zip(own.as_flattened()).for_each(|(rank, own)| *rank = (*own).max(*rank));
    }
}

/// Returns the offset of the three-byte group that holds a dense register and three others.
fn group_offset(register: usize) -> usize {
    HEADER_BYTES + register / 4 * 3
}

/// Like [`Sketch::raise`], but operates on the register's three-byte group.
fn raise_in_group(group: &mut [u8], register: usize, rank: u8) -> bool {
    let old = u32::from_le_bytes([group[0], group[1], group[2], 0]);
    let shift = register % 4 * 6;
    let was_lower = old >> shift & 0x3f < u32::from(rank);
    if was_lower {
        let new = old & !(0x3f << shift) | u32::from(rank) << shift;
        group.copy_from_slice(&new.to_le_bytes()[..3]);
    }
    was_lower
}

/// Returns whether `string` is a dense sketch.
fn is_dense(string: StringView<'_>) -> bool {
    string.len() == DENSE_BYTES
        && string.slice(0..ENCODING_OFFSET + 1).split_last() == Some((&0, MAGIC))
}

/// Like [`Sketch::raise`], but edits a dense sketch without copying it. A change marks the cached
/// count as stale.
fn raise_dense(sketch: &mut Overlay, register: usize, rank: u8) -> bool {
    let mut group = [0; 3];
    let mut last_of_count = [0];
    sketch.read(group_offset(register), &mut group);
    let was_lower = raise_in_group(&mut group, register, rank);
    if was_lower {
        sketch.write(group_offset(register), &group);
        sketch.read(HEADER_BYTES - 1, &mut last_of_count);
        sketch.write(HEADER_BYTES - 1, &[last_of_count[0] | STALE_COUNT_BIT]);
    }
    was_lower
}

/// The registers of a HyperLogLog in Redis's format, which matters because clients copy these
/// strings between stores.
///
/// The header consists of `HYLL`, an encoding byte (0 for dense, 1 for sparse), three zero bytes,
/// and the cached count as a little-endian `u64` whose top bit marks it as stale.
///
/// The dense encoding packs 6 bits per register, starting at the lowest bit of each byte. The
/// sparse encoding is a sequence of runs of equal registers:
///
/// ```text
/// 00llllll             l + 1 empty registers
/// 01llllll llllllll    l + 1 empty registers
/// 1rrrrrll             l + 1 registers with rank r + 1
/// ```
///
/// The same registers can be split into runs in many ways. To produce the same bytes as Redis,
/// updates split and merge runs exactly where Redis does.
///
/// Only the header has been validated.
struct Sketch(Vec<u8>);

impl Default for Sketch {
    fn default() -> Self {
        let mut bytes = MAGIC.to_vec();
        bytes.resize(HEADER_BYTES, 0);
        bytes[ENCODING_OFFSET] = 1;
        Run { rank: 0, length: REGISTERS }.encode(&mut bytes);
        Sketch(bytes)
    }
}

impl Sketch {
    fn of(value: Vec<u8>) -> Result<Sketch, Reply> {
        match (value.get(ENCODING_OFFSET), value.len()) {
            (Some(0), DENSE_BYTES) | (Some(1), HEADER_BYTES..) if value.starts_with(MAGIC) => {
                Ok(Sketch(value))
            }
            _ => Err(NOT_A_SKETCH),
        }
    }

    /// Returns the sketch's bytes, with the cached count marked as stale.
    fn into_stale_bytes(mut self) -> Vec<u8> {
        self.0[HEADER_BYTES - 1] |= STALE_COUNT_BIT;
        self.0
    }

    fn cached_count(&self) -> Option<i64> {
        let count = i64::from_le_bytes(*self.0[..HEADER_BYTES].last_chunk()?);
        (count >= 0).then_some(count)
    }

    fn is_dense(&self) -> bool {
        self.0[ENCODING_OFFSET] == 0
    }

    /// Returns the cost of [`Sketch::raise`], as the number of bytes that could be copied in the
    /// same time.
    fn raise_cost_bytes(&self) -> usize {
        if self.is_dense() { 32 } else { 8 * self.0.len() }
    }

    /// Raises a register to at least `rank`, and returns whether it changed.
    fn raise(&mut self, register: usize, rank: u8) -> Result<bool, Reply> {
        if !self.is_dense() {
            if let Some(was_lower) = self.raise_sparse(register, rank)? {
                return Ok(was_lower);
            }
            self.make_dense()?;
        }
        Ok(raise_in_group(&mut self.0[group_offset(register)..][..3], register, rank))
    }

    /// Raises each register of `union` to at least its value in this sketch.
    fn merge_into(&self, union: &mut Registers) -> Result<(), Reply> {
        if self.is_dense() {
            merge_dense(&self.0[HEADER_BYTES..], union);
            return Ok(());
        }
        let mut at = HEADER_BYTES;
        let mut rest = &mut union[..];
        while let Some((run, next)) = self.run_at(at) {
            let covered = rest.split_off_mut(..run.length).ok_or(CORRUPT)?;
            if run.rank > 0 {
                covered.iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
            }
            at = next;
        }
        if rest.is_empty() { Ok(()) } else { Err(CORRUPT) }
    }

    fn make_dense(&mut self) -> Result<(), Reply> {
        if !self.is_dense() {
            let mut registers = [0; REGISTERS];
            self.merge_into(&mut registers)?;
            self.set_dense(&registers);
        }
        Ok(())
    }

    /// Switches to the dense encoding and stores `registers`.
    fn set_dense(&mut self, registers: &Registers) {
        self.0.resize(DENSE_BYTES, 0);
        self.0[ENCODING_OFFSET] = 0;
        let (groups, _) = self.0[HEADER_BYTES..].as_chunks_mut();
        for (group, [a, b, c, d]) in groups.iter_mut().zip(registers.as_chunks().0) {
            *group = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        }
    }

    /// Returns the run that starts at byte offset `at`, and the offset of the next run.
    fn run_at(&self, at: usize) -> Option<(Run, usize)> {
        let byte = *self.0.get(at)?;
        let low = usize::from(byte & 0x3f);
        Some(match byte >> 6 {
            0 => (Run { rank: 0, length: low + 1 }, at + 1),
            1 => {
                let length = (low << 8 | usize::from(*self.0.get(at + 1)?)) + 1;
                (Run { rank: 0, length }, at + 2)
            }
            _ => (Run { rank: (byte >> 2 & 0x1f) + 1, length: (low & 3) + 1 }, at + 1),
        })
    }

    /// Like [`Sketch::raise`], but for a sparse sketch. Returns `None` if the update requires the
    /// dense encoding.
    fn raise_sparse(&mut self, register: usize, rank: u8) -> Result<Option<bool>, Reply> {
        if rank > MAX_SPARSE_RANK {
            return Ok(None);
        }

        // Find the run that contains the register.
        let mut previous = HEADER_BYTES;
        let mut at = HEADER_BYTES;
        let mut offset_in_run = register;
        let (old, end) = loop {
            let (run, next) = self.run_at(at).ok_or(CORRUPT)?;
            if offset_in_run < run.length {
                break (run, next);
            }
            (previous, at, offset_in_run) = (at, next, offset_in_run - run.length);
        };
        if old.rank >= rank {
            return Ok(Some(false));
        }

        // Split that run into the registers before this one, this one, and those after it.
        let mut runs = Vec::new();
        Run { length: offset_in_run, ..old }.encode(&mut runs);
        Run { rank, length: 1 }.encode(&mut runs);
        Run { length: old.length - offset_in_run - 1, ..old }.encode(&mut runs);
        let growth = runs.len().saturating_sub(end - at);
        if growth > 0 && self.0.len() + growth > MAX_SPARSE_BYTES {
            return Ok(None);
        }
        self.0.splice(at..end, runs);
        self.join_runs(previous);
        Ok(Some(true))
    }

    /// Merges adjacent nonempty runs of equal rank, starting at byte offset `at`.
    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..MAX_MERGE_STEPS {
            let Some((run, next)) = self.run_at(at) else { return };
            let fits = |(other, _): &(Run, usize)| {
                run.rank > 0 && other.rank == run.rank && run.length + other.length <= MAX_VALUE_RUN
            };
            match self.run_at(next).filter(fits) {
                Some((other, _)) => {
                    // The length is stored in the low bits, so adding to the byte extends the run.
                    self.0[at] += other.length as u8;
                    self.0.remove(next);
                }
                None => at = next,
            }
        }
    }
}

// The HyperLogLog algorithm, with Redis's parameters.
//
// The low bits of an element's hash select a register. The remaining bits determine a rank, which
// is their number of trailing zeros plus one. Each register keeps the highest rank that it has
// seen.

const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;

/// The number of hash bits that determine the rank.
const RANK_BITS: usize = (u64::BITS - REGISTER_BITS) as usize;

/// The rank in each register. Every rank is less than 64.
type Registers = [u8; REGISTERS];

/// Returns the register and rank for an element.
fn register_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = murmur_64a(element, 0xadc8_3b19);
    let zeros = (hash >> REGISTER_BITS | 1 << RANK_BITS).trailing_zeros();
    (hash as usize % REGISTERS, zeros as u8 + 1)
}

/// Austin Appleby's MurmurHash64A.
fn murmur_64a(bytes: &[u8], seed: u64) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |number: u64| number ^ number >> 47;
    let (words, rest) = bytes.as_chunks();
    let mut hash = seed ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !rest.is_empty() {
        hash = multiply(hash ^ rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(multiply(fold(hash)))
}

/// Estimates the number of distinct elements, using algorithm 6 of Otmar Ertl, "New cardinality
/// estimation algorithms for HyperLogLog sketches" (2017).
fn estimate(registers: &Registers) -> u64 {
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    const ALL: f64 = REGISTERS as f64;
    let histogram = histogram(registers);
    let count_with_rank = |rank: usize| f64::from(histogram[rank]);
    let saturated = ALL * tau((ALL - count_with_rank(RANK_BITS + 1)) / ALL);
    let sum = (1..=RANK_BITS).rfold(saturated, |sum, rank| (sum + count_with_rank(rank)) * 0.5);
    (ALPHA * ALL * ALL / (sum + ALL * sigma(count_with_rank(0) / ALL))).round() as u64
}

/// Counts the registers with each rank.
#[multiversion::multiversion(targets("x86_64+avx2"))]
fn histogram(registers: &Registers) -> [u32; 64] {
    // The ranks in a block usually span a small range. One vectorized pass for each rank in that
    // range is much faster than incrementing a counter for each register.
    let mut counts = [0; 64];
    for block in registers.as_chunks::<4096>().0 {
        let lowest = block.iter().fold(u8::MAX, |lowest, rank| lowest.min(*rank));
        let highest = block.iter().fold(0, |highest, rank| highest.max(*rank));
        for rank in lowest..=highest {
            // The compiler widens `rank` to 64 bits because it is also an index, and would then
            // compare the registers at that width, which is several times slower.
            let byte = std::hint::black_box(rank);
            let mut lanes = [0_u8; 64];
            for row in block.as_chunks::<64>().0 {
                lanes.iter_mut().zip(row).for_each(|(sum, it)| *sum += u8::from(*it == byte));
            }
            counts[usize::from(rank)] += lanes.iter().copied().map(u32::from).sum::<u32>();
        }
    }
    counts
}

/// The paper's correction term for empty registers. `share` is the fraction of registers that are
/// empty.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let mut power = share;
    let mut weight = 1.0;
    let mut sum = share;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, 2.0 * weight);
    }
}

/// The paper's correction term for saturated registers. `share` is the fraction of registers that
/// are not saturated.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let mut root = share;
    let mut weight = 0.5;
    let mut sum = 1.0 - share;
    loop {
        root = root.sqrt();
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, weight) = (next, 0.5 * weight);
    }
}

// A per-thread cache of recent counts, keyed by the hash of the sketch. It is not part of the
// replicated state.

const SLOTS: usize = 4096;

thread_local! {
    static COUNTS: RefCell<Vec<Option<(u128, i64)>>> = RefCell::new(vec![None; SLOTS]);
}

/// Returns the cached count of the sketch in `string`, calling `count` on a cache miss.
fn cached_count(
    string: StringView<'_>,
    count: impl FnOnce() -> Result<i64, Reply>,
) -> Result<i64, Reply> {
    let hash = match string {
        StringView::Flat(bytes) => xxh3_128(bytes),
        // The tree's totals already include a hash of its chunks.
        StringView::Chunked(tree) => xxh3_128_with_seed(&tree.totals().encode(), 1),
    };
    COUNTS.with_borrow_mut(|counts| match &mut counts[hash as usize % SLOTS] {
        Some((known, count)) if *known == hash => Ok(*count),
        slot => Ok(slot.insert((hash, count()?)).1),
    })
}

#[cfg(test)]
mod tests {
    use collections::types::Chunks;

    use super::*;

    #[test]
    fn bulk_dense_operations_match_per_register_updates() {
        let registers: Registers = std::array::from_fn(|at| (at % 67 % 64) as u8);
        let mut sketch = Sketch::default();
        sketch.set_dense(&registers);
        let mut each = Sketch::default();
        each.make_dense().unwrap();
        assert!((0..REGISTERS).all(|at| each.raise(at, registers[at]) == Ok(registers[at] > 0)));
        assert!(each.0 == sketch.0);
        let count = |rank| registers.iter().filter(|it| usize::from(**it) == rank).count() as u32;
        assert_eq!(histogram(&registers), std::array::from_fn(count));
        let mut union = [5; REGISTERS];
        sketch.merge_into(&mut union).unwrap();
        assert!(union == registers.map(|rank| rank.max(5)));
    }

    #[test]
    fn count_cache_distinguishes_sketches_in_same_slot() {
        let mut bytes = [0; 400];
        for count in 0..400 {
            bytes[count as usize] = 1;
            for string in
                [StringView::Flat(&bytes), StringView::Chunked(&Chunks::build_tree(&bytes))]
            {
                assert_eq!(cached_count(string, || Ok(count)), Ok(count));
                assert_eq!(cached_count(string, || panic!("it is known")), Ok(count));
            }
        }
        assert!(COUNTS.with_borrow(|counts| counts.iter().flatten().count()) < 800);
    }
}
