//! Creates a new cluster, either from saved data such as a backup, or from the last server of a
//! lost cluster.
//!
//! - [`found`] creates a server directory from saved data. That server is the only voter of a
//!   cluster with a new id.
//! - [`Survivor`] turns a server whose cluster has lost its majority into the only voter of a new
//!   cluster. It keeps everything in the server's log. The other members still belong to the old
//!   cluster, so they are refused from then on.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use base::os::time::unix_ms;
use bytes::BytesMut;
use cluster::control::MemberInfo;
use cluster::ids::{ClusterId, ServerId};
use cluster::rivals::{self, Fork};
use model::item::{REVISION_OFFSET, Stamp};
use model::settings::{Change, FORKS, SHARD_LAYOUT, Source};
use model::shards::Layout;
use raft::{
    Body, Entry, HardState, Index, Member, Membership, NodeId, Position, RestoredState, Suffrage,
    Term,
};
use state::command::{Action, Command, Payload};
use state::keystore::Keystore;
use storage::backup_file::BackupMeta;
use storage::identity::{Identity, ServerDir};
use storage::keystore_file::{self, CheckpointMeta, KeystoreFileError};
use storage::legacy::restore::{counted_writes, first_entry_format};
use storage::log_file::{LogArchive, LogFile, LogOpener, LogOptions};
use storage::recovery::{
    self, Damage, Decision, DiskContents, FoundCheckpoint, FoundLog, LogRepair, Recovery,
};
use storage::replay::{self, ReplayedState, Replaying, decode_command};

use super::repository::StoredLog;

/// The point at which a log replay stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplayTarget {
    /// Stop after the entry at this index.
    Index(Index),
    /// Stop before the first entry whose time is later than this, in Unix milliseconds.
    ClockMs(u64),
}

impl ReplayTarget {
    /// Returns whether the backup contains nothing after this point.
    pub fn covers(self, about: &BackupMeta) -> bool {
        match self {
            ReplayTarget::Index(index) => about.index <= index,
            ReplayTarget::ClockMs(clock_ms) => about.clock_ms <= clock_ms,
        }
    }
}

/// The only server of a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Founder {
    /// The server's name, e.g. `srv-1`.
    pub name: String,
    /// UDP address for servers and load balancers.
    pub peer: SocketAddr,
    /// TCP address for clients.
    pub client: SocketAddr,
    /// Whether the new cluster's revisions continue those of the state, instead of beginning far
    /// beyond them.
    pub keeps_revisions: bool,
    /// The cluster's layout as a shard of a new deployment, which also determines the cluster's id.
    /// Without it, a restored shard stays in its deployment, and is suspended.
    pub layout: Option<Layout>,
}

/// Creates the directory `dir` for the first server of a new cluster that holds `state`. The
/// identity is written last, so an unfinished directory is never mistaken for a server's.
///
/// # Errors
/// Fails if the directory already exists, or the disk fails.
pub fn found(dir: &Path, founder: &Founder, state: &ReplayedState) -> anyhow::Result<ClusterId> {
    ensure!(!dir.exists(), "{} exists already: choose another directory", dir.display());
    write_server_dir(dir, founder, state)
        .with_context(|| format!("cannot create the directory {}", dir.display()))
}

