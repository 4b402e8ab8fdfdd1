//! Checks whether the next start of a node would fail, while its current process is still running.
//! Everything is checked except a server's data files.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use base::os::handover::overlap;
use config::options::{HTTP, LISTEN, SENTINEL_PORT};
use config::values::HttpAddress;
use config::{Config, NodeKind};
use frontend::{PortOptions, UnixSocketFile};
use transport::{ClusterKey, ConnectError};

use super::sockets::{self, ListenAddresses, Port, Purpose, Reserved};
use super::{configs, extra_sockets};
use crate::data_dir::{DataDir, Node, Settings};
use crate::operator::query;
use crate::output::{CommandResult, Failure};
use crate::process::logging::writer::append_to;
use crate::process::{logging, open_files, state};

/// The addresses and options that a node's next start will use.
pub struct StartRequirements {
    addresses: ListenAddresses,
    options: Config,
    port: PortOptions,
}

/// The ports and Unix sockets that the nodes checked so far will use, each with its node's name.
#[derive(Default)]
pub struct ClaimedAddresses {
    ports: Vec<(SocketAddr, Purpose<'static>, String)>,
    paths: Vec<(UnixSocketFile, String)>,
}

impl StartRequirements {
    /// Computes what `node` will need when it starts with the `changed` options.
    pub fn of(
        kind: NodeKind,
        changed: &Config,
        data_dir: &DataDir,
        node: &Node,
    ) -> CommandResult<Self> {
        let (addresses, options) = match kind {
            NodeKind::LoadBalancer => super::load_balancer::plan(changed, data_dir, node)
                .map(|it| (it.addresses, it.options))?,
            NodeKind::Server => {
                super::server::plan(changed, data_dir, node).map(|it| (it.addresses, it.options))?
            }
        };
        Ok(StartRequirements { addresses, port: options.client_port(), options })
    }

    /// Checks the user file, the TLS files and the Unix socket settings of the client port.
    pub fn check_access(&self) -> CommandResult {
        self.port.access.warnings().map_err(Failure::usage_from_error)?;
        let socket = self.port.unix_socket.as_ref();
        socket.map(UnixSocketFile::check).transpose().map(drop).map_err(Failure::usage_from_error)
    }

    /// Runs all checks other than `check_access`. `before` holds the node's current settings.
    pub fn check_restart(
        &self,
        data_dir: &DataDir,
        (node, before): (&Node, &Settings),
        claimed: &mut ClaimedAddresses,
    ) -> CommandResult {
        logging::check_levels().and_then(|()| open_files::raise_limit()).map_err(Failure::usage)?;
        let log = node.log_path();
        append_to(&log)
            .map_err(|error| Failure::usage(format!("cannot write {}: {error}", log.display())))?;
        let is_lb = matches!(before, Settings::LoadBalancer(_));
        if is_lb {
            lb::cluster::saved_state::check(&node.dir)?;
        }
        if is_lb || self.options.get(HTTP) != HttpAddress::Off {
            configs::http_access(&self.options).check().map_err(Failure::usage_from_error)?;
        }
        check_key(data_dir, node, before.peer())?;
        self.check_ports(data_dir, node, claimed)?;
        self.check_still_reachable(before)?;
        self.check_unix_socket(node, claimed)
    }

    /// Checks that a new `--listen` does not move the node away from a local address at which other
    /// nodes expect it.
    fn check_still_reachable(&self, before: &Settings) -> CommandResult {
        let earlier = before.options().and_then(|it| it.given(LISTEN));
        let new =
            self.options.given(LISTEN).filter(|ip| !ip.is_unspecified() && Some(*ip) != earlier);
        let (known, _) = self.addresses.peer;
        match new.filter(|ip| *ip != known && UdpSocket::bind((known, 0)).is_ok()) {
            Some(ip) => Err(Failure::usage(format!(
                "it would listen at {ip}, but the other nodes expect it at {known}: choose \
                     --listen 0.0.0.0"
            ))),
            None => Ok(()),
        }
    }

