//! Generates the encoded requests that the benchmark's clients send.

use bytes::BytesMut;

/// The digits of a key.
const DIGITS: usize = 12;

/// The number of keys.
pub(crate) const KEYS: usize = 5_000;

/// One request, for keys in a fixed order that looks random.
pub(crate) struct Load {
    request: Vec<u8>,
    digits_at: usize,
    random: u64,
}

impl Load {
    /// `set` and `get` are memcached's; other commands are Redis's.
    pub(crate) fn new(command: &str, value_bytes: usize) -> Self {
        let key = format!("key-{:0DIGITS$}", 0);
        let value = "v".repeat(value_bytes);
        let bulk = |word: &str| format!("${}\r\n{word}\r\n", word.len());
        let request = match command {
            "set" => format!("set {key} 0 0 {value_bytes}\r\n{value}\r\n"),
            "get" => format!("get {key}\r\n"),
            "SET" => format!("*3\r\n{}{}{}", bulk(command), bulk(&key), bulk(&value)),
            _ => format!("*2\r\n{}{}", bulk(command), bulk(&key)),
        };
        let digits_at = request.find(&key).expect("it has the key") + key.len() - DIGITS;
        Load { request: request.into_bytes(), digits_at, random: 1 }
    }

    /// Appends requests, and returns their length. `format!` would take ten times the instructions.
    pub(crate) fn write(&mut self, count: usize, out: &mut BytesMut) -> usize {
        for _ in 0..count {
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let mut number = (self.random >> 33) as usize % KEYS;
            for digit in self.request[self.digits_at..][..DIGITS].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
            out.extend_from_slice(&self.request);
        }
        count * self.request.len()
    }
}
