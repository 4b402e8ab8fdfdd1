//! Reads and changes the replicated settings of one cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::telemetry::audit;
use client::status::Peer;
use cluster::control::Order;
use cluster::status::Status;
use model::settings::{Change, ClusterSettings, FilePasswords, Source};
use serde::Deserialize;

use super::{Cluster, ClusterArgs, orders, query};
use crate::output::{CommandResult, Failure};

/// How long to wait for all live nodes to confirm a committed change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between checks of whether the nodes have applied a change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// New values by setting name. `None` unsets a setting.
pub type Values = BTreeMap<String, Option<String>>;

/// The leader's reply to [`Order::ReadSettings`].
#[derive(Deserialize)]
pub(super) struct LeaderSettings {
    #[serde(flatten)]
    pub(super) settings: ClusterSettings,
    /// The format that the cluster writes.
    pub(super) format: u32,
    /// Whether the cluster has yet to adopt its servers' options.
    #[serde(default)]
    pub(super) is_adopting: bool,
    /// The passwords in the leader's users file.
    #[serde(default)]
    pub(super) file_passwords: FilePasswords,
}

impl LeaderSettings {
    pub(super) fn read(cluster: &ClusterArgs) -> CommandResult<LeaderSettings> {
        let json = orders::send_order(cluster, &Order::ReadSettings)?;
        serde_json::from_str(&json)
            .map_err(|error| Failure::refused(format!("the settings cannot be read: {error}")))
    }
}

/// Fetches the current settings from the leader.
pub fn read(cluster: &ClusterArgs) -> CommandResult<ClusterSettings> {
    Ok(LeaderSettings::read(cluster)?.settings)
}

/// Fetches the cluster's status from a load balancer, or else from the servers.
pub fn fetch_status(cluster: &Cluster) -> CommandResult<Status> {
    cluster
        .status()
        .or_else(|why| cluster.status_from_servers()?.ok_or_else(|| Failure::unreachable(why)))
}

/// Changes settings as an operator, waits until all live nodes have applied the change, and returns
/// the resulting status.
pub fn change(args: &ClusterArgs, values: Values) -> CommandResult<Status> {
    let unsets = values.values().any(Option::is_none);
    submit(args, Change { source: operator(), values })?;
    if unsets {
        // Servers report their options every second, and the cluster may then adopt them in place
        // of the unset values. Wait for one such round.
        std::thread::sleep(Duration::from_millis(1200));
    }
    await_propagation(args)
}

/// Returns the source for a new order of the user who runs this command.
pub(super) fn operator() -> Source {
    Source::Operator { who: audit::current_user_and_host(), order: rand::random() }
}

/// Has the leader commit `change`.
pub(super) fn submit(args: &ClusterArgs, change: Change) -> CommandResult {
    orders::send_order(args, &Order::Configure { change }).map(drop)
}

/// Waits until every live node reports at least the leader's version of the settings, and returns
/// the resulting status.
pub(super) fn await_propagation(args: &ClusterArgs) -> CommandResult<Status> {
    let version = read(args)?.version();
    let cluster = Cluster::find(args)?;
    let lbs = cluster.clients().unwrap_or_default();
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let lagging =
            fetch_status(&cluster).map(|status| (lagging_nodes(&lbs, &status, version), status));
        match lagging {
            Ok((lagging, status)) if lagging.is_empty() => return Ok(status),
            _ if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            lagging => {
                let why = lagging.map_or_else(
                    |failure| failure.message,
                    |(lagging, _)| format!("{} did not confirm it yet", lagging.join(", ")),
                );
                return Err(Failure::unreachable(format!(
                    "the change is committed, and each node applies it as soon as it \
                         receives it, but {why}"
                )));
            }
        }
    }
}

/// Returns the names of the live nodes whose settings are older than `version`.
fn lagging_nodes(lbs: &[SocketAddr], status: &Status, version: u64) -> Vec<String> {
    let live = status.servers.iter().filter(|(_, it)| it.state.is_live() && it.vote.is_some());
    let servers =
        live.filter(|(_, it)| it.said.as_ref().is_some_and(|it| it.settings_version < version));
    let lbs = query::query_all(lbs).unwrap_or_default();
    let lbs = lbs.into_iter().flatten().filter_map(|peer| Peer::load_balancer(peer).ok()?.lb);
    let lbs = lbs.filter(|lb| lb.settings_version < version).map(|lb| lb.name);
    servers.map(|(name, _)| name.clone()).chain(lbs).collect()
}
