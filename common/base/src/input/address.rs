//! Parses addresses such as `HOST`, `HOST:PORT` and `[::1]:5002`, and URLs such as
//! `redis://HOST:PORT/`.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use model::units::percent_decoded;

use model::item::DATABASES;

use crate::os::dns::Remote;

/// The URL schemes that clients and frameworks use for memcached.
const SCHEMES: [&str; 3] = ["memcached", "memcache", "tcp"];

/// A host with an optional port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// A host name, or an IP address without brackets.
    pub host: String,
    /// The port, if one was given.
    pub port: Option<u16>,
}

impl Address {
    /// Parses an address without resolving its name.
    ///
    /// # Errors
    /// Returns a description of the problem. The caller should add an example, since only the
    /// caller knows the usual port.
    pub fn parse(text: &str) -> Result<Address, String> {
        if !RedisUrl::has_scheme(text) {
            return Self::with_schemes(text, &SCHEMES);
        }
        match RedisUrl::parse(text)? {
            RedisUrl { address, login: None, .. } => Ok(address),
            _ => {
                Err("only an address for clients, as in --lb and STORE_LB, has a login".to_owned())
            }
        }
    }

    /// Parses the address of a client port. If the text is a [`RedisUrl`], the caller is
    /// responsible for applying the URL's other parts.
    ///
    /// # Errors
    /// Fails in the same way as [`parse`](Self::parse).
    pub fn parse_client_address(text: &str) -> Result<Address, String> {
        if !RedisUrl::has_scheme(text) {
            return Self::parse(text);
        }
        let Address { host, port } = RedisUrl::parse(text)?.address;
        Ok(Address { host, port: port.or(Some(RedisUrl::DEFAULT_PORT)) })
    }

    /// Like [`parse`](Self::parse), but accepts the given URL `schemes` instead of the default
    /// ones.
    ///
    /// # Errors
    /// Fails in the same way as [`parse`](Self::parse).
    pub fn with_schemes(text: &str, schemes: &[&str]) -> Result<Address, String> {
        let input = text.trim();
        if let Some((_, host_port)) = input.rsplit_once('@') {
            // The text before the `@` may be a password, so leave it out of the error.
            return Err(format!(
                "`...@{host_port}` has a user, which only a redis:// URL may have"
            ));
        }
        let host_port = match input.split_once("://") {
            Some((scheme, _)) if !schemes.iter().any(|it| it.eq_ignore_ascii_case(scheme)) => {
                return Err(format!(
                    "`{input}` is an address for {scheme}, which is not used here"
                ));
            }
            Some((_, host_port)) => host_port.trim_suffix('/'),
            None => input,
        };
        let Some((host, port)) = split(host_port).filter(|(host, _)| is_host(host)) else {
            return Err(format!("`{input}` is not an address"));
        };
        let port = port.map(str::parse).transpose();
        let port = port.map_err(|_| format!("`{input}` has no port from 0 to 65535"))?;
        Ok(Address { host: host.to_owned(), port })
    }

    /// Returns the host as an IP address, if it is one.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Returns whether the host is a name. A malformed IP address does not count as a name.
    pub fn is_hostname(&self) -> bool {
        !self.host.contains(':') && self.host.contains(char::is_alphabetic)
    }

    /// Converts the address to a `Remote` without resolving its name. Returns `None` for a
    /// malformed IP address.
    pub fn remote(&self, default_port: u16) -> Option<Remote> {
        let port = self.port.unwrap_or(default_port);
        if self.is_hostname() {
            return Some(Remote::named(&self.host, port));
        }
        let address = Address { host: self.host.clone(), port: Some(port) };
        address.to_string().parse().ok().map(Remote::Address)
    }

    /// Resolves the host to at least one socket address. Blocks during the name lookup.
    ///
    /// # Errors
    /// Fails if the host cannot be resolved to any address.
    pub fn resolve(&self, default_port: u16) -> Result<Vec<SocketAddr>, String> {
        let found = (self.host.as_str(), self.port.unwrap_or(default_port)).to_socket_addrs();
        let found: Vec<_> = found.map_err(|error| format!("`{self}`: {error}"))?.collect();
        match found.is_empty() {
            true => Err(format!("`{self}` has no address")),
            false => Ok(found),
        }
    }
}

/// Splits `host_port` into host and port. An IPv6 address with a port must be in brackets, or have
/// an interface after `%`.
fn split(host_port: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = host_port.strip_prefix('[') {
        return match rest.split_once(']')? {
            (host, "") => Some((host, None)),
            (host, port) => Some((host, Some(port.strip_prefix(':')?))),
        };
    }
    Some(match host_port.rsplit_once(':') {
        Some((host, port)) if !is_ipv6(host_port) => (host, Some(port)),
        _ => (host_port, None),
    })
}

fn is_ipv6(host: &str) -> bool {
    let (ip, interface) = host.split_once('%').unwrap_or((host, ""));
    ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) && !interface.contains(':')
}

