//! ACL users, their passwords and permissions, and the rules that modify them.

use std::sync::Arc;

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use super::names;
use super::rules::{Renames, Rules};
use super::selector::{SYNTAX, Selector, is_separator};
use crate::commands::draft::{Reply, Scope};
use crate::settings::{PasswordHash, StoredUser};
use crate::units::percent_decoded;
use crate::version::NEWEST;

/// The maximum total size of a user's rules.
const MAX_RULES_BYTES: usize = 256 * 1024;

const TOO_LONG: &str = "The rules of a user have at most 256 KiB in this store";

const INVALID_HASH: &str = "The password hash must be exactly 64 characters and contain only lowercase \
    hexadecimal characters";

/// The hash of a password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Password {
    /// An unsalted SHA-256 hash in hexadecimal, as Redis stores it.
    Sha256(String),
    /// A salted hash created by `store user` or read from a users file.
    Salted(PasswordHash),
}

impl Password {
    /// Hashes a password with unsalted SHA-256, as Redis does.
    pub fn of(plain: &[u8]) -> Password {
        let hash = digest(&SHA256, plain);
        Password::Sha256(hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
    }

    fn parse(text: &str) -> Result<Password, &'static str> {
        if text.len() == 64 && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
            return Ok(Password::Sha256(text.to_owned()));
        }
        text.parse()
            .ok()
            .filter(PasswordHash::is_affordable)
            .map(Password::Salted)
            .ok_or(INVALID_HASH)
    }

    /// Returns the hash as it appears in a rule.
    pub fn text(&self) -> String {
        match self {
            Password::Sha256(digits) => digits.clone(),
            Password::Salted(hash) => hash.to_string(),
        }
    }

    fn matches(&self, plain: &[u8]) -> bool {
        match self {
            Password::Sha256(_) => *self == Password::of(plain),
            Password::Salted(hash) => hash.is_of(plain),
        }
    }
}

/// A user with its passwords and permissions. The lines of a users file and the entries of
/// `store user` are converted to this type too.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    /// Whether the user can log in. Disabling a user does not close its existing connections.
    pub is_enabled: bool,
    /// Whether any password is accepted.
    pub is_nopass: bool,
    /// The hashes of the passwords that the user can log in with.
    pub passwords: Vec<Password>,
    /// The revision at which `ACL SETUSER` created the user, or 0. Distinguishes the user from a
    /// deleted user with the same name.
    pub created: u64,
    /// Only displayed. Payloads are always validated, regardless of this flag.
    skips_sanitizing: bool,
    prefix: Bytes,
    is_read_only: bool,
    /// The root selector, followed by any additional selectors.
    selectors: Vec<Selector>,
}

impl From<&StoredUser> for User {
    fn from(stored: &StoredUser) -> User {
        let passwords = vec![Password::Salted(stored.password.clone())];
        User { passwords, ..User::confined(&stored.prefix, stored.writes) }
    }
}

impl User {
    /// Creates a disabled user that may run no commands. `all_channels` corresponds to Redis's
    /// `acl-pubsub-default`.
    pub fn new(all_channels: bool) -> User {
        User {
            is_enabled: false,
            selectors: vec![Selector::new(all_channels)],
            ..User::confined(b"", true)
        }
    }

    /// Creates a user of the kind defined by `store user` or a users file, which is restricted only
    /// by a key prefix and write access. The user has no passwords yet.
    pub fn confined(prefix: &[u8], writes: bool) -> User {
        User {
            is_enabled: true,
            is_nopass: false,
            passwords: Vec::new(),
            created: 0,
            skips_sanitizing: false,
            prefix: Bytes::copy_from_slice(prefix),
            is_read_only: !writes,
            selectors: vec![Selector::EVERYTHING],
        }
    }

    /// Returns the `default` user of a store that does not require authentication.
    pub fn open() -> User {
        User { is_nopass: true, ..User::confined(b"", true) }
    }

    /// Adds the passwords of `other`, a later line for the same name. In a users file, each password
    /// has its own permissions, so a line with other permissions is skipped.
    #[must_use]
    pub fn merged(mut self, other: User) -> User {
        if self.prefix == other.prefix && self.is_read_only == other.is_read_only {
            other.passwords.into_iter().for_each(|it| self.add_password(it));
        }
        self
    }

