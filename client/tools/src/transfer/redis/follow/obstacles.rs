//! Finds the reasons why a source cannot be followed into a destination, without changing either.

use client_core::api::transaction::TransactionError;
use futures_util::future::try_join_all;

use super::destination::Destination;
use super::feed::{Feed, check_primary};
use super::receive::PERMISSIONS_HINT;
use super::shared::Shared;
use crate::transfer::redis::info::Info;
use crate::transfer::redis::libraries::Libraries;
use crate::transfer::redis::link::{Reply, SourceError};
use crate::transfer::redis::report::CopyError;
use crate::transfer::spool::check_temp_space;

/// Returns every problem that would make following fail. `bytes` is the maximum size of all
/// snapshots together.
pub(super) async fn find_obstacles(
    shared: &Shared,
    bytes: u64,
) -> Result<Vec<CopyError>, CopyError> {
    let mut found = try_join_all(shared.feeds.iter().map(obstacles_at_primary)).await?.concat();

    // The snapshots are received into temporary files on this machine.
    found.extend(check_temp_space(bytes).err().map(|error| CopyError::Unfit(error.to_string())));

    let is_permitted = shared.deployment.check_permissions().await;
    for to in &shared.destinations {
        let obstacles = obstacles_at_destination(shared, to, is_permitted.clone()).await?;
        found.extend(obstacles.into_iter().map(CopyError::Unfit));
    }
    Ok(found)
}

async fn obstacles_at_primary(feed: &Feed) -> Result<Vec<CopyError>, CopyError> {
    let mut link = feed.connect().await?;
    let mut found = Vec::new();
    let refused = |why| CopyError::from(SourceError::Refused(format!("{why}; {PERMISSIONS_HINT}")));
    // Reading this unusual key detects a user who is restricted to a key pattern. The key matches
    // no usual pattern, such as `a*`, `*:cache` or `*b*`, so Redis refuses the command for such a
    // user.
    let probe = "TYPE \x01\x02\x03";
    for line in ["INFO", "REPLCONF capa eof", "SCAN 0", probe] {
        if let Reply::Error(text) = link.request_line(line).await?
            && !["MOVED", "CLUSTERDOWN"].iter().any(|code| text.starts_with(code))
        {
            found.push(refused(text));
        }
    }

    // Redis must be a primary that permits replication and can produce a snapshot.
    if let Ok(info) = Info::fetch(&mut link, &[]).await {
        found.extend(match check_primary(&info) {
            Ok(()) => refusal_of_psync(feed, &info).await?.map(refused),
            Err(unfit) => Some(unfit),
        });
        if info.field("rdb_last_bgsave_status") == Some("err")
            && link.parameter("repl-diskless-sync").await?.as_deref() == Some("no")
        {
            let why =
                "the Redis cannot write snapshots: repair its disk, or set repl-diskless-sync";
            found.push(CopyError::Unfit(why.to_owned()));
        }
    }
    Ok(found)
}

/// Checks that the destination has nothing that following would replace. `is_permitted` is the
/// result of checking the user's permissions.
async fn obstacles_at_destination(
    shared: &Shared,
    to: &Destination,
    is_permitted: Result<(), TransactionError>,
) -> Result<Vec<String>, CopyError> {
    if let Some(db @ 1..) =
        shared.only_db.filter(|_| to.shard.is_some() && shared.limit.last_db == 0)
    {
        return Ok(vec![format!(
            "these shards have only database 0, so database {db} cannot be followed: finish their \
             upgrade"
        )]);
    }
    let name = to.name();
    let or_else = |what| format!(", or follow {what} database alone, as in redis://HOST/3");
    let sizes = to.run_in_each_database("dbsize").await;
    let why = match sizes.as_ref().map(|all| all.iter().find(|size| size.1 > 0)) {
        Ok(Some((db, items))) => Some(format!(
            "database {db} of {name} has {items} items, and --follow needs it empty: remove them \
             with FLUSHDB{}",
            or_else("another")
        )),
        _ => sizes.and(is_permitted).err().map(|error| {
            format!("--follow needs this release on all nodes, and a user who may write any key: {error}")
        }),
    };
    let mut found = Vec::from_iter(why);
    if shared.only_db.is_none() && !Libraries::of_cluster(&to.cluster).await?.is_empty() {
        found.push(format!(
            "{name} has functions, and --follow needs it empty: remove them with FUNCTION FLUSH{}",
            or_else("one")
        ));
    }
    Ok(found)
}

/// Checks whether Redis permits `PSYNC`, without making it create a snapshot.
async fn refusal_of_psync(feed: &Feed, info: &Info) -> Result<Option<String>, SourceError> {
    let mut link = feed.connect().await?;
    // Redis 7 rejects the malformed offset below, but Redis 6 would respond with a snapshot. For
    // Redis 6, send the command inside `MULTI`. Redis then checks the permission and queues the
    // command without running it.
    if !info.is_at_least("redis", [7, 0])
        && matches!(link.request_line("MULTI").await?, Reply::Error(_))
    {
        return Ok(None);
    }
    let why = match link.request_line("PSYNC ? probe").await {
        Ok(Reply::Error(text)) if !text.contains("not an integer") => text,
        Ok(_) => return Ok(None),
        // A proxy closes the connection instead of replying.
        Err(error) => error.to_string(),
    };
    Ok(Some(format!("it refuses PSYNC: {why}")))
}
