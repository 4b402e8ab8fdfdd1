//! `store shards`: manages a sharded *deployment*, which is a set of clusters (its *shards*) that
//! divide the databases and hash slots among them.
//!
//! A subcommand that moves slots describes the desired distribution as a [`Goal`]. To *reach* the
//! goal is to plan the moves, start them and wait for them to finish. A [`Target`] is a cluster
//! that is or will become a shard, identified by the client addresses of its load balancers.

use std::time::Duration;

use base::input::Address;
use client_tools::lbs;
use cluster::shards::{describe_slots, is_database_0_whole};
use host::data_dir::DataDir;
use host::operator::shards::{self, Deployment, Goal, Scope, Target};
use host::operator::{Cluster, ClusterArgs, query, settings};
use host::output::{self, CommandResult, Failure, say};
use model::settings::CLUSTER_CLIENTS;
use model::shards::setup::Request;
use model::shards::{ShardId, SlotRange, Slots, Transfer, slot_of};

use crate::command_line::{
    AddShardsArgs, DryRunArgs, FormArgs, MoveSlotsArgs, RemoveShardsArgs, ShardsAction, ShardsArgs,
    SpreadArgs,
};

/// What an operator can do with further shards while database 0 is whole.
const WAYS_TO_USE_SHARDS: &str = "Move a whole database to another shard with `store shards move \
    --database N --to S`, or divide database 0 among all shards with `store shards spread`";

/// Runs `store shards`.
pub(crate) fn run(ShardsArgs { action, cluster }: &ShardsArgs) -> CommandResult {
    match action {
        ShardsAction::Form(_) if cluster.lbs.typed().is_some() => Err(Failure::usage(
            "`store shards form` does not use --lb. List one host of each shard instead, as in \
             `store shards form a:6379 b:6379`",
        )),
        ShardsAction::Form(args) => form(cluster, args),
        ShardsAction::Add(args) => add(&Cluster::find(cluster)?, args),
        ShardsAction::Remove(args) => remove(cluster, args),
        ShardsAction::Move(MoveSlotsArgs { database, slots, key, to, preview }) => {
            let deployment = find_deployment(cluster)?;
            require_shard(&deployment, *to)?;
            if let Some(db) = database {
                let has_moved = deployment.move_database(*db, *to, preview.dry_run)?;
                return if preview.dry_run {
                    Ok(())
                } else {
                    print_deployment(&deployment, has_moved)
                };
            }
            let keys = key.iter().map(|key| SlotRange::single(slot_of(key.as_bytes())));
            let slots = &Slots::from_iter(keys) | &slots.clone().unwrap_or_default();
            divide(&deployment, &Goal::Gathered(Transfer { to: *to, slots }), preview)
        }
        ShardsAction::Balance(preview) => divide(&find_deployment(cluster)?, &Goal::Even, preview),
        ShardsAction::Spread(args) => spread(&find_deployment(cluster)?, args),
        ShardsAction::Cancel => {
            let deployment = find_deployment(cluster)?;
            match deployment.cancel()? {
                true => say!("The moves are cancelled."),
                false => say!("There were no moves to cancel."),
            }
            print_deployment(&deployment, false)
        }
    }
}

fn form(cluster: &ClusterArgs, args: &FormArgs) -> CommandResult {
    let data_dir = &DataDir::at(cluster.data_dir.dir())?;
    let targets = match &args.hosts[..] {
        [] => local_targets(data_dir)?,
        hosts => named_targets(hosts, args.wait)?,
    };
    let request = Request {
        readmits: args.readmit,
        replaces: args.replace,
        accepts_loss: args.accept_loss,
        ..Request::default()
    };
    let status = shards::form(data_dir, &targets, request, args.wait)?;
    let deployment = Deployment::of(&status, &targets[0].clients);
    deployment.await_returning_slots(args.wait)?;
    if let Some(is_on) = args.cluster_clients {
        set_cluster_clients(&cluster.at(&targets[0].clients), is_on)?;
    }
    // Unlike `Goal::Even`, this moves slots only if a shard has none, or if an earlier move is
    // unfinished or has failed. Repeating `form` thus keeps a distribution that an operator chose.
    let goal = Goal::NoEmptyShard;
    match (args.balance, args.auto_balance) {
        (true, _) => divide(&deployment, &goal, &DryRunArgs { dry_run: false }),
        (_, true) => use_new_shards(&deployment, &goal),
        _ => print_deployment(&deployment, false),
    }
}