    /// Checks that the node will be able to bind all its required ports, and that no node checked
    /// earlier needs one of them. Adds the ports to `claimed`.
    fn check_ports(
        &self,
        data_dir: &DataDir,
        node: &Node,
        claimed: &mut ClaimedAddresses,
    ) -> CommandResult {
        let reserved = Reserved::others(data_dir, node)?;
        let at = |(ip, port): (IpAddr, Port)| (self.options.given(LISTEN).unwrap_or(ip), port);
        let client = at(self.addresses.client);
        let mut wanted = vec![
            (Some(client), Purpose::CLIENTS),
            (Some(at(self.addresses.peer)), Purpose::SERVERS),
            (
                sockets::listener_address(self.options.get(SENTINEL_PORT), client.0),
                Purpose::SENTINEL,
            ),
            (sockets::listener_address(self.options.get(HTTP), client.0), Purpose::HTTP),
        ];

        let first = sockets::probe(client, Purpose::CLIENTS, &reserved, node.running_pid())?;
        let needed = extra_sockets::addresses(&self.options, first)?
            .into_iter()
            .filter(|it| !it.is_optional);
        let places = needed.map(|it| Some((it.value.ip(), Port::Exactly(it.value.port()))));
        wanted.extend(places.map(|place| (place, Purpose::EXTRA_CLIENTS)));
        for (place, purpose) in wanted {
            let Some(place) = place else { continue };
            let address = sockets::probe(place, purpose, &reserved, node.running_pid())?;
            // An additional socket binds only its own address family.
            let collides = |other: SocketAddr| {
                overlap(other, address)
                    && (purpose != Purpose::EXTRA_CLIENTS || other.is_ipv4() == address.is_ipv4())
            };
            let mut alike = claimed.ports.iter().filter(|it| it.1.protocol == purpose.protocol);
            if let Some((_, other, name)) = alike.find(|it| collides(it.0)) {
                return Err(Failure::usage(format!(
                    "{address} ({purpose}) is also the port of {name} ({other}); {}",
                    purpose.advice
                )));
            }
            claimed.ports.push((address, purpose, node.name.clone()));
        }
        Ok(())
    }

    /// Checks that no node checked earlier needs the same Unix socket, and that the path is usable.
    /// The path is not probed if the node's current process may be listening there.
    fn check_unix_socket(&self, node: &Node, claimed: &mut ClaimedAddresses) -> CommandResult {
        let Some(file) = &self.port.unix_socket else { return Ok(()) };
        if let Some((_, name)) = claimed.paths.iter().find(|(other, _)| other.path == file.path) {
            return Err(Failure::usage(format!(
                "{} is also the socket of {name}; choose another path with --unix-socket",
                file.path.display()
            )));
        }
        claimed.paths.push((file.clone(), node.name.clone()));
        match node
            .running_pid()
            .is_some_and(|pid| state::has_unix_socket(pid, &file.path) != Some(false))
        {
            true => Ok(()),
            false => query::block_on(async { file.probe() })?.map_err(Failure::usage_from_error),
        }
    }
}

/// Checks that the cluster key is readable, and that the running node at `peer` uses the same key.
fn check_key(data_dir: &DataDir, node: &Node, peer: SocketAddr) -> CommandResult {
    let file = data_dir.key_file();
    let key = ClusterKey::load(&file).map_err(Failure::usage_from_error)?;
    let greeting = async {
        let (endpoint, ..) = query::greet(peer, &key).await?;
        endpoint.close().await;
        Ok(())
    };
    match node.running_pid().map(|_| query::block_on(greeting)).transpose()? {
        Some(Err(ConnectError::DifferentKey { .. })) => Err(Failure::usage(format!(
            "it runs with another cluster key than {}: name its file with STORE_KEY_FILE. To \
             change the key immediately, stop the node and start it again",
            file.display()
        ))),
        _ => Ok(()),
    }
}
