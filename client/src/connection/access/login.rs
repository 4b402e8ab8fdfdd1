//! The file of `--login`: a line `name:password`.
//!
//! It may be memcached's file of users, where everything after the first colon is the password, or a
//! node's, where a prefix and rights may follow. Few lines differ between the two. For those, both
//! readings are tried, the more likely one first.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::input::text_file::{self, FileError};
use base::input::user_fields;

/// A name and its password.
#[derive(Clone)]
pub(super) struct User {
    pub(super) name: String,
    /// The name and the password as a login has them, for each reading of the line.
    logins: Vec<String>,
    /// The reading to try first. Connections share it, as a refusal takes half a second.
    first: Arc<AtomicUsize>,
    /// Says how the line was read, if its author may have meant something else.
    pub(super) doubt: Option<String>,
}

impl User {
    pub(super) fn new(name: &str, password: &str) -> Self {
        let logins = vec![format!("{name} {password}")];
        User { name: name.to_owned(), logins, first: Arc::default(), doubt: None }
    }

    /// The requests to try in turn: each a first `set`, as with memcached.
    pub(super) fn requests(&self) -> Vec<Vec<u8>> {
        let mut requests: Vec<_> = self.logins.iter().map(|login| request(login)).collect();
        requests.rotate_left(self.first.load(Ordering::Relaxed));
        requests
    }

    /// The names and passwords to try in turn, for Redis's `AUTH`.
    pub(super) fn passwords(&self) -> Vec<(String, String)> {
        let logins = self.logins.iter().filter_map(|login| login.split_once(' '));
        logins.map(|(name, password)| (name.to_owned(), password.to_owned())).collect()
    }

    /// Notes that a port has accepted this request.
    pub(super) fn note_accepted(&self, accepted: &[u8]) {
        if let Some(place) = self.logins.iter().position(|login| request(login) == accepted) {
            self.first.store(place, Ordering::Relaxed);
        }
    }

    /// The first user in the file.
    pub(super) fn read(path: &Path) -> Result<Self, FileError> {
        let text = String::from_utf8(text_file::decode(&text_file::read(path)?))
            .map_err(|_| FileError::new(path, "it is not text: save it as UTF-8"))?;
        let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().starts_with('#'));
        let (number, line, user) = lines
            .find_map(|(number, line)| Some((number, line, User::of_line(line.trim())?)))
            .ok_or_else(|| FileError::new(path, "a line `name:password` is wanted"))?;
        let doubt = (line.trim() != line).then(|| {
            format!("in line {number} of {}, blanks at its ends are left out", path.display())
        });
        Ok(User { doubt, ..user })
    }

    fn of_line(line: &str) -> Option<Self> {
        let (name, password) = line.split_once(':')?;
        let mut user = User::new(name, password);
        let fields = user_fields(line.as_bytes());
        let fields: Vec<_> =
            fields.iter().map(|it| String::from_utf8_lossy(it.trim_ascii())).collect();
        if let [name, password, rest @ ..] = &fields[..] {
            let has_rights = matches!(rest, [_, rights] if rights == "r" || rights == "rw");
            let is_likely = has_rights || line.contains("\\:");
            if is_likely || rest.len() < 2 {
                user.logins.insert(usize::from(!is_likely), format!("{name} {password}"));
            }
        }
        user.logins.dedup();
        Some(user)
    }
}

fn request(login: &str) -> Vec<u8> {
    format!("set login 0 -1 {}\r\n{login}\r\n", login.len()).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_nodes_and_as_memcached_read_it() {
        for (line, logins) in [
            ("a:pw", &["a pw"][..]),
            ("a:pw:shop/:rw", &["a pw", "a pw:shop/:rw"]),
            ("a:pw::r", &["a pw", "a pw::r"]),
            ("a:p\\:w", &["a p:w", "a p\\:w"]),
            ("a:p:w", &["a p:w", "a p"]),
            ("a:p:w:x", &["a p:w:x"]),
            ("a : pw", &["a   pw", "a pw"]),
        ] {
            assert_eq!(User::of_line(line).unwrap().logins, logins, "{line}");
        }
    }
}
