//! Joins clusters into a [sharded deployment](model::shards), by carrying out the steps that
//! [`setup`] plans.
//!
//! [`form`] waits until each cluster has a leader, and checks that the clusters can connect to each
//! other. It then changes their [`Layout`]s, one compare-and-set at a time, and finally waits until
//! each cluster sees all shards serving.
//!
//! A new deployment is set up by a two-phase commit. The first cluster stores the intended layout,
//! called the *plan*. Each other cluster then stores a *reservation*, a layout that keeps it empty
//! for that plan. Finally the first cluster becomes active, which commits the plan, and the others
//! follow.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use client::transaction::TransactionError;
use cluster::control::{LbState, Party};
use cluster::shards::{ShardState, ShardStatus};
use cluster::status::Status;
use model::commands::{LAYOUT_CHANGED, SET_LAYOUT};
use model::settings::REQUIRE_TLS;
use model::shards::setup::{self, Candidate, Request, Step};
use model::shards::{Host, Layout, Stage};
use transport::{ClusterKey, ConnectError, Endpoint};

use super::connection::{REQUEST_TIMEOUT, Target, connect, read_layout};
use crate::data_dir::DataDir;
use crate::operator::query;
use crate::output::{CommandResult, Failure};

/// The minimum pause between two attempts to reach a cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long the cluster that a copy or a replacement succeeds has to reply, before it counts as
/// gone.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of attempts at a setup. It starts over whenever something else changes a
/// layout concurrently.
const MAX_CONFLICTS: usize = 100;

/// Makes `targets` the shards of one deployment, and returns the status of the first target. Waits
/// up to `wait` for all clusters to have leaders, and after the setup up to `wait` for each of
/// them to see all shards serving.
///
/// # Errors
/// Fails if a cluster is unreachable or cannot become a shard. The call can safely be repeated.
pub fn form(
    data_dir: &DataDir,
    targets: &[Target],
    request: Request,
    wait: Duration,
) -> CommandResult<Status> {
    let key = ClusterKey::load(&data_dir.key_file()).map_err(|error| {
        Failure::usage(format!(
            "{error}; use --dir to name the data directory with the cluster key"
        ))
    })?;
    let deadline = Instant::now() + wait;
    let mut statuses = Vec::new();
    for target in targets {
        let status = wait_for(target, deadline, |status| match status.leader {
            Some(_) => Ok(()),
            None => Err("it has no leader".to_owned()),
        })?;
        statuses.push(status);
    }
    targets
        .iter()
        .zip(&statuses)
        .try_for_each(|(target, status)| check_key(target, status, &key))?;
    check_compatible(targets, &statuses)?;
    // Without an existing shard, the setup would found a second deployment with all slots.
    if statuses.iter().all(|status| !status.is_shard) {
        statuses.iter().try_for_each(reject_lost_shard)?;
    }
    super::admission::admit(data_dir, targets, wait)?;
    // A vacant cluster has never served clients, so it has none that growing could break.
    let may_grow = request.grows && !statuses[0].is_shard;
    let grows = may_grow && !super::admission::is_vacant(data_dir, &targets[0], wait)?;
    let request = Request { grows, ..request };
    query::block_on(carry_out(targets, &statuses, request))??;

    // Clients can use the deployment once the load balancers have the new layouts and are connected
    // to the other shards. Query the first target last, because its status is the result.
    let mut statuses = targets.iter().rev().map(|target| await_shards(target, targets.len(), wait));
    let last = statuses.try_fold(None, |_, status| status.map(Some))?;
    Ok(last.expect("a deployment has at least one shard"))
}

/// Fails if `status` is that of an empty cluster in the place of a shard that has lost its data.
/// Such a cluster knows no other shards, which must not be taken to mean that there are none.
pub fn reject_lost_shard(status: &Status) -> CommandResult {
    match status.is_lost_shard {
        true => Err(Failure::refused(
            "this cluster stands in the place of a shard that has lost its data: restore a backup \
             of that shard, or run `store shards form` with --replace and a host of every shard",
        )),
        false => Ok(()),
    }
}

/// Waits until `target` has seen each of the `count` shards serving. It need not see them at the
/// same moment, because the links of a busy machine may break again and again.
fn await_shards(target: &Target, count: usize, wait: Duration) -> CommandResult<Status> {
    let mut seen = BTreeSet::new();
    wait_for(target, Instant::now() + wait, |status| {
        let serving = status.shards.iter().filter(|shard| shard.state == ShardState::Serving);
        seen.extend(serving.map(|shard| shard.id));
        match status.shards.iter().find(|shard| !seen.contains(&shard.id)) {
            Some(ShardStatus { id, state, .. }) => {
                Err(format!("it reports the state of shard {id} as '{}'", state.name()))
            }
            None if status.shards.len() < count => {
                Err("it does not list all shards yet".to_owned())
            }
            None => Ok(()),
        }
    })
}

