//! Parsers for the values of options: durations, sizes, addresses, node names.

use std::ffi::OsStr;
use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use base::input::{Address, duration, size};
use base::os::dns::Remote;
use base::os::usage::usable_memory_bytes;
use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command, ValueEnum};
use frontend::ProxySource;
use model::limits::{DEFAULT_MAX_BUFFER_BYTES, MAX_REQUEST_DEADLINE};
use tools::backup::repository::Location;

/// The default port at which a load balancer listens for servers.
pub const LB_SERVER_PORT: u16 = 5001;

/// Parses a duration that must not be zero.
pub fn interval(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err(format!("`{text}` is not a valid interval: it must be more than 0")),
        interval => Ok(interval),
    }
}

/// A clap parser for backup locations. Its errors do not echo the value, which may contain a
/// password.
#[derive(Clone)]
pub struct LocationParser;

impl TypedValueParser for LocationParser {
    type Value = Location;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Location, clap::Error> {
        parse_secret(command, option, value, str::parse)
    }
}

/// Parses a value that may contain a password. Unlike clap's own errors, the error does not echo
/// the value.
pub fn parse_secret<T>(
    command: &Command,
    option: Option<&Arg>,
    value: &OsStr,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, clap::Error> {
    value.to_str().map_or_else(|| Err("it is not UTF-8".to_owned()), parse).map_err(|why| {
        let option = option.and_then(Arg::get_long).unwrap_or_default();
        let message = format!("invalid value for '--{option}': {why}\n");
        clap::Error::raw(ErrorKind::ValueValidation, message).with_cmd(command)
    })
}

/// The time limit for replies to clients. `None` selects the protocol's default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyTimeout(pub Option<Duration>);

/// Parses the time limit for replies to clients, or `auto`.
pub fn reply_timeout(text: &str) -> Result<ReplyTimeout, String> {
    if text == "auto" {
        return Ok(ReplyTimeout(None));
    }
    match duration(text)? {
        limit if (MIN_REPLY_TIMEOUT..=MAX_REQUEST_DEADLINE).contains(&limit) => {
            Ok(ReplyTimeout(Some(limit)))
        }
        _ => Err(format!("`{text}` is out of bounds: from 100ms to 10s, or auto")),
    }
}

/// Parses a range such as `200ms..400ms`.
pub fn range(text: &str) -> Result<(Duration, Duration), String> {
    let (low, high) = text
        .split_once("..")
        .ok_or_else(|| format!("`{text}` is not a range: write it like 200ms..400ms"))?;
    let low = duration(low)?;
    let high = duration(high)?;
    if low.is_zero() || high <= low {
        return Err(format!(
            "`{text}`: the first value must be more than 0 and less than the second"
        ));
    }
    Ok((low, high))
}

/// The default data directory.
pub const DEFAULT_DIR: &str = "store-data";

/// Returns the data directory that the user means by `dir`. Users may name either the data
/// directory itself, or Redis's `dir`, which has the data directory as its subdirectory
/// `store-data`.
pub fn resolve_data_dir(dir: PathBuf) -> PathBuf {
    let inner = dir.join(DEFAULT_DIR);
    if has_nodes(&inner) && !has_nodes(&dir) { inner } else { dir }
}

/// Returns whether `dir` contains at least one node directory, even a partly created one.
pub fn has_nodes(dir: &Path) -> bool {
    let mut folders = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    folders.any(|node| is_node_dir(&node))
}

/// Returns whether `dir` is the directory of a node, even a partly created one.
pub fn is_node_dir(dir: &Path) -> bool {
    ["settings.json.copy", "keystore-file", "log-file"].iter().any(|file| dir.join(file).exists())
}

/// Parses the path of a file. An empty path clears the one that the node has recorded.
pub(crate) fn file(text: &str) -> Result<Option<PathBuf>, String> {
    Ok((!text.is_empty()).then(|| text.into()))
}

pub(crate) fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|why: T::Err| why.to_string())
}

