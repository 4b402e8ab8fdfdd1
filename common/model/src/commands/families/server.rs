//! Server commands. To a Redis client, the entire cluster looks like a single master.

use bytes::Bytes;

use crate::commands::arguments::is_keyword;
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, DumpStatus, Reply, SaveKind, Saves};
use crate::commands::errors::{
    MEMORY_ONLY, NO_PERMISSION, NOT_IN_A_TRANSACTION, SYNTAX_ERROR, unsupported_option,
};
use crate::commands::spec::{
    ADMIN, ANY_KEY, AT_LEADER, FAST, FULL_PERMISSIONS, NO_KEY, NO_SCRIPT, READ_ONLY, Spec, Verb,
};
use crate::shards::Layout;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::read("time", 1, NO_KEY, time).with(FAST),
    Spec::read("dbsize", 1, NO_KEY, dbsize)
        .with(ANY_KEY | READ_ONLY | FAST)
        .acl(category::KEYSPACE),
    Spec::read("role", 1, NO_KEY, role)
        .with(NO_SCRIPT | FAST)
        .handled_by(Verb::Info)
        .acl(category::ADMIN | category::DANGEROUS),
    Spec::read("save", 1, NO_KEY, save).with(SAVE_FLAGS | ADMIN).handled_by(Verb::Save),
    Spec::read("bgsave", -1, NO_KEY, bgsave).with(SAVE_FLAGS | ADMIN).handled_by(Verb::Save),
    Spec::read("bgrewriteaof", 1, NO_KEY, bgrewriteaof)
        .with(SAVE_FLAGS | ADMIN)
        .handled_by(Verb::Save),
    Spec::read("lastsave", 1, NO_KEY, lastsave)
        .with(AT_LEADER | ANY_KEY | FAST)
        .acl(category::ADMIN | category::DANGEROUS),
];

/// The flags of commands that make the leader write a checkpoint.
const SAVE_FLAGS: u64 = AT_LEADER | ANY_KEY | FULL_PERMISSIONS | NO_SCRIPT;

/// The reason why the steps of an AOF backup fail on a server with `appendonly`.
pub(super) const NO_AOF: &str = "with appendonly, the AOF has no data until the store stops: back up \
     with BGSAVE and a copy of the snapshot, or with `store backup`";

/// Returns seconds and microseconds from the clock that decides expiry, which has millisecond
/// resolution.
fn time(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    draft.learned.time = true;
    let parts = [draft.now_ms() / 1000, draft.now_ms() % 1000 * 1000];
    Ok(Reply::Array(parts.map(|part| Reply::bulk(itoa::Buffer::new().format(part))).into()))
}

fn dbsize(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    // The size includes the keys of hash slots that are moving or have moved, which the other
    // shard counts too.
    let has_foreign_keys = draft.shard_layout().is_some_and(Layout::may_have_foreign_items);
    if !(has_foreign_keys && draft.is_spread() && draft.has_plain_client()) {
        return Ok(Reply::count(draft.size(draft.db()).items));
    }
    let (mut count, mut cursor) = (0_u64, 0);
    loop {
        (cursor, _) = draft.scan(cursor, &mut |_, _| count += 1);
        draft.spend(0)?;
        if cursor == 0 {
            return Ok(Reply::count(count));
        }
    }
}

/// Implements the server's part of `ROLE`. The client's node keeps the offset, and substitutes its
/// own role and replicas.
fn role(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let offset = Reply::count(draft.revision());
    Ok(Reply::Array(vec![Reply::bulk("master"), offset, Reply::Array(Vec::new())]))
}

/// Implements `SAVE` for the cases in which it is rejected: inside a transaction, or from a
/// read-only client. Every other `SAVE` is [handled](crate::transaction::Transaction::save_mode) by
/// the server itself and never gets here, because a command implementation cannot wait for a
/// checkpoint.
fn save(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    Err(if draft.scope().is_read_only { NO_PERMISSION } else { NOT_IN_A_TRANSACTION })
}

/// Implements `BGSAVE` inside a transaction, whose effects have not been applied yet. As in Redis,
/// this only schedules the save. The server itself
/// [handles](crate::transaction::Transaction::save_mode) a `BGSAVE` that is alone in its batch.
fn bgsave(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if matches!(args, [_, option] if is_keyword(option, "cancel")) {
        return Err(unsupported_option("BGSAVE CANCEL", "a save does not delay other commands"));
    }
    if args.len() > 2 || args.get(1).is_some_and(|option| !is_keyword(option, "schedule")) {
        return Err(SYNTAX_ERROR);
    }
    permitted_saves(draft)?.schedule(SaveKind::Snapshot);
    Ok(Reply::status("Background saving scheduled"))
}

/// Implements `BGREWRITEAOF`, which fails with `appendonly`. Any AOF that a backup script could copy
/// and load would also be loaded by a Redis that is started after this server is killed, although
/// it lacks all later writes. The checkpoint is written in either case, because the command is also
/// the way to free disk space.
fn bgrewriteaof(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    let saves = permitted_saves(draft)?;
    saves.schedule(SaveKind::Rewrite);
    if saves.dump_matches(DumpStatus::needs_aof_guard) {
        return Err(Reply::error(format!("ERR {NO_AOF}. The store only compacts its own files")));
    }
    Ok(Reply::status("Background append only file rewriting started"))
}

/// Returns the server's `Saves`, or an error if the client is read-only or the server has no files.
fn permitted_saves(draft: &Draft<'_>) -> Result<Saves, Reply> {
    if draft.scope().is_read_only {
        return Err(NO_PERMISSION);
    }
    let saves = draft.facts().saves;
    if saves.is_memory_only() {
        return Err(MEMORY_ONLY);
    }
    Ok(saves)
}

fn lastsave(draft: &mut Draft<'_>, _: &[Bytes]) -> CommandResult {
    Ok(Reply::count(draft.facts().saved_at_s))
}
