//! Explains why a load balancer does not reply, by inspecting its directory and its process.

use std::net::SocketAddr;

use super::query;
use crate::data_dir::{DataDir, Node};
use crate::process::state::ProcessState;

/// The error text for a load balancer that does not reply on its UDP port for servers.
pub const NO_UDP_REPLY: &str = "no answer by UDP";

/// Advice for a command that a client port has denied access.
pub const AUTH_ADVICE: &str = "commands authenticate with the cluster's cluster.key in the data directory, or with \
     STORE_LOGIN, STORE_TLS_CA and STORE_TLS_IDENTITY";

/// Returns an explanation if one of `addresses` is a local load balancer's address for servers,
/// which was given by mistake instead of its client address.
pub(crate) fn explain_wrong_port(data_dir: &DataDir, addresses: &[SocketAddr]) -> Option<String> {
    let known = data_dir.load_balancers().ok()?;
    let (node, lb) = known.into_iter().find(|(_, lb)| addresses.contains(&lb.server))?;
    let name = node.name;
    let peer = lb.server;
    let client = lb.client;
    Some(format!("{peer} is the address of {name} for servers: commands must use {client}"))
}

/// Explains why the load balancer at `address` does not reply, and what to do. `error` is the error
/// that the request returned.
pub fn explain_no_reply(data_dir: &DataDir, address: SocketAddr, error: &str) -> String {
    if client::is_about_access(error) {
        return format!(
            "the load balancer at {address} rejected this command ({error}): {AUTH_ADVICE}"
        );
    }
    // The caller is already reporting a problem, so ignore an unreadable directory.
    let known = data_dir.load_balancers().unwrap_or_default();
    let found = known.iter().find(|(_, lb)| lb.server == address || lb.client == address);
    let for_clients = |name: &str, peer: SocketAddr| {
        format!("{address} is where {name} serves clients: servers register with it at {peer}")
    };

    // The load balancer is not in this data directory. If it replies to a status request, the user
    // has given its address for clients where the one for servers is needed.
    let Some((node, lb)) = found else {
        let lb = query::status(&[address]).ok().and_then(|status| status.lb);
        return match lb {
            Some(lb) => for_clients(&lb.name, lb.peer),
            None => format!(
                "no load balancer answers at {address} ({error}): is one running there, and can \
                 this host reach it? \
                 `store addlb` adds one here, `addsrv --join` names another"
            ),
        };
    };
    let name = &node.name;
    if error == NO_UDP_REPLY && lb.client == address {
        return for_clients(name, lb.server);
    }

    // The address is right, so look at the state of the process.
    let pid = node.running_pid();
    if let Some(why) = pid.and_then(|pid| node.explain_foreign_holder(pid)) {
        return why;
    }
    let is_stopped = |node: Node| node.running_pid().is_none();
    match pid {
        None if data_dir.nodes().unwrap_or_default().into_iter().all(is_stopped) => {
            "none of the directory's nodes is running: `store up` starts them".to_owned()
        }
        None => format!(
            "load balancer {name} at {address} is not running: start it with `store start \
                 {name}`"
        ),
        Some(pid) if ProcessState::of(pid) == ProcessState::Suspended => format!(
            "load balancer {name} at {address} is suspended (pid {pid}): `kill -CONT {pid}` \
             continues it"
        ),
        // The load balancer may be healthy, but overloaded.
        Some(pid) => format!(
            "load balancer {name} at {address} is running (pid {pid}), but gave no answer: \
                 {error}. If this persists, restart it: `store stop {name}`, then `store start \
                 {name}`"
        ),
    }
}
