//! Checks this machine's open file limit and the availability of ports.

use std::net::IpAddr;

use config::options::LISTEN;
use host::data_dir::Settings;
use host::node::sockets::{self, LB_PORTS, LOOPBACK, ListenAddresses};
use host::operator::access;
use host::process::open_files;
use model::limits::DEFAULT_MAX_CONNECTIONS;

use super::{Finding, Grade, LocalNode};

const PORTS: &str = "ports";

/// Checks that the open file limit allows the nodes to serve their maximum number of clients.
pub(super) fn check_open_files(nodes: &[LocalNode]) -> Finding {
    let running = nodes.iter().filter_map(|known| {
        let limit = open_files::limit_of(known.pid?)?;
        let wanted = access::port_options(&known.node)?.max_connections;
        Some((known.node.name.as_str(), limit, wanted))
    });
    // If no node is running, use the hard limit, to which a node raises its soft limit.
    let here = ("a node", open_files::highest_possible_limit(), DEFAULT_MAX_CONNECTIONS);
    let all: Vec<_> = running.collect();
    grade_file_limits(if all.is_empty() { std::slice::from_ref(&here) } else { &all })
}

/// Grades the open file limits. Each element of `limits` is a node's name, its open file limit, and
/// its maximum number of clients.
fn grade_file_limits(limits: &[(&str, u64, usize)]) -> Finding {
    const ABOUT: &str = "files";
    for &(name, limit, wanted) in limits {
        let clients = open_files::max_clients_for_limit(limit);
        if clients < wanted {
            let needed = open_files::limit_needed_for(wanted);
            return Finding::hint(
                ABOUT,
                format!(
                    "{name} may open {limit} files: it serves {clients} clients at a time, not {wanted}"
                ),
                format!(
                    "before it starts, run `ulimit -n {needed}`; for systemd, set LimitNOFILE={needed}"
                ),
            );
        }
    }
    let fewest = limits.iter().map(|(_, limit, _)| limit).min().unwrap_or(&0);
    Finding::ok(ABOUT, format!("a node may open {fewest} files, enough for its clients"))
}

/// Checks that the ports of stopped nodes are free. If there are no nodes, checks the ports that
/// `store up` needs.
pub(super) fn check_ports(nodes: &[LocalNode]) -> Vec<Finding> {
    if nodes.is_empty() {
        return vec![check_default_ports()];
    }
    let mut free = Vec::new();
    let mut findings = Vec::new();
    for known in nodes.iter().filter(|known| known.pid.is_none()) {
        let (Some(settings), name) = (&known.settings, known.node.name.as_str()) else { continue };
        let place = ListenAddresses::at(settings.client(), settings.peer());
        match place.bind(listen_address(settings), sockets::another_port_advice, &[]) {
            Ok(_) => free.push(name),
            Err(failure) => {
                let what = format!("{name} cannot start: {}", failure.message);
                findings.push(Finding::failed(PORTS, what));
            }
        }
    }
    if !free.is_empty() {
        let what = format!("free for {}, which can start", free.join(", "));
        findings.push(Finding::ok(PORTS, what));
    }
    findings
}

/// Returns the node's `--listen` address, which is set if it binds a different address than others
/// connect to.
fn listen_address(settings: &Settings) -> Option<IpAddr> {
    match settings {
        Settings::Server(server) => server.options.given(LISTEN),
        Settings::LoadBalancer(lb) => lb.options.given(LISTEN),
        Settings::Fixed(_) => None,
    }
}

fn check_default_ports() -> Finding {
    let [client, peer] = LB_PORTS;
    let place = ListenAddresses { client: (LOOPBACK, client), peer: (LOOPBACK, peer) };
    match place.bind(None, sockets::another_port_advice, &[]) {
        Ok(_) => Finding::ok(PORTS, "5002 (TCP) and 5001 (UDP) are free for a load balancer"),
        // This is only a hint, because the ports matter only if a load balancer will run here.
        Err(failure) => Finding { state: Grade::Hint, ..Finding::failed(PORTS, failure.message) },
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use host::data_dir::{DataDir, ServerSettings};

    use super::super::tests::stopped;
    use super::*;

    #[test]
    fn low_open_file_limit_is_a_hint() {
        assert_eq!(grade_file_limits(&[("srv-1", 4224, 4096)]).state, Grade::Ok);
        let few = grade_file_limits(&[("srv-1", 4224, 4096), ("srv-2", 1024, 4096)]);
        assert_eq!(few.state, Grade::Hint);
        assert!(few.what.contains("srv-2") && few.what.contains("896 clients"), "{few:?}");
        assert!(few.advice.unwrap().contains("ulimit -n 4224"));
    }

    #[test]
    fn taken_port_of_a_stopped_node_is_a_problem() {
        let temp = tempfile::tempdir().unwrap();
        let data_dir = DataDir::create(temp.path()).unwrap();
        let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
        let client = "127.0.0.1:0".parse().unwrap();
        let at = |peer| Some(Settings::Server(ServerSettings::new(client, peer, Vec::new())));
        let known = |peer| LocalNode { settings: at(peer), ..stopped(&data_dir, "srv-1") };
        let found = check_ports(&[known(taken.local_addr().unwrap())]);
        assert_eq!((found.len(), found[0].state), (1, Grade::Problem), "{found:?}");
        assert!(found[0].what.contains("is taken by"), "{found:?}");
        assert_eq!(check_ports(&[known(client)])[0].state, Grade::Ok);
        // The ports of a running node are not checked, because its own process holds them.
        assert_eq!(check_ports(&[LocalNode { pid: Some(1), ..known(client) }]), []);
    }
}
