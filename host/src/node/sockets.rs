//! Chooses a node's addresses and binds its sockets, either at exactly the requested port or at the
//! next free one.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use base::os::handover;
use base::os::sockets::Sockets;
use client::status;
use cluster::ids::split_number;
use config::Config;
use config::options::{CIP, CPORT, SIP, SPORT};
use config::values::{HttpAddress, LB_SERVER_PORT};
use frontend::PortOptions;
use nix::errno::Errno;
use tracing::warn;

use crate::data_dir::{DataDir, Node, Settings};
use crate::operator::{access, query};
use crate::output::{CommandResult, Failure};
use crate::process::{reexec, state};

/// The default IP address for all listeners.
pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The default ports of a load balancer, for clients and for servers.
pub const LB_PORTS: [Port; 2] =
    [Port::Exactly(client_tools::lbs::CLIENT_PORT), Port::Exactly(LB_SERVER_PORT)];

/// The default port of a load balancer for the dashboard and metrics.
const LB_HTTP_PORT: u16 = 5080;

/// The default client port of the server inside a single `store redis-server`. It avoids 7001 and
/// the following ports, where people run additional Redis instances.
pub(super) const LONE_SERVER_PORT: Port = Port::FirstFreeFrom(27001);

/// The number of following ports to try when searching for a free one.
const PORT_SEARCH_RANGE: u16 = 200;

/// A requested port, and what to do if it is taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// Use this port or fail. 0 means any free port.
    Exactly(u16),
    /// Use the port that the node had before or fail, even if a stopped node has reserved it.
    Recorded(u16),
    /// Use this port, or else the next free one.
    FirstFreeFrom(u16),
}

impl Port {
    /// Allows falling back to the next free port, unless the user `asked` for a specific one.
    pub(super) fn with_fallback(self, asked: Option<u16>) -> Port {
        match self {
            // A node that restarts by itself must keep its ports, because others already know them.
            Port::Exactly(port) | Port::Recorded(port)
                if asked.is_none() && !reexec::has_served() =>
            {
                Port::FirstFreeFrom(port)
            }
            same => same,
        }
    }

    /// Returns the default client and peer ports of the server `name`. For srv-N, the search begins
    /// at `7000 + N` and `6000 + N`.
    pub fn server_defaults(name: &str) -> [Port; 2] {
        let number = match split_number(name) {
            ("srv-", number @ 1..=999) => number as u16,
            _ => 1,
        };
        [Port::FirstFreeFrom(7000 + number), Port::FirstFreeFrom(6000 + number)]
    }
}

/// The addresses at which a node listens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListenAddresses {
    /// The IP address and port for clients.
    pub client: (IpAddr, Port),
    /// The IP address and port for other nodes.
    pub peer: (IpAddr, Port),
}

impl ListenAddresses {
    /// Chooses the addresses for clients and for other nodes. Requested values take precedence over
    /// the node's recorded ones. The defaults are the IP addresses of the other nodes in the data
    /// directory, and the `default` ports.
    pub fn choose(
        asked: &Config,
        recorded: Option<[SocketAddr; 2]>,
        data_dir: &DataDir,
        default: [Port; 2],
    ) -> Self {
        let default_ips = sibling_ips(data_dir);
        let choose = |which: usize, ip: Option<IpAddr>, port: Option<u16>| {
            let recorded = recorded.map(|recorded| recorded[which]);
            let own = recorded.map(|address| Port::Recorded(address.port()));
            (
                ip.or(recorded.map(|address| address.ip())).unwrap_or(default_ips[which]),
                port.map(Port::Exactly).or(own).unwrap_or(default[which]),
            )
        };
        ListenAddresses {
            client: choose(0, asked.given(CIP), asked.given(CPORT)),
            peer: choose(1, asked.given(SIP), asked.given(SPORT)),
        }
    }

