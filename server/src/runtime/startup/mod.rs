//! Initializes a server's directory when a cluster adopts it, and loads its state at each start.

pub(super) mod identity;
pub(super) mod quarantine;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use base::os::files::with_suffix;
use cluster::control::MemberRecord;
use cluster::ids::{ClusterId, ServerId};
use model::settings::HISTORY_SIZE;
use raft::{Membership, NodeId, RestoredState};
use replica::control;
use replica::control::membership::encode_raft_info;
use state::command::Payload;
use state::keystore::{HistoryPolicy, Keystore, KeystoreLimits};
use storage::files;
use storage::files::errors::{Reaction, diagnose};
use storage::identity::ServerDir;
use storage::keystore_file::{self, CheckpointMeta, KeystoreFileError};
use storage::log_file::{self, LogEnd, LogError, LogFile, LogOptions};
use storage::recovery::{
    self, Damage, Decision, DiskContents, FoundCheckpoint, FoundLog, Recovery,
};
use storage::replay::{self, ReplayedState, Replaying};

use super::Resources;
use crate::config::{ServerConfig, StartupStep};

/// The lease duration of every leader (`raft::Config::lease_us`). After a failover, writes wait for
/// the old lease to expire. This is not configurable, because all servers must use the same value.
const LEASE: Duration = Duration::from_millis(200);

/// Records that this directory belongs to `cluster` as server `id`.
///
/// The initial membership is written as a checkpoint at index 0. That checkpoint and an empty log
/// are made durable before the identity names the cluster, so a crash in between leaves a server
/// that is not a member and can be adopted again.
pub(super) fn adopt(
    resources: &mut Resources,
    cluster: ClusterId,
    id: ServerId,
    voters: &[MemberRecord],
) -> anyhow::Result<()> {
    // Create the log now. If the log of a member is ever missing, it must then have been lost, and
    // a server that lost its log must not vote. Do this first, so that nothing is changed if the
    // log is already in use.
    LogFile::open(&resources.config.log_file, resources.config.log_options(), 0)?;
    let membership = Membership::from_voters(
        voters.iter().map(|voter| (NodeId(voter.id.0), encode_raft_info(&voter.info))),
    );
    let meta = CheckpointMeta { index: 0, term: 0, membership };
    let empty = Keystore::new(KeystoreLimits::default());
    keystore_file::write(&resources.config.keystore_file, &empty.freeze(), &meta)?;
    keystore_file::write_members(&resources.config.keystore_file, &meta.membership)?;
    resources.server_dir.record_membership(
        cluster,
        id,
        log_file::high_water(&resources.config.log_file)?,
    )?;
    resources.endpoint.set_hello(None);
    Ok(())
}

/// Returns an explanation if the identity is older than the log: it names no cluster, although the
/// log was written in one. Both copies of the identity are then outdated.
pub(crate) fn check_identity_outdated(
    folder: &ServerDir,
    log_file: &Path,
) -> Result<Option<String>, LogError> {
    let is_member = folder.identity().is_some_and(|identity| identity.cluster.is_some());
    let high_water = log_file::high_water(log_file)?;
    let is_older = !is_member && high_water.is_some_and(LogEnd::is_after_records);
    Ok(is_older.then(|| {
        let dir = folder.dir().display();
        let log_file = log_file.display();
        format!("the identity in {dir} names no cluster, but {log_file} was written in one")
    }))
}

/// The server's state, as read from the disk.
pub(super) struct LoadedState {
    pub(super) node: raft::Node<Payload>,
    pub(super) keystore: Keystore,
    /// `None` for a memory-only server.
    pub(super) log: Option<LogFile>,
    /// The number of replayed entries.
    pub(super) replayed: u64,
    pub(super) found: control::StartupFiles,
}

/// The result of opening the server's directory.
pub(super) enum OpenedDir {
    Loaded(Box<LoadedState>),
    /// The server has lost the record of its votes or acknowledgements, and must not rejoin under
    /// its id. The string explains why.
    Amnesia(String),
}

/// The state that was read from a server's directory.
#[derive(Debug)]
pub(crate) struct StartupState {
    pub(crate) restored: RestoredState<Payload>,
    pub(crate) keystore: Keystore,
    pub(crate) log: LogFile,
    /// The number of replayed entries.
    pub(crate) replayed: u64,
    pub(crate) found: control::StartupFiles,
}

/// The result of reading a server's directory.
#[derive(Debug)]
pub(crate) enum ReadOutcome {
    Start(Box<StartupState>),
    /// The server has lost the record of its votes or acknowledgements, and must not rejoin under
    /// its id. The string explains why.
    Amnesia(String),
}

