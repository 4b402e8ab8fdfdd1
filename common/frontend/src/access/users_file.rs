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
use model::commands::acl::{self, Renames};
use model::limits::MAX_LOGIN_BYTES;
use model::settings::{ClusterSettings, PasswordHash, StoredUser};

use super::account::UserPermissions;
use super::hashing::{LoginDigest, PasswordCheck, Verifier, login_digest};

const COLON_HINT: &str = "write a colon in a password as \\:";

const AMBIGUOUS_LINE_WARNING: &str = "the password ends at the second colon, and the rest is read as a key prefix, whereas \
     memcached reads it as part of the password. For a prefix, write name:password:prefix:rw. \
     For a colon in the password, write name:pass\\:word";

const WHITESPACE_WARNING: &str = "the name or the password begins or ends with a space: the user can log in \
    with the spaces or without them. Remove them";

/// The logins whose passwords come from a users file or are stored as salted hashes.
pub(super) struct UsersFile(Vec<User>);

#[derive(Clone)]
struct User {
    password: Password,
    permissions: Arc<UserPermissions>,
}

#[derive(Clone)]
enum Password {
    /// A plaintext password from this node's file.
    Plain(Vec<u8>, LoginDigest),
    /// A salted hash from the cluster's settings.
    Hashed(Arc<Verifier>),
}

impl User {
    fn plain(name: &[u8], password: &[u8], prefix: &Bytes, writes: bool) -> User {
        let permissions = UserPermissions::confined(name, prefix, writes);
        User {
            password: Password::Plain(password.to_vec(), login_digest(name, password)),
            permissions,
        }
    }

    /// Creates a user from the cluster's settings.
    fn stored(user: StoredUser, before: Option<&UsersFile>) -> User {
        User::hashed(
            UserPermissions::confined(&user.name, &user.prefix, user.writes),
            user.password,
            before,
        )
    }

    /// Creates a user with a hashed password. If `before` has the same hash, its cached login
    /// results are reused.
    fn hashed(
        permissions: Arc<UserPermissions>,
        hash: PasswordHash,
        before: Option<&UsersFile>,
    ) -> User {
        let known = before
            .and_then(|all| all.verifiers(&permissions.name).find(|it| it.hash == hash).cloned());
        let verifier = known.unwrap_or_else(|| Arc::new(Verifier::new(hash)));
        User { password: Password::Hashed(verifier), permissions }
    }
}

