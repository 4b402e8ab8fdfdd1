//! The users file, in memcached's format with optional permissions at the end of each line.
//!
//! ```text
//! # name:password[:prefix:r|rw]
//! alice:secret
//! shop:pw1:shop/:rw       reads and writes the keys that begin with shop/
//! reports:pw2::r          reads everything
//! odd:pass\:word          a colon in the password
//! ```
//!
//! `name:password:prefix` is short for `name:password:prefix:rw`. Such a line is ambiguous, because
//! memcached treats everything after the first colon as the password. It is read as a prefix, since
//! existing files rely on that and it grants fewer permissions, and it produces a warning.
//!
//! Whitespace around a name or password is an easily overlooked mistake, so the user can log in
//! without it. memcached and earlier releases treat it as significant, so a login that includes it
//! works too.

use std::path::Path;
use std::sync::Arc;

use base::input::text_file::{self, FileError};
use base::input::{prefix_warning, user_fields};
use bytes::Bytes;
use model::commands::acl::{Password, Renames, User};
use model::limits::MAX_LOGIN_BYTES;

use super::account::{Account, UserPermissions};

const COLON_HINT: &str = "write a colon in a password as \\:";

const AMBIGUOUS_LINE_WARNING: &str = "the password ends at the second colon, and the rest is read as a key prefix, whereas \
     memcached reads it as part of the password. For a prefix, write name:password:prefix:rw. \
     For a colon in the password, write name:pass\\:word";

const WHITESPACE_WARNING: &str = "the name or the password begins or ends with a space: the user can log in \
    with the spaces or without them. Remove them";

/// The account and the plaintext password of each line of a users file.
pub(super) struct UsersFile(Vec<(Arc<Account>, Vec<u8>)>);

impl UsersFile {
    /// Parses a users file. Returns the users, and warnings about lines that may not work as
    /// intended.
    pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<(Self, Vec<FileError>), FileError> {
        let mut users = Vec::new();
        let mut trimmed = Vec::new();
        let mut warnings = Vec::new();
        let text =
            text_file::decode(bytes).map_err(|error| FileError::new(path, error.to_string()))?;
        for (number, line) in (1..).zip(text.lines().map(str::as_bytes)) {
            // Never quote any part of a line, because it could belong to a password.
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
                    warnings.push(about(AMBIGUOUS_LINE_WARNING));
                    (trim_field(prefix).to_vec().into(), true)
                }
                [prefix, rights] => match rights.trim_ascii() {
                    b"rw" => (prefix.clone().into(), true),
                    b"r" => (prefix.clone().into(), false),
                    _ => return Err(about(&format!("the permissions are r or rw; {COLON_HINT}"))),
                },
                _ => return Err(about(&format!("too many fields; {COLON_HINT}"))),
            };
            warnings.extend(prefix_warning(&prefix).map(about));
            let entry = |name: &[u8], password: &[u8]| {
                let mut user = User::confined(&prefix, writes);
                user.add_password(Password::of(password));
                (Arc::new(Account::new(name, user, &Renames::default(), &[])), password.to_vec())
            };
            users.push(entry(name, password));

            // Also accept the name and password without surrounding whitespace.
            let bare = (trim_field(name), trim_field(password));
            if bare != (&name[..], &password[..]) {
                warnings.push(about(WHITESPACE_WARNING));
                trimmed.push(entry(bare.0, bare.1));
            }
            warnings.extend(login_warning(bare.0, bare.1).map(about));
        }
        // Trimmed variants go last, so that a line that matches a login exactly takes precedence.
        users.extend(trimmed);
        match users.is_empty() {
            true => Err(FileError::new(path, "there are no users in it")),
            false => Ok((UsersFile(users), warnings)),
        }
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.0.iter().map(|(account, _)| account)
    }

    /// Returns the users with their plaintext passwords.
    pub(super) fn with_passwords(&self) -> impl Iterator<Item = (&UserPermissions, &[u8])> {
        self.0.iter().map(|(account, password)| (&*account.permissions, &password[..]))
    }
}

/// Trims whitespace from a field. An all-whitespace field is left unchanged, because an empty
/// prefix would allow all keys.
fn trim_field(field: &[u8]) -> &[u8] {
    Some(field.trim_ascii()).filter(|rest| !rest.is_empty()).unwrap_or(field)
}

/// Returns a warning if this name or password may prevent the user from logging in.
fn login_warning(name: &[u8], password: &[u8]) -> Option<&'static str> {
    if name.iter().any(u8::is_ascii_whitespace) {
        Some("the name has a space, so it cannot log in by the text protocol: remove the space")
    } else if password.trim_ascii().is_empty() {
        Some("the password has only spaces, which clients must send: choose another")
    } else if name.len() + password.len() >= MAX_LOGIN_BYTES {
        Some("the name and the password are too long for a login of 1024 bytes: shorten them")
    } else {
        None
    }
}