/// Writes the checkpoint, the log and the identity of the founder, and returns the new cluster's
/// id.
fn write_server_dir(
    dir: &Path,
    founder: &Founder,
    state: &ReplayedState,
) -> anyhow::Result<ClusterId> {
    let mut cluster = ClusterId(rand::random());
    let mut frozen = state.keystore.freeze().for_restore();
    if let Some(layout) = &founder.layout {
        cluster = layout.own_member().cluster.parse().ok().context("invalid cluster id")?;
        let (name, json) = (SHARD_LAYOUT.as_bytes(), layout.to_string());
        let settings = Arc::make_mut(&mut frozen.sections.settings);
        settings.set_by_client(state.meta.index, name, json.as_bytes());
    }
    let id = NodeId(1);
    let mut folder = ServerDir::open(dir)?;
    let identity = Identity::new(&founder.name, founder.peer, founder.client, Vec::new());
    let info = encode_member_info(&identity);
    let membership = Membership::from_voters([(id, info)]);
    let CheckpointMeta { index, term, .. } = state.meta;
    let meta = CheckpointMeta { index, term, membership };
    let keystore_file = dir.join("keystore-file");
    keystore_file::write_initial(&keystore_file, &frozen, &meta)?;
    keystore_file::write_members(&keystore_file, &meta.membership)?;

    // Start an empty log that continues after the checkpoint.
    let (mut log, _) = LogFile::open(&dir.join("log-file"), LogOptions::default(), 0)?;
    if index > 0 {
        log.append(Some(HardState { term, vote: None }), &[], 0)?;
        log.reset(Position { index, term })?;
    }

    // Make the new cluster's revisions begin beyond those of the old one.
    if !founder.keeps_revisions {
        let entry = first_entry(&state.keystore, None, term + 1, unix_ms());
        log.append(Some(HardState { term: entry.term, vote: Some(id) }), &[entry], index)?;
    }
    log.sync()?;
    let server = Some(ServerId(id.0));
    folder.save(Identity { cluster: Some(cluster), server, ..identity })?;
    Ok(cluster)
}

/// Applies the log entries after `state`, up to `until` or else to the last committed entry.
/// Returns the number of entries applied.
///
/// # Errors
/// Fails if the log does not connect to the state, does not reach `until`, or is damaged.
pub fn replay(
    state: &mut ReplayedState,
    log_file: &Path,
    until: Option<ReplayTarget>,
) -> anyhow::Result<u64> {
    replay_archive(state, &LogArchive::open(log_file)?, log_file, until)
}

/// Like [`replay()`], with an `archive` that the caller has opened from `log_file`.
///
/// # Errors
/// As [`replay()`].
pub fn replay_archive(
    state: &mut ReplayedState,
    archive: &LogArchive,
    log_file: &Path,
    until: Option<ReplayTarget>,
) -> anyhow::Result<u64> {
    let (first, commit) = archive.range();
    let begin = state.meta.index;
    ensure!(
        first <= begin + 1,
        "{} begins at entry {first}, but the backup ends at entry {begin}: the entries in \
             between are missing; use a later backup, or a log that was kept with --keep-log",
        log_file.display()
    );

    // If the log also has the backup's last entry, their terms must agree.
    let mut shared = archive.entries(begin..=begin);
    if first <= begin
        && let Some(entry) = shared.next().transpose()?
    {
        ensure!(
            entry.term == state.meta.term,
            "{} is the log of another cluster: its entry {begin} does not match the backup",
            log_file.display()
        );
    }
    let to = replay_end_index(state, until, commit, &log_file.display())?;
    let entries = archive.entries(begin + 1..=to).map(|entry| Ok(entry?));
    apply(state, entries, until)
}

/// Like [`replay()`], but uses the log stored with a scheduled backup.
///
/// # Errors
/// Fails if the log does not reach `until`, or cannot be read.
pub fn replay_stored_log(
    state: &mut ReplayedState,
    log: &StoredLog<'_>,
    until: Option<ReplayTarget>,
) -> anyhow::Result<u64> {
    let to = replay_end_index(state, until, log.last(), &"the log beside the backups")?;
    apply(state, log.entries(to), until)
}

/// Returns the index of the last entry that a replay up to `until` may apply. `commit` is the log's
/// last committed entry, and `log` names the log in errors.
fn replay_end_index(
    state: &ReplayedState,
    until: Option<ReplayTarget>,
    commit: Index,
    log: &dyn Display,
) -> anyhow::Result<Index> {
    let begin = state.meta.index;
    match until {
        Some(ReplayTarget::Index(index)) => {
            ensure!(
                index >= begin,
                "the backup already holds everything up to entry {begin}: use an earlier one to go \
                 back to entry {index}"
            );
            ensure!(
                index <= commit,
                "{log} records entries as committed only up to {commit}, not {index} \
                     (write @{index} if this was meant as a time)"
            );
            Ok(index)
        }
        Some(ReplayTarget::ClockMs(clock_ms)) => {
            let held = state.keystore.stamp().unix_ms();
            ensure!(
                clock_ms >= held,
                "the backup already holds everything up to {held} ms since 1970: use an earlier one \
                 to go back to {clock_ms} ms"
            );
            Ok(commit)
        }
        None => Ok(commit),
    }
}

