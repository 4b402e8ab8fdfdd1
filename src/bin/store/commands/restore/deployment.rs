//! Restores all shards of a deployment into one data directory, in which `store up` starts them.
//!
//! The result is a new deployment with its own id, so it can run next to the original, and its
//! shards need no readmission. Nothing is written until the backups are known to
//! [cover](coverage) every slot. The first shard's server is put in place last, so a restore that
//! is killed earlier can be repeated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster::ids::ClusterId;
use host::data_dir::DataDir;
use host::output::{CommandResult, Failure, complain, say, suggestions};
use model::shards::coverage::{self, Gap};
use model::shards::{Host, Layout, ShardId};
use storage::replay::ReplayedState;

use super::{create_key, create_server, read_backup_file, reserve_addresses};
use crate::command_line::RestoreArgs;
use crate::commands::backup::set;

/// The state to restore for each shard. Every state has a layout.
pub(super) type States = BTreeMap<ShardId, ReplayedState>;

/// Returns the shard layout in `state`, if it has one.
pub(super) fn layout_of(state: &ReplayedState) -> Option<&Layout> {
    state.keystore.settings().joined_layout()
}

/// Returns the layouts in `states`.
pub(super) fn layouts(states: &States) -> Vec<Layout> {
    states.values().filter_map(layout_of).cloned().collect()
}

/// Loads the `files` of a set that `store backup` has written.
pub(super) fn load_set(
    files: &BTreeMap<ShardId, PathBuf>,
    args: &RestoreArgs,
    data_dir: &DataDir,
) -> CommandResult<States> {
    if args.log.is_some() {
        return Err(Failure::usage("--log names the log of one shard: choose it with --shard"));
    }
    if let Err(gap) = coverage::check(&set::read_layouts(files)?) {
        accept_gap(&gap, args, "Choose a complete set of backups")?;
    }
    files.iter().map(|(id, file)| Ok((*id, read_backup_file(file, data_dir)?.0))).collect()
}

/// Fails because of `gap`, unless `--accept-loss` is given. `advice` names a way to avoid the gap.
pub(super) fn accept_gap(gap: &Gap, args: &RestoreArgs, advice: &str) -> CommandResult {
    match args.accept_loss {
        true => {
            complain!("store: warning: {gap}");
            Ok(())
        }
        false => Err(Failure::refused(format!(
            "{gap}, so nothing was restored. {advice}, or add --accept-loss to restore all other \
             keys"
        ))),
    }
}

/// Creates the first server of each shard. Returns whether all slots have their keys.
pub(super) fn create(
    mut states: States,
    args: &RestoreArgs,
    data_dir: &DataDir,
) -> CommandResult<bool> {
    // Keep all sockets open until the end, so that no two shards choose the same port.
    let mut sockets = BTreeMap::new();
    let layouts = coverage::restore_deployment(&layouts(&states), rand::random(), |id| {
        let is_first = sockets.is_empty();
        let bound = reserve_addresses(data_dir, &args.place.options(), &args.name, id, is_first)?;
        // The shard has no load balancer yet. `store up` replaces this entry once it has one.
        let host = Host { client: bound.client_address, peer: bound.peer_address };
        sockets.insert(id, bound);
        Ok::<_, Failure>((ClusterId(rand::random()).to_string(), host))
    })?;
    let Some((first, further)) = layouts.split_first() else {
        return Err(Failure::refused(
            "all backups are of shards that have left their deployment: add the backups of the \
             other shards",
        ));
    };

    create_key(data_dir)?;
    let mut create_shard = |layout: &Layout, dir: &DataDir| {
        let state = states.remove(&layout.own).expect("each layout comes from a state");
        let Host { client, peer } = layout.own_member().hosts[0];
        create_server(args, dir, state, (client, peer), Some(layout.clone()))
    };
    for layout in further {
        create_shard(layout, &data_dir.begin_shard_restore(layout.own)?)?;
    }
    create_shard(first, data_dir)?;
    data_dir.commit_shard_restores();
    Ok(layouts.iter().all(|layout| layout.moves.missing.is_empty()))
}

/// Rejects a data directory that has shards already, because they would become part of the restored
/// deployment.
pub(super) fn ensure_no_shards(data_dir: &DataDir) -> CommandResult {
    data_dir.shard_dirs().next().map_or(Ok(()), |shard| {
        Err(Failure::refused(format!(
            "{} already exists, and a restore never changes an existing shard: choose another \
             directory with --dir, or restore a single shard with --shard",
            shard.dir().display()
        )))
    })
}

/// Prints how to start the deployment in `dir`. `is_complete` is whether all slots have their keys.
pub(super) fn print_next_steps(dir: &Path, is_complete: bool) {
    say!(
        "\nThe shards form a new deployment in {}. Type next, to start it on this machine:\n  {}",
        dir.display(),
        suggestions::complete_command_line("store up")
    );
    if !is_complete {
        say!(
            "Then run `store shards form --accept-loss` to serve the missing slots and databases \
             without their keys."
        );
    }
}
