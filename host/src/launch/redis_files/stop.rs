//! Writes the data of a stopped store as the RDB or AOF files that Redis would leave at shutdown,
//! so that Redis can take over again. Only a cluster with a single server does this.
//!
//! The [`Ledger`] records which of Redis's files the store has loaded or written. A *guard* is a
//! placeholder AOF without data, which keeps Redis from starting while the store has the data.

use std::sync::atomic::AtomicBool;

use anyhow::ensure;
use base::os::shutdown::{self, FinalSave};
use model::settings::RedisConf;
use server::DiskSpace;
use tools::backup::redis_files::{Ledger, Saver};

use super::{finish_replacement, log_end_of, loss, state_of};
use crate::data_dir::{DataDir, Node};
use crate::launch::location::local_cluster_id;
use crate::launch::redis::DIRECTIVES;
use crate::operator::hosts::is_single;
use crate::output::{CommandResult, Failure, complain};

const SEVERAL_SERVERS_MESSAGE: &str =
    "no files are written for Redis, because this cluster has several servers";

/// Writes the files that Redis would leave at shutdown. The caller must hold the data directory's
/// lock.
///
/// `has_run` says whether the store was running until now. If it was not, a file that another
/// program wrote may be newer, and is kept.
pub fn save_final(data_dir: &DataDir, has_run: bool) -> CommandResult {
    finish_replacement(data_dir)?;
    let Some(mut ledger) = Ledger::read(data_dir.dir())? else { return Ok(()) };
    let cluster = local_cluster_id(data_dir)?;
    let server = data_dir
        .servers()?
        .pop()
        .filter(|(node, _)| cluster.is_some() && node.running_pid().is_none());
    let source = ledger.layout.startup_source();

    // Without a stopped cluster member there is nothing to write. That is an error only if the
    // server's files were lost while it ran.
    let Some((server, _)) = server else {
        if has_run && ledger.is_single && is_single(data_dir)? && loss::is_server_lost(data_dir) {
            return Err(Failure::refused(format!(
                "no files are written for Redis. {}",
                loss::lost_server_failure(data_dir, &ledger)?.message
            )));
        }
        return Ok(());
    };
    if !is_single(data_dir)? {
        return skip_for_several_servers(&ledger).map_err(|it| Failure::refused(it.to_string()));
    }
    let log_end = log_end_of(&server);
    // If the server now belongs to another cluster than at the last stop, for example after a
    // recovery, it may have less data than Redis's files. Such a server may overwrite the files
    // only if it has actually been running.
    let is_same_cluster = ledger.stopped_at().map(|it| it.cluster) == cluster;
    if let Some(log_end) = log_end.filter(|_| has_run || is_same_cluster) {
        ledger.check_final(log_end);
    }

    // Keep the existing file if it is already up to date, if it has later data than the server, or
    // if another program wrote it while the store was down.
    let mut keeps_file = ledger.is_final && source.as_ref().is_some_and(|it| !it.is_guard());
    if let Some(source) = &source
        && log_end.is_some_and(|it| source.is_ahead_of(it))
    {
        let why = format!(
            "{} stays as it is, because it has later data than {}",
            source.path().display(),
            server.dir.display()
        );
        if has_run {
            return Err(Failure::refused(format!(
                "the data are not saved for Redis: {why}. Move that file away, and run `store down`"
            )));
        }
        complain!("store: {why}");
        return Ok(());
    }
    if let Some(source) =
        source.filter(|it| !has_run && !keeps_file && ledger.foreign_sources(cluster).contains(it))
    {
        complain!(
            "store: {} stays as it is, because something else has written it. It may lack \
                 some of the store's writes",
            source.path().display()
        );
        keeps_file = true;
    }

    // A guard must still be replaced by a real AOF.
    if keeps_file && !has_guard(&ledger) {
        return Ok(());
    }

    // After a `CONFIG REWRITE`, Redis will look for the files that the rewritten redis.conf names.
    let directives = std::fs::read_to_string(data_dir.dir().join(DIRECTIVES)).unwrap_or_default();
    if let Some(appendonly) = RedisConf(&directives).saved().get("appendonly") {
        ledger.layout.appendonly = appendonly == "yes";
    }
    let save = if keeps_file { FinalSave::Never } else { shutdown::final_save() };
    write(&mut ledger, &server, save, RedisConf(&directives)).map_err(|error| {
        Failure::refused(format!(
            "the last save has failed: {error:#}. It has not changed the store's own files. To \
             repeat the save, remove the cause, and then start and stop the store"
        ))
    })
}