/// Applies entries to `state` until one is later than `until`. Returns the number applied.
fn apply(
    state: &mut ReplayedState,
    entries: impl Iterator<Item = anyhow::Result<Entry<Payload>>>,
    until: Option<ReplayTarget>,
) -> anyhow::Result<u64> {
    let begin = state.meta.index;
    let latest = match until {
        Some(ReplayTarget::ClockMs(clock_ms)) => clock_ms,
        _ => u64::MAX,
    };
    for entry in entries {
        let entry = entry?;
        match &entry.body {
            Body::Command(payload)
                if decode_command(entry.index, payload)?.stamp().unix_ms() > latest =>
            {
                break;
            }
            _ => state.apply(&entry)?,
        }
    }
    state.keystore.settle();
    Ok(state.meta.index - begin)
}

fn encode_member_info(identity: &Identity) -> Arc<[u8]> {
    let Identity { folder, peer, client, .. } = *identity;
    let name = identity.name.clone();
    let incarnation = identity.incarnations.last();
    let info = MemberInfo { folder, name, peer, client, incarnation, standby: false };
    serde_json::to_vec(&info).unwrap_or_default().into()
}

/// The directory of a server whose cluster has lost its majority, locked and with its files read.
#[derive(Debug)]
pub struct Survivor {
    server_dir: ServerDir,
    identity: Identity,
    opener: LogOpener,
    /// `None` if the checkpoint is missing or damaged.
    state: Option<Replaying>,
    recovery: Box<Recovery<Payload>>,
    clock_ms: u64,
    item_count: u64,
}

impl Survivor {
    /// Opens the directory `dir` of a stopped server and reads its files, without changing them.
    /// Damaged parts are skipped; see [`Survivor::losses`].
    ///
    /// # Errors
    /// Fails if the directory is in use, does not belong to a member, or contains nothing usable.
    pub fn open(dir: &Path) -> anyhow::Result<Survivor> {
        Self::open_with(dir, replay::NEWEST_BYTES)
    }

    /// Like [`Survivor::open`], but keeps about `newest_bytes` of the newest committed entries in
    /// memory.
    pub fn open_with(dir: &Path, newest_bytes: u64) -> anyhow::Result<Survivor> {
        let server_dir = ServerDir::open(dir)?;
        let identity = server_dir.identity().cloned().with_context(|| {
            format!("{} holds no server: give the directory of one that survived", dir.display())
        })?;
        ensure!(
            identity.cluster.is_some() && identity.server.is_some(),
            "{} never joined a cluster: it holds nothing to recover",
            identity.name
        );

        // Read the checkpoint and the log, and decide how to repair them, as a starting server
        // would.
        let (state, mut checkpoint) = read_checkpoint(&dir.join("keystore-file"))?;
        let item_count = state.as_ref().map_or(0, |state| state.keystore.len());
        let mut state = state.map(|state| Replaying::new(state, newest_bytes));
        let log_file = dir.join("log-file");
        let (mut scan, opener) =
            replay::read_log(&mut state, &mut checkpoint, &log_file, identity.log)?;
        ensure!(
            !opener.is_missing(),
            "{} is missing: create a new cluster from a backup with `store restore`",
            log_file.display()
        );
        // Treat the term and vote as certain. The server's votes only matter in the old cluster,
        // which it is leaving, and no other server could supply what it lost.
        scan.hard_state_certain = true;
        if let FoundCheckpoint::Intact(meta) = &checkpoint {
            scan.hard_state.term = scan.hard_state.term.max(meta.term);
        }
        let found = DiskContents { id: NodeId(0), checkpoint, log: FoundLog::Read(scan) };
        let recovery = match recovery::decide(found) {
            Decision::Start(recovery) => recovery,
            Decision::Amnesia(why) | Decision::Refuse(why) => bail!("{why}"),
        };
        // Omit the last note, which describes a repair that relies on other servers.
        let damage = &recovery.notes[..recovery.notes.len().saturating_sub(1)];
        ensure!(
            !recovery.checkpoint_lost || !matches!(recovery.repair, LogRepair::Restart(_)),
            "{}: the remaining log entries begin too late to rebuild the data; recover \
                 another server, or create a new cluster from a backup with `store restore`",
            damage.join("; ")
        );

        // Find the time of the last command, among both the applied and the remaining entries.
        let clock = recovery.restored.entries.iter().rev().find_map(|entry| match &entry.body {
            Body::Command(payload) => Command::decode_stamp(&payload.0).ok(),
            _ => None,
        });
        let applied = state.as_ref().map(|state| state.keystore().stamp());
        let newest = applied.into_iter().chain(clock).max_by_key(|stamp| stamp.clock_ms);
        let clock_ms = newest.map_or(0, Stamp::unix_ms);
        Ok(Survivor { server_dir, identity, opener, state, recovery, clock_ms, item_count })
    }