    /// Requests exactly the given addresses.
    pub fn at(client: SocketAddr, peer: SocketAddr) -> Self {
        let exactly = |address: SocketAddr| (address.ip(), Port::Exactly(address.port()));
        ListenAddresses { client: exactly(client), peer: exactly(peer) }
    }

    /// Binds the sockets, on the IP address `listen` if it is given. `advice` returns the hint for
    /// choosing another port with the named option.
    pub fn bind(
        &self,
        listen: Option<IpAddr>,
        advice: impl Fn(&str) -> String,
        reserved: &[Reserved],
    ) -> CommandResult<Sockets> {
        let at = |(ip, port): (IpAddr, Port)| (listen.unwrap_or(ip), port);
        let cport = advice("--cport");
        let sport = advice("--sport");
        let clients = Purpose { advice: &cport, ..Purpose::CLIENTS };
        let owner = |address| reserved.iter().find(|reserved| reserved.client == address);
        let client = bind(at(self.client), clients, owner, listen_at)?;
        let servers = Purpose { advice: &sport, ..Purpose::SERVERS };
        let owner = |address| reserved.iter().find(|reserved| reserved.peer == address);
        let peer = bind(at(self.peer), servers, owner, UdpSocket::bind)?;
        let sockets = Sockets::new(client, peer).map_err(|error| {
            Failure::refused(format!("cannot use the node's listening ports: {error}"))
        })?;
        Ok(sockets.with_advertised_ips(self.client.0, self.peer.0))
    }

    /// Binds the sockets of a node of a `--memory-only` host, which no node outside this process
    /// can join. Its socket for other nodes gets any free loopback port.
    pub(super) fn bind_memory_only(&self, listen: Option<IpAddr>) -> CommandResult<Sockets> {
        let (ip, port) = self.client;
        let own = ListenAddresses {
            client: (listen.unwrap_or(ip), port),
            peer: (LOOPBACK, Port::Exactly(0)),
        };
        Ok(own
            .bind(None, |_| another_port_advice("--port"), &[])?
            .with_advertised_ips(ip, LOOPBACK))
    }
}

/// Binds a node's HTTP port, unless it is off. `client` is the node's IP address for clients.
pub(crate) fn bind_http(place: HttpAddress, client: IpAddr) -> CommandResult<Option<TcpListener>> {
    listener_address(place, client)
        .map(|at| bind(at, Purpose::HTTP, |_| None, listen_at_any_family))
        .transpose()
}

/// Binds a load balancer's Sentinel port, unless it is off. `client` is the node's IP address for
/// clients.
pub(crate) fn bind_sentinel(
    place: HttpAddress,
    client: IpAddr,
) -> CommandResult<Option<TcpListener>> {
    listener_address(place, client)
        .map(|at| bind(at, Purpose::SENTINEL, |_| None, listen_at))
        .transpose()
}

/// Returns the address to bind for an optional listener, or `None` if it is off. A bare port is
/// combined with `client`, the node's IP address for clients.
pub(super) fn listener_address(place: HttpAddress, client: IpAddr) -> Option<(IpAddr, Port)> {
    match place {
        HttpAddress::Off => None,
        HttpAddress::Port(port) => Some((client, Port::Exactly(port))),
        HttpAddress::At(address) => Some((address.ip(), Port::Exactly(address.port()))),
    }
}

/// Returns the address that a node will be able to bind at `place` once its current process `pid`
/// has exited.
pub(super) fn probe(
    place: (IpAddr, Port),
    purpose: Purpose<'_>,
    reserved: &[Reserved],
    pid: Option<u32>,
) -> CommandResult<SocketAddr> {
    let is_udp = purpose == Purpose::SERVERS;
    let owner = |at| reserved.iter().find(|it| at == if is_udp { it.peer } else { it.client });
    bind(place, purpose, owner, |address| {
        let is_own = |pid| state::is_sole_listener(pid, purpose.protocol, address) != Some(false);
        let bound = match is_udp {
            true => UdpSocket::bind(address).map(drop),
            false => listen_at_any_family(address).map(drop),
        };

        // A port that only the node's current process uses will be free after the restart.
        match bound {
            Err(error) if error.kind() != ErrorKind::AddrInUse || !pid.is_some_and(is_own) => {
                Err(error)
            }
            _ => Ok(address),
        }
    })
}

