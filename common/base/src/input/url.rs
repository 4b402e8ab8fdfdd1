//! The URLs of Redis's clients: `redis://[[user]:password@]host[:port][/db]`, or `rediss://` for TLS.

use std::fmt;

use model::operation::DATABASES;

use super::address::{Address, login_bytes};

/// The schemes, and whether each uses TLS.
const SCHEMES: [(&str, bool); 4] =
    [("redis", false), ("rediss", true), ("valkey", false), ("valkeys", true)];

const FORM: &str = "write it like redis://[[user]:password@]host[:port][/db]";

/// Such a URL. It is printed without its login.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisUrl {
    /// The host, and the port if the URL has one.
    pub address: Address,
    /// The user, which may be empty, and the password.
    pub login: Option<(String, String)>,
    /// The database.
    pub db: Option<u8>,
    /// Whether the scheme asks for TLS.
    pub is_tls: bool,
}

impl RedisUrl {
    /// The port that clients use if a URL has none.
    pub const DEFAULT_PORT: u16 = 6379;

    /// Whether `text` begins with a scheme of Redis or Valkey.
    pub fn is_meant(text: &str) -> bool {
        split_scheme(text).is_some()
    }

    /// Parses a URL. A name is not looked up.
    ///
    /// # Errors
    /// What is wrong. It quotes no part of the text, as any may be a misplaced password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (is_tls, rest) = split_scheme(text).ok_or(FORM)?;
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if rest.contains(['?', '#']) {
            return Err(format!("the URL takes no options: {FORM}"));
        }
        let (place, db) = rest.split_once('/').unwrap_or((rest, ""));
        let address = Address::with_schemes(place, &[])
            .map_err(|_| format!("the URL has no host, or a bad port: {FORM}"))?;
        let db = match db.trim_end_matches('/') {
            "" => None,
            db => Some(db.parse().ok().filter(|db| *db < DATABASES).ok_or_else(|| {
                format!("the database must be a number from 0 to {}", DATABASES - 1)
            })?),
        };
        // As for redis-cli, a single word is a password.
        let login = match login.split_once(':').unwrap_or(("", login)) {
            ("", "") => None,
            (user, password) => Some((unescape(user)?, unescape(password)?)),
        };
        Ok(RedisUrl { address, login, db, is_tls })
    }

    /// The first URL among the addresses of one cluster. What it says holds for all of them.
    ///
    /// # Errors
    /// A URL is malformed, or two differ in more than host and port.
    pub fn among(addresses: &[impl AsRef<str>]) -> Result<Option<Self>, String> {
        let urls = addresses.iter().map(AsRef::as_ref).filter(|text| Self::is_meant(text));
        let urls: Vec<_> = urls.map(Self::parse).collect::<Result<_, _>>()?;
        let terms = |url: &Self| (url.is_tls, url.login.clone(), url.db.unwrap_or(0));
        if urls.iter().any(|url| terms(url) != terms(&urls[0])) {
            return Err("the URLs of a cluster need the same scheme, login and database".into());
        }
        Ok(urls.into_iter().next())
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisUrl({})", self.address)
    }
}

fn split_scheme(text: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = text.trim().split_once("://")?;
    let (_, is_tls) = SCHEMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(scheme))?;
    Some((*is_tls, rest))
}

fn unescape(text: &str) -> Result<String, &'static str> {
    let text = percent_decoded(text.as_bytes()).and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or("the login has a bad escape: write % as %25")
}

/// Replaces each `%41` by its byte. `None` if a `%` lacks its digits.
pub fn percent_decoded(text: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        out.push(match byte {
            b'%' => {
                let digits = [*bytes.next()?, *bytes.next()?];
                u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
            }
            other => *other,
        });
    }
    Some(out)
}

/// A message with `***` for the logins and options of the URLs that it quotes, even of malformed ones.
pub fn without_passwords(message: &str) -> String {
    let mut pieces = message.split("://");
    let mut shown = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        shown.push_str("://");
        // Advice such as `FORM` is no URL. The path of a bucket may have an `@`, and has no login.
        if piece.starts_with("[[") || piece.starts_with(' ') || shown.ends_with("s3://") {
            shown.push_str(piece);
            continue;
        }
        let (login, rest) = piece.split_at(login_bytes(piece));
        let end = rest.find(|c: char| c.is_whitespace() || "'\"`,;)".contains(c));
        let (place, after) = rest.split_at(end.unwrap_or(rest.len()));
        let host = place.split('/').next().unwrap_or_default().trim_end_matches([':', '.']);
        let is_cut_login = host.contains(':') && Address::with_schemes(host, &[]).is_err();
        shown.push_str(if login.is_empty() { "" } else { "***@" });
        match place.split_once('?') {
            _ if is_cut_login && !host.contains(":PORT") => shown.push_str("***"),
            Some((place, _)) => shown.extend([place, "?***"]),
            None => shown.push_str(place),
        }
        shown.push_str(after);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_urls_of_a_cluster_agree() {
        assert_eq!(RedisUrl::among(&["a", "memcached://b"]), Ok(None));
        let url = RedisUrl::among(&["a", "rediss://:p@b/3", "rediss://p@c:1/3"]).unwrap().unwrap();
        assert_eq!((url.is_tls, url.db), (true, Some(3)));
        for other in ["redis://:p@c/3", "rediss://:q@c/3", "rediss://:p@c"] {
            assert!(RedisUrl::among(&["rediss://:p@b/3", other]).is_err(), "{other}");
        }
    }

    #[test]
    fn messages_lose_passwords_and_nothing_else() {
        for (message, shown) in [
            ("value 'redis://me:p@ss w'd@a:1/3' for", "value 'redis://***@a:1/3' for"),
            ("redis://:p@a:1,reddis://q@b", "redis://***@a:1,reddis://***@b"),
            ("'redis://me:word' and `redis://:word`", "'redis://***' and `redis://***`"),
            ("redis://a/0?password=word is", "redis://a/0?*** is"),
        ] {
            assert_eq!(without_passwords(message), shown);
        }
        for same in [
            FORM,
            "rediss:// or me@a",
            "s3://b/me@work",
            "http://[::1]:7: no\nme@a",
            "redis://HOST:PORT/3",
        ] {
            assert_eq!(without_passwords(same), same);
        }
    }
}