    /// Returns the server's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the position of the last entry in the server's log.
    pub fn last_position(&self) -> Position {
        let RestoredState { snapshot, entries, .. } = &self.recovery.restored;
        let snapshot_position = Position { index: snapshot.index, term: snapshot.term };
        entries
            .last()
            .map_or(snapshot_position, |entry| Position { index: entry.index, term: entry.term })
    }

    /// Returns the highest index that the server knows to be committed.
    pub fn commit_index(&self) -> Index {
        let RestoredState { snapshot, commit, .. } = &self.recovery.restored;
        snapshot.index.max(*commit)
    }

    /// Returns the time at which the server's last command was proposed, in Unix milliseconds, or 0
    /// if there is none.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Returns the number of items in the server's checkpoint.
    pub fn item_count(&self) -> u64 {
        self.item_count
    }

    /// Describes the damage to the server's files, and the consequences.
    pub fn losses(&self) -> Vec<String> {
        let Recovery { restored, notes, .. } = &*self.recovery;
        let mut losses = notes.clone();
        if restored.floor.is_some() {
            // Drop the last note, which is about fetching the lost entries from other servers.
            losses.pop();
        }
        if let Some(floor) = restored.floor {
            let from = self.last_position().index + 1;
            let to = floor.index;
            losses.push(format!("some or all of entries {from} to {to} are lost"));
        }
        losses
    }

    /// Returns the members that the server knows, including itself.
    pub fn members(&self) -> Vec<MemberInfo> {
        let members = self.membership().members.values();
        members.filter_map(|member| serde_json::from_slice(&member.info).ok()).collect()
    }

    /// Returns whether the server's log ever reached the entry that admitted it to the cluster. If
    /// so, the server has received all writes from before it joined.
    pub fn has_caught_up(&self) -> bool {
        let is_admitted = self.identity.server.is_some_and(|id| id.0 < self.membership().next_id);
        // The membership may have been lost with the checkpoint.
        self.last_position().index > 0 && (is_admitted || self.recovery.checkpoint_lost)
    }

    /// Returns the state that a recovery would serve, without changing the files.
    ///
    /// # Errors
    /// Fails if an entry cannot be read.
    pub fn into_state(self) -> anyhow::Result<ReplayedState> {
        let Position { index, term } = self.last_position();
        let mut keystore = replay_all(self.state, &self.recovery.restored.entries)?;
        keystore.settle();
        Ok(ReplayedState {
            keystore,
            meta: CheckpointMeta { index, term, ..CheckpointMeta::default() },
        })
    }

    fn membership(&self) -> &Membership {
        let RestoredState { memberships, snapshot, .. } = &self.recovery.restored;
        memberships.last().map_or(&snapshot.membership, |(_, membership)| membership)
    }