fn set_cluster_clients(cluster: &ClusterArgs, is_on: bool) -> CommandResult {
    let values = settings::Values::from([(CLUSTER_CLIENTS.to_owned(), Some(is_on.to_string()))]);
    let changed = Scope::find(cluster, false)?.change(|shard| {
        match shard.settings.get(CLUSTER_CLIENTS) == Some(is_on) {
            true => Ok(()),
            false => settings::change(&shard.cluster, values.clone()).map(drop),
        }
    });
    changed.map(drop)
}

fn add(cluster: &Cluster, args: &AddShardsArgs) -> CommandResult {
    let clients = cluster.clients().map_err(Failure::unreachable)?;
    let status = query::patient_status(&clients).map_err(Failure::unreachable)?;
    let deployment = Deployment::of(&status, &clients);

    // Skip the hosts that are already shards, as they may be if an earlier run was interrupted. A
    // shard is recognized by its cluster id or by a load balancer's address.
    let mut added = named_targets(&args.hosts, args.wait)?;
    added.retain(|target| {
        let id = query::patient_status(&target.clients)
            .ok()
            .and_then(|it| it.cluster)
            .map(|it| it.to_string());
        let is_listed = status.shards.iter().any(|shard| Some(&shard.cluster) == id.as_ref());
        !is_listed && (status.shards.is_empty() || deployment.shard_at(&target.clients).is_none())
    });
    if args.preview.dry_run {
        let spreads = status.is_vacant || deployment.serves_cluster_clients()?;
        return deployment.preview(&Goal::Even, added.len(), spreads);
    }
    let targets = [deployment.targets(), added].concat();
    let request = Request { grows: true, ..Request::default() };
    let status = shards::form(cluster.data_dir(), &targets, request, args.wait)?;
    use_new_shards(&Deployment::of(&status, &targets[0].clients), &Goal::Even)
}

/// Moves hash slots to reach `goal`, and prints the shards. A whole database 0 stays where it is,
/// unless its clients expect a Redis Cluster and there are several shards.
pub(super) fn use_new_shards(deployment: &Deployment, goal: &Goal) -> CommandResult {
    if deployment.is_whole()? {
        if deployment.ids().count() == 1 || !deployment.serves_cluster_clients()? {
            return print_deployment(deployment, false);
        }
        deployment.spread()?;
    }
    reach_and_print(deployment, goal)
}

/// Moves hash slots to reach `goal`, or with `--dry-run` only prints the moves. Fails if database 0
/// is whole, unless its clients expect a Redis Cluster.
fn divide(deployment: &Deployment, goal: &Goal, preview: &DryRunArgs) -> CommandResult {
    let is_whole = deployment.is_whole()?;
    if is_whole && !deployment.serves_cluster_clients()? {
        return Err(Failure::refused(format!(
            "no slots were moved, because database 0 is whole, and dividing it could break its \
             clients. {WAYS_TO_USE_SHARDS}"
        )));
    }
    if preview.dry_run {
        return deployment.preview(goal, 0, true);
    }
    if is_whole {
        deployment.spread()?;
    }
    reach_and_print(deployment, goal)
}

