//! Checks the shards of a [sharded deployment](model::shards). A *shard* is a cluster that owns
//! whole databases, or some of the 16,384 *slots* of database 0. The *own* shard is the one that
//! produced the status.

use super::finding::{Finding, Kind};
use crate::shards::{ShardState, ShardStatus, describe_slots, is_database_0_whole};
use crate::status::Status;

/// Returns the findings about each shard: its state, the settings in which it differs from the own
/// shard, and its slot moves.
pub(super) fn check(status: &Status) -> Vec<Finding> {
    if status.is_vacant {
        return vec![Finding::new(
            Kind::ShardDown,
            "this cluster serves no keys, because it serves only as a shard and is none yet",
            "join it to a deployment with `store shards form`. If it takes the place of a shard \
             that has lost its data, restore a backup instead, or add --replace",
        )];
    }
    let own = status.shards.iter().find(|shard| shard.is_own).map_or(0, |shard| shard.id);
    let differing = status.shards.iter().filter(|shard| !shard.differing_settings.is_empty());
    let differing = differing.map(|shard| {
        let names = shard.differing_settings.join(", ");
        Finding::new(
            Kind::ShardsDiffer,
            format!("shards {own} and {} differ in these settings: {names}", shard.id),
            "repeat the change with `store user` or `store config set`, which act on all shards. \
             Repeat Redis commands and edits of configuration files on each shard",
        )
    });
    let moves = status.shards.iter().flat_map(|shard| check_moves(status, shard));
    status.shards.iter().filter_map(check_state).chain(differing).chain(moves).collect()
}

/// Reports an aborted move, slots whose keys were lost in a restore, and a scheduled backup that
/// predates a move.
fn check_moves(status: &Status, shard: &ShardStatus) -> impl Iterator<Item = Finding> + use<> {
    let ShardStatus { id, moves, .. } = shard;
    let failed = moves.failure.as_ref().map(|why| {
        Finding::new(
            Kind::SlotMoveFailed,
            format!("shard {id} has aborted a slot move: {why}"),
            "no data were lost. Fix the cause and repeat the command that started the move, or \
             abandon the move with `store shards cancel`",
        )
    });
    let missing = (!moves.missing.is_empty()).then(|| {
        Finding::new(
            Kind::SlotsMissing,
            format!(
                "shard {id} lacks the keys of {} and does not serve them, because it was \
                 restored from a backup taken before it received them, or because a shard \
                 was restored or replaced while they were moving",
                describe_slots(&moves.missing, is_database_0_whole(&status.shards))
            ),
            "restore the shard from a newer backup, or accept the loss of those keys with \
             `store shards form --accept-loss`",
        )
    });
    // The status describes only the backups of the own shard.
    let last_backup_ms = status.backups().and_then(|it| it.last_ms).filter(|_| shard.is_own);
    let outdated = last_backup_ms.is_some_and(|at| at < moves.moved_at_ms).then(|| {
        Finding::new(
            Kind::BackupBeforeMove,
            format!("keys have moved since the last scheduled backup of shard {id}"),
            "a new one follows by itself once the moves have ended. To back up all shards now, run \
             `store backup DIR`",
        )
    });
    failed.into_iter().chain(missing).chain(outdated)
}

/// Reports a shard that does not serve its slots, or another shard that has problems of its own.
fn check_state(shard: &ShardStatus) -> Option<Finding> {
    let ShardStatus { id, hosts, .. } = shard;
    let slots = shard.owned();
    let owned = describe_slots(&slots, shard.has_whole_database_0());
    let consequence = match slots.is_empty() {
        true => "it owns no slots or databases".to_owned(),
        false => format!("does not serve {owned}"),
    };
    let look = format!("`store status --lb {}` shows that shard", hosts[0]);
    // Clients notice that a shard is down only if it owns slots or databases.
    let down = if slots.is_empty() { Kind::ShardTrouble } else { Kind::ShardDown };
    let (kind, problem, advice) = match shard.state {
        // The other health checks already report the own shard's problems.
        ShardState::Serving if shard.is_own || shard.problems.is_empty() => return None,
        ShardState::Removed => return None,
        ShardState::Serving => {
            let cause = format!("shard {id} reports: {}", shard.problems.join(", "));
            return Some(Finding::new(Kind::ShardTrouble, cause, look));
        }
        // `members.rs` already reports that this cluster has no leader.
        ShardState::NoLeader if shard.is_own => return None,
        ShardState::NoLeader => (down, "has no leader", look),
        ShardState::Unreachable => {
            let cause = format!(
                "this load balancer cannot reach any load balancer of shard {id}, which has {owned}"
            );
            let advice = format!(
                "{look}. Check that all shards have the same cluster key and can reach each \
                 other's UDP ports"
            );
            return Some(Finding::new(down, cause, advice));
        }
        ShardState::Forming => {
            let cause = format!("the setup of shard {id} is unfinished");
            let advice = "repeat `store shards form` with one host of each shard";
            return Some(Finding::new(Kind::ShardInactive, cause, advice));
        }
        ShardState::Suspended => (
            Kind::ShardInactive,
            "has been restored, recovered or replaced",
            "make sure that no other copy of the shard is running, and then run `store shards form \
             --readmit` with one host of each shard"
                .to_owned(),
        ),
    };
    Some(Finding::new(kind, format!("shard {id} {problem}, and {consequence}"), advice))
}