fn is_host(host: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || matches!(c, '-' | '.' | '_');
    is_ipv6(host) || !host.is_empty() && host.chars().all(is_allowed)
}

/// Formats the address so that [`Address::parse`] can read it back.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            None => f.write_str(&self.host),
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
        }
    }
}

/// Splits a list at commas, semicolons and whitespace, except within the login part of a URL.
pub fn split_list(mut text: &str) -> impl Iterator<Item = &str> {
    let separates = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
    std::iter::from_fn(move || {
        text = text.trim_start_matches(separates);

        // If the next item is a URL, search for a separator only after its login, because a
        // password may contain separators.
        let url = text.split_once("://").filter(|(scheme, _)| !scheme.contains(separates));
        let host_start = url.map_or(0, |(_, rest)| text.len() - rest.len() + login_bytes(rest));
        let (item, rest) = text
            .split_at(text[host_start..].find(separates).map_or(text.len(), |at| host_start + at));
        text = rest;
        Some(item).filter(|item| !item.is_empty())
    })
}

/// Returns the length of a URL's login part, including its `@`. `text` starts right after the `://`
/// and may continue past the end of the URL.
fn login_bytes(text: &str) -> usize {
    let this_url = text.split("://").next().and_then(|this_url| this_url.lines().next());
    this_url.and_then(|this_url| this_url.rfind('@')).map_or(0, |at| at + 1)
}

// Redis client URLs: `redis://[[user]:password@]host[:port][/db]`, or `rediss://` for TLS.

/// The schemes, and whether each uses TLS.
const REDIS_SCHEMES: [(&str, bool); 4] =
    [("redis", false), ("rediss", true), ("valkey", false), ("valkeys", true)];

const URL_SYNTAX_HINT: &str = "write it like redis://[[user]:password@]host[:port][/db]";

/// A parsed Redis client URL. Its `Debug` output omits the login.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisUrl {
    /// The host, and the port if the URL has one.
    pub address: Address,
    /// The user, which may be empty, and the password.
    pub login: Option<(String, String)>,
    /// The database number, if the URL has one.
    pub db: Option<u8>,
    /// Whether the scheme asks for TLS.
    pub is_tls: bool,
}

impl RedisUrl {
    /// The port that clients use if a URL has none.
    pub const DEFAULT_PORT: u16 = 6379;

    /// Returns whether `text` starts with a Redis or Valkey URL scheme.
    pub fn has_scheme(text: &str) -> bool {
        split_scheme(text).is_some()
    }

    /// Parses a URL without resolving its host name.
    ///
    /// # Errors
    /// Returns a description of the problem. It never quotes the input, because any part could be a
    /// misplaced password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (is_tls, rest) = split_scheme(text).ok_or(URL_SYNTAX_HINT)?;
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if rest.contains(['?', '#']) {
            return Err(format!("the URL takes no options: {URL_SYNTAX_HINT}"));
        }
        let (place, db) = rest.split_once('/').unwrap_or((rest, ""));
        let address = Address::with_schemes(place, &[])
            .map_err(|_| format!("the URL has no host, or a bad port: {URL_SYNTAX_HINT}"))?;
        let db = match db.trim_end_matches('/') {
            "" => None,
            db => Some(db.parse().map_err(|_| {
                format!("the database must be a number from 0 to {}", DATABASES - 1)
            })?),
        };
        // As in redis-cli, a login without a colon is a password.
        let login = match login.split_once(':').unwrap_or(("", login)) {
            ("", "") => None,
            (user, password) => Some((unescape(user)?, unescape(password)?)),
        };
        Ok(RedisUrl { address, login, db, is_tls })
    }

    /// Returns the first URL among the addresses of one cluster. Its scheme, login and database
    /// apply to all of the addresses.
    ///
    /// # Errors
    /// Fails if a URL is malformed, or if two URLs differ in anything other than host and port.
    pub fn first_in(addresses: &[impl AsRef<str>]) -> Result<Option<Self>, String> {
        let urls = addresses.iter().map(AsRef::as_ref).filter(|text| Self::has_scheme(text));
        let urls: Vec<_> = urls.map(Self::parse).collect::<Result<_, _>>()?;
        let shared_parts = |url: &Self| (url.is_tls, url.login.clone(), url.db.unwrap_or(0));
        if urls.iter().any(|url| shared_parts(url) != shared_parts(&urls[0])) {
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
    let (_, is_tls) = REDIS_SCHEMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(scheme))?;
    Some((*is_tls, rest))
}

fn unescape(text: &str) -> Result<String, &'static str> {
    let text = percent_decoded(text.as_bytes()).and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or("the login has a bad escape: write % as %25")
}

