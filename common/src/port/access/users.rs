//! The file of users: memcached's format, with optional rights at the end of a line.
//!
//! ```text
//! # name:password[:prefix:r|rw]
//! alice:secret
//! shop:pw1:shop/:rw       reads and writes the keys that begin with shop/
//! reports:pw2::r          reads everything
//! odd:pass\:word          a colon in the password
//! ```
//!
//! `name:password:prefix` is short for `name:password:prefix:rw`. But to memcached, everything after
//! the first colon is the password. Nothing in such a line tells which is meant. It keeps the meaning
//! that files in use rely on, which is also the one with fewer rights, and it is named in a warning.
//!
//! Blanks at the ends of a name or a password are slips that nobody sees, so the user logs in
//! without them. But memcached and earlier releases count them, so a login with them works, too.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use model::limits::MAX_LOGIN_BYTES;
use model::request::Request;
use model::settings::{ClusterSettings, MAX_USERS, PasswordHash, StoredUser, TOO_MANY_USERS};
use model::transaction::Scope;
use ring::digest::{SHA256, digest};

use crate::cluster::ids::ClusterId;
use crate::input::text_file::{self, FileError};
use crate::input::user_fields;

const COLONS: &str = "write a colon in a password as \\:";

const TWO_READINGS: &str = "the password ends at the second colon, and the rest is taken for a \
    prefix of keys, while memcached takes it for a part of the password. For a prefix, write \
    name:password:prefix:rw. For a colon in the password, write name:pass\\:word";

const BLANKS: &str = "the name or the password begins or ends with a blank: the user can log in \
    with the blanks or without them. Remove them";

/// The users that may log in.
pub(super) struct Users(Vec<User>);

#[derive(Clone)]
struct User {
    password: Password,
    /// The SHA-256 of the name, a zero byte and the password. So the duration of a comparison
    /// reveals nothing about the password itself. With a hash, it is known from the first login on,
    /// which makes later ones quick.
    secret: OnceLock<[u8; 32]>,
    rights: Arc<Rights>,
}

#[derive(Clone)]
enum Password {
    /// From this node's file.
    Plain(Vec<u8>),
    /// From the cluster.
    Hashed(PasswordHash),
}

/// What a user may do.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Rights {
    /// The user's name.
    name: Vec<u8>,
    /// The prefix of all keys that the user may use.
    prefix: Bytes,
    writes: bool,
}

impl User {
    fn plain(name: &[u8], password: &[u8], prefix: &Bytes, writes: bool) -> User {
        let rights = Arc::new(Rights { name: name.to_vec(), prefix: prefix.clone(), writes });
        let secret = secret(name, password).into();
        User { password: Password::Plain(password.to_vec()), secret, rights }
    }

    fn stored(StoredUser { name, prefix, writes, password }: StoredUser) -> User {
        let rights = Arc::new(Rights { name, prefix: prefix.into(), writes });
        User { password: Password::Hashed(password), secret: OnceLock::new(), rights }
    }
}