pub(crate) fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| "write a port from 0 to 65535".to_owned())
}

/// Parses the stored form of a setting that is a time.
pub(crate) fn millis(text: &str) -> Result<Duration, String> {
    parsed(text).map(Duration::from_millis)
}

/// Parses the name of one of the variants of `T`.
pub(crate) fn enum_variant<T: ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, true).map_err(|_| {
        let all = T::value_variants().iter().filter_map(T::to_possible_value);
        format!("write {}", Vec::from_iter(all.map(|it| it.get_name().to_owned())).join(" or "))
    })
}

/// Parses a comma-separated list. An empty list clears the one that the node has recorded.
fn list<T>(text: &str, item: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    text.split(',').filter(|it| !it.trim().is_empty()).map(item).collect()
}

pub(crate) fn hosts(text: &str) -> Result<Vec<String>, String> {
    list(text, host)
}

pub(crate) fn load_balancers(text: &str) -> Result<Vec<Remote>, String> {
    text.split(',').map(join).collect()
}

/// The format of log output.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object for each event.
    Json,
}

impl Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == LogFormat::Json { "json" } else { "text" })
    }
}

/// The lowest allowed time limit for replies. With a lower limit, clients would see an error
/// whenever a disk is slow.
const MIN_REPLY_TIMEOUT: Duration = Duration::from_millis(100);

/// The smallest allowed growth of the log between checkpoints. With a lower value, the disk would
/// do nothing but write checkpoints.
const MIN_CHECKPOINT_AFTER: u64 = 64 * 1024;

/// Parses the growth of the log after which a checkpoint is due.
pub fn checkpoint_after(text: &str) -> Result<u64, String> {
    match size(text)? {
        bytes @ MIN_CHECKPOINT_AFTER.. => Ok(bytes),
        _ => Err(format!("`{text}` is too small: at least 64k")),
    }
}

/// Parses a host that is given without a port.
fn without_port(text: &str) -> Option<Address> {
    Address::parse(text).ok().filter(|address| address.port.is_none())
}

/// Returns the host's IP address if it is known without a DNS lookup.
fn known_ip(address: &Address) -> Option<IpAddr> {
    let is_local = address.host.eq_ignore_ascii_case("localhost");
    if is_local { Some(Ipv4Addr::LOCALHOST.into()) } else { address.ip() }
}

/// Parses an IP address for listening.
pub fn listen(text: &str) -> Result<IpAddr, String> {
    let ip = without_port(text).as_ref().and_then(known_ip);
    ip.ok_or_else(|| format!("`{text}` is not an IP address without a port, e.g. 127.0.0.1"))
}

/// Parses an IP address and a port for listening.
pub fn listen_at(text: &str) -> Result<SocketAddr, String> {
    if base::input::RedisUrl::parse(text).is_ok_and(|url| url.is_tls) {
        return Err("a URL does not turn on TLS at this port: write IP:PORT".to_owned());
    }
    let place = Address::parse(text).ok().as_ref().and_then(with_port);
    place.ok_or_else(|| format!("`{text}` is not an IP address with a port, e.g. 10.0.0.9:11211"))
}

fn with_port(address: &Address) -> Option<SocketAddr> {
    let port = address.port?;
    // An IPv6 address may carry a scope id (the number of an interface).
    known_ip(address).map(|ip| (ip, port).into()).or_else(|| address.to_string().parse().ok())
}

