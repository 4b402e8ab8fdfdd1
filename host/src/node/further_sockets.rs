//! The sockets of `--also-listen` and `--plain-port`: each port for clients at each address.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use base::os::handover;
use config::Config;
use config::options::{ALSO_LISTEN, PLAIN_PORT};
use config::values::Wanted;
use socket2::{Domain, Socket, Type};
use tracing::{info, warn};

use super::sockets::{self, Port, Purpose};
use crate::output::{CommandResult, Failure};

/// Their addresses, for a load balancer whose `first` socket listens there.
///
/// # Errors
/// The plain port is the one with TLS.
pub(super) fn addresses(
    options: &Config,
    first: SocketAddr,
) -> CommandResult<Vec<Wanted<SocketAddr>>> {
    if options.get(PLAIN_PORT).is_some_and(|it| it.place == first.port()) {
        return Err(Failure::usage("--plain-port is the same as --cport: choose another"));
    }
    let is_covered = |ip: IpAddr| first.ip().is_unspecified() && (first.is_ipv6() || ip.is_ipv4());
    let mut ips = vec![Wanted { place: first.ip(), is_optional: false }];
    for ip in options.get(ALSO_LISTEN).into_iter().filter(|it| !is_covered(it.place)) {
        if ips.iter().all(|known| known.place != ip.place) {
            // Files name ::1 also on hosts without IPv6.
            let is_absent = UdpSocket::bind((ip.place, 0)).is_err();
            ips.push(Wanted { is_optional: ip.is_optional || is_absent, ..ip });
        }
    }
    let ports = [Wanted { place: first.port(), is_optional: false }]
        .into_iter()
        .chain(options.get(PLAIN_PORT));
    let all = ports.flat_map(|port| {
        ips.iter().map(move |ip| Wanted {
            place: SocketAddr::new(ip.place, port.place),
            is_optional: ip.is_optional || port.is_optional,
        })
    });
    Ok(all.skip(1).collect())
}

/// Listens at those addresses.
pub(super) fn bind(options: &Config, first: SocketAddr) -> CommandResult<Vec<TcpListener>> {
    let mut bound = Vec::new();
    for Wanted { place, is_optional } in addresses(options, first)? {
        // `--listen ::` takes IPv4, too. As a further address, `::` leaves that to the others.
        let listen = |address| listen_at(address, place.ip() != first.ip());
        if !is_optional {
            let place = (place.ip(), Port::Exactly(place.port()));
            bound.push(sockets::bind(place, Purpose::FURTHER, |_| None, listen)?);
            continue;
        }
        match listen(place) {
            Ok(socket) => bound.push(socket),
            Err(error) if place.is_ipv6() && error.kind() != ErrorKind::AddrInUse => {
                info!("no clients are served at {place}: {error}");
            }
            Err(error) => warn!("no clients are served at {place}: {error}"),
        }
    }
    Ok(bound)
}

fn listen_at(address: SocketAddr, is_only_v6: bool) -> io::Result<TcpListener> {
    /// Until the port raises it.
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
