//! How `client` and `store` find out which load balancers to ask.
//!
//! A load balancer is named by its address for clients, `HOST:PORT`, or `HOST` alone if it
//! serves them at port 5002. The options `--lb` and the variable `STORE_LB` hold one or several,
//! separated by commas or blanks. Each may be a `redis://` URL.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use base::input::{self, Address, RedisUrl};
use clap::Args;

/// Where a load balancer listens for clients, unless told otherwise.
pub const CLIENT_PORT: u16 = 5002;

/// The load balancer to ask if none is named.
pub const DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), CLIENT_PORT);

/// The environment variable with the load balancers to ask if the command line names none.
pub const VARIABLE: &str = "STORE_LB";

/// The addresses of a host named `HOST:PORT`, or `HOST`, which stands for `HOST:default_port`.
/// Of a `redis://` URL, it takes only host and port: see [`read_for`](crate::AccessArgs::read_for).
///
/// # Errors
/// The name is malformed, or has no address.
pub fn resolve(name: &str, default_port: u16) -> Result<Vec<SocketAddr>, String> {
    let found = Address::for_clients(name).and_then(|address| address.resolve(default_port));
    if RedisUrl::is_meant(name) {
        return found;
    }
    found.map_err(|why| format!("{why}; write it like 192.168.1.10:{default_port}"))
}

/// The addresses of each host in `lists`, which must name at least one.
pub(crate) fn resolve_each(lists: &[String], port: u16) -> Result<Vec<Vec<SocketAddr>>, String> {
    // The command line was split at all commas, also at those of a password.
    let all = lists.join(",");
    let mut names: Vec<_> = input::list(&all).collect();
    if names.is_empty() {
        names.push("");
    }
    names.into_iter().map(|name| resolve(name, port)).collect()
}

/// The options that name load balancers.
#[derive(Args, Clone, Default, Debug)]
pub struct LbNames {
    /// Load balancers to ask, e.g. `a:5002,b` [default: those of the variable STORE_LB, or
    /// 127.0.0.1:5002]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST[:PORT]")]
    lb: Vec<String>,
    /// Another form of `--lb`, for one load balancer
    #[arg(long, global = true, hide = true, conflicts_with = "lb")]
    lbip: Option<String>,
    /// Its port for clients
    #[arg(long, global = true, hide = true, conflicts_with = "lb")]
    lbport: Option<u16>,
}

impl From<SocketAddr> for LbNames {
    fn from(address: SocketAddr) -> Self {
        LbNames { lb: vec![address.to_string()], ..LbNames::default() }
    }
}

impl LbNames {
    /// The load balancers on the command line, or `None`.
    ///
    /// # Errors
    /// As [`resolve`], with the option.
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

    /// The value of `--lb` that names the same.
    pub fn typed(&self) -> Option<String> {
        match (&self.lbip, self.lbport) {
            (None, None) if self.lb.is_empty() => None,
            (None, None) => Some(self.lb.join(",")),
            (Some(url), _) if RedisUrl::is_meant(url) => Some(url.clone()),
            (host, port) => {
                let host = host.as_deref().unwrap_or("127.0.0.1");
                let typed = |it: Address| Address { port: it.port.or(port), ..it }.to_string();
                Some(Address::parse(host).map_or_else(|_| host.to_owned(), typed))
            }
        }
    }
}

/// The load balancers as they were typed: on the command line, or else in the variable `STORE_LB`.
pub fn typed_names(names: &LbNames) -> Vec<String> {
    let typed = names.typed().or_else(|| std::env::var(VARIABLE).ok());
    typed.iter().flat_map(|typed| input::list(typed)).map(str::to_owned).collect()
}

/// The load balancers in the variable `STORE_LB`. `None` if it is not set or empty.
///
/// # Errors
/// As [`resolve`], with the variable's name.
pub fn of_environment() -> Result<Option<Vec<SocketAddr>>, String> {
    Ok(each_of_environment()?.map(|each| each.concat()))
}

/// Like [`of_environment`], with a list of addresses for each load balancer.
///
/// # Errors
/// As [`of_environment`].
pub fn each_of_environment() -> Result<Option<Vec<Vec<SocketAddr>>>, String> {
    let value = std::env::var(VARIABLE).unwrap_or_default();
    if value.trim().is_empty() {
        return Ok(None);
    }
    resolve_each(&[value], CLIENT_PORT).map(Some).map_err(|error| format!("{VARIABLE}: {error}"))
}

/// The load balancer to ask if none is named: [`DEFAULT`], or in our image the one of the container.
pub fn local() -> SocketAddr {
    find(false).unwrap_or(DEFAULT)
}

/// Like [`local`], but a command that `may_guess` also takes the only host that runs on this machine.
///
/// # Errors
/// The command must not choose among the running hosts. The error lists them.
pub fn find(may_guess: bool) -> Result<SocketAddr, String> {
    #[cfg(target_os = "linux")]
    if let Some(host) = base::os::local_hosts::choose(DEFAULT, may_guess)? {
        return Ok(host.client);
    }
    Ok(DEFAULT)
}

/// Whether `client` asks exactly this load balancer without any option.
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
    fn a_host_has_its_port_or_the_default_one() {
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