/// Parses a node's IP address or resolves its host name. Rejects `0.0.0.0` and `::`, because others
/// must be able to reach the node at this address.
pub fn ip(text: &str) -> Result<IpAddr, String> {
    let ip = listen(text).or_else(|_| {
        let found = without_port(text).and_then(|host| host.resolve(0).ok()).unwrap_or_default();
        // Prefer a local address: without --listen, the node must bind it.
        let is_here = |address: &&SocketAddr| UdpSocket::bind(address).is_ok();
        let chosen = found.iter().find(is_here).or(found.first());
        chosen.map(SocketAddr::ip).ok_or_else(|| {
            format!("`{text}` is neither an IP address, e.g. 127.0.0.1, nor a known name")
        })
    })?;
    if ip.is_unspecified() {
        return Err(format!(
            "other hosts cannot reach this process at {ip}: give the address that they use, and add \
             `--listen {ip}` to listen on all addresses"
        ));
    }
    Ok(ip)
}

/// The address where a node serves HTTP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpAddress {
    /// The node does not serve HTTP.
    Off,
    /// The node serves HTTP at this port of its IP address for clients.
    Port(u16),
    /// The node serves HTTP at this address.
    At(SocketAddr),
}

/// Parses the address for HTTP: `192.168.1.10:7080`, `7080`, or `off`.
pub fn http(text: &str) -> Result<HttpAddress, String> {
    let typed = text.trim();
    if typed.is_empty() || typed.eq_ignore_ascii_case("off") {
        return Ok(HttpAddress::Off);
    }
    let at = || with_port(&Address::with_schemes(typed, &["http"]).ok()?).map(HttpAddress::At);
    typed.parse().map(HttpAddress::Port).ok().or_else(at).ok_or_else(|| {
        format!(
            "`{text}` is not a valid address for HTTP: write it like 192.168.1.10:7080, 7080 \
            or off"
        )
    })
}

/// Parses a host name under which browsers reach the HTTP port. The name may be empty.
pub fn host(text: &str) -> Result<String, String> {
    let typed = text.trim();
    match typed.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_')) {
        true => Ok(typed.to_ascii_lowercase()),
        false => Err(format!(
            "`{text}` is not the name of a host: write it like store.example.com, without scheme \
             and port"
        )),
    }
}

/// Parses the address where a load balancer listens for servers: `host:port`, or `host` for the
/// default port. A name that does not resolve yet is accepted and stays unresolved.
pub fn join(text: &str) -> Result<Remote, String> {
    load_balancer(text, LB_SERVER_PORT)
}

/// Like [`join`], but with the given default port.
pub fn load_balancer(text: &str, default_port: u16) -> Result<Remote, String> {
    let remote = Address::parse(text).and_then(|address| match address.remote(default_port) {
        Some(remote) => Ok(remote.resolved()),
        // The system resolver accepts additional notations for IP addresses.
        None => Ok(address.resolve(default_port)?[0].into()),
    });
    remote.map_err(|why| format!("{why}; write it like 192.168.1.10:{default_port}"))
}

/// Parses the name of a node, which is also the name of its directory.
pub fn node_name(text: &str) -> Result<String, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if text.is_empty() || text.len() > 64 || !text.chars().all(plain) || text.starts_with('-') {
        return Err(format!(
            "`{text}` is not a valid node name: 1 to 64 letters, digits, `-` and `_`, e.g. srv-2"
        ));
    }
    Ok(text.to_owned())
}

/// Parses the suffix of the names of a host's nodes. Its length limit leaves space for `srv-` and a
/// number.
pub fn host_name(text: &str) -> Result<String, String> {
    node_name(text).ok().filter(|name| name.len() <= 56).ok_or_else(|| {
        format!("`{text}` is not a valid name: 1 to 56 letters, digits, `-` and `_`, e.g. store-0")
    })
}

/// Parses the port of an optional listener, or `off`. The listener uses the node's IP address for
/// clients, so an address is not accepted.
pub(crate) fn port_or_off(text: &str) -> Result<HttpAddress, String> {
    let place = http(text).ok().filter(|it| !matches!(it, HttpAddress::At(_)));
    place.ok_or_else(|| format!("`{text}` is not a port: write it like 26379, or off"))
}