/// Polls the status of `target` until it passes `check`.
fn wait_for(
    target: &Target,
    deadline: Instant,
    mut check: impl FnMut(&Status) -> Result<(), String>,
) -> CommandResult<Status> {
    let began = Instant::now();
    loop {
        match query::patient_status(&target.clients)
            .and_then(|status| check(&status).map(|()| status))
        {
            Ok(status) => return Ok(status),
            Err(why) if Instant::now() >= deadline => {
                return Err(Failure::unreachable(format!(
                    "{} is not ready: {why}; wait or fix the cause, and then repeat this command",
                    target.label
                )));
            }
            Err(_) => query::pause_polling(began, RETRY_INTERVAL),
        }
    }
}

/// Returns the live load balancers whose UDP addresses are in `status`, starting with the one that
/// produced it.
fn hosts(status: &Status) -> Vec<Host> {
    let own = status.lb.as_ref().map(|lb| Host { client: lb.client, peer: lb.peer });
    let live = status.load_balancers.iter().filter(|lb| lb.state == LbState::Live);
    let others = live.filter_map(|lb| Some(Host { client: lb.client, peer: lb.peer? }));
    own.into_iter().chain(others.filter(|host| Some(*host) != own)).collect()
}

/// Checks that the cluster accepts `key`, without which the other shards could not link to it.
fn check_key(target: &Target, status: &Status, key: &ClusterKey) -> CommandResult {
    let label = &target.label;
    let Some(Host { peer, .. }) = hosts(status).first().copied() else {
        return Err(Failure::usage(format!("{label} is not a load balancer")));
    };
    let greeted = query::block_on(async {
        let endpoint = Endpoint::for_operator(peer, key).map_err(|error| error.to_string())?;
        // A busy load balancer may abandon a handshake that it has begun.
        let deadline = Instant::now() + query::LONG_REPLY_TIMEOUT;
        let party = loop {
            match endpoint.connect_to_busy_peer(peer, query::LONG_REPLY_TIMEOUT).await {
                Err(error @ (ConnectError::Timeout { .. } | ConnectError::Broken { .. }))
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(error.retry_after()).await;
                }
                dialed => break dialed.map_err(|error| error.to_string())?.1.from,
            }
        };
        endpoint.close().await;
        let is_lb = matches!(party, Party::LoadBalancer { .. });
        is_lb.ok_or_else(|| "the node there is not a load balancer".to_owned())
    })?;
    greeted.map_err(|why| {
        Failure::refused(format!(
            "cannot connect to {label} at its UDP address {peer}: {why}; check that the port is \
             reachable and that all shards have the same cluster.key"
        ))
    })
}

/// Rejects clusters that could not reach each other because only some of them listen on a loopback
/// address. Also rejects a new shard that does not require TLS if the first cluster does.
fn check_compatible(targets: &[Target], statuses: &[Status]) -> CommandResult {
    let is_local = |status: &Status| hosts(status)[0].peer.ip().is_loopback();
    let lacks_tls = |status: &Status| {
        status.settings.iter().any(|it| it.name == REQUIRE_TLS && it.value == "false")
    };
    for (target, status) in targets.iter().zip(statuses).skip(1) {
        let [first, label] = [&targets[0].label, &target.label];
        if is_local(status) != is_local(&statuses[0]) {
            return Err(Failure::refused(format!(
                "only one of {first} and {label} listens on a loopback address, so they cannot \
                 reach each other: start both with --ip"
            )));
        }
        // A cluster that lists no shards is new to the deployment.
        if status.shards.is_empty() && lacks_tls(status) && !lacks_tls(&statuses[0]) {
            return Err(Failure::refused(format!(
                "{first} requires TLS, but {label} does not: give all shards certificates first"
            )));
        }
    }
    Ok(())
}