/// Returns the inherited listener for `address`, or else binds a new one.
fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    handover::take_tcp(address).map_or_else(|| TcpListener::bind(address), |it| Ok(it.into()))
}

/// Like `listen_at`, but falls back from `[::]` to `0.0.0.0` on a system without IPv6.
fn listen_at_any_family(address: SocketAddr) -> io::Result<TcpListener> {
    listen_at(address).or_else(|error| {
        let lacks_family = error.raw_os_error() == Some(Errno::EAFNOSUPPORT as i32);
        match lacks_family && address.ip().is_unspecified() {
            true => listen_at((Ipv4Addr::UNSPECIFIED, address.port()).into()),
            false => Err(error),
        }
    })
}

/// Binds a load balancer's default HTTP port, or the next free one. Logs a warning and returns
/// `None` if that fails.
///
/// Anyone who may request `stats` on the client port may also see the dashboard. If the client port
/// requires a password or a certificate, the dashboard is therefore bound to loopback only.
pub(crate) fn bind_default_http(client: IpAddr, clients: &PortOptions) -> Option<TcpListener> {
    let ip = if clients.access.are_open() { client } else { LOOPBACK };
    let purpose = Purpose { protocol: "TCP", audience: "HTTP", advice: "choose one with --http" };
    let bound = bind((ip, Port::FirstFreeFrom(LB_HTTP_PORT)), purpose, |_| None, listen_at);
    bound.inspect_err(|failure| warn!("no dashboard and no metrics: {failure}")).ok()
}

/// Returns the client and peer IP addresses of the data directory's first node, which also work for
/// a new node.
fn sibling_ips(data_dir: &DataDir) -> [IpAddr; 2] {
    let nodes = data_dir.nodes().unwrap_or_default();
    let first = nodes.iter().find_map(Node::settings_or_warn);
    first.map_or([LOOPBACK; 2], |first| [first.client().ip(), first.peer().ip()])
}

/// Returns the advice to choose another port with `option` of the same command.
pub fn another_port_advice(option: &str) -> String {
    format!("choose another with {option}")
}

/// Formats a requested address for the user.
pub fn format_address((ip, port): (IpAddr, Port)) -> String {
    match port {
        Port::Exactly(port) | Port::Recorded(port) => SocketAddr::new(ip, port).to_string(),
        Port::FirstFreeFrom(port) => {
            format!("{} (or the next free port)", SocketAddr::new(ip, port))
        }
    }
}

/// The addresses of another node. If it is stopped, no other node may take them, because it will
/// need them again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reserved {
    node: Node,
    client: SocketAddr,
    peer: SocketAddr,
    /// Whether the node has a process. That process may not have bound its sockets yet, so a search
    /// for a free port must still skip them.
    is_running: bool,
}

impl Reserved {
    /// Returns the reservations of all nodes except `own`, in the data directory and in the
    /// directories of its sibling shards.
    pub fn others(data_dir: &DataDir, own: &Node) -> CommandResult<Vec<Reserved>> {
        let shards = data_dir.sibling_shards();
        let of_shards = shards.iter().flat_map(|shard| shard.nodes().unwrap_or_default());
        let nodes = data_dir.nodes()?.into_iter().filter(|node| node != own).chain(of_shards);
        let reserved = nodes.filter_map(|node| {
            let settings = node.settings_or_warn()?;
            // No other node knows a server that never registered, so its addresses are not
            // reserved. The servers of other shards are an exception: such a server may have been
            // restored and not started yet, and the addresses of a restored server cannot change.
            let is_known = node.dir.parent() != Some(data_dir.dir())
                || !matches!(&settings, Settings::Server(server) if !server.registered);
            let client = settings.client();
            let peer = settings.peer();
            let is_running = node.running_pid().is_some();
            is_known.then_some(Reserved { node, client, peer, is_running })
        });
        Ok(reserved.collect())
    }
}

