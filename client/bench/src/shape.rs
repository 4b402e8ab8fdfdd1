//! The shape of a load, meaning the popularity of its keys and the sizes and TTLs of its values. A
//! [`Sampler`] draws requests from a shape in constant time and memory, regardless of the number of
//! keys.

use base::input;
use base::input::expiry::{Expiry, MAX_RELATIVE_EXPTIME_S};
use clap::Args;
use model::limits::DEFAULT_MAX_VALUE_BYTES;

use super::options::{Operation, Plan, float_in_range};

/// The maximum number of entries in a list of sizes or TTLs. The generator keeps a request template
/// for each combination of size and TTL, which takes at most 100 MiB with these limits.
const MAX_SHARES: usize = 10;
const MAX_VALUE_BYTES: u64 = DEFAULT_MAX_VALUE_BYTES as u64;

/// Options for skewed keys and mixed values. By default, all keys are equally likely and all values
/// are as specified in the [`Plan`].
#[derive(Args, Clone, Default, Debug)]
pub struct Shape {
    /// Skew key popularity so that the n-th key is chosen with probability proportional to 1 /
    /// n^ALPHA
    #[arg(long, value_parser = float_in_range(0.0, 5.0), value_name = "ALPHA")]
    zipf: Option<f64>,
    /// Value sizes, each with its share of the writes, e.g. 100:0.9,4k:0.1
    #[arg(long, value_parser = sizes, conflicts_with = "value_size", value_name = "LIST")]
    value_sizes: Option<Shares>,
    /// TTLs, each with its share of the writes, e.g. 1h:0.7,1d:0.2,never:0.1
    #[arg(long, value_parser = ttls, conflicts_with = "exptime", value_name = "LIST")]
    ttls: Option<Shares>,
}

impl Shape {
    /// Returns the mean value size in bytes.
    pub fn mean_value_size(&self, plan: &Plan) -> usize {
        let Some(Shares(sizes)) = &self.value_sizes else { return plan.value_size };
        sizes.iter().map(|(size, share)| *size as f64 * share).sum::<f64>().round() as usize
    }

    #[doc(hidden)]
    pub fn has_ttls(&self) -> bool {
        self.ttls.is_some()
    }
}

/// A list of numbers with weights that sum to 1.
#[derive(Clone, Debug)]
struct Shares(Vec<(u64, f64)>);

impl Shares {
    /// Parses a list like `100:9,4k:1` and normalizes the weights, which may have any sum.
    fn parse(text: &str, number: impl Fn(&str) -> Result<u64, String>) -> Result<Self, String> {
        if text.split(',').count() > MAX_SHARES {
            return Err(format!("the list may have at most {MAX_SHARES} entries"));
        }
        let mut list = Vec::new();
        for entry in text.split(',') {
            let (value, share) =
                entry.rsplit_once(':').ok_or("each entry needs a share, as in 100:0.9,200:0.1")?;
            let share = share.parse::<f64>().ok().filter(|share| *share > 0.0 && *share <= 1e9);
            list.push((number(value)?, share.ok_or("a share must be above 0 and at most 1e9")?));
        }
        let sum: f64 = list.iter().map(|(_, share)| share).sum();
        Ok(Shares(list.into_iter().map(|(value, share)| (value, share / sum)).collect()))
    }
}

fn sizes(text: &str) -> Result<Shares, String> {
    Shares::parse(text, |size| match input::size(size)? {
        bytes @ ..=MAX_VALUE_BYTES => Ok(bytes),
        _ => Err(format!("a size must be at most {}", input::format_exact_size(MAX_VALUE_BYTES))),
    })
}

fn ttls(text: &str) -> Result<Shares, String> {
    Shares::parse(text, |ttl| match Expiry::parse(ttl)?.exptime {
        seconds @ 0..=MAX_RELATIVE_EXPTIME_S => Ok(seconds as u64),
        _ => Err("a TTL must be from 1s to 30d, or never".to_owned()),
    })
}

/// The size and TTL of the value that a write stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ValueKind {
    /// The size of the value in bytes.
    pub bytes: usize,
    /// The TTL in seconds, if the shape specifies one.
    pub ttl_s: Option<u64>,
}

