//! The keys that a server's requests name most often, estimated from a sample.
//!
//! A quiet server looks at every request, and a busy one at about one in a thousand. Each sample then
//! stands for the requests since the last. Counts fade, so that a steady load settles at its uses per
//! minute.

use super::Request;
use crate::operation::packed_keys;

pub use crate::commands::draft::{HotKey, HotKeys};

/// Only so many keys of one request count.
const MAX_REQUEST_KEYS: usize = 16;

/// Up to so many requests in a minute, each is a sample.
const EXACT_REQUESTS: f64 = 128.0;

/// The longest distance between two samples, in requests.
const MAX_GAP: u64 = 2048;

/// The part of a count that is left after a second.
const FADING: f64 = 59.0 / 60.0;

/// Tools send these for all keys, which does not make them hot.
const INSPECTIONS: [&str; 3] = ["object", "memory", "type"];

/// Samples the requests of a server.
#[derive(Default, Debug)]
pub struct Sampler {
    /// The counts so far.
    pub keys: HotKeys,
    /// The requests between the last sample and the next, and how many of them are still to come.
    gap: usize,
    to_skip: usize,
    /// All requests, fading like the counts.
    requests: f64,
    random: u64,
    faded_at_s: u64,
}

impl Sampler {
    /// Takes a batch that has arrived.
    #[inline]
    pub fn count(&mut self, requests: &[Request]) {
        match self.to_skip.checked_sub(requests.len()) {
            Some(left) => self.to_skip = left,
            None => self.sample(requests),
        }
    }

    /// Lets the counts fade. The time may count from any moment.
    pub fn tick(&mut self, now_s: u64) {
        let passed_s = now_s.saturating_sub(std::mem::replace(&mut self.faded_at_s, now_s));
        if passed_s == 0 {
            return;
        }
        let left = FADING.powf(passed_s as f64);
        self.keys.fade(left);
        self.requests *= left;
        // The last gap of a burst must not hide the few requests after it.
        if self.to_skip as f64 > self.requests / 8.0 {
            self.choose_gap();
        }
    }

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

    /// Gaps are random, because a fixed one could always hit the same command of a client's loop.
    fn choose_gap(&mut self) {
        // Knuth's linear congruential generator.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let longest = ((self.requests / EXACT_REQUESTS) as u64).min(MAX_GAP);
        self.gap = ((self.random >> 32) % (longest + 1)) as usize;
        self.to_skip = self.gap;
    }

    fn add_request(&mut self, request: &Request) {
        if let Request::Transaction(transaction) = request {
            let inspects = |name: &&str| transaction.single(name).is_some();
            // A search for the keys of a huge one would hold up the server.
            if !transaction.needs().long_work && !INSPECTIONS.iter().any(inspects) {
                self.add(transaction.keys());
            }
        } else if let Request::Write { operation, .. } = request {
            let named = operation.describe();
            self.add(named.key.into_iter().chain(packed_keys(named.keys)).map(|key| (0, key)));
        } else {
            self.add(request.keys_to_read().map(|key| (0, key)));
        }
    }

    fn add<'a>(&mut self, keys: impl Iterator<Item = (u8, &'a [u8])>) {
        for (db, key) in keys.take(MAX_REQUEST_KEYS) {
            self.keys.add(db, key, (self.gap + 1) as f64);
        }
    }

    /// At `most` so many keys, the hottest first.
    pub fn hottest(&self, most: usize) -> Vec<HotKey> {
        self.keys.hottest(most)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::request::{Form, Keys};
    use crate::transaction::{ReplyForm, Transaction, put_single};

    fn get(key: impl Into<Bytes>) -> Request {
        Request::Get { keys: Keys::One(key.into()), form: Form::Lines }
    }

    fn command(db: u8, line: &str) -> Request {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let mut body = BytesMut::new();
        put_single(db, words.into_iter(), &mut body);
        Request::Transaction(Transaction::new(body.freeze(), ReplyForm::Resp2, 1 << 20).unwrap())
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
    fn hot_keys_stand_out_among_many_and_fade() {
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