/// Handles the stop of a server that is not the only one, and therefore writes no files. This is an
/// error only if a client has asked for them with `SHUTDOWN SAVE`.
fn skip_for_several_servers(ledger: &Ledger) -> anyhow::Result<()> {
    ensure!(shutdown::final_save() != FinalSave::Always, SEVERAL_SERVERS_MESSAGE);
    if ledger.is_in_use() {
        complain!("store: {SEVERAL_SERVERS_MESSAGE}");
    }
    Ok(())
}

/// Returns whether the directives ask for a snapshot at SIGTERM or SIGINT even without save points.
/// `value_of` looks up a directive.
pub(crate) fn saves_at_signal<'a>(value_of: impl Fn(&'static str) -> Option<&'a str>) -> bool {
    let values = ["shutdown-on-sigint", "shutdown-on-sigterm"].into_iter().filter_map(value_of);
    values.flat_map(str::split_whitespace).any(|it| it.eq_ignore_ascii_case("save"))
}

fn has_guard(ledger: &Ledger) -> bool {
    ledger.layout.aof().is_some_and(|it| it.is_guard())
}

/// Writes the stopped server's data as an AOF, a snapshot, both or neither, depending on Redis's
/// configuration and on `save`.
fn write(
    ledger: &mut Ledger,
    server: &Node,
    save: FinalSave,
    directives: RedisConf<'_>,
) -> anyhow::Result<()> {
    let loads_aof = ledger.layout.appendonly;
    let has_guard = has_guard(ledger);
    if save == FinalSave::Never && !loads_aof && !has_guard {
        return Ok(());
    }
    let (cluster, state) = state_of(server)?;
    // Only the log of a lone server is certain to contain all committed writes and no others.
    if state.meta.membership.voters().count() > 1 {
        return skip_for_several_servers(ledger);
    }
    let settings = state.keystore.settings();
    // An AOF from `BGREWRITEAOF` is brought up to date too, in case Redis is started with it.
    let wants_aof = loads_aof
        || has_guard
        || ledger.has_requested_aof()
        || settings.parameter("appendonly") == Some("yes");
    let wants_snapshot = match save {
        FinalSave::Usual => {
            !ledger.save_points(settings.parameter("save")).is_empty()
                || ledger.is_in_use() && !loads_aof
                || saves_at_signal(|name| settings.parameter(name).or(directives.get(name)))
        }
        save => save == FinalSave::Always,
    };
    if let Some(why) = ledger.predecessor_incompatibility(state.keystore.features()) {
        complain!("store: warning: the Redis before this store cannot load the data: {why}");
    }
    let frozen = state.keystore.freeze();
    let mut saver = Saver {
        ledger,
        server: &server.name,
        cluster,
        needed_bytes: DiskSpace::needed_for(state.keystore.memory_bytes()),
        is_stopping: &AtomicBool::new(false),
    };
    let report_written = |path: std::path::PathBuf| {
        complain!("store: wrote {} keys for Redis to {}", state.keystore.len(), path.display());
    };
    if wants_aof {
        report_written(saver.final_aof(&frozen)?);
    }
    if loads_aof {
        // Record the stop now, so that it counts as clean even after a kill during the snapshot.
        saver.note_stop(&frozen)?;
    }
    if wants_snapshot {
        report_written(saver.snapshot(frozen.clone())?);
    }
    // With `save ""`, a clean stop writes no file. Record the stop anyway, so that the next start
    // recognizes a backup that was copied in afterwards.
    if wants_snapshot || !loads_aof && save == FinalSave::Usual {
        saver.note_stop(&frozen)?;
    }
    Ok(())
}
