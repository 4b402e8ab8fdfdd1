//! Detects and announces that a host is ready to serve.

use std::net::SocketAddr;

use base::os::systemd;
use client::Access;
use client::status::{self, Peer};
use cluster::readiness;
use cluster::status::{State, Status, Vote};
use config::Config;
use config::options::{JOIN, LISTEN, LOG_FORMAT, UNIX_ONLY, UNIX_SOCKET};
use config::values::LogFormat;
use serde_json::json;

use crate::data_dir::DataDir;
use crate::operator::{Cluster, query};
use crate::output::emit;
use crate::process::logging::logfile;
use crate::supervisor::Foreground;

/// Redis's readiness message, which scripts and Testcontainers wait for on standard output.
pub(super) const READY: &str = "Ready to accept connections";

/// Returns the client address if the cluster is serving there, or `None` if it is not ready yet.
/// `own` is the client address of the host's load balancer.
pub(super) fn serving_address(
    options: &Config,
    process: &Foreground,
    own: Option<SocketAddr>,
) -> Option<SocketAddr> {
    let status = match process.memory() {
        Some(memory) => {
            let access = Access::by_key(&memory.key);
            let asked = query::block_on(status::ask(
                bound_address(options, own?),
                query::REPLY_TIMEOUT,
                &access,
            ));
            asked.ok()?.and_then(Peer::load_balancer).ok()?
        }
        None => Cluster::from_data_dir(&process.data_dir).ok()?.status().ok()?,
    };
    readiness::check_balancer(&status).ok()?;
    let has_roles = !options.is_set(JOIN) || servers_have_roles(&process.data_dir, &status);
    status.lb.filter(|_| has_roles).map(|lb| lb.client)
}

/// Returns whether all of this host's running servers are voters or standbys. In a rolling restart,
/// operators stop the next host as soon as this one is ready. If this host's server could not vote
/// yet, stopping the next one could cost the cluster its majority.
fn servers_have_roles(data_dir: &DataDir, status: &Status) -> bool {
    let has_role = |peer| {
        let mut live =
            status.servers.values().filter(|it| it.peer == peer && it.state == State::Live);
        live.any(|server| server.vote == Some(Vote::Voter) || server.standby)
    };
    let servers = data_dir.servers().unwrap_or_default();
    servers
        .iter()
        .all(|(node, own)| own.removed || node.running_pid().is_none() || has_role(own.peer))
}

/// Returns the address at which the client port is bound, which `--listen` overrides.
fn bound_address(options: &Config, client: SocketAddr) -> SocketAddr {
    SocketAddr::new(options.given(LISTEN).unwrap_or(client.ip()), client.port())
}

/// Announces to systemd, the log file and standard output that clients are served at this address.
pub(super) fn announce(options: &Config, client: SocketAddr) {
    let socket = options.get(UNIX_SOCKET).filter(|_| options.get(UNIX_ONLY));
    let at =
        socket.map_or(bound_address(options, client).to_string(), |it| it.display().to_string());
    let message = format!("{READY} at {at}");
    systemd::started(&message);
    let line = match options.get(LOG_FORMAT) {
        LogFormat::Text => message,
        LogFormat::Json => {
            let now = jiff::Timestamp::now().to_string();
            json!({ "timestamp": now, "level": "INFO", "fields": { "message": message } })
                .to_string()
        }
    };
    logfile::copy(format!("{line}\n").as_bytes());
    emit!("{line}");
}
