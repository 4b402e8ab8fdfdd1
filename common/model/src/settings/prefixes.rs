//! The value of `return-in-doubt`.

use std::fmt;
use std::str::FromStr;

const MAX_TEXT_BYTES: usize = 4096;

/// Prefixes of keys, written with commas between them. A `*` at the end of one means nothing, so `*`
/// alone stands for all keys.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Prefixes(Vec<String>);

impl Prefixes {
    /// Whether the key has one of them.
    pub fn cover(&self, key: &[u8]) -> bool {
        self.0.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

impl FromStr for Prefixes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > MAX_TEXT_BYTES {
            return Err("the prefixes have at most 4096 bytes together");
        }
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let prefixes = Vec::from_iter(words.map(|it| it.trim_end_matches('*').to_owned()));
        match prefixes.iter().any(|it| it.contains('*') || it.contains(char::is_control)) {
            true => Err("write the beginnings of keys, such as queue:,celery, or * for all keys"),
            false => Ok(Prefixes(prefixes)),
        }
    }
}

impl fmt::Display for Prefixes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.iter().map(|prefix| if prefix.is_empty() { "*" } else { prefix });
        f.write_str(&Vec::from_iter(words).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_are_read_as_people_type_them() {
        for (typed, kept, covered) in [
            ("", "", 0),
            ("queue:", "queue:", 1),
            (" queue:* , celery,", "queue:,celery", 2),
            ("*", "*", 3),
        ] {
            let prefixes: Prefixes = typed.parse().unwrap();
            let keys = [&b"queue:a"[..], b"celery", b"tokens"];
            assert_eq!(keys.iter().filter(|key| prefixes.cover(key)).count(), covered);
            assert_eq!(prefixes.to_string(), kept);
            assert_eq!(kept.parse(), Ok(prefixes));
        }
        assert!("a*b".parse::<Prefixes>().is_err());
    }
}
