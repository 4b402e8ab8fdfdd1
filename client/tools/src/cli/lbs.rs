//! Determines which load balancers the `client` and `store` commands contact.
//!
//! A load balancer is specified by its client address, `HOST:PORT`, or by `HOST` alone if it uses
//! port 5002. The `--lb` option and the `STORE_LB` variable hold one or more addresses, separated
//! by commas or spaces. Each address may also be a `redis://` URL.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use base::input::{self, Address, RedisUrl};
use clap::Args;

/// The default port on which a load balancer listens for clients.
pub const CLIENT_PORT: u16 = 5002;

/// The load balancer to use if none is specified.
pub const DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), CLIENT_PORT);

/// The environment variable that lists the load balancers to use if the command line specifies
/// none.
pub const VARIABLE: &str = "STORE_LB";

/// Resolves `HOST:PORT`, or `HOST` with `default_port`, to socket addresses.
///
/// Only the host and port of a `redis://` URL are used. `AccessArgs::read_for` handles its
/// login and TLS.
///
/// # Errors
/// Fails if the name is malformed or does not resolve.
pub fn resolve(name: &str, default_port: u16) -> Result<Vec<SocketAddr>, String> {
    let found =
        Address::parse_client_address(name).and_then(|address| address.resolve(default_port));
    if RedisUrl::has_scheme(name) {
        return found;
    }
    found.map_err(|why| format!("{why}; write it like 192.168.1.10:{default_port}"))
}

/// Resolves each host in `lists`, which must contain at least one.
pub(crate) fn resolve_each(lists: &[String], port: u16) -> Result<Vec<Vec<SocketAddr>>, String> {
    // The command line was split at every comma, including any inside a password, so rejoin it
    // first.
    let all = lists.join(",");
    let mut names: Vec<_> = input::split_list(&all).collect();
    if names.is_empty() {
        names.push("");
    }
    names.into_iter().map(|name| resolve(name, port)).collect()
}

/// The command-line options that specify load balancers.
#[derive(Args, Clone, Default, Debug)]
pub struct LbNames {
    /// Load balancers to contact, e.g. `a:5002,b` [default: the value of STORE_LB, or
    /// 127.0.0.1:5002]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST[:PORT]")]
    lb: Vec<String>,
    /// Alternative to `--lb` for a single load balancer
    #[arg(long, global = true, hide = true, conflicts_with = "lb")]
    lbip: Option<String>,
    /// Client port of the load balancer given by `--lbip`
    #[arg(long, global = true, hide = true, conflicts_with = "lb")]
    lbport: Option<u16>,
}

impl From<SocketAddr> for LbNames {
    fn from(address: SocketAddr) -> Self {
        LbNames::from_iter([address])
    }
}

impl FromIterator<SocketAddr> for LbNames {
    fn from_iter<T: IntoIterator<Item = SocketAddr>>(addresses: T) -> Self {
        let lb = addresses.into_iter().map(|address| address.to_string()).collect();
        LbNames { lb, ..LbNames::default() }
    }
}

impl LbNames {
    /// Resolves the load balancers given on the command line. Returns `None` if there are none.
    ///
    /// # Errors
    /// Fails like [`resolve`], with the option's name added to the message.
    pub fn addresses(&self) -> Result<Option<Vec<SocketAddr>>, String> {
        if !self.lb.is_empty() {
            let named = resolve_each(&self.lb, CLIENT_PORT);
            return named.map(|each| Some(each.concat())).map_err(|error| format!("--lb {error}"));
        }
        if self.lbip.is_none() && self.lbport.is_none() {
            return Ok(None);
        }
        let host = self.lbip.as_deref().unwrap_or("127.0.0.1");
        let named = resolve(host, self.lbport.unwrap_or(CLIENT_PORT));
        named.map(Some).map_err(|error| format!("--lbip {error}"))
    }

    /// Returns the equivalent value of `--lb`, or `None` if no load balancer was given.
    pub fn typed(&self) -> Option<String> {
        match (&self.lbip, self.lbport) {
            (None, None) if self.lb.is_empty() => None,
            (None, None) => Some(self.lb.join(",")),
            (Some(url), _) if RedisUrl::has_scheme(url) => Some(url.clone()),
            (host, port) => {
                let host = host.as_deref().unwrap_or("127.0.0.1");
                let typed = |it: Address| Address { port: it.port.or(port), ..it }.to_string();
                Some(Address::parse(host).map_or_else(|_| host.to_owned(), typed))
            }
        }
    }
}

/// Returns the load balancers as the user entered them, either on the command line or, failing
/// that, in `STORE_LB`.
pub fn typed_names(names: &LbNames) -> Vec<String> {
    let typed = names.typed().or_else(|| std::env::var(VARIABLE).ok());
    typed.iter().flat_map(|typed| input::split_list(typed)).map(str::to_owned).collect()
}

/// Resolves the load balancers in `STORE_LB`. Returns `None` if the variable is unset or empty.
///
/// # Errors
/// Fails like [`resolve`], with the variable's name added to the message.
pub fn of_environment() -> Result<Option<Vec<SocketAddr>>, String> {
    Ok(each_of_environment()?.map(|each| each.concat()))
}

/// Like [`of_environment`], but returns a separate list of addresses for each load balancer.
///
/// # Errors
/// Fails for the same reasons as [`of_environment`].
pub fn each_of_environment() -> Result<Option<Vec<Vec<SocketAddr>>>, String> {
    let value = std::env::var(VARIABLE).unwrap_or_default();
    if value.trim().is_empty() {
        return Ok(None);
    }
    resolve_each(&[value], CLIENT_PORT).map(Some).map_err(|error| format!("{VARIABLE}: {error}"))
}

/// Returns the load balancer to use if none is specified. This is [`DEFAULT`] or, in this project's
/// container image, the container's own load balancer.
pub fn local() -> SocketAddr {
    find(false).unwrap_or(DEFAULT)
}

/// Like [`local`], but if `may_guess` is set and exactly one host is running on this machine, uses
/// that host.
///
/// # Errors
/// Fails if the command is not allowed to choose among the running hosts. The error lists them.
pub fn find(may_guess: bool) -> Result<SocketAddr, String> {
    #[cfg(target_os = "linux")]
    if let Some(host) = base::os::local_hosts::choose(DEFAULT, may_guess)? {
        return Ok(host.client);
    }
    Ok(DEFAULT)
}

/// Returns whether `client` would use exactly this load balancer if it were run without options.
pub fn is_asked_anyway(address: SocketAddr) -> bool {
    match of_environment() {
        Ok(named) => named.unwrap_or_else(|| vec![local()]) == [address],
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolve_uses_given_or_default_port() {
        for (name, address) in [
            ("127.0.0.1", "127.0.0.1:5002"),
            ("127.0.0.1:7", "127.0.0.1:7"),
            ("::1", "[::1]:5002"),
            ("[::1]:7", "[::1]:7"),
            ("[::1]", "[::1]:5002"),
            (" memcached://127.0.0.1:7/", "127.0.0.1:7"),
        ] {
            assert_eq!(resolve(name, CLIENT_PORT), Ok(vec![address.parse().unwrap()]), "{name}");
        }
        let local = resolve("localhost", 7).unwrap();
        assert!(local.iter().all(|at| at.ip().is_loopback() && at.port() == 7), "{local:?}");
        for bad in ["", "127.0.0.1:", "127.0.0.1:70000", "a:b"] {
            let error = resolve(bad, CLIENT_PORT).unwrap_err();
            assert!(error.contains(bad) && error.contains("like 192.168.1.10:5002"), "{error}");
        }
    }
}
