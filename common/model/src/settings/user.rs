//! A user as the cluster stores it: a single line, with a salted hash instead of the password.
//!
//! ```text
//! NAME:PREFIX:r|rw:pbkdf2-sha256:ITERATIONS:SALT:HASH
//! ```
//!
//! The name, prefix, salt and hash are base64-encoded.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};

/// The maximum number of users in the cluster's copy of a users file, and of entries created by
/// `store user`.
pub const MAX_USERS: usize = 1000;

/// The placeholder for the copy of a users file with more than [`MAX_USERS`] users.
pub const TOO_MANY_USERS: &str = "too many users to copy";

/// The placeholder that a server offers in place of its users file while the passwords are still
/// being hashed. A cluster adopts the placeholder only if it has no copy of a users file yet. The
/// cluster's ports then require a login even before the real copy is ready.
pub const UNHASHED_USERS: &str = "users that are being hashed";

const SCHEME: &str = "pbkdf2-sha256";

/// The iteration count that OWASP recommends. Each hash records its own count, so this can be
/// raised later.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("the iteration count is not zero");

/// The fields of a stored line. For checking logins and permissions, it is converted to an
/// [ACL user](crate::commands::acl::User).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredUser {
    /// The name that the user logs in with.
    pub name: Vec<u8>,
    /// The prefix of every key that the user may access.
    pub prefix: Vec<u8>,
    /// Whether the user may write.
    pub writes: bool,
    /// The salted hash of the user's password.
    pub password: PasswordHash,
}

/// A salted password hash. Creating or verifying one takes about 100 ms.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PasswordHash {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

impl PasswordHash {
    /// Hashes a password. `salt` must be unique to the user.
    pub fn new(password: &[u8], salt: &[u8]) -> Self {
        PasswordHash::with_iterations(password, salt, ITERATIONS)
    }

    /// Like [`PasswordHash::new`], but with a custom iteration count.
    pub fn with_iterations(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let mut hash = vec![0; 32];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, salt, password, &mut hash);
        PasswordHash { iterations, salt: salt.to_vec(), hash }
    }

    /// Returns whether this hash uses fewer iterations than a new one would.
    pub fn is_cheap(&self) -> bool {
        self.iterations < ITERATIONS
    }

    /// Returns whether verifying this hash costs no more than verifying a new one.
    pub fn is_affordable(&self) -> bool {
        self.iterations <= ITERATIONS && self.hash.len() == 32
    }

    /// Returns the iteration count, the salt and the hash.
    pub fn parts(&self) -> (NonZeroU32, &[u8], &[u8]) {
        (self.iterations, &self.salt, &self.hash)
    }

    /// Returns whether this is the hash of `password`.
    pub fn is_of(&self, password: &[u8]) -> bool {
        let PasswordHash { iterations, salt, hash } = self;
        pbkdf2::verify(PBKDF2_HMAC_SHA256, *iterations, salt, password, hash).is_ok()
    }
}

impl fmt::Display for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [salt, hash] = [&self.salt, &self.hash].map(|bytes| STANDARD.encode(bytes));
        write!(f, "{SCHEME}:{}:{salt}:{hash}", self.iterations)
    }
}

impl FromStr for PasswordHash {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let [SCHEME, iterations, salt, hash] = Vec::from_iter(text.split(':'))[..] else {
            return Err(());
        };
        let [salt, hash] = [salt, hash].map(|text| STANDARD.decode(text).map_err(drop));
        Ok(PasswordHash { iterations: iterations.parse().map_err(drop)?, salt: salt?, hash: hash? })
    }
}

impl fmt::Display for StoredUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [name, prefix] = [&self.name, &self.prefix].map(|bytes| STANDARD.encode(bytes));
        let access = if self.writes { "rw" } else { "r" };
        write!(f, "{name}:{prefix}:{access}:{}", self.password)
    }
}

impl FromStr for StoredUser {
    type Err = ();

    fn from_str(line: &str) -> Result<Self, ()> {
        let fields: Vec<_> = line.splitn(4, ':').collect();
        let [name, prefix, access @ ("r" | "rw"), password] = fields[..] else {
            return Err(());
        };
        let bytes = |text| STANDARD.decode(text).map_err(drop);
        let password = password.parse()?;
        Ok(StoredUser {
            name: bytes(name)?,
            prefix: bytes(prefix)?,
            writes: access == "rw",
            password,
        })
    }
}