/// Draws the keys, operations and values of a load. The same seed produces the same sequence.
#[derive(Clone, Debug)]
pub struct Sampler {
    random: Random,
    keys: u32,
    zipf: Option<Zipf>,
    operation: Operation,
    /// In a mixed load, a random number below this threshold selects a get.
    get_below: u64,
    kinds: Vec<ValueKind>,
    /// The cumulative weight of each kind except the last.
    bounds: Vec<f64>,
}

impl Sampler {
    /// Creates a sampler with the seed, keys and operations of `plan`.
    pub fn new(plan: &Plan, shape: &Shape) -> Self {
        let shares_or = |shares: &Option<Shares>, default| {
            shares.clone().map_or(vec![(default, 1.0)], |it| it.0)
        };

        // Sizes and TTLs are independent, so a combination's weight is the product of their shares.
        let mut kinds = Vec::new();
        let mut bounds = Vec::new();
        let mut sum = 0.0;
        for (bytes, size_share) in shares_or(&shape.value_sizes, plan.value_size as u64) {
            for (ttl, ttl_share) in shares_or(&shape.ttls, 0) {
                sum += size_share * ttl_share;
                bounds.push(sum);
                kinds.push(ValueKind { bytes: bytes as usize, ttl_s: (ttl > 0).then_some(ttl) });
            }
        }
        bounds.pop();
        Sampler {
            random: Random(plan.seed),
            keys: plan.keys as u32,
            zipf: shape.zipf.map(|alpha| Zipf::new(alpha, plan.keys as u32)),
            operation: plan.op,
            get_below: (plan.ratio * u64::MAX as f64) as u64,
            kinds,
            bounds,
        }
    }

    /// Draws a key number, starting at 0. With skewed keys, 0 is the most popular.
    pub fn key(&mut self) -> u32 {
        match &self.zipf {
            Some(zipf) => zipf.rank(&mut self.random) - 1,
            // Taking the high half of the product avoids a division. The bias is below 2^-32.
            None => ((u128::from(self.random.bits()) * u128::from(self.keys)) >> 64) as u32,
        }
    }

    /// Draws whether a request is a get.
    pub fn is_get(&mut self) -> bool {
        match self.operation {
            Operation::Set => false,
            Operation::Get => true,
            Operation::Mix => self.random.bits() < self.get_below,
        }
    }

    /// Draws the kind of value for a write, as an index into [`Sampler::value_kinds`].
    pub fn value_kind(&mut self) -> usize {
        if self.bounds.is_empty() {
            return 0;
        }
        let drawn = self.random.fraction();
        self.bounds.partition_point(|bound| *bound <= drawn)
    }

    /// Returns every combination of size and TTL.
    pub fn value_kinds(&self) -> &[ValueKind] {
        &self.kinds
    }
}

/// The SplitMix64 random number generator.
#[derive(Clone, Debug)]
struct Random(u64);