    /// Makes the server the only voter of the new `cluster`, which replaces the `lost` one. All
    /// entries in its log are kept, committed or not, because they may have been acknowledged.
    ///
    /// # Errors
    /// Fails if the disk fails. The recovery can then be retried.
    pub fn recover(self, lost: ClusterId, cluster: ClusterId) -> anyhow::Result<()> {
        // The new membership has this server as its only voter, under its existing id.
        let server = self.identity.server.context("the server has no id")?;
        let id = NodeId(server.0);
        let last = self.last_position();
        let commit = self.commit_index();
        let member = Member { suffrage: Suffrage::Voter, info: encode_member_info(&self.identity) };
        let next_id = self.membership().next_id.max(id.0 + 1);
        let membership =
            Membership { members: [(id, member)].into(), next_id, ..Membership::default() };
        let others = self.members().into_iter().filter(|it| it.folder != self.identity.folder);
        let peers = others.map(|it| it.peer).collect();
        let Survivor { mut server_dir, identity, opener, mut state, mut recovery, .. } = self;
        // Write the identity first. If a crash left only the new membership, the server could
        // continue alone under the old cluster id, alongside the other members.
        server_dir.save(Identity { cluster: Some(cluster), ..identity })?;
        let keystore_file = server_dir.dir().join("keystore-file");
        // Use a term above all others, so that the new entry also passes the floor (the position at
        // which the log ended before it lost entries).
        let RestoredState { hard_state, floor, .. } = &recovery.restored;
        let term = hard_state.term.max(last.term).max(floor.map_or(0, |floor| floor.term)) + 1;

        // Replay the entire log in memory, to build the entry that records where the new cluster
        // diverges from the lost one.
        let empty = ReplayedState::empty();
        if let Some(state) = &mut state {
            state.prepare(&keystore_file, &mut recovery)?;
        }
        let keystore = replay_all(state, &recovery.restored.entries)?;
        let writes = counted_writes(&keystore);
        let fork = Fork { from: lost, to: cluster, index: last.index, writes, peers };
        let first = first_entry(&keystore, Some(fork), term, unix_ms());

        // Repair the files. A lost checkpoint is replaced by an empty one, because `open` has
        // checked that the log alone can rebuild the data.
        let Recovery { mut restored, checkpoint_lost, repair, .. } = *recovery;
        if checkpoint_lost {
            let meta = CheckpointMeta { membership: membership.clone(), ..empty.meta };
            keystore_file::write(&keystore_file, &empty.keystore.freeze(), &meta)?;
        }
        keystore_file::write_members(&keystore_file, &membership)?;
        let mut log = opener.repair(LogOptions::default(), repair, &mut restored)?;

        // Append the new cluster's first entry and its membership.
        let entry = Entry { index: first.index + 1, term, body: Body::Membership(membership) };
        log.append(Some(HardState { term, vote: Some(id) }), &[first, entry], commit)?;
        log.sync()?;
        Ok(storage::superseded::clear(server_dir.dir())?)
    }
}

/// Returns the keystore after applying all `entries`, committed or not.
fn replay_all(state: Option<Replaying>, entries: &[Entry<Payload>]) -> anyhow::Result<Keystore> {
    let mut replayed = ReplayedState::empty();
    if let Some(state) = state {
        replayed.keystore = state.into_keystore();
    }
    let applied = replayed.keystore.applied();
    entries.iter().filter(|it| it.index > applied).try_for_each(|it| replayed.apply(it))?;
    Ok(replayed.keystore)
}

/// Reads the checkpoint at `path`. The state is `None` if the checkpoint is missing or damaged.
fn read_checkpoint(path: &Path) -> anyhow::Result<(Option<ReplayedState>, FoundCheckpoint)> {
    let damaged = |file, offset, what: &str| {
        let damage = Damage { file, offset, bytes: 0, what: what.to_owned() };
        Ok((None, FoundCheckpoint::Damaged(damage)))
    };
    match keystore_file::read(path) {
        Ok(Some((keystore, meta))) => {
            let found = FoundCheckpoint::Intact(meta.clone());
            Ok((Some(ReplayedState { keystore, meta }), found))
        }
        Ok(None) => Ok((None, FoundCheckpoint::Missing(path.to_owned()))),
        Err(KeystoreFileError::Damaged { file, offset, what, .. }) => damaged(file, offset, what),
        Err(KeystoreFileError::Truncated { file, offset, .. }) => {
            damaged(file, offset, "it ends before its footer")
        }
        Err(error) => Err(error.into()),
    }
}