/// Reads the disk and creates a Raft node from it.
///
/// To bound memory use, most committed entries after the checkpoint are applied to the keystore
/// while they are read. Only the newest ones, up to `newest_bytes` in size, are kept in memory and
/// passed to the node.
pub(super) fn open(
    resources: &Resources,
    id: ServerId,
    newest_bytes: u64,
) -> anyhow::Result<OpenedDir> {
    let options = resources.config.log_options();
    let log_end = resources.server_dir.identity().and_then(|identity| identity.log);
    let start = match read(
        &resources.config,
        id,
        log_end,
        (options, newest_bytes),
        &*resources.progress,
    )? {
        ReadOutcome::Start(start) => *start,
        ReadOutcome::Amnesia(why) => return Ok(OpenedDir::Amnesia(why)),
    };
    let StartupState { restored, mut keystore, log, replayed, found } = start;
    if let Err(error) =
        keystore_file::restore_usages(&resources.config.keystore_file, &mut keystore)
    {
        tracing::warn!(%error, "eviction may not know which keys were used before this start");
    }
    tracing::info!(
        checkpoint = found.checkpoint,
        keys = keystore.len(),
        replayed,
        commit = restored.commit,
        term = restored.hard_state.term,
        "disk read"
    );
    let mut node =
        raft::Node::new(resources.clock.now().mono_us, raft_config(resources, id), restored);
    node.set_checkpoint(found.checkpoint);
    let disk = LoadedState { node, keystore, log: Some(log), replayed, found };
    Ok(OpenedDir::Loaded(Box::new(disk)))
}

/// Reads the checkpoint and the log after it, and repairs any damage that can be repaired safely
/// (see [`recovery`]). `log_end` is a position that the log is known to have reached.
/// `newest_bytes` is as in [`open`].
pub(crate) fn read(
    config: &ServerConfig,
    id: ServerId,
    log_end: Option<LogEnd>,
    (options, newest_bytes): (LogOptions, u64),
    report_progress: &dyn Fn(StartupStep),
) -> anyhow::Result<ReadOutcome> {
    let (state, mut checkpoint, loss) = read_checkpoint(config)?;
    let is_checkpoint_lost = state.is_none();
    let log_file = &config.log_file;
    let mut state = state.map(|state| Replaying::new(state, newest_bytes));
    let (scan, opener) =
        on_temporary_thread(|| replay::read_log(&mut state, &mut checkpoint, log_file, log_end))?;
    let log = match opener.is_missing() {
        true => FoundLog::Missing(log_file.clone()),
        false => FoundLog::Read(scan),
    };
    if let Some(torn) = opener.torn() {
        tracing::warn!(
            file = %torn.file.display(),
            offset = torn.offset,
            bytes = torn.bytes,
            "a torn write at the end of the log was removed; none of it had been \
                 acknowledged"
        );
    }

    // Decide whether the server can start from what was found, and which repairs that needs.
    let mut found = match recovery::decide(DiskContents { id: NodeId(id.0), checkpoint, log }) {
        Decision::Start(found) => found,
        Decision::Amnesia(why) => return Ok(ReadOutcome::Amnesia(why)),
        Decision::Refuse(why) => anyhow::bail!(
            "{}{why}. Restore the damaged files from a copy, or create a new cluster from a \
                 backup with `store restore`",
            loss.map_or_default(|loss| format!("{loss}; "))
        ),
    };
    if is_checkpoint_lost {
        found.notes.push(format!(
            "{} is lost: the state is rebuilt from the log and, if necessary, from other \
                 servers",
            config.keystore_file.display()
        ));
    }

    // An earlier run found that its data differs from that of the other servers, so discard it.
    if let Some(why) = quarantine::refetch_reason(&config.dir)? {
        found.notes.push(format!("{why}: all data is fetched again from the other servers"));
        forget_state(config, &mut found)?;
        state = None;
    }

    // Report the repairs, and carry them out.
    if !found.notes.is_empty() || found.restored.floor.is_some() {
        for note in &found.notes {
            tracing::warn!("repairing the server's files: {note}");
        }
        report_progress(StartupStep::Repairing { what: found.notes.join("; ") });
    }
    if let Some(state) = &mut state {
        state.prepare(&config.keystore_file, &mut found)?;
    }
    let Recovery { mut restored, repair, .. } = *found;
    let log = opener.repair(options, repair, &mut restored)?;
    quarantine::clear_refetch_marker(&config.dir)?;
    let data_bytes = state.as_ref().map_or(0, Replaying::data_bytes);
    let mut found = control::StartupFiles::new(&restored, data_bytes, is_checkpoint_lost);
    found.log_bytes = log.bytes();
    let mut replayed = restored.entries.len() as u64;
    let mut keystore = match state {
        Some(state) => {
            found.checkpoint = state.checkpoint();
            found.replayed_bytes += state.applied_bytes();
            replayed += state.applied();
            state.into_keystore()
        }
        None => Keystore::new(KeystoreLimits::default()),
    };
    apply_limits(&mut keystore, config);
    Ok(ReadOutcome::Start(Box::new(StartupState { restored, keystore, log, replayed, found })))
}

