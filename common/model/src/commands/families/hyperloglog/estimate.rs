//! The mathematics of a HyperLogLog, with the parameters of Redis.
//!
//! The hash of an element chooses a register. Its other bits give a rank: one more than the number
//! of their trailing zeros. A register keeps the highest rank that it has seen.

const REGISTER_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << REGISTER_BITS;

/// The bits of a hash that are left for the rank.
const RANK_BITS: usize = (u64::BITS - REGISTER_BITS) as usize;

/// The rank in each register. All are below 64.
pub(super) type Registers = [u8; REGISTERS];

/// The register and the rank of an element.
pub(super) fn observe(element: &[u8]) -> (usize, u8) {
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

/// The number of distinct elements, by algorithm 6 of Otmar Ertl, "New cardinality estimation
/// algorithms for HyperLogLog sketches" (2017).
pub(super) fn count(registers: &Registers) -> u64 {
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    const ALL: f64 = REGISTERS as f64;
    let histogram = histogram(registers);
    let having = |rank: usize| f64::from(histogram[rank]);
    let saturated = ALL * tau((ALL - having(RANK_BITS + 1)) / ALL);
    let sum = (1..=RANK_BITS).rfold(saturated, |sum, rank| (sum + having(rank)) * 0.5);
    (ALPHA * ALL * ALL / (sum + ALL * sigma(having(0) / ALL))).round() as u64
}

/// The number of registers with each rank.
fn histogram(registers: &Registers) -> [u32; 64] {
    // With a single table, each count would wait for the one before.
    let mut tables = [[0_u32; 64]; 8];
    for ranks in registers.as_chunks::<8>().0.iter().filter(|ranks| **ranks != [0; 8]) {
        tables.iter_mut().zip(ranks).for_each(|(table, rank)| table[usize::from(rank % 64)] += 1);
    }
    let mut sums: [u32; 64] = std::array::from_fn(|rank| tables.iter().map(|it| it[rank]).sum());
    sums[0] = REGISTERS as u32 - sums[1..].iter().sum::<u32>();
    sums
}

/// The paper's correction for the share of registers that are empty.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (share, 1.0, share);
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, 2.0 * weight);
    }
}

/// The paper's correction for saturated registers, from the share of the others.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (share, 0.5, 1.0 - share);
    loop {
        root = root.sqrt();
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, weight) = (next, 0.5 * weight);
    }
}