/// Reads the layouts of all targets, and applies the steps that [`setup::next_step`] plans until
/// none is left.
async fn carry_out(targets: &[Target], statuses: &[Status], request: Request) -> CommandResult {
    let clients = Vec::from_iter(targets.iter().map(|it| connect(&it.clients, REQUEST_TIMEOUT)));
    let mut candidates = Vec::<Candidate>::new();
    let mut conflicts = 0;
    while conflicts < MAX_CONFLICTS {
        conflicts += 1;
        // Read the first cluster last. Its plan is written before the reservations, so reading in
        // the opposite order finds the plan of every reservation, unless that plan was dropped.
        // Otherwise a concurrent setup could write both between two reads. The planner would then
        // see a reservation without a plan, and wrongly undo the reservation.
        let earlier = std::mem::take(&mut candidates);
        for index in (0..targets.len()).rev() {
            let mut candidate = read(&targets[index], &statuses[index], &clients[index]).await?;
            candidate.was_shard |= earlier.get(index).is_some_and(|it| it.was_shard);
            candidates.insert(0, candidate);
        }
        if request.readmits || request.replaces.is_some() {
            check_predecessors_are_gone(&candidates).await?;
        }
        loop {
            setup::mark_shards(&mut candidates);
            let request = Request { new_deployment: rand::random(), ..request };
            let step = setup::next_step(&candidates, request).map_err(Failure::refused)?;
            let Some(Step { index, layout }) = step else {
                // A slot is *missing* if its shard owns it but lacks its current keys, as after a
                // restore. With `--accept-loss`, the shard may have to delete outdated keys of
                // those slots before it can serve them. Keep polling until no slots are missing,
                // and do not count that as a conflict.
                let mut layouts = candidates.iter().filter_map(|it| it.layout.as_ref());
                if !request.accepts_loss || layouts.all(|it| it.moves.missing.is_empty()) {
                    return Ok(());
                }
                conflicts = 0;
                break;
            };
            let candidate = &mut candidates[index];
            let token = Layout::token(candidate.layout.as_ref());
            let json = layout.as_ref().map_or_default(Layout::to_string);
            match clients[index].command([SET_LAYOUT, &token, &json]).await {
                Ok(_) => candidate.layout = layout,
                // The layout has changed since it was read, so plan again.
                Err(TransactionError::Failed(why)) if why == LAYOUT_CHANGED => break,
                // The cluster has rejected the step. If its data have changed since they were read,
                // the step may be outdated, so plan again. Otherwise the error is final.
                Err(error @ TransactionError::Failed(_)) => {
                    let now = read(&targets[index], &statuses[index], &clients[index]).await?;
                    if now.contents == candidate.contents {
                        return Err(request_failure(&targets[index], &error));
                    }
                    break;
                }
                Err(error) => return Err(request_failure(&targets[index], &error)),
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Err(Failure::refused(
        "the shard layouts keep changing, probably because another `store shards form` is running: \
         stop that command, and repeat this one",
    ))
}

async fn read(
    target: &Target,
    status: &Status,
    client: &client::Cluster,
) -> CommandResult<Candidate> {
    let (layout, contents) =
        read_layout(client).await.map_err(|it| request_failure(target, &it))?;
    let hosts = hosts(status);
    let with_port = |name| format!("{name}:{}", hosts[0].peer.port());
    Ok(Candidate {
        label: target.label.clone(),
        cluster: status.cluster.map_or_default(|id| id.to_string()),
        names: target.host_name.iter().map(with_port).collect(),
        hosts,
        layout,
        contents,
        was_shard: target.is_shard,
    })
}

/// Fails if a cluster that is not among `candidates` still serves as one of the deployment's
/// shards. Admitting a restored copy or a replacement of that shard would give its slots a second
/// owner. Only the recorded addresses are tried, and a cluster that does not reply counts as gone.
async fn check_predecessors_are_gone(candidates: &[Candidate]) -> CommandResult {
    let layouts = candidates.iter().filter_map(|it| it.layout.as_ref());
    let members = layouts.flat_map(|it| it.current_members().map(|member| (it.deployment, member)));
    let is_listed = |cluster: &String| candidates.iter().any(|it| it.cluster == *cluster);
    let hosts = members.filter(|(_, member)| !is_listed(&member.cluster)).flat_map(
        |(deployment, member)| member.hosts.iter().map(move |host| (deployment, host.client)),
    );
    let hosts = BTreeSet::from_iter(hosts);

    // Give a busy predecessor time to reply. A stopped one refuses the connection at once.
    let addresses = Vec::from_iter(hosts.iter().map(|(_, address)| *address));
    let replies = query::ask_all(&addresses, PREDECESSOR_TIMEOUT).await;
    for ((deployment, address), _) in hosts.into_iter().zip(replies).filter(|(_, it)| it.is_ok()) {
        let layout = read_layout(&connect(&[address], PREDECESSOR_TIMEOUT)).await;
        if let Ok((Some(layout), _)) = layout
            && (layout.deployment, layout.stage) == (deployment, Stage::Active)
            && !is_listed(&layout.own_member().cluster)
        {
            return Err(Failure::refused(format!(
                "shard {} is still serving at {address}: stop all of its hosts first",
                layout.own
            )));
        }
    }
    Ok(())
}

fn request_failure(target: &Target, error: &TransactionError) -> Failure {
    let label = &target.label;
    match error {
        TransactionError::Failed(why) => {
            let why = why.trim_prefix("ERR ");
            Failure::refused(format!("{label} cannot become a shard: {why}"))
        }
        other => Failure::unreachable(format!("{label}: {other}; repeat this command to continue")),
    }
}
