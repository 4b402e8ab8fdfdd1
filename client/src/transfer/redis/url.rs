//! The address of a Redis: `redis://[[user]:password@]host[:port][/db]`, or `rediss://` for TLS.

use std::fmt;
use std::str::FromStr;

use base::input::{Address, RedisUrl};

/// The URL of a Redis. It is printed without its login, and errors quote no part of it.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    pub(super) address: Address,
    /// The user, which may be empty, and the password.
    pub(super) login: Option<(String, String)>,
    pub(super) db: Option<u8>,
    is_tls: bool,
}

impl Url {
    /// Whether `text` begins with a scheme of Redis or Valkey.
    pub fn is_meant(text: &str) -> bool {
        RedisUrl::is_meant(text)
    }

    /// Whether the scheme asks for TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Whether it has a password.
    pub fn has_login(&self) -> bool {
        self.login.is_some()
    }

    pub(super) fn port(&self) -> u16 {
        self.address.port.unwrap_or(RedisUrl::DEFAULT_PORT)
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let RedisUrl { address, login, db, is_tls } = RedisUrl::parse(text)?;
        Ok(Url { address, login, db, is_tls })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Address { port: Some(self.port()), ..self.address.clone() }.fmt(f)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Url({self})")
    }
}
