//! Estimates by sampling which keys a server's requests access most often.
//!
//! An idle server samples every request, and a busy one about one in a thousand. Each sample
//! represents all requests since the previous sample. Counts decay over time, so that under a
//! steady load they settle at the number of accesses per minute.

use super::Request;
use crate::operation::packed_keys;

pub use crate::commands::draft::{HotKey, HotKeys};

/// The maximum number of keys counted per request.
const MAX_REQUEST_KEYS: usize = 16;

/// Up to this many requests per minute, every request is sampled.
const EXACT_REQUESTS: f64 = 128.0;

/// The maximum number of requests between two samples.
const MAX_GAP: u64 = 2048;

/// The fraction of a count that remains after one second.
const DECAY_PER_SECOND: f64 = 59.0 / 60.0;

/// Commands that are not counted, because tools send them for every key.
const IGNORED_COMMANDS: [&str; 3] = ["object", "memory", "type"];

/// Samples the requests of a server.
#[derive(Default, Debug)]
pub struct Sampler {
    /// The access counts so far.
    pub keys: HotKeys,
    /// The number of requests between the previous sample and the next. `to_skip` of them are still
    /// to come.
    gap: usize,
    to_skip: usize,
    /// The total number of requests, which decays like the per-key counts.
    requests: f64,
    random: u64,
    decayed_at_s: u64,
}

impl Sampler {
    /// Counts a newly received batch of requests.
    #[inline]
    pub fn count(&mut self, requests: &[Request]) {
        match self.to_skip.checked_sub(requests.len()) {
            Some(left) => self.to_skip = left,
            None => self.sample(requests),
        }
    }

    /// Decays the counts. `now_s` may be measured from any fixed point in time.
    pub fn tick(&mut self, now_s: u64) {
        let elapsed_s = now_s.saturating_sub(std::mem::replace(&mut self.decayed_at_s, now_s));
        if elapsed_s == 0 {
            return;
        }
        let decay = DECAY_PER_SECOND.powf(elapsed_s as f64);
        self.keys.decay(decay);
        self.requests *= decay;
        // Pick a new gap so that a long gap left over from a burst does not hide the few requests
        // after it.
        if self.to_skip as f64 > self.requests / 8.0 {
            self.choose_gap();
        }
    }

    /// Samples the requests that are due in this batch. Each one counts for `gap + 1` requests.
    #[cold]
    fn sample(&mut self, mut requests: &[Request]) {
        while let Some([request, later @ ..]) = requests.get(self.to_skip..) {
            self.add_request(request);
            self.requests += (self.gap + 1) as f64;
            self.choose_gap();
            requests = later;
        }
        self.to_skip -= requests.len();
    }

    /// Picks the gap to the next sample. It is random because a fixed gap could always hit the same
    /// command in a client's loop.
    fn choose_gap(&mut self) {
        // Knuth's linear congruential generator.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let max_gap = ((self.requests / EXACT_REQUESTS) as u64).min(MAX_GAP);
        self.gap = ((self.random >> 32) % (max_gap + 1)) as usize;
        self.to_skip = self.gap;
    }

    fn add_request(&mut self, request: &Request) {
        if let Request::Transaction(transaction) = request {
            let inspects = |name: &&str| transaction.single_command(name).is_some();
            // Skip huge transactions, because extracting their keys would stall the server.
            if !transaction.needs().long_work && !IGNORED_COMMANDS.iter().any(inspects) {
                self.add(transaction.keys());
            }
        } else if let Request::Write { operation, .. } = request {
            let description = operation.describe();
            self.add(
                description
                    .key
                    .into_iter()
                    .chain(packed_keys(description.keys))
                    .map(|key| (0, key)),
            );
        } else {
            self.add(request.keys_to_read().map(|key| (0, key)));
        }
    }

    fn add<'a>(&mut self, keys: impl Iterator<Item = (u8, &'a [u8])>) {
        for (db, key) in keys.take(MAX_REQUEST_KEYS) {
            self.keys.add(db, key, (self.gap + 1) as f64);
        }
    }

    /// Returns up to `limit` keys, hottest first.
    pub fn hottest(&self, limit: usize) -> Vec<HotKey> {
        self.keys.hottest(limit)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::request::{ItemFormat, Keys};
    use crate::transaction::{ReplyEncoding, Transaction, put_single};

    fn get(key: impl Into<Bytes>) -> Request {
        Request::Get { keys: Keys::One(key.into()), form: ItemFormat::Lines }
    }

    fn command(db: u8, line: &str) -> Request {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let mut body = BytesMut::new();
        put_single(db, words.into_iter(), &mut body);
        Request::Transaction(
            Transaction::new(body.freeze(), ReplyEncoding::Resp2, 1 << 20).unwrap(),
        )
    }

    #[test]
    fn a_few_requests_are_counted_exactly() {
        let mut hot = Sampler::default();
        hot.count(&[get("a"), command(0, "mset a 1 b 2"), command(3, "incr a")]);
        hot.count(&[command(0, "object freq a"), command(0, "echo a")]);
        hot.count(&[command(0, &format!("set a {}", "x".repeat(100_000)))]);
        assert_eq!(hot.hottest(1), [HotKey { db: 0, key: "a".into(), uses: 3 }]);
        assert_eq!(
            [hot.keys.uses(0, b"b"), hot.keys.uses(3, b"a"), hot.keys.uses(3, b"b")],
            [1, 1, 0]
        );
    }

    #[test]
    fn sampling_finds_hot_keys_and_counts_decay() {
        let mut hot = Sampler::default();
        for round in 0..200_000 {
            hot.tick(round / 1000);
            hot.count(&[get("first"), get(round.to_string()), get("first"), get("second")]);
        }
        let [first, second, third] = &hot.hottest(3)[..] else { panic!("{hot:?}") };
        assert!(first.key == "first" && (90_000..150_000).contains(&first.uses), "{first:?}");
        assert!(second.key == "second" && (40_000..80_000).contains(&second.uses), "{second:?}");
        assert_eq!(third.uses, 1);
        hot.tick(2000);
        hot.count(&[get("late"), get("late")]);
        assert_eq!(hot.hottest(3), [HotKey { db: 0, key: "late".into(), uses: 2 }]);
    }
}
