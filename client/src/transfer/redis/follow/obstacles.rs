//! Finds the reasons why a Redis server cannot be followed into a cluster, without changing either.

use model::commands::RELEASE_EXPIRIES;

use super::receive::PERMISSIONS_HINT;
use super::shared::Shared;
use crate::transfer::redis::info::Info;
use crate::transfer::redis::libraries::Libraries;
use crate::transfer::redis::link::{Link, Reply, SourceError};
use crate::transfer::redis::report::CopyError;
use crate::transfer::spool::check_temp_space;

/// Returns every problem that would make following fail. `bytes` is the maximum size of the
/// snapshot.
pub(super) async fn find_obstacles(
    shared: &Shared,
    link: &mut Link,
    bytes: u64,
) -> Result<Vec<CopyError>, CopyError> {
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
    if let Ok(info) = Info::fetch(link, &[]).await {
        found.extend(match check_primary(&info) {
            Ok(()) => refusal_of_psync(shared, &info).await?.map(refused),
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

    // The snapshot is received into a temporary file on this machine.
    found.extend(check_temp_space(bytes).err().map(|error| CopyError::Unfit(error.to_string())));

    // The followed databases must be empty in the cluster, and the cluster must be able to release
    // held expiry times (see `hold.rs`). This harmless command is refused by earlier releases and
    // for users without full permissions.
    let release =
        shared.cluster.command_in_database(shared.url.db.unwrap_or(0), [RELEASE_EXPIRIES, ""]);
    let sizes = shared.run_in_each_database("dbsize").await;
    let why = match sizes.as_ref().map(|all| all.iter().find(|size| size.1 > 0)) {
        Ok(Some((db, items))) => Some(format!(
            "database {db} of the cluster has {items} items, and --follow needs it empty: remove \
             them with FLUSHDB, or follow another database alone, as in redis://HOST/3"
        )),
        _ => sizes.and(release.await).err().map(|error| {
            format!("--follow needs this release on all nodes, and a user who may write any key: {error}")
        }),
    };
    found.extend(why.map(CopyError::Unfit));
    if shared.url.db.is_none() && !Libraries::of_cluster(&shared.cluster).await?.is_empty() {
        let why = "the cluster has functions, and --follow needs it empty: remove them with \
                   FUNCTION FLUSH, or follow one database alone, as in redis://HOST/3";
        found.push(CopyError::Unfit(why.to_owned()));
    }
    Ok(found)
}

/// Checks whether Redis permits `PSYNC`, without making it create a snapshot.
async fn refusal_of_psync(shared: &Shared, info: &Info) -> Result<Option<String>, SourceError> {
    let mut link = shared.connect().await?;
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

/// Checks that the server is a standalone primary, because only a primary can confirm that no write
/// is missing.
pub(super) fn check_primary(info: &Info) -> Result<(), CopyError> {
    if info.is_replica() {
        let [host, port] = ["master_host", "master_port"].map(|it| info.field(it).unwrap_or("?"));
        Err(CopyError::Unfit(format!("the Redis is a replica: follow its primary, {host}:{port}")))
    } else if info.is_cluster_node() {
        let why = "a node of a Redis Cluster cannot be followed: stop the writers, and copy each \
                   primary with --shard";
        Err(CopyError::Unfit(why.to_owned()))
    } else {
        Ok(info.check_current()?)
    }
}
