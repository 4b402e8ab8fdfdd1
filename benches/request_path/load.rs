//! Generates the encoded requests that the benchmark's clients send.

use bytes::BytesMut;

/// The placeholder for a number, which is the one that `redis-benchmark` uses.
const PLACEHOLDER: &[u8] = b"__rand_int__";

/// How the placeholders of a request are numbered.
#[derive(Clone, Copy)]
pub(crate) enum Numbers {
    /// Below this bound, in a fixed order that looks random.
    Random(u64),
    /// Counting up from 0, once for each request.
    Sequential,
}

/// An encoded request that is sent repeatedly, with different numbers in its placeholders.
pub(crate) struct Load {
    request: Vec<u8>,
    placeholders: Vec<usize>,
    numbers: Numbers,
    sent: u64,
    random: u64,
}

impl Load {
    pub(crate) fn new(request: Vec<u8>, numbers: Numbers) -> Self {
        let starts = 0..request.len();
        let placeholders = starts.filter(|at| request[*at..].starts_with(PLACEHOLDER)).collect();
        Load { request, placeholders, numbers, sent: 0, random: 1 }
    }

    /// Appends `count` requests to `out`, and returns their length. `format!` would take ten times
    /// the instructions.
    pub(crate) fn write(&mut self, count: usize, out: &mut BytesMut) -> usize {
        for _ in 0..count {
            for at in &self.placeholders {
                self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let mut number = match self.numbers {
                    Numbers::Random(bound) => (self.random >> 33) % bound,
                    Numbers::Sequential => self.sent,
                };
                for digit in self.request[*at..][..PLACEHOLDER.len()].iter_mut().rev() {
                    *digit = b'0' + (number % 10) as u8;
                    number /= 10;
                }
            }
            self.sent += 1;
            out.extend_from_slice(&self.request);
        }
        count * self.request.len()
    }
}