impl Random {
    fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number that is at least 0 and less than 1.
    fn fraction(&mut self) -> f64 {
        (self.bits() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// Samples the Zipf distribution by Hörmann and Derflinger's rejection-inversion method, which
/// needs no table.
///
/// Rank k must be drawn with a probability proportional to k^-alpha. It is assigned the strip under
/// the curve x^-alpha from k - 0.5 to k + 0.5. The curve is convex, so the strip's area is at least
/// k^-alpha. Each draw picks a random point in the total area of all strips. The point is accepted
/// if it lies in the last part of its strip, whose area is exactly k^-alpha. Otherwise the draw is
/// repeated, which is rare.
#[derive(Clone, Debug)]
struct Zipf {
    alpha: f64,
    ranks: f64,
    /// The cumulative area at which the first rank begins. `to` is the area at which the last rank
    /// ends.
    from: f64,
    to: f64,
}

impl Zipf {
    fn new(alpha: f64, ranks: u32) -> Self {
        let ranks = f64::from(ranks.max(1));
        Zipf { alpha, ranks, from: area(alpha, 1.5) - 1.0, to: area(alpha, ranks + 0.5) }
    }

    /// Draws a rank, starting at 1.
    fn rank(&self, random: &mut Random) -> u32 {
        loop {
            let drawn = self.from + random.fraction() * (self.to - self.from);
            let rank = end_of_area(self.alpha, drawn).round().clamp(1.0, self.ranks);
            if drawn >= area(self.alpha, rank + 0.5) - rank.powf(-self.alpha) {
                return rank as u32;
            }
        }
    }
}

/// Returns the area under x^-alpha from 1 to `end`.
fn area(alpha: f64, end: f64) -> f64 {
    let power = 1.0 - alpha;
    if power == 0.0 { end.ln() } else { (power * end.ln()).exp_m1() / power }
}

/// The inverse of [`area`].
fn end_of_area(alpha: f64, area: f64) -> f64 {
    let power = 1.0 - alpha;
    if power == 0.0 { area.exp() } else { ((power * area).ln_1p() / power).exp() }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const DRAWS: usize = 100_000;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(flatten)]
        plan: Plan,
        #[command(flatten)]
        shape: Shape,
    }

    fn parse(options: &str) -> Result<Line, clap::Error> {
        Line::try_parse_from(["bench"].into_iter().chain(options.split(' ')))
    }

    fn sampler(options: &str) -> Sampler {
        let line = parse(options).unwrap();
        Sampler::new(&line.plan, &line.shape)
    }

    /// Asserts that each outcome's count is within five standard deviations of what its weight
    /// predicts.
    #[track_caller]
    fn assert_shares(weights: &[f64], mut draw: impl FnMut() -> usize) {
        let mut counts = vec![0.0; weights.len()];
        (0..DRAWS).for_each(|_| counts[draw()] += 1.0);
        for (count, weight) in counts.iter().zip(weights) {
            let expected = DRAWS as f64 * weight / weights.iter().sum::<f64>();
            assert!((count - expected).abs() < 5.0 * expected.sqrt(), "{counts:?} {weights:?}");
        }
    }

    #[test]
    fn keys_follow_zipfs_law() {
        for (alpha, keys) in [(0.0, 7), (0.5, 20), (1.0, 20), (1.2117, 20), (5.0, 4), (2.0, 1)] {
            let weights: Vec<f64> = (1..=keys).map(|rank| f64::from(rank).powf(-alpha)).collect();
            let mut sampler = sampler(&format!("--zipf {alpha} --keys {keys}"));
            assert_shares(&weights, || sampler.key() as usize);
        }
    }

    #[test]
    fn zipf_tail_has_expected_weight() {
        let mut decades = [0.0; 5];
        for rank in 1..100_000_u32 {
            decades[rank.ilog10() as usize] += f64::from(rank).powf(-1.2117);
        }
        let mut sampler = sampler("--zipf 1.2117 --keys 99999");
        assert_shares(&decades, || (sampler.key() + 1).ilog10() as usize);
    }

    #[test]
    fn sizes_and_ttls_are_drawn_independently() {
        let line = parse("--value-sizes 100:3,1k:1 --ttls 1h:0.9,never:0.1").unwrap();
        assert_eq!(line.shape.mean_value_size(&line.plan), 331);
        let mut sampler = Sampler::new(&line.plan, &line.shape);
        let kinds: Vec<_> = sampler.value_kinds().iter().map(|it| (it.bytes, it.ttl_s)).collect();
        assert_eq!(kinds, [(100, Some(3600)), (100, None), (1024, Some(3600)), (1024, None)]);
        assert_shares(&[27.0, 3.0, 9.0, 1.0], || sampler.value_kind());
    }

    #[test]
    fn draws_are_determined_by_seed() {
        let draws = |seed: u64| {
            let mut it = sampler(&format!("--op mix --zipf 1 --ttls 1:1,2:1 --seed {seed}"));
            (0..50).map(|_| (it.key(), it.is_get(), it.value_kind())).collect::<Vec<_>>()
        };
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
    }

    #[test]
    fn bad_shapes_are_refused() {
        for (options, why) in [
            ("--zipf NaN", "between 0 and 5"),
            ("--value-sizes 100", "needs a share"),
            ("--value-sizes 100:0", "above 0"),
            ("--value-sizes 100:inf", "above 0"),
            ("--value-sizes 2m:1", "a size must be at most"),
            ("--value-sizes 1:1 -d 5", "cannot be used with"),
            ("--ttls 31d:1", "1s to 30d"),
            ("--ttls 1:1 --exptime 5", "cannot be used with"),
            ("--ttls 1:1,2:1,3:1,4:1,5:1,6:1,7:1,8:1,9:1,10:1,11:1", "at most 10"),
        ] {
            let error = parse(options).unwrap_err().to_string();
            assert!(error.contains(why), "{options}: {error}");
        }
    }
}
