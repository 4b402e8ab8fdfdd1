//! The additional client sockets of `--also-listen` and `--plain-port`: one for each combination of
//! client port and address.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use base::os::handover;
use config::Config;
use config::options::{ALSO_LISTEN, PLAIN_PORT};
use config::values::BindTarget;
use socket2::{Domain, Socket, Type};
use tracing::{info, warn};

use super::sockets::{self, Port, Purpose};
use crate::output::{CommandResult, Failure};

/// Returns the addresses of the additional sockets of a load balancer whose main client socket
/// listens at `first`.
///
/// # Errors
/// Fails if the plaintext port is the same as the main port.
pub(super) fn addresses(
    options: &Config,
    first: SocketAddr,
) -> CommandResult<Vec<BindTarget<SocketAddr>>> {
    if options.get(PLAIN_PORT).is_some_and(|it| it.value == first.port()) {
        return Err(Failure::usage("--plain-port is the same as --cport: choose another"));
    }

    // Collect the distinct IP addresses, except those that a wildcard `first` already serves.
    let is_covered = |ip: IpAddr| first.ip().is_unspecified() && (first.is_ipv6() || ip.is_ipv4());
    let mut ips = vec![BindTarget { value: first.ip(), is_optional: false }];
    for ip in options.get(ALSO_LISTEN).into_iter().filter(|it| !is_covered(it.value)) {
        if ips.iter().all(|known| known.value != ip.value) {
            // Treat an address that this host lacks as optional, because configuration files name
            // ::1 even on hosts without IPv6.
            let is_absent = UdpSocket::bind((ip.value, 0)).is_err();
            ips.push(BindTarget { is_optional: ip.is_optional || is_absent, ..ip });
        }
    }

    // Combine each port with each address. The first combination is the main socket itself.
    let ports = [BindTarget { value: first.port(), is_optional: false }]
        .into_iter()
        .chain(options.get(PLAIN_PORT));
    let all = ports.flat_map(|port| {
        ips.iter().map(move |ip| BindTarget {
            value: SocketAddr::new(ip.value, port.value),
            is_optional: ip.is_optional || port.is_optional,
        })
    });
    Ok(all.skip(1).collect())
}

/// Binds the additional sockets. Optional addresses that cannot be bound are logged and skipped.
pub(super) fn bind(options: &Config, first: SocketAddr) -> CommandResult<Vec<TcpListener>> {
    let mut bound = Vec::new();
    for BindTarget { value, is_optional } in addresses(options, first)? {
        // `--listen ::` also accepts IPv4. As an additional address, `::` is IPv6-only and leaves
        // IPv4 to the other sockets.
        let listen = |address| listen_at(address, value.ip() != first.ip());
        if !is_optional {
            let value = (value.ip(), Port::Exactly(value.port()));
            bound.push(sockets::bind(value, Purpose::EXTRA_CLIENTS, |_| None, listen)?);
            continue;
        }
        match listen(value) {
            Ok(socket) => bound.push(socket),
            Err(error) if value.is_ipv6() && error.kind() != ErrorKind::AddrInUse => {
                info!("no clients are served at {value}: {error}");
            }
            Err(error) => warn!("no clients are served at {value}: {error}"),
        }
    }
    Ok(bound)
}

fn listen_at(address: SocketAddr, is_only_v6: bool) -> io::Result<TcpListener> {
    /// The initial backlog, which the client port raises later.
    const BACKLOG: i32 = 128;
    if let Some(inherited) = handover::take_tcp(address) {
        return Ok(inherited.into());
    }
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(is_only_v6)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
