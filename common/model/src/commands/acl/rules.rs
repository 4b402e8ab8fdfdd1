//! What limits a client besides its prefix: its user's selectors, and the renamed commands.
//!
//! A server needs them for what only it can check, such as the calls of a script. They travel as three
//! lines, each with tabs between its parts:
//!
//! ```text
//! the user's name
//! its selectors, each with blanks between its rules
//! for each renamed command, its name, a blank, and its new name
//! ```

use super::selector::Selector;

/// What `rename-command` has done.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Renames(Vec<(String, String)>);

impl Renames {
    /// Reads values such as `keys list-all`, in lower case. Without a new name, a command is disabled.
    pub fn parse<'a>(values: impl Iterator<Item = &'a str>) -> Renames {
        let pairs = values.map(|value| value.split_once(' ').unwrap_or((value, "")));
        Renames(pairs.map(|(old, new)| (old.to_owned(), new.to_owned())).collect())
    }

    /// Whether every command has its own name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The own name of the command that clients call by this word. `None` if the word has lost its
    /// command.
    #[inline]
    pub fn resolve<'a>(&'a self, word: &'a [u8]) -> Option<&'a [u8]> {
        self.0.iter().try_rfold(word, |word, (old, new)| {
            if !new.is_empty() && word.eq_ignore_ascii_case(new.as_bytes()) {
                return Some(old.as_bytes());
            }
            (!word.eq_ignore_ascii_case(old.as_bytes())).then_some(word)
        })
    }

    /// The name by which clients call the command whose own name is `own`. `None` if the command is
    /// disabled.
    pub fn current_name<'a>(&'a self, own: &'a str) -> Option<&'a str> {
        self.0.iter().try_fold(own, |name, (old, new)| match name.eq_ignore_ascii_case(old) {
            true => Some(new.as_str()).filter(|new| !new.is_empty()),
            false => Some(name),
        })
    }

    /// Replaces a command name from an AOF or a replication stream with the command's own name.
    /// Redis logs a client's command under its new name, but the commands that it generates itself,
    /// such as `SELECT` and `PEXPIREAT`, under their own. So a name that has lost its command stays.
    pub fn restore(&self, name: &mut Vec<u8>) {
        if let Some(own) = self.resolve(name).filter(|own| own != name) {
            *name = own.to_vec();
        }
    }
}

/// See the top of this file.
#[derive(PartialEq, Eq, Debug)]
pub struct Rules {
    text: String,
    /// None for a user who has one with everything.
    pub(super) selectors: Vec<Selector>,
    /// The renamed commands.
    pub renames: Renames,
}

impl Rules {
    /// `None` if they would limit nothing.
    pub(super) fn new(user: &str, selectors: &[Selector], renames: &Renames) -> Option<Rules> {
        let selectors = if selectors.contains(&Selector::EVERYTHING) { &[] } else { selectors };
        if selectors.is_empty() && renames.is_empty() {
            return None;
        }
        let each = Vec::from_iter(selectors.iter().map(|it| it.rules().join(" ")));
        let pairs = Vec::from_iter(renames.0.iter().map(|(old, new)| format!("{old} {new}")));
        let text = format!("{user}\n{}\n{}", each.join("\t"), pairs.join("\t"));
        Some(Rules { text, selectors: selectors.to_vec(), renames: renames.clone() })
    }

    /// The form in which they travel.
    pub fn encoded(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Reads that form. `None` if it is malformed.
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
