//! Types for setting values that are more complex than a number or a boolean.
//!
//! [`RequiredTls`] is the value of `require-tls`, [`Prefixes`] that of `return-in-doubt`, and
//! [`KeyspaceEvents`] that of `notify-keyspace-events`.

use std::fmt;
use std::str::FromStr;

pub use collections::types::Class;

use crate::item::{DATABASES, Db};

// The value of `require-tls`.

/// The TLS requirement that a port imposes on its clients. Each variant is stricter than the
/// previous one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum RequiredTls {
    /// TLS is not required.
    #[default]
    No,
    /// Clients must use TLS.
    Yes,
    /// Clients must use TLS and present a certificate.
    ClientCertificate,
}

impl fmt::Display for RequiredTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RequiredTls::No => "false",
            RequiredTls::Yes => "true",
            RequiredTls::ClientCertificate => "client-cert",
        })
    }
}

impl FromStr for RequiredTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [RequiredTls::No, RequiredTls::Yes, RequiredTls::ClientCertificate];
        let found = all.into_iter().find(|it| it.to_string().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| "write false, true or client-cert".to_owned())
    }
}

// The value of `return-in-doubt`.

const MAX_TEXT_BYTES: usize = 4096;

/// A comma-separated list of key prefixes. A trailing `*` on a prefix is ignored, so `*` alone
/// matches all keys.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Prefixes(Vec<String>);

impl Prefixes {
    /// Returns whether `key` starts with any of the prefixes.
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

// The value of `notify-keyspace-events`, and the messages that it enables.

/// The bits that the letter `A` enables, which are those of `g` through `d` in `Class::LETTERS`.
/// The class `d` is for Redis modules, and has no events in this store.
const ALL: u16 = (1 << 10) - 1;
const KEYSPACE: u16 = 1 << 11;
const KEYEVENT: u16 = 1 << 12;

/// Which keyspace notifications are published. The default is none.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyspaceEvents(u16);

impl KeyspaceEvents {
    /// Returns whether keyspace or keyevent channels are enabled.
    #[inline]
    pub fn is_on(self) -> bool {
        self.0 & (KEYSPACE | KEYEVENT) != 0
    }

    /// Returns whether events of this class are published.
    #[inline]
    pub fn has(self, class: Class) -> bool {
        self.is_on() && self.0 & 1 << class as u16 != 0
    }

    /// Calls `publish` with the channel and payload of each enabled message for an event.
    #[cold]
    pub fn announce(
        self,
        (class, event): (Class, &str),
        (db, key): (Db, &[u8]),
        publish: &mut dyn FnMut(&[u8], &[u8]),
    ) {
        let event = event.as_bytes();
        let kinds =
            [(KEYSPACE, b"__keyspace@", key, event), (KEYEVENT, b"__keyevent@", event, key)];
        for (bit, start, name, payload) in kinds {
            if self.0 & bit != 0 && self.has(class) && db < DATABASES {
                let mut digits = itoa::Buffer::new();
                publish(&[start, digits.format(db).as_bytes(), b"__:", name].concat(), payload);
            }
        }
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, bits) = if self.0 & ALL == ALL { ("A", self.0 & !ALL) } else { ("", self.0) };
        let letters = Class::LETTERS.char_indices().filter(|(place, _)| bits & 1 << place != 0);
        write!(f, "{start}{}", String::from_iter(letters.map(|(_, letter)| letter)))
    }
}

impl FromStr for KeyspaceEvents {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bits =
            text.chars().try_fold(0, |bits, letter| match (letter, Class::LETTERS.find(letter)) {
                (_, Some(place)) => Ok(bits | 1 << place),
                ('A', _) => Ok(bits | ALL),
                ('m', _) => Err("this store publishes no key misses: leave out the class 'm'"),
                _ => Err("Invalid event class character. Use 'Ag$lshzxeKEtdn'."),
            });
        bits.map(KeyspaceEvents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_ignore_whitespace_and_trailing_stars() {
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