impl UsersFile {
    /// Parses a users file. Returns the users, and warnings about lines that may not work as
    /// intended.
    pub(super) fn parse(path: &Path, bytes: &[u8]) -> Result<(Self, Vec<FileError>), FileError> {
        let mut users = Vec::new();
        let mut trimmed = Vec::new();
        let mut warnings = Vec::new();
        for (number, line) in (1..).zip(text_file::decode(bytes).split(|byte| *byte == b'\n')) {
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
            users.push(User::plain(name, password, &prefix, writes));

            // Also accept the name and password without surrounding whitespace.
            let bare = (trim_field(name), trim_field(password));
            if bare != (&name[..], &password[..]) {
                warnings.push(about(WHITESPACE_WARNING));
                trimmed.push(User::plain(bare.0, bare.1, &prefix, writes));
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

    /// Returns the effective users of a node. They start from the node's `own` users file or, if it
    /// has none, from the cluster's copy of the file. Users that the cluster has added, removed or
    /// redefined take precedence in either case.
    pub(super) fn effective(
        own: Option<&UsersFile>,
        settings: &ClusterSettings,
        before: Option<&UsersFile>,
    ) -> UsersFile {
        let stored = |user| User::stored(user, before);
        let Some(UsersFile(own)) = own else {
            return UsersFile(settings.users().map(stored).collect());
        };
        let is_replaced =
            |name: &[u8]| settings.overrides_user(name) || settings.has_redefined_user(name);
        let own = own.iter().filter(|user| !is_replaced(&user.permissions.name));
        let redefined = settings.file_users().filter(|user| {
            settings.has_redefined_user(&user.name) && !settings.overrides_user(&user.name)
        });
        UsersFile(own.cloned().chain(redefined.chain(settings.added_users()).map(stored)).collect())
    }

    /// Keeps only the users for which `is_wanted` is true, and applies `renames` to their
    /// permissions.
    pub(super) fn restrict(&mut self, is_wanted: impl Fn(&[u8]) -> bool, renames: &Renames) {
        self.0.retain(|user| is_wanted(&user.permissions.name));
        for User { permissions, .. } in self.0.iter_mut().filter(|_| !renames.is_empty()) {
            let user = acl::User::confined(&permissions.scope.prefix, permissions.may_write());
            *permissions = UserPermissions::of(&permissions.name, &user, renames);
        }
    }

    pub(super) fn add(
        &mut self,
        rights: Arc<UserPermissions>,
        hash: PasswordHash,
        before: Option<&UsersFile>,
    ) {
        self.0.push(User::hashed(rights, hash, before));
    }

    /// Returns the user `name` as an equivalent ACL user.
    pub(super) fn as_acl(&self, name: &[u8]) -> Option<acl::User> {
        let rights = self.permissions().find(|it| it.name == name)?;
        let mut user = acl::User::confined(&rights.scope.prefix, rights.may_write());
        for login in self.0.iter().filter(|it| *it.permissions == *rights) {
            user.add_password(match &login.password {
                Password::Plain(plain, _) => acl::Password::of(plain),
                Password::Hashed(verifier) => acl::Password::Salted(verifier.hash.clone()),
            });
        }
        Some(user)
    }

    /// Returns the users from this node's file, with their plaintext passwords.
    pub(super) fn with_passwords(&self) -> impl Iterator<Item = (&UserPermissions, &[u8])> {
        self.0.iter().filter_map(|user| match &user.password {
            Password::Plain(password, _) => Some((&*user.permissions, &password[..])),
            Password::Hashed(_) => None,
        })
    }

    pub(super) fn permissions(&self) -> impl Iterator<Item = &UserPermissions> {
        self.0.iter().map(|user| &*user.permissions)
    }

    /// Returns the permissions of the user that matches `old` in name, key prefix and write access.
    pub(super) fn find_equivalent(&self, old: &UserPermissions) -> Option<&Arc<UserPermissions>> {
        self.0.iter().map(|user| &user.permissions).find(|new| {
            (&new.name, new.created, &new.scope.prefix)
                == (&old.name, old.created, &old.scope.prefix)
                && new.may_write() == old.may_write()
                && (new.scope == old.scope || old.scope.has_all_permissions())
        })
    }

    /// Returns the next hash that must be computed before [`Users::log_in`] can decide on this
    /// password.
    pub(super) fn password_check(&self, name: &[u8], password: &[u8]) -> Option<PasswordCheck> {
        let secret = login_digest(name, password);
        let mut results = self.verifiers(name).map(|it| (it, it.known_result(&secret)));
        let (verifier, None) = results.find(|(_, result)| *result != Some(false))? else {
            return None;
        };
        Some(PasswordCheck { verifier: Arc::clone(verifier), secret, password: password.to_vec() })
    }

    fn verifiers(&self, name: &[u8]) -> impl Iterator<Item = &Arc<Verifier>> {
        let named = self.0.iter().filter(move |user| user.permissions.name == name);
        named.filter_map(|user| match &user.password {
            Password::Hashed(verifier) => Some(verifier),
            Password::Plain(..) => None,
        })
    }

    /// Returns the permissions of the user `name` if `password` is known to be correct.
    pub(super) fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<UserPermissions>> {
        let secret = login_digest(name, password);
        let user = self.0.iter().find(|user| match &user.password {
            Password::Plain(_, own) => *own == secret,
            Password::Hashed(verifier) => verifier.known_result(&secret) == Some(true),
        })?;
        Some(Arc::clone(&user.permissions))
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
