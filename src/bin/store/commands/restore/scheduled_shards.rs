//! `store restore --from` for a sharded deployment: finds the scheduled backups of each shard, and
//! chooses states that together cover every slot.
//!
//! The first shard writes to the location that the user names, and shard N to its subdirectory
//! `shard-N`. Either may hold the backups of several clusters, so the layouts in the backups that
//! are already loaded decide which shards exist, and which cluster acts as each of them.

use std::collections::{BTreeMap, BTreeSet};

use host::output::{CommandResult, Failure, complain, say};
use model::shards::{Member, ShardId, coverage};
use tools::backup::repository::Location;
use tools::backup::restore::ReplayTarget;

use super::Restored;
use super::deployment::{States, accept_gap, layout_of, layouts};
use super::scheduled::Archive;
use crate::command_line::RestoreArgs;

/// Loads what the scheduled backups at `location` hold: a whole deployment if they are those of its
/// first shard and of others, and otherwise one cluster.
pub(super) fn load(location: &Location, args: &RestoreArgs) -> CommandResult<Restored> {
    let cluster = args.cluster.as_deref();
    if let Some(id) = args.shard {
        return open_shard(location, id, cluster)?.load(args).map(Restored::cluster);
    }
    let first = Archive::open(location, cluster)?;
    let state = first.load(args)?;
    // A server's log and a log index belong to one cluster, so they select that cluster alone.
    let is_single = args.log.is_some() || matches!(args.until, Some(ReplayTarget::Index(_)));
    if is_single || layout_of(&state).is_none_or(|it| it.own != 1 || !it.is_established()) {
        return Ok(Restored::cluster(state));
    }

    let mut archives = BTreeMap::from([(1, first)]);
    let mut states = States::from([(1, state)]);
    let mut sought = BTreeSet::new();
    while let Some(member) = next_member(&states, &sought) {
        let id = member.id;
        let of_shard =
            |it: Failure| Failure { message: format!("shard {id}: {}", it.message), ..it };
        sought.insert((id, member.cluster.clone()));
        let Some(archive) = find(location, &member, states.contains_key(&id)).map_err(of_shard)?
        else {
            complain!("store: {} has no backup of shard {id}.", location.of_shard(id));
            continue;
        };
        let state = archive.load(args).map_err(of_shard)?;
        let deployment = layout_of(&states[&1]).map(|it| it.deployment);
        match layout_of(&state).is_some_and(|it| it.own == id && Some(it.deployment) == deployment)
        {
            true => _ = (states.insert(id, state), archives.insert(id, archive)),
            false => complain!("store: that state is not one of shard {id} of this deployment."),
        }
    }
    // Each shard may have a location of its own, in which case they are restored one at a time.
    if states.len() == 1 && !sought.is_empty() && !args.accept_loss {
        return Ok(Restored::cluster(states.remove(&1).expect("the first shard is loaded")));
    }
    close_gap(&mut states, &archives, args)?;
    Ok(Restored::Deployment(states))
}

/// Returns a shard that has no state yet, or whose state comes from a cluster that has since been
/// replaced. `sought` holds the shards and clusters that have already been looked for.
fn next_member(states: &States, sought: &BTreeSet<(ShardId, String)>) -> Option<Member> {
    let is_needed = |member: &&Member| {
        let loaded = states.get(&member.id).and_then(layout_of);
        loaded.is_none_or(|layout| layout.own_member().claim() < member.claim())
            && !sought.contains(&(member.id, member.cluster.clone()))
    };
    coverage::overview(&layouts(states))?.current_members().find(is_needed).cloned()
}

/// Finds the backups of the cluster that acts as the shard `member`. If that cluster has written
/// none and the shard has no state yet (`is_loaded`), falls back to the only cluster in the shard's
/// subdirectory, which may be its predecessor.
fn find(location: &Location, member: &Member, is_loaded: bool) -> CommandResult<Option<Archive>> {
    let own = location.of_shard(member.id);
    for place in [&own, location] {
        if let Some(archive) = Archive::find(place, &member.cluster)? {
            return Ok(Some(archive));
        }
    }
    if is_loaded { Ok(None) } else { Archive::find(&own, "") }
}

/// Opens the backups of the shard `id`. `cluster` may name that shard's cluster, or the cluster of
/// the first shard, so that one command line fits all shards.
fn open_shard(location: &Location, id: ShardId, cluster: Option<&str>) -> CommandResult<Archive> {
    if let Some(cluster) = cluster.filter(|_| id > 1)
        && let Some(first) = Archive::find(location, cluster)?
        && let Some(member) = first.newest_layout().as_ref().and_then(|it| it.member(id))
        && let Some(archive) = find(location, member, false)?
    {
        return Ok(archive);
    }
    Archive::open(&location.of_shard(id), cluster)
}

/// Makes sure that `states` cover every slot. With `--allow-older`, takes the shards that know of a
/// move which the target's backups lack back to a state before that move.
fn close_gap(
    states: &mut States,
    archives: &BTreeMap<ShardId, Archive>,
    args: &RestoreArgs,
) -> CommandResult {
    let Err(newest_gap) = coverage::check(&layouts(states)) else { return Ok(()) };
    if !args.allow_older || args.accept_loss {
        let advice = match newest_gap.behind.iter().all(|id| states.contains_key(id)) {
            true => "Add --allow-older for a state from before they moved",
            false => "Restore the shards one at a time with --shard if their backups are elsewhere",
        };
        return accept_gap(&newest_gap, args, advice);
    }
    let no_older = || accept_gap(&newest_gap, args, "No older backups cover them. Choose others");
    while let Err(gap) = coverage::check(&layouts(states)) {
        if gap.ahead.is_empty() {
            return no_older();
        }
        for id in gap.ahead {
            say!("Shard {id} needs a state from before {} moved.", gap.slots.describe());
            let older = archives[&id].load_before_move(&states[&id])?;
            match older.filter(|state| layout_of(state).is_some_and(|it| it.own == id)) {
                Some(state) => _ = states.insert(id, state),
                None => return no_older(),
            }
        }
    }
    complain!("store: this is older than requested, as --allow-older permits: {newest_gap}");
    Ok(())
}
