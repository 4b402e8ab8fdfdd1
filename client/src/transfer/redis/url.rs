//! The address of a Redis: `redis://[[user]:password@]host[:port][/db]`, or `rediss://` for TLS.

use std::fmt;
use std::str::FromStr;

use common::input::Address;
use model::operation::DATABASES;

use crate::transfer::metadump::decode;

/// The schemes, and whether each uses TLS.
const SCHEMES: [(&str, bool); 4] =
    [("redis", false), ("rediss", true), ("valkey", false), ("valkeys", true)];

const DEFAULT_PORT: u16 = 6379;

const FORM: &str = "write it like redis://[[user]:password@]host[:port][/db]";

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
        split_scheme(text).is_some()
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
        self.address.port.unwrap_or(DEFAULT_PORT)
    }
}

fn split_scheme(text: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = text.trim().split_once("://")?;
    let (_, is_tls) = SCHEMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(scheme))?;
    Some((*is_tls, rest))
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (is_tls, rest) = split_scheme(text).ok_or(FORM)?;
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(login), rest),
            None => (None, rest),
        };
        if rest.contains(['?', '#']) {
            return Err(format!("the URL takes no options: {FORM}"));
        }
        let (place, db) = rest.split_once('/').unwrap_or((rest, ""));
        let address = Address::parse(place).map_err(|_| format!("no host and port: {FORM}"))?;
        let db = match db.trim_end_matches('/') {
            "" => None,
            db => Some(db.parse().ok().filter(|db| *db < DATABASES).ok_or_else(|| {
                format!("the database must be a number from 0 to {}", DATABASES - 1)
            })?),
        };
        // As for redis-cli, a single word is a password.
        let login = login.map(|login| login.split_once(':').unwrap_or(("", login)));
        let login = match login {
            None | Some(("", "")) => None,
            Some((user, password)) => Some((unescape(user)?, unescape(password)?)),
        };
        Ok(Url { address, login, db, is_tls })
    }
}

fn unescape(text: &str) -> Result<String, &'static str> {
    let text = decode(text.as_bytes()).and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or("the login has a bad escape: write % as %25")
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
