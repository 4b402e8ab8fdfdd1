//! Addresses: `HOST`, `HOST:PORT`, `[::1]:5002`, and the same as a URL, `redis://HOST:PORT/`.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use super::url::RedisUrl;
use crate::os::dns::Remote;

/// The schemes by which clients and frameworks name a memcached.
const SCHEMES: [&str; 3] = ["memcached", "memcache", "tcp"];

/// A host, and its port if one was typed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// A name, or an IP address without brackets.
    pub host: String,
    /// The port.
    pub port: Option<u16>,
}

impl Address {
    /// Parses an address. A name is not looked up.
    ///
    /// # Errors
    /// What is wrong with the text. The caller adds an example, as only it knows the usual port.
    pub fn parse(text: &str) -> Result<Address, String> {
        if !RedisUrl::is_meant(text) {
            return Self::with_schemes(text, &SCHEMES);
        }
        match RedisUrl::parse(text)? {
            RedisUrl { address, login: None, .. } => Ok(address),
            _ => {
                Err("only an address for clients, as in --lb and STORE_LB, has a login".to_owned())
            }
        }
    }

    /// Parses the address of a port for clients. The caller must honour the rest of a [`RedisUrl`].
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn for_clients(text: &str) -> Result<Address, String> {
        if !RedisUrl::is_meant(text) {
            return Self::parse(text);
        }
        let Address { host, port } = RedisUrl::parse(text)?.address;
        Ok(Address { host, port: port.or(Some(RedisUrl::DEFAULT_PORT)) })
    }

    /// Like [`parse`](Self::parse), for a port that has other schemes in its URLs.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn with_schemes(text: &str, schemes: &[&str]) -> Result<Address, String> {
        let typed = text.trim();
        if let Some((_, place)) = typed.rsplit_once('@') {
            // What is before the `@` may be a password, so it is not quoted.
            return Err(format!("`...@{place}` has a user, which only a redis:// URL may have"));
        }
        let place = match typed.split_once("://") {
            Some((scheme, _)) if !schemes.iter().any(|it| it.eq_ignore_ascii_case(scheme)) => {
                return Err(format!(
                    "`{typed}` is an address for {scheme}, which is not used here"
                ));
            }
            Some((_, place)) => place.strip_suffix('/').unwrap_or(place),
            None => typed,
        };
        let Some((host, port)) = split(place).filter(|(host, _)| is_host(host)) else {
            return Err(format!("`{typed}` is not an address"));
        };
        let port = port.map(str::parse).transpose();
        let port = port.map_err(|_| format!("`{typed}` has no port from 0 to 65535"))?;
        Ok(Address { host: host.to_owned(), port })
    }

    /// The host, if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether the host is a name. A mistyped IP address is none.
    pub fn is_name(&self) -> bool {
        !self.host.contains(':') && self.host.contains(char::is_alphabetic)
    }

    /// The IP address with its port, or the name, not yet looked up. `None` for a mistyped IP address.
    pub fn remote(&self, default_port: u16) -> Option<Remote> {
        let port = self.port.unwrap_or(default_port);
        if self.is_name() {
            return Some(Remote::named(&self.host, port));
        }
        let address = Address { host: self.host.clone(), port: Some(port) };
        address.to_string().parse().ok().map(Remote::Address)
    }

    /// All addresses of the host, at least one. Blocks while the system looks up a name.
    ///
    /// # Errors
    /// The host has no address.
    pub fn resolve(&self, default_port: u16) -> Result<Vec<SocketAddr>, String> {
        let found = (self.host.as_str(), self.port.unwrap_or(default_port)).to_socket_addrs();
        let found: Vec<_> = found.map_err(|error| format!("`{self}`: {error}"))?.collect();
        match found.is_empty() {
            true => Err(format!("`{self}` has no address")),
            false => Ok(found),
        }
    }
}

/// Splits into host and port. An IPv6 address with a port needs brackets, or an interface after `%`.
fn split(place: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = place.strip_prefix('[') {
        return match rest.split_once(']')? {
            (host, "") => Some((host, None)),
            (host, port) => Some((host, Some(port.strip_prefix(':')?))),
        };
    }
    Some(match place.rsplit_once(':') {
        Some((host, port)) if !is_ipv6(place) => (host, Some(port)),
        _ => (place, None),
    })
}

fn is_ipv6(host: &str) -> bool {
    let (ip, interface) = host.split_once('%').unwrap_or((host, ""));
    ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()) && !interface.contains(':')
}

fn is_host(host: &str) -> bool {
    let is_known = |c: char| c.is_alphanumeric() || matches!(c, '-' | '.' | '_');
    is_ipv6(host) || !host.is_empty() && host.chars().all(is_known)
}

/// The form that [`Address::parse`] reads back.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            None => f.write_str(&self.host),
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
        }
    }
}

/// The items of a list. Commas, semicolons and blanks separate them, except in the login of a URL.
pub fn list(mut text: &str) -> impl Iterator<Item = &str> {
    let separates = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
    std::iter::from_fn(move || {
        text = text.trim_start_matches(separates);
        let url = text.split_once("://").filter(|(scheme, _)| !scheme.contains(separates));
        let host = url.map_or(0, |(_, rest)| text.len() - rest.len() + login_bytes(rest));
        let (item, rest) =
            text.split_at(text[host..].find(separates).map_or(text.len(), |at| host + at));
        text = rest;
        Some(item).filter(|item| !item.is_empty())
    })
}

/// The length of the login with its `@`, in the text after a `://`. More may follow the URL.
pub(super) fn login_bytes(text: &str) -> usize {
    let own = text.split("://").next().and_then(|own| own.lines().next());
    own.and_then(|own| own.rfind('@')).map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_other_programs_write_it() {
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
    fn an_error_names_the_fault_and_no_password() {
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
    fn lists_have_any_separator() {
        for text in ["a,b:1", "a, b:1", " a b:1 ", "a;b:1", "a,b:1,", "a\r\nb:1\r\n"] {
            assert_eq!(list(text).collect::<Vec<_>>(), ["a", "b:1"], "{text:?}");
        }
        let urls = ["redis://a", "redis://:p,w; d@b", "c", "redis://:q@d"];
        assert_eq!(list(&urls.join(",")).collect::<Vec<_>>(), urls);
    }

    #[test]
    fn a_url_for_clients_has_the_port_of_redis() {
        for (text, plain) in [("rediss://me:p@a/3", "a:6379"), ("redis://a:7", "a:7"), ("a", "a")] {
            assert_eq!(Address::for_clients(text).unwrap().to_string(), plain);
        }
    }
}