// A restored or recovered cluster gets revisions that no earlier cluster has used. A revision
// identifies a change in the event history, and watchers resume from the last one they saw.
//
// The new cluster continues the log of the old one, but lacks the old one's last writes. Suppose
// that it reused the revisions of those writes. A watcher that had seen them would resume after
// them, and miss the new cluster's changes with the same revisions. So the first entry of the new
// cluster raises `REVISION_OFFSET`, which makes every old event id too old to resume from.
//
// The offset is the time in microseconds, which advances faster than any cluster writes. So two
// restores of one backup get different revisions, too.

/// The number of revisions to skip if the clock, in microseconds, is behind the last revision.
const FALLBACK_REVISIONS: u64 = 1_000_000_000_000;

/// Builds the first entry of a new cluster that starts with `keystore`. For a recovered cluster,
/// the entry also records `fork`, the point at which it diverged from the lost cluster.
pub fn first_entry(
    keystore: &Keystore,
    fork: Option<Fork>,
    term: Term,
    unix_ms: u64,
) -> Entry<Payload> {
    let index = keystore.applied() + 1;
    let stamp = Stamp { version: first_entry_format(keystore, fork.is_some()), ..keystore.stamp() };
    let settings = keystore.settings();
    let used = index.saturating_add(settings.revision_offset());
    let by_clock = Some(unix_ms.saturating_mul(1000)).filter(|offset| *offset > used);
    let offset = by_clock.unwrap_or(used.saturating_add(FALLBACK_REVISIONS));
    let mut change = Change::of(Source::Membership, REVISION_OFFSET, Some(offset.to_string()));
    if let Some(fork) = fork {
        let cluster = fork.to;
        let mut forks: Vec<Fork> = rivals::decode(settings.get(FORKS));
        forks.push(fork);
        // Keep only the forks of clusters that share an ancestor with the new one. A restore
        // creates an unrelated cluster id, so forks from before a restore no longer matter.
        forks.retain(|it| it.from.is_rival_of(cluster));
        let json = serde_json::to_string(&forks).expect("forks should serialize to JSON");
        change.values.insert(FORKS.to_owned(), Some(json));
        // The lost cluster may still be running, so a recovered shard must not serve its slots yet.
        if let Some(layout) = settings.recorded_layout() {
            let suspended = layout.for_copy().map(|it| it.to_string());
            change.values.insert(SHARD_LAYOUT.to_owned(), suspended);
        }
    }
    let change = &serde_json::to_vec(&change).expect("a settings change should serialize to JSON");
    let mut payload = BytesMut::new();
    Command::new(stamp, None, Action::Configure { change }).encode(&mut payload);
    Entry { index, term, body: Body::Command(Payload(payload.freeze())) }
}

#[cfg(test)]
mod tests {
    use model::item::EventId;
    use model::request::poll::EventsPoll;
    use storage::replay::ReplayedState;

    use super::*;

    #[test]
    fn old_event_ids_cannot_resume_after_recovery_even_if_the_clock_goes_back() {
        let mut state = ReplayedState::empty();
        let mut log = Vec::new();
        for unix_ms in [1_800_000_000_000, 1_800_000_001_000, 5] {
            let kept = state.keystore.history_end();
            let lost = EventId::end_of(kept.revision + 100_000);
            let entry = first_entry(&state.keystore, None, 1, unix_ms);
            assert_eq!(entry, first_entry(&replay_all(None, &log).unwrap(), None, 1, unix_ms));
            state.apply(&entry).unwrap();
            log.push(entry);
            let resumes = |place| state.keystore.excerpt(&EventsPoll::default(), place).is_ok();
            assert_eq!(
                [kept, lost, state.keystore.history_end()].map(resumes),
                [false, false, true]
            );
        }
    }
}
