//! The restrictions on a client other than its key prefix: the user's selectors and the renamed
//! commands. A *selector* is a set of ACL rules that permits certain commands, keys and channels.
//!
//! The server needs these for checks that only it can perform, such as on the commands that a
//! script calls. They are encoded as three lines of tab-separated items:
//!
//! 1. The user's name.
//! 2. The selectors, each as its rules separated by spaces.
//! 3. The renamed commands, each as its original name, a space and its new name.

use super::selector::Selector;

/// The commands that were renamed or disabled with `rename-command`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Renames(Vec<(String, String)>);

impl Renames {
    /// Parses lowercase values such as `keys list-all`. A value without a new name disables the
    /// command.
    pub fn parse<'a>(values: impl Iterator<Item = &'a str>) -> Renames {
        let pairs = values.map(|value| value.split_once(' ').unwrap_or((value, "")));
        Renames(pairs.map(|(old, new)| (old.to_owned(), new.to_owned())).collect())
    }

    /// Returns whether no command is renamed or disabled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the original name of the command that clients invoke as `word`, or `None` if `word`
    /// is the old name of a renamed or disabled command.
    #[inline]
    pub fn resolve<'a>(&'a self, word: &'a [u8]) -> Option<&'a [u8]> {
        self.0.iter().try_rfold(word, |word, (old, new)| {
            if !new.is_empty() && word.eq_ignore_ascii_case(new.as_bytes()) {
                return Some(old.as_bytes());
            }
            (!word.eq_ignore_ascii_case(old.as_bytes())).then_some(word)
        })
    }

    /// Returns the name under which clients invoke the command `original`, or `None` if the command
    /// is disabled.
    pub fn current_name<'a>(&'a self, original: &'a str) -> Option<&'a str> {
        self.0.iter().try_fold(original, |name, (old, new)| match name.eq_ignore_ascii_case(old) {
            true => Some(new.as_str()).filter(|new| !new.is_empty()),
            false => Some(name),
        })
    }

    /// Replaces a command name read from an AOF or a replication stream with the command's original
    /// name.
    ///
    /// Redis logs client commands under their new names, but logs the commands that it generates
    /// itself, such as `SELECT` and `PEXPIREAT`, under their original names. A name that no longer
    /// resolves is therefore left unchanged.
    pub fn restore(&self, name: &mut Vec<u8>) {
        if let Some(original) = self.resolve(name).filter(|original| original != name) {
            *name = original.to_vec();
        }
    }
}

/// A user's selectors and the renamed commands, which are sent to the server with a transaction.
#[derive(PartialEq, Eq, Debug)]
pub struct Rules {
    text: String,
    /// Empty if the user has a selector that permits everything.
    pub(super) selectors: Vec<Selector>,
    /// The commands that are renamed or disabled.
    pub renames: Renames,
}

impl Rules {
    /// Returns `None` if the rules would impose no restriction.
    pub(super) fn new(user: &str, selectors: &[Selector], renames: &Renames) -> Option<Rules> {
        let selectors = if selectors.contains(&Selector::EVERYTHING) { &[] } else { selectors };
        if selectors.is_empty() && renames.is_empty() {
            return None;
        }
        let encoded_selectors = Vec::from_iter(selectors.iter().map(|it| it.rules().join(" ")));
        let pairs = Vec::from_iter(renames.0.iter().map(|(old, new)| format!("{old} {new}")));
        let text = format!("{user}\n{}\n{}", encoded_selectors.join("\t"), pairs.join("\t"));
        Some(Rules { text, selectors: selectors.to_vec(), renames: renames.clone() })
    }

    /// Returns the rules in their wire format.
    pub fn encoded(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Parses the wire format. Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Rules> {
        let text = str::from_utf8(bytes).ok()?;
        let (selectors, renames) = text.split_once('\n')?.1.split_once('\n')?;
        let selectors = selectors.split_terminator('\t').map(|rules| {
            let mut selector = Selector::default();
            rules.split(' ').try_for_each(|rule| selector.restore(rule)).ok().map(|()| selector)
        });
        Some(Rules {
            text: text.to_owned(),
            selectors: selectors.collect::<Option<_>>()?,
            renames: Renames::parse(renames.split_terminator('\t')),
        })
    }

    pub(super) fn user(&self) -> &str {
        self.text.split('\n').next().unwrap_or_default()
    }
}