/// Runs `load`, which allocates items, on a thread that then exits.
///
/// The allocator reuses freed memory only for the thread that owns its page, until that thread
/// exits. The thread that starts a server may sleep until the server stops. If it loaded the items
/// itself, their memory could not be reused after they are overwritten.
fn on_temporary_thread<T: Send>(load: impl FnOnce() -> T + Send) -> T {
    let result = std::thread::scope(|scope| scope.spawn(load).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Applies this server's own limits, which are used while the cluster has none.
pub(super) fn apply_limits(keystore: &mut Keystore, config: &ServerConfig) {
    keystore.set_limits(KeystoreLimits {
        memory_bytes: config.memory_bytes,
        policy: config.eviction,
        databases: config.evict_databases,
    });
    keystore.set_history_policy(HistoryPolicy {
        has_explicit_size: config.options.contains_key(HISTORY_SIZE),
        records_watches_since: state::semantics::records_watches_since(config.direct.is_some()),
    });
    keystore.set_default_history_limit(config.history_bytes);
}

/// Reads the checkpoint. The returned state is `None` if the checkpoint is missing or damaged. A
/// damaged file is renamed with the suffix `.damaged`.
///
/// If the members file stands in for a lost checkpoint, [`recovery`] cannot report the loss. The
/// returned string then describes it.
fn read_checkpoint(
    config: &ServerConfig,
) -> anyhow::Result<(Option<ReplayedState>, FoundCheckpoint, Option<String>)> {
    let path = &config.keystore_file;
    let damage = match on_temporary_thread(|| keystore_file::read(path)) {
        Ok(Some((mut keystore, meta))) => {
            // Apply the limits now, so that the history and the indexes keep to them during replay.
            apply_limits(&mut keystore, config);
            let found = FoundCheckpoint::Intact(meta.clone());
            return Ok((Some(ReplayedState { keystore, meta }), found, None));
        }
        Ok(None) => None,
        Err(KeystoreFileError::Damaged { offset, what, .. }) => Some((offset, what)),
        Err(KeystoreFileError::Truncated { offset, .. }) => Some((offset, "its end is missing")),
        Err(error) => return Err(error.into()),
    };
    let aside = with_suffix(path, ".damaged");
    let found = match damage {
        None => FoundCheckpoint::Missing(path.clone()),
        Some((offset, what)) => {
            tracing::warn!(file = %path.display(), offset, what, kept = %aside.display(), "damaged");
            files::rename(path, &aside)
                .with_context(|| format!("cannot move {} out of the way", path.display()))?;
            let file = path.clone();
            let what = what.to_owned();
            FoundCheckpoint::Damaged(Damage { file, offset, bytes: 0, what })
        }
    };
    // The checkpoint is lost, so read the membership from the members file, which holds a copy of
    // the last checkpoint's membership.
    match keystore_file::load(&with_suffix(path, keystore_file::MEMBERS)) {
        Ok(Some((_, meta))) => {
            let (file, kept) = (path.display(), aside.display());
            let loss = match damage {
                Some((offset, what)) => {
                    format!(
                        "{file} is damaged at byte {offset} ({what}), and was renamed to {kept}"
                    )
                }
                None if aside.exists() => {
                    format!("{file} is missing (an earlier start renamed a damaged one to {kept})")
                }
                None => format!("{file} is missing"),
            };
            return Ok((None, FoundCheckpoint::Intact(meta), Some(loss)));
        }
        // The error is transient, so the members file may be intact and must not be treated as
        // lost.
        Err(KeystoreFileError::Io { file, source })
            if diagnose(&source).reaction == Reaction::Wait =>
        {
            return Err(source).with_context(|| format!("cannot read {}", file.display()));
        }
        _ => {}
    }
    Ok((None, found, None))
}

/// Discards the state, but keeps the server's votes and acknowledgements.
fn forget_state(config: &ServerConfig, found: &mut Recovery<Payload>) -> anyhow::Result<()> {
    let path = &config.keystore_file;
    found.forget_state();
    keystore_file::write_members(path, &found.restored.snapshot.membership)?;
    match files::rename(path, &with_suffix(path, ".damaged")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(error).context(format!("cannot move {} out of the way", path.display()));
        }
        _ => {}
    }
    Ok(())
}

/// Builds the Raft core's configuration from the server's settings.
pub(super) fn raft_config(resources: &Resources, id: ServerId) -> raft::Config {
    let micros = |duration: Duration| duration.as_micros() as u64;
    raft::Config {
        election_timeout_min_us: micros(resources.config.election_timeout.0),
        election_timeout_max_us: micros(resources.config.election_timeout.1),
        election_timeout_limit_us: micros(resources.config.election_timeout_limit),
        heartbeat_us: micros(resources.config.heartbeat),
        lease_reads: resources.config.lease_reads,
        lease_us: micros(LEASE),
        ..raft::Config::new(NodeId(id.0), rand::random())
    }
}