/// An address or port to listen on, which may be optional.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BindTarget<T> {
    /// The address or the port.
    pub value: T,
    /// Whether the node may start even if binding fails. As in Redis's `bind`, this is written as a
    /// leading dash.
    pub is_optional: bool,
}

impl<T> BindTarget<T> {
    pub(crate) fn parse(
        text: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Self, String> {
        let rest = text.trim().strip_prefix('-');
        Ok(BindTarget { value: read(rest.unwrap_or(text.trim()))?, is_optional: rest.is_some() })
    }
}

impl<T: Display> Display for BindTarget<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_optional { "-" } else { "" }, self.value)
    }
}

pub(crate) fn bind_ips(text: &str) -> Result<Vec<BindTarget<IpAddr>>, String> {
    list(text, |ip| BindTarget::parse(ip, listen))
}

/// Parses a port, which a leading dash makes optional. Returns `None` for port 0.
pub(crate) fn bind_port(text: &str) -> Result<Option<BindTarget<u16>>, String> {
    Ok(Some(BindTarget::parse(text, port)?).filter(|it| it.value != 0))
}

/// Parses the IP address or DNS name by which a node is announced. An empty value announces none.
pub(crate) fn announced_host(text: &str) -> Result<Option<String>, String> {
    const MAX_NAME_BYTES: usize = 255;
    let is_name = text.len() <= MAX_NAME_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    match is_name || text.parse::<IpAddr>().is_ok() {
        true => Ok((!text.is_empty()).then(|| text.to_owned())),
        false => Err("write an IP address or a DNS name, without a port".to_owned()),
    }
}

/// Parses the name or the id of a Unix group.
pub(crate) fn group(text: &str) -> Result<u32, String> {
    let named = nix::unistd::Group::from_name(text.trim()).ok().flatten().map(|it| it.gid.as_raw());
    named.or(text.trim().parse().ok()).ok_or_else(|| format!("this machine has no group `{text}`"))
}

pub(crate) fn proxies(text: &str) -> Result<Vec<ProxySource>, String> {
    list(text, str::parse)
}

/// Parses the permissions of a file: `770`, `0770`, or TOML's `0o770`.
pub(crate) fn mode(text: &str) -> Result<u32, String> {
    let digits = text.trim().trim_start_matches("0o");
    match u32::from_str_radix(digits, 8) {
        Ok(mode @ 0..=0o777) if mode & 0o222 != 0 => Ok(mode),
        Ok(0..=0o777) => Err(format!(
            "with `{text}`, no client could connect: give the permissions, such as 770, and not a umask"
        )),
        _ => Err(format!("`{text}` is not a mode: write it in octal, like 700 or 770")),
    }
}

/// Parses the memory limit for client buffers: a size, or `auto`.
pub fn buffers(text: &str) -> Result<u64, String> {
    if text == "auto" { Ok(auto_buffer_limit(usable_memory_bytes())) } else { size(text) }
}