/// Spreads database 0 if its traffic allows that, and gives each shard a share of its slots.
fn spread(deployment: &Deployment, args: &SpreadArgs) -> CommandResult {
    if !deployment.is_whole()? {
        say!("Database 0 is already spread.");
    } else if !args.force {
        deployment.audit(args.watch)?;
    }
    // Repeating the command completes its moves, but keeps a distribution that an operator chose.
    let goal = Goal::NoEmptyShard;
    if args.preview.dry_run {
        return deployment.preview(&goal, 0, true);
    }
    deployment.spread()?;
    reach_and_print(deployment, &goal)
}

/// Moves all slots and databases of the chosen shards to the others, and then removes those shards
/// from the deployment. Their nodes keep running until the operator stops them.
fn remove(cluster: &ClusterArgs, args: &RemoveShardsArgs) -> CommandResult {
    // A cluster that has not become a shard, as after an interrupted setup, counts as shard 1.
    if args.above.is_some_and(|it| it > 0) && is_unsharded(cluster)? {
        say!("No shard needs to be removed.");
        return Ok(());
    }
    let mut deployment = find_deployment(cluster)?;
    args.shards.iter().try_for_each(|id| require_shard(&deployment, *id))?;
    let is_leaving =
        |id: &ShardId| args.shards.contains(id) || args.above.is_some_and(|it| *id > it);
    let leaving = Vec::from_iter(deployment.ids().filter(is_leaving));
    if leaving.is_empty() {
        say!("No shard needs to be removed.");
        return Ok(());
    }
    if leaving.len() == deployment.ids().count() {
        return Err(Failure::refused("cannot remove all shards: at least one shard must stay"));
    }

    // With `store up --shards`, the data directories of the other shards (the *further shards*) are
    // inside that of the first shard, so the first shard cannot be removed while there are any.
    let data_dir = DataDir::at(cluster.data_dir.dir())?;
    let shard_in = |dir: &DataDir| {
        // The recorded addresses also identify a shard that is stopped.
        let recorded = dir.load_balancers().ok()?.into_iter().map(|(_, lb)| lb.client);
        deployment
            .shard_at(&Vec::from_iter(recorded))
            .or_else(|| deployment.shard_at(&Cluster::from_data_dir(dir).ok()?.clients().ok()?))
    };
    let local = Vec::from_iter(data_dir.further_shards().map(|dir| (shard_in(&dir), dir)));
    if let Some(id) = (!local.is_empty()).then_some(&data_dir).and_then(shard_in).filter(is_leaving)
    {
        return Err(Failure::refused(format!(
            "cannot remove shard {id}, because it uses the data directory {}, which the other \
             shards need: remove another shard",
            data_dir.dir().display()
        )));
    }
    if args.preview.dry_run {
        return deployment.preview(&Goal::Drained(leaving), 0, false);
    }
    let has_moved = deployment.remove(cluster, &leaving, args.accept_loss, |id, is_running| {
        let advice = match local.iter().find(|(shard, _)| *shard == Some(id)) {
            Some((_, dir)) => {
                // Keep `store up` from starting this shard again.
                dir.mark_shard_as_removed()?;
                let dir = output::suggestions::quoted_path(dir.dir());
                format!("run `store down --dir {dir}`, and delete that directory")
            }
            None => "stop its hosts".to_owned(),
        };
        match is_running {
            true => say!(
                "Shard {id} is removed, but keeps forwarding or redirecting its clients. Once they have \
                 disconnected, {advice}."
            ),
            false => say!("Shard {id} is removed. If any of its nodes still run, {advice}."),
        }
        Ok(())
    })?;
    print_deployment(&deployment, has_moved)
}

/// Returns whether the cluster is known not to be a shard. Without a leader, it is not known.
fn is_unsharded(cluster: &ClusterArgs) -> CommandResult<bool> {
    let status = Cluster::find(cluster)?.status().map_err(Failure::unreachable)?;
    shards::reject_lost_shard(&status)?;
    Ok(status.leader.is_some() && !status.is_shard && status.shards.is_empty())
}