/// Describes a socket in error messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Purpose<'a> {
    /// `TCP` or `UDP`.
    pub(super) protocol: &'static str,
    /// Who connects to the socket.
    audience: &'static str,
    /// Advice on how to choose another address.
    pub(super) advice: &'a str,
}

impl Purpose<'static> {
    pub(super) const CLIENTS: Self =
        Purpose { protocol: "TCP", audience: "clients", advice: "choose another `cport`" };
    pub(super) const EXTRA_CLIENTS: Self =
        Purpose { advice: "choose another port, or leave this address out", ..Purpose::CLIENTS };
    pub(super) const SERVERS: Self =
        Purpose { protocol: "UDP", audience: "servers", advice: "choose another `sport`" };
    pub(super) const HTTP: Self =
        Purpose { protocol: "TCP", audience: "HTTP", advice: "choose another with --http" };
    pub(super) const SENTINEL: Self = Purpose {
        protocol: "TCP",
        audience: "Sentinel",
        advice: "choose another with --sentinel-port",
    };
}

impl fmt::Display for Purpose<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, for {}", self.protocol, self.audience)
    }
}

/// Binds a socket by calling `bind`. For `Port::FirstFreeFrom`, tries the following ports until one
/// is free. `owner` returns the node that has reserved an address, if any. A reserved address counts
/// as taken, except for `Port::Recorded`. For `Port::Exactly`, only a stopped node's address does.
pub(super) fn bind<'a, S>(
    (ip, port): (IpAddr, Port),
    purpose: Purpose<'_>,
    owner: impl Fn(SocketAddr) -> Option<&'a Reserved>,
    bind: impl Fn(SocketAddr) -> io::Result<S>,
) -> CommandResult<S> {
    let (first, last) = match port {
        Port::Exactly(port) | Port::Recorded(port) => (port, port),
        Port::FirstFreeFrom(port) => (port, port.saturating_add(PORT_SEARCH_RANGE)),
    };
    let advice = purpose.advice;
    let is_own = matches!(port, Port::Recorded(_));
    for port in first..=last {
        let address = SocketAddr::new(ip, port);
        if let Some(Reserved { node, .. }) =
            owner(address).filter(|it| !is_own && (!it.is_running || first != last))
        {
            if first == last {
                return Err(Failure::usage(format!(
                    "{address} ({purpose}) belongs to {}, which is not running: {advice}; \
                         or, if that node is permanently gone, move {} away",
                    node.name,
                    node.dir.display()
                )));
            }
            continue;
        }
        match bind(address) {
            Ok(socket) => return Ok(socket),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            Err(error) => {
                let why = match error.kind() {
                    ErrorKind::AddrNotAvailable => format!(
                        "this machine does not have the address {ip}; if others reach it there, add \
                         --listen 0.0.0.0"
                    ),
                    _ => format!("{error}; {advice}"),
                };
                let why = format!("cannot listen on {address} ({purpose}): {why}");
                return Err(Failure { is_transient: reexec::has_served(), ..Failure::usage(why) });
            }
        }
    }

    // Every candidate port is in use.
    let taken = if first == last {
        let address = SocketAddr::new(ip, first);
        let holder = describe_port_holder(address, purpose);
        format!("{address} ({purpose}) is taken by {holder}; {advice}")
    } else {
        format!("{ip}, ports {first} to {last} ({purpose}) are all taken; {advice}")
    };
    Err(Failure { is_transient: reexec::has_served(), ..Failure::usage(taken) })
}