fn auto_buffer_limit(usable_bytes: Option<u64>) -> u64 {
    (usable_bytes.unwrap_or(u64::MAX) / 4).min(DEFAULT_MAX_BUFFER_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_rejects_zero() {
        assert_eq!(interval("5ms"), Ok(Duration::from_millis(5)));
        assert!(interval("0s").unwrap_err().contains("more than 0"));
    }

    #[test]
    fn answer_within_enforces_its_bounds() {
        assert_eq!(reply_timeout("400ms"), Ok(ReplyTimeout(Some(Duration::from_millis(400)))));
        assert_eq!(reply_timeout("auto"), Ok(ReplyTimeout(None)));
        for bad in ["", "0", "99ms", "11s"] {
            assert!(reply_timeout(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn join_keeps_host_names_and_adds_the_default_port() {
        let address = |text: &str| Remote::Address(text.parse().unwrap());
        assert_eq!(join("10.0.0.1"), Ok(address("10.0.0.1:5001")));
        assert_eq!(join("[::1]:7"), Ok(address("[::1]:7")));
        assert_eq!(join(" [::1] "), Ok(address("[::1]:5001")));
        for (text, name) in [("localhost", "localhost:5001"), ("localhost:7", "localhost:7")] {
            assert_eq!(join(text).unwrap().to_string(), name);
        }
        assert!(!join("no.such.name.invalid").unwrap().is_resolved());
        for bad in ["127.0.0.1:x", "300.1.1.1", "a:b"] {
            assert!(join(bad).unwrap_err().contains("like 192.168.1.10:5001"), "{bad}");
        }
    }

    #[test]
    fn range_requires_ascending_nonzero_bounds() {
        let range_ms = |low, high| (Duration::from_millis(low), Duration::from_millis(high));
        assert_eq!(range("200ms..400ms"), Ok(range_ms(200, 400)));
        for bad in ["200ms", "400ms..200ms", "0..1ms", "1ms..1ms", "1..2", ".."] {
            assert!(range(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn checkpoint_after_rejects_sizes_below_64k() {
        assert_eq!(checkpoint_after("64m"), Ok(64 << 20));
        assert_eq!(checkpoint_after("2g"), Ok(2 << 30));
        for bad in ["", "0", "63k", "64x", "99999999999999999999g"] {
            assert!(checkpoint_after(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ip_rejects_unspecified_and_malformed_addresses() {
        assert_eq!(ip("localhost"), Ok(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(ip("::1").is_ok() && ip(" [::1]") == ip("::1"));
        for bad in ["", "0.0.0.0", "::", "127.0.0.1:80", "300.1.1.1"] {
            assert!(ip(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn http_accepts_an_address_a_port_or_off() {
        let at = |text: &str| Ok(HttpAddress::At(text.parse().unwrap()));
        assert_eq!(http("7080"), Ok(HttpAddress::Port(7080)));
        assert_eq!(http("0.0.0.0:7080"), at("0.0.0.0:7080"));
        assert_eq!(http("[::1]:7080"), at("[::1]:7080"));
        assert_eq!(http("http://LocalHost:7080/"), at("127.0.0.1:7080"));
        assert_eq!((http("OFF"), http("")), (Ok(HttpAddress::Off), Ok(HttpAddress::Off)));
        for bad in ["on", "localhost", "1.2.3.4", ":7080", "70000"] {
            assert!(http(bad).unwrap_err().contains("7080"), "{bad}");
        }
    }

    #[test]
    fn host_rejects_schemes_ports_and_wildcards() {
        assert_eq!(host("Store.example.com").as_deref(), Ok("store.example.com"));
        assert_eq!(host("").as_deref(), Ok(""));
        for bad in ["https://store.example.com", "store.example.com:443", "*.example.com", "a b"] {
            assert!(host(bad).unwrap_err().contains("like store.example.com"), "{bad}");
        }
    }

    #[test]
    fn node_name_rejects_paths_and_special_characters() {
        assert!(node_name("srv-1").is_ok());
        for bad in ["", ".", "..", "a/b", "-x", "a b", "srv-1/../x"] {
            assert!(node_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn mode_parses_octal_permissions() {
        for text in ["770", "0770", "0o770", " 770"] {
            assert_eq!(mode(text), Ok(0o770), "{text}");
        }
        for bad in ["", "0", "444", "778", "1777", "rwx", "-1"] {
            assert!(mode(bad).unwrap_err().contains("770"), "{bad}");
        }
    }

    #[test]
    fn buffers_default_to_a_capped_share_of_memory() {
        let found = [Some(512 << 20), Some(64 << 30), None].map(auto_buffer_limit);
        assert_eq!(found, [128 << 20, DEFAULT_MAX_BUFFER_BYTES, DEFAULT_MAX_BUFFER_BYTES]);
        assert_eq!(buffers("900g"), Ok(900 << 30));
    }
}