/// Returns the deployment of the shard that `cluster` names.
fn find_deployment(cluster: &ClusterArgs) -> CommandResult<Deployment> {
    let clients = Cluster::find(cluster)?.clients().map_err(Failure::unreachable)?;
    let status = query::patient_status(&clients).map_err(Failure::unreachable)?;
    match status.shards.is_empty() {
        true => Err(Failure::refused(
            "this cluster is not sharded: add shards with `store shards add` or \
             `store up --shards`",
        )),
        false => Ok(Deployment::of(&status, &clients)),
    }
}

fn require_shard(deployment: &Deployment, id: ShardId) -> CommandResult {
    let ids = Vec::from_iter(deployment.ids().map(|id| id.to_string())).join(", ");
    let unknown = || Failure::refused(format!("there is no shard {id}; the shards are {ids}"));
    deployment.ids().any(|known| known == id).ok_or_else(unknown)
}

fn named_targets(hosts: &[String], wait: Duration) -> CommandResult<Vec<Target>> {
    hosts.iter().map(|host| named_target(host, wait)).collect()
}

/// Resolves a host from the command line. A name may take up to `wait` to appear in DNS, as it does
/// on Kubernetes while the pods start.
fn named_target(host: &str, wait: Duration) -> CommandResult<Target> {
    let address = Address::parse_client_address(host).map_err(Failure::usage)?;
    let began = std::time::Instant::now();
    let clients = loop {
        match lbs::resolve(host, lbs::CLIENT_PORT) {
            Err(_) if address.is_hostname() && began.elapsed() < wait => {
                std::thread::sleep(Duration::from_millis(500));
            }
            resolved => break resolved.map_err(Failure::usage)?,
        }
    };
    let host_name = address.is_hostname().then(|| address.host.clone());
    Ok(Target { label: address.to_string(), clients, host_name, is_shard: false })
}

/// Returns the shards in a data directory: its own cluster, followed by those that `store up
/// --shards` has created inside it.
pub(super) fn local_targets(data_dir: &DataDir) -> CommandResult<Vec<Target>> {
    if data_dir.load_balancers()?.is_empty() {
        return Err(Failure::usage(format!(
            "{} has no load balancer: name one host of each shard",
            data_dir.dir().display()
        )));
    }
    let dirs = std::iter::once(data_dir.clone()).chain(data_dir.further_shards());
    let targets = dirs.map(|dir| {
        let clients = Cluster::from_data_dir(&dir)?.clients().map_err(Failure::unreachable)?;
        Ok(Target {
            label: dir.dir().display().to_string(),
            clients,
            host_name: None,
            is_shard: false,
        })
    });
    targets.collect()
}

/// Moves slots to reach `goal`, and prints the shards.
fn reach_and_print(deployment: &Deployment, goal: &Goal) -> CommandResult {
    print_deployment(deployment, deployment.reach(goal)?)
}

/// Prints the shards and advice on what to do next. `has_moved` is whether this command has moved
/// slots, which makes earlier backups outdated.
pub(super) fn print_deployment(deployment: &Deployment, has_moved: bool) -> CommandResult {
    let shards = deployment.settled_status()?.shards;
    let is_whole = is_database_0_whole(&shards);
    say!("{}", output::shards::render(&shards).trim_end());
    for shard in shards.iter().filter(|shard| !shard.moves.missing.is_empty()) {
        say!(
            "Shard {} lacks the keys of {}, because a shard was restored or replaced \
             after they began to move. Restore a newer backup, or run `store shards form \
             --accept-loss` to go on without those keys.",
            shard.id,
            describe_slots(&shard.moves.missing, is_whole)
        );
    }
    if has_moved {
        say!("Earlier backups do not reflect the move. Take new ones with `store backup DIR`.");
    } else if is_whole && shards.iter().any(|shard| shard.databases.is_empty()) {
        say!("Some shards have no data. {WAYS_TO_USE_SHARDS}.");
    } else if !is_whole && shards.iter().any(|shard| shard.owned().is_empty()) {
        say!("Some shards have no slots. To divide the slots evenly, run `store shards balance`.");
    }
    Ok(())
}