/// Describes the process that listens at `address`, if it is a node that identifies itself.
fn describe_port_holder(address: SocketAddr, purpose: Purpose<'_>) -> String {
    let asked = (purpose.protocol == "TCP").then(|| {
        query::block_on(status::ask(address, Duration::from_millis(300), &access::access()))
    });
    match asked {
        Some(Ok(Ok(peer))) => peer.to_string(),
        _ => "another process".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::ServerSettings;

    /// Binds a node's sockets with the given peer port, and returns the peer address.
    fn peer(port: Port, reserved: &[Reserved]) -> CommandResult<SocketAddr> {
        peer_at(LOOPBACK, port, reserved)
    }

    fn peer_at(ip: IpAddr, port: Port, reserved: &[Reserved]) -> CommandResult<SocketAddr> {
        let place = ListenAddresses { client: (ip, Port::Exactly(0)), peer: (ip, port) };
        Ok(place.bind(None, another_port_advice, reserved)?.peer_address)
    }

    #[test]
    fn taken_port_is_reported_or_skipped() {
        let taken = UdpSocket::bind((LOOPBACK, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let failure = peer(Port::Exactly(port), &[]).unwrap_err();
        assert_eq!(failure.code, crate::output::USAGE);
        assert!(failure.message.contains(&format!("127.0.0.1:{port}")), "{failure}");
        assert!(failure.message.contains("--sport"), "{failure}");
        assert!(peer(Port::FirstFreeFrom(port), &[]).unwrap().port() > port);
    }

    #[test]
    fn foreign_ip_address_is_not_reported_as_a_port_conflict() {
        // No machine has an address in TEST-NET-1.
        let elsewhere = SocketAddr::from(([192, 0, 2, 1], 0));
        let failure = ListenAddresses::at(elsewhere, elsewhere)
            .bind(None, another_port_advice, &[])
            .unwrap_err();
        assert!(failure.message.contains("does not have the address 192.0.2.1"), "{failure}");
        assert!(!failure.message.contains("--cport"), "{failure}");
    }

    #[test]
    fn port_of_a_stopped_node_is_reserved() {
        // No other test uses this IP address, and the port is outside the ephemeral range.
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let taken = SocketAddr::from(([127, 202, high, low], 30_000));
        let peer = |port, reserved| peer_at(taken.ip(), port, reserved);
        let node = Node { name: "srv-2".to_owned(), dir: "/data/srv-2".into() };
        let reserved = [Reserved { node, client: taken, peer: taken, is_running: false }];
        let failure = peer(Port::Exactly(taken.port()), &reserved).unwrap_err().message;
        assert!(
            failure.contains("belongs to srv-2") && failure.contains("/data/srv-2"),
            "{failure}"
        );
        assert!(peer(Port::FirstFreeFrom(taken.port()), &reserved).unwrap().port() > taken.port());
        // Copies of a node's directory record the same addresses, so a node's own port overrides a
        // reservation.
        assert!(peer(Port::Recorded(taken.port()), &reserved).is_ok());
    }

    #[test]
    fn requested_addresses_override_recorded_and_default_ones() {
        let mut asked = Config::default();
        asked.set(CPORT, 1);
        let recorded = ["127.0.0.2:2", "127.0.0.2:3"].map(|address| address.parse().unwrap());
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path()).unwrap();
        let place = ListenAddresses::choose(&asked, Some(recorded), &data_dir, LB_PORTS);
        assert_eq!(place.client, (recorded[0].ip(), Port::Exactly(1)));
        assert_eq!(place.peer, (recorded[1].ip(), Port::Recorded(3)));
        let fresh =
            ListenAddresses::choose(&asked, None, &data_dir, Port::server_defaults("srv-12"));
        assert_eq!(fresh.peer, (LOOPBACK, Port::FirstFreeFrom(6012)));
        // A new node uses the IP address of an existing one.
        let [client, peer] = recorded;
        let first = Settings::Server(ServerSettings::new(client, peer, Vec::new()));
        let node = data_dir.node("srv-1");
        std::fs::create_dir(&node.dir).unwrap();
        node.save_settings(&first).unwrap();
        let second =
            ListenAddresses::choose(&asked, None, &data_dir, Port::server_defaults("srv-2"));
        assert_eq!(second.peer, (peer.ip(), Port::FirstFreeFrom(6002)));
    }
}