/// Replaces the login and the query of every URL in `message` with `***`, even if the URL is
/// malformed.
pub fn redact_urls(message: &str) -> String {
    let mut pieces = message.split("://");
    let mut redacted = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        redacted.push_str("://");
        // Skip usage hints such as `FORM`, which are not URLs, and S3 paths, which may contain an
        // `@` but have no login.
        if piece.starts_with("[[") || piece.starts_with(' ') || redacted.ends_with("s3://") {
            redacted.push_str(piece);
            continue;
        }
        let (login, rest) = piece.split_at(login_bytes(piece));
        let end = rest.find(|c: char| c.is_whitespace() || "'\"`,;)".contains(c));
        let (place, after) = rest.split_at(end.unwrap_or(rest.len()));

        // A colon in something that is not a valid `host:port` suggests a login that lacks its `@`.
        // Hide all of it, unless it is a placeholder such as `HOST:PORT`.
        let host = place.split('/').next().unwrap_or_default().trim_end_matches([':', '.']);
        let is_truncated_login = host.contains(':') && Address::with_schemes(host, &[]).is_err();
        redacted.push_str(if login.is_empty() { "" } else { "***@" });
        match place.split_once('?') {
            _ if is_truncated_login && !host.contains(":PORT") => redacted.push_str("***"),
            Some((place, _)) => redacted.extend([place, "?***"]),
            None => redacted.push_str(place),
        }
        redacted.push_str(after);
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_common_address_forms() {
        for (text, plain) in [
            ("a.example", "a.example"),
            (" a.example:5002\r\n", "a.example:5002"),
            ("memcached://a:5002", "a:5002"),
            ("MEMCACHE://a:5002/", "a:5002"),
            ("tcp://10.0.0.1", "10.0.0.1"),
            ("redis://a:7/0", "a:7"),
            ("::1", "::1"),
            ("[::1]", "::1"),
            ("[::1]:7", "[::1]:7"),
            ("memcached://[::1]:7/", "[::1]:7"),
            ("fe80::1%eth0", "fe80::1%eth0"),
            ("fe80::1%eth0:7", "[fe80::1%eth0]:7"),
            ("[fe80::1%2]:7", "[fe80::1%2]:7"),
            ("store_lb_1.:7", "store_lb_1.:7"),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!(address.to_string(), plain);
            assert_eq!(Address::parse(plain), Ok(address));
        }
    }

    #[test]
    fn parse_errors_describe_the_problem_without_the_password() {
        for (text, fault) in [
            ("", "not an address"),
            (":5002", "not an address"),
            ("a b", "not an address"),
            ("a:1:2", "not an address"),
            ("[::1", "not an address"),
            ("memcached://a/keys", "not an address"),
            ("a:", "no port"),
            ("a:70000", "no port"),
            ("http://a:5080", "an address for http"),
            ("redis://:hunter2@a", "has a login"),
            ("memcached://me:hunter2@a:1", "`...@a:1` has a user"),
        ] {
            let error = Address::parse(text).unwrap_err();
            assert!(error.contains(fault) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn list_splits_at_any_separator() {
        for text in ["a,b:1", "a, b:1", " a b:1 ", "a;b:1", "a,b:1,", "a\r\nb:1\r\n"] {
            assert_eq!(split_list(text).collect::<Vec<_>>(), ["a", "b:1"], "{text:?}");
        }
        let urls = ["redis://a", "redis://:p,w; d@b", "c", "redis://:q@d"];
        assert_eq!(split_list(&urls.join(",")).collect::<Vec<_>>(), urls);
    }

    #[test]
    fn client_urls_default_to_the_redis_port() {
        for (text, plain) in [("rediss://me:p@a/3", "a:6379"), ("redis://a:7", "a:7"), ("a", "a")] {
            assert_eq!(Address::parse_client_address(text).unwrap().to_string(), plain);
        }
    }

    #[test]
    fn among_rejects_conflicting_urls() {
        assert_eq!(RedisUrl::first_in(&["a", "memcached://b"]), Ok(None));
        let url =
            RedisUrl::first_in(&["a", "rediss://:p@b/3", "rediss://p@c:1/3"]).unwrap().unwrap();
        assert_eq!((url.is_tls, url.db), (true, Some(3)));
        for other in ["redis://:p@c/3", "rediss://:q@c/3", "rediss://:p@c"] {
            assert!(RedisUrl::first_in(&["rediss://:p@b/3", other]).is_err(), "{other}");
        }
    }

    #[test]
    fn without_passwords_masks_only_secrets() {
        for (message, shown) in [
            ("value 'redis://me:p@ss w'd@a:1/3' for", "value 'redis://***@a:1/3' for"),
            ("redis://:p@a:1,reddis://q@b", "redis://***@a:1,reddis://***@b"),
            ("'redis://me:word' and `redis://:word`", "'redis://***' and `redis://***`"),
            ("redis://a/0?password=word is", "redis://a/0?*** is"),
        ] {
            assert_eq!(redact_urls(message), shown);
        }
        for same in [
            URL_SYNTAX_HINT,
            "rediss:// or me@a",
            "s3://b/me@work",
            "http://[::1]:7: no\nme@a",
            "redis://HOST:PORT/3",
        ] {
            assert_eq!(redact_urls(same), same);
        }
    }
}