    /// Validates a user name and returns it as a string.
    ///
    /// # Errors
    /// Returns the reason if the name is invalid.
    pub fn check_name(name: &[u8]) -> Result<&str, &'static str> {
        match str::from_utf8(name) {
            Ok(name) if name.contains(is_separator) => {
                Err("Usernames can't contain spaces or null characters")
            }
            Ok(name) if name.len() <= 512 => Ok(name),
            _ => Err("Usernames are UTF-8 of at most 512 bytes in this store"),
        }
    }

    /// Applies a list of rules. A selector in parentheses may span several arguments.
    ///
    /// # Errors
    /// Returns the invalid rule and the reason. The reason is `None` if a selector lacks its
    /// closing parenthesis.
    pub fn with_rules<'a>(
        mut self,
        args: impl IntoIterator<Item = &'a [u8]>,
        all_channels: bool,
    ) -> Result<User, (Vec<u8>, Option<&'static str>)> {
        // Join the arguments of each parenthesized selector into one rule.
        let mut args = args.into_iter();
        let mut rules = Vec::new();
        while let Some(first) = args.next() {
            let mut rule = first.to_vec();
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                rule.push(b' ');
                rule.extend(args.next().ok_or_else(|| (first.to_vec(), None))?);
            }
            rules.push(rule);
        }
        let too_long = || (b"...".to_vec(), Some(TOO_LONG));
        if rules.iter().map(Vec::len).sum::<usize>() > MAX_RULES_BYTES {
            return Err(too_long());
        }
        for rule in rules {
            self.apply(&rule, all_channels).map_err(|why| (rule, Some(why)))?;
        }
        if self.to_stored().len() > MAX_RULES_BYTES { Err(too_long()) } else { Ok(self) }
    }

    fn apply(&mut self, rule: &[u8], all_channels: bool) -> Result<(), &'static str> {
        let rule = match rule {
            [] => return Ok(()),
            [b'>', plain @ ..] => {
                self.add_password(Password::of(plain));
                return Ok(());
            }
            [b'<', plain @ ..] => return self.remove_password(|it| it.matches(plain)),
            _ => str::from_utf8(rule).map_err(|_| "Rules are UTF-8 in this store")?,
        };
        let apply = |to: &mut Selector, rule: &str| {
            names::check(rule, NEWEST).and_then(|()| to.apply(rule))
        };
        match &*rule.to_ascii_lowercase() {
            word @ ("on" | "off") => self.is_enabled = word == "on",
            word @ ("nopass" | "resetpass") => {
                self.is_nopass = word == "nopass";
                self.passwords.clear();
            }
            "sanitize-payload" => self.skips_sanitizing = false,
            "skip-sanitize-payload" => self.skips_sanitizing = true,
            word @ ("read-only" | "read-write") => self.is_read_only = word == "read-only",
            // No user has any of Valkey's roles.
            "resetroles" => {}
            "clearselectors" => self.selectors.truncate(1),
            "reset" => *self = User { created: self.created, ..User::new(all_channels) },
            word if word.starts_with("prefix=") => {
                self.prefix =
                    percent_decoded(&rule.as_bytes()["prefix=".len()..]).ok_or(SYNTAX)?.into();
            }
            word if word.starts_with('#') => self.add_password(Password::parse(&rule[1..])?),
            word if word.starts_with('!') => {
                let hash = Password::parse(&rule[1..])?;
                self.remove_password(|it| *it == hash)?;
            }
            word if word.starts_with('(') && word.ends_with(')') => {
                let mut selector = Selector::new(all_channels);
                let mut inner = rule[1..rule.len() - 1].split_ascii_whitespace();
                inner.try_for_each(|rule| apply(&mut selector, rule))?;
                self.selectors.push(selector);
            }
            _ => apply(&mut self.selectors[0], rule)?,
        }
        Ok(())
    }

    /// Adds a password and clears the `nopass` flag.
    pub fn add_password(&mut self, password: Password) {
        self.is_nopass = false;
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
    }

    /// Rehashes the passwords whose plaintext is in `known` with unsalted SHA-256, because Redis
    /// cannot read salted hashes.
    pub fn unsalt(&mut self, known: &[Vec<u8>]) {
        for password in &mut self.passwords {
            if let Some(plain) = known.iter().find(|plain| password.matches(plain)) {
                *password = Password::of(plain);
            }
        }
    }

    fn remove_password(
        &mut self,
        should_remove: impl Fn(&Password) -> bool,
    ) -> Result<(), &'static str> {
        match self.passwords.extract_if(.., |it| should_remove(it)).count() {
            0 => Err("The password you are trying to remove from the user does not exist"),
            _ => Ok(()),
        }
    }

    /// Returns the permissions of clients that are logged in as this user.
    pub fn scope(&self, name: &[u8], renames: &Renames) -> Scope {
        let rules = Rules::new(&String::from_utf8_lossy(name), &self.selectors, renames);
        Scope {
            prefix: self.prefix.clone(),
            is_read_only: self.is_read_only,
            rules: rules.map(Arc::new),
        }
    }

    fn flags(&self) -> impl Iterator<Item = String> + use<> {
        let flags = [
            (self.is_enabled, "on"),
            (!self.is_enabled, "off"),
            (self.is_nopass, "nopass"),
            (self.skips_sanitizing, "skip-sanitize-payload"),
            (!self.skips_sanitizing, "sanitize-payload"),
            (self.is_read_only, "read-only"),
        ];
        let prefix = (!self.prefix.is_empty()).then(|| format!("prefix={}", escape(&self.prefix)));
        flags.into_iter().filter(|flag| flag.0).map(|flag| flag.1.to_owned()).chain(prefix)
    }

    /// Returns the rules that reproduce this user when applied to a new user.
    pub fn rules(&self) -> Vec<String> {
        let passwords = self.passwords.iter().map(|it| format!("#{}", it.text()));
        let others = self.selectors[1..].iter().map(|it| format!("({})", it.rules().join(" ")));
        self.flags().chain(passwords).chain(self.selectors[0].rules()).chain(others).collect()
    }

    /// Returns a rule of this user whose command or category `format` does not know, if any.
    pub fn rule_unknown_in(&self, format: u32) -> Option<String> {
        let mut rules = self.selectors.iter().flat_map(Selector::rules);
        rules.find(|rule| names::check(rule, format).is_err())
    }

    /// Serializes the user for the cluster settings. See [`ACL_USER`](crate::settings::ACL_USER)
    /// for the format.
    pub fn to_stored(&self) -> String {
        format!("{}\t{}", self.created, self.rules().join("\t"))
    }

    /// Parses the output of `to_stored`. Returns `None` if it contains a rule that this release
    /// cannot enforce.
    pub fn from_stored(text: &str) -> Option<User> {
        let mut parts = text.split('\t');
        let mut user = User { created: parts.next()?.parse().ok()?, ..User::new(false) };
        for rule in parts {
            match rule.starts_with(['~', '%', '&']) {
                true => user.selectors[0].restore(rule).ok()?,
                false => user.apply(rule.as_bytes(), false).ok()?,
            }
        }
        Some(user)
    }

    /// Returns the reply to `ACL GETUSER`.
    pub fn describe(&self) -> Reply {
        let field = |name: &str, value: Reply| (Reply::bulk(name), value);
        let fields = |selector: &Selector| {
            let [keys, channels, commands] =
                selector.parts(false).map(|it| Reply::bulk(it.join(" ")));
            vec![field("commands", commands), field("keys", keys), field("channels", channels)]
        };
        let passwords = self.passwords.iter().map(|it| Reply::bulk(it.text()));
        let others = self.selectors[1..].iter().map(|it| Reply::Map(fields(it)));
        let mut all = vec![
            field("flags", Reply::Set(self.flags().map(Reply::bulk).collect())),
            field("passwords", Reply::Array(passwords.collect())),
        ];
        all.extend(fields(&self.selectors[0]));
        all.push(field("selectors", Reply::Array(others.collect())));
        Reply::Map(all)
    }
}

/// Percent-encodes arbitrary bytes as a single argument. For example, a space becomes `%20`.
fn escape(bytes: &[u8]) -> String {
    let each = bytes.iter().map(|byte| match byte.is_ascii_graphic() && *byte != b'%' {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02x}"),
    });
    each.collect()
}
