//! The keys of a measurement, such as `bench:1:00000042`, with the seed in the middle. The
//! measurement remembers which ones it has set, so that it can delete them at the end.

/// The digits at the end of a key.
const DIGITS: usize = 8;

/// The keys, numbered from 0.
#[derive(Debug)]
pub(crate) struct Keys {
    /// The common prefix.
    prefix: Vec<u8>,
    count: u32,
    /// One bit for each key that may exist.
    set: Vec<u64>,
}

impl Keys {
    /// `count` keys. Simultaneous measurements use different keys if their seeds differ.
    pub(crate) fn new(seed: u64, count: u32) -> Self {
        let prefix = format!("bench:{seed}:").into_bytes();
        Keys { prefix, count, set: vec![0; count.div_ceil(u64::BITS) as usize] }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Appends a key.
    pub(crate) fn push(&self, number: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(&digits(number));
    }

    /// The length of each key, in bytes.
    pub(crate) fn length(&self) -> usize {
        self.prefix.len() + DIGITS
    }

    /// Whether `text` is the key with this number.
    pub(crate) fn is(&self, number: u32, text: &[u8]) -> bool {
        text.strip_prefix(&*self.prefix).is_some_and(|rest| rest == digits(number))
    }

    /// Notes that the key may exist from now on.
    pub(crate) fn note_set(&mut self, number: u32) {
        self.set[(number / u64::BITS) as usize] |= 1 << (number % u64::BITS);
    }

    /// Notes that the key is deleted.
    pub(crate) fn note_deleted(&mut self, number: u32) {
        self.set[(number / u64::BITS) as usize] &= !(1 << (number % u64::BITS));
    }

    /// The first key from `number` on that may exist.
    pub(crate) fn next_set(&self, number: u32) -> Option<u32> {
        let mut place = (number / u64::BITS) as usize;
        let mut word = self.set.get(place)? & (u64::MAX << (number % u64::BITS));
        while word == 0 {
            place += 1;
            word = *self.set.get(place)?;
        }
        Some(place as u32 * u64::BITS + word.trailing_zeros())
    }

    /// How many keys may exist.
    pub(crate) fn left(&self) -> u64 {
        self.set.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

fn digits(mut number: u32) -> [u8; DIGITS] {
    let mut text = [b'0'; DIGITS];
    for digit in text.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_numbered_behind_their_prefix() {
        let keys = Keys::new(7, 100);
        let mut out = b"get ".to_vec();
        keys.push(42, &mut out);
        assert_eq!(out, b"get bench:7:00000042");
        assert!(keys.is(42, &out[4..]) && !keys.is(43, &out[4..]) && !keys.is(42, b"00000042"));
    }

    #[test]
    fn what_was_set_is_known_until_it_is_deleted() {
        let mut keys = Keys::new(1, 200);
        for number in [0, 63, 64, 199] {
            keys.note_set(number);
        }
        let mut found = Vec::new();
        let mut from = 0;
        while let Some(number) = keys.next_set(from) {
            found.push(number);
            from = number + 1;
        }
        assert_eq!((found, keys.left()), (vec![0, 63, 64, 199], 4));
        keys.note_deleted(63);
        assert_eq!((keys.next_set(1), keys.left()), (Some(64), 3));
    }
}