impl Users {
    /// Returns the users, and warnings about lines that may not do what their author meant.
    pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<(Self, Vec<FileError>), FileError> {
        let (mut users, mut trimmed, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for (number, line) in (1..).zip(text_file::decode(bytes).split(|byte| *byte == b'\n')) {
            // No part of a line is ever quoted: any may belong to a password.
            let about = |why: &str| FileError::new(path, format!("line {number}: {why}"));
            if matches!(line.trim_ascii().first(), None | Some(b'#')) {
                continue;
            }
            let fields = user_fields(line);
            let [name, password, rest @ ..] = &fields[..] else {
                return Err(about("name:password is wanted"));
            };
            if name.is_empty() || password.is_empty() {
                return Err(about("the name or the password is empty"));
            }
            let (prefix, writes) = match rest {
                [] => (Bytes::new(), true),
                [prefix] => {
                    warnings.push(about(TWO_READINGS));
                    (without_blanks(prefix).to_vec().into(), true)
                }
                [prefix, rights] => match rights.trim_ascii() {
                    b"rw" => (prefix.clone().into(), true),
                    b"r" => (prefix.clone().into(), false),
                    _ => return Err(about(&format!("the rights are r or rw; {COLONS}"))),
                },
                _ => return Err(about(&format!("too many fields; {COLONS}"))),
            };
            users.push(User::plain(name, password, &prefix, writes));
            let meant = (without_blanks(name), without_blanks(password));
            if meant != (&name[..], &password[..]) {
                warnings.push(about(BLANKS));
                trimmed.push(User::plain(meant.0, meant.1, &prefix, writes));
            }
            warnings.extend(obstacle(meant.0, meant.1).map(about));
        }
        // A line that matches a login exactly decides its rights.
        users.extend(trimmed);
        match users.is_empty() {
            true => Err(FileError::new(path, "there are no users in it")),
            false => Ok((Users(users), warnings)),
        }
    }

    /// The users of a node. Its `own` file takes the place of the cluster's copy, and the cluster's
    /// added and removed users come before both.
    pub(super) fn in_force(own: Option<&Users>, settings: &ClusterSettings) -> Users {
        let Some(Users(own)) = own else {
            return Users(settings.users().map(User::stored).collect());
        };
        let own = own.iter().filter(|user| !settings.overrides_user(&user.rights.name));
        Users(own.cloned().chain(settings.added_users().map(User::stored)).collect())
    }

    /// The users as the value of the setting `auth-file`. The salts follow from the cluster and the
    /// names, so servers with the same users have the same value.
    pub(super) fn copy(&self, cluster: ClusterId) -> String {
        if self.0.len() > MAX_USERS {
            return TOO_MANY_USERS.to_owned();
        }
        let mut users: Vec<_> = self.0.iter().collect();
        users.sort_by_key(|user| &user.rights.name);
        let lines = users.into_iter().map(|User { password, rights, .. }| {
            let (name, prefix) = (rights.name.clone(), rights.prefix.to_vec());
            let password = match password {
                Password::Hashed(hash) => hash.clone(),
                Password::Plain(password) => {
                    PasswordHash::new(password, &secret(&name, &cluster.0.to_le_bytes())[..16])
                }
            };
            StoredUser { name, prefix, writes: rights.writes, password }.to_string()
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Whether there is a user with this name and these rights.
    pub(super) fn has(&self, rights: &Rights) -> bool {
        self.0.iter().any(|user| *user.rights == *rights)
    }

    /// Like [`Users::log_in`], for passwords that must be hashed first. That takes a millisecond.
    pub(super) fn log_in_by_hash(&self, name: &[u8], password: &[u8]) -> Option<Arc<Rights>> {
        let user = self.unknown_of(name).find(|(_, hash)| hash.is_of(password))?.0;
        user.secret.get_or_init(|| secret(name, password));
        Some(Arc::clone(&user.rights))
    }

    /// Whether a password of this user is only known as a hash.
    pub(super) fn needs_hash(&self, name: &[u8]) -> bool {
        self.unknown_of(name).next().is_some()
    }

    fn unknown_of(&self, name: &[u8]) -> impl Iterator<Item = (&User, &PasswordHash)> {
        let named = self.0.iter().filter(move |user| user.rights.name == name);
        named.filter_map(|user| match &user.password {
            Password::Hashed(hash) if user.secret.get().is_none() => Some((user, hash)),
            _ => None,
        })
    }

    /// Returns the rights of the user with that name, if the password is known to be right.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<Rights>> {
        let secret = secret(name, password);
        let user = self.0.iter().find(|user| user.secret.get() == Some(&secret))?;
        Some(Arc::clone(&user.rights))
    }
}

/// A field without blanks at its ends. It never becomes empty: an empty prefix allows all keys.
fn without_blanks(field: &[u8]) -> &[u8] {
    Some(field.trim_ascii()).filter(|rest| !rest.is_empty()).unwrap_or(field)
}

/// What may keep this user from logging in.
fn obstacle(name: &[u8], password: &[u8]) -> Option<&'static str> {
    if name.iter().any(u8::is_ascii_whitespace) {
        Some("the name has a blank, so it cannot log in by the text protocol: remove the blank")
    } else if password.trim_ascii().is_empty() {
        Some("the password has only blanks, which clients must send: choose another")
    } else if name.len() + password.len() >= MAX_LOGIN_BYTES {
        Some("the name and the password are too long for a login of 1024 bytes: shorten them")
    } else {
        None
    }
}

fn secret(name: &[u8], password: &[u8]) -> [u8; 32] {
    let both = [name, b"\0", password].concat();
    digest(&SHA256, &both).as_ref().try_into().expect("32 bytes")
}

impl Rights {
    /// The user's name.
    pub(super) fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether these rights include writes.
    pub(super) fn writes(&self) -> bool {
        self.writes
    }

    /// Whether these rights include everything.
    pub(super) fn are_full(&self) -> bool {
        self.writes && self.prefix.is_empty()
    }

    /// The same rights, for a transaction.
    pub(super) fn scope(&self) -> Scope {
        Scope { prefix: self.prefix.clone(), is_read_only: !self.writes }
    }

    /// Whether these rights allow the request. A transaction must have their [scope](Self::scope).
    pub(super) fn allow(&self, request: &Request) -> bool {
        let is_mine = |key: &[u8]| key.starts_with(&self.prefix);
        match request {
            Request::Get { keys, .. } => keys.iter().all(is_mine),
            Request::MetaGet { key, .. } => is_mine(key),
            Request::List(list) => is_mine(&list.prefix),
            Request::Write { operation, .. } => self.writes && operation.stays_within(&self.prefix),
            Request::Transaction(transaction) => transaction.is_allowed(),
            Request::Stats { .. }
            | Request::Replied(_)
            | Request::Discover { .. }
            | Request::Version
            | Request::Verbosity { .. }
            | Request::Quit
            | Request::Answered { .. } => true,
        }
    }
}
