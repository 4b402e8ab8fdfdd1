//! Maintains the `dump.rdb` of a server that has replaced a Redis. The leader writes it for `SAVE`,
//! `BGSAVE` and *save points* (Redis's `save` rules), together with a checkpoint. It writes an AOF
//! for `BGREWRITEAOF` in the same way.
//!
//! This module also maintains the *guard*, a placeholder for the AOF that keeps a Redis with
//! `appendonly` from starting with stale or missing data.
//!
//! The *ledger* is the file `redis-files.json`, which records the Redis files that the store has
//! loaded or written.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base::os::sync::locked;
use base::os::time::unix_ms;
use cluster::ids::ClusterId;
use model::commands::draft::{DumpStatus, Saves};
use replica::control::DiskSpace;
use replica::requests::DumpState;
use state::keystore::FrozenKeystore;
use tools::backup::redis_files::{Ledger, Saver, guard_aof, mark_snapshot_outdated};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct DumpFile {
    data_dir: PathBuf,
    server: String,
    saves: Saves,
    /// The last save. Its lock is also held while Redis's files are inspected or changed.
    last: Mutex<LastSave>,
    cluster: ClusterId,
    /// Set when the server shuts down.
    is_closed: AtomicBool,
}

/// The last save, from which save points count their seconds and writes.
struct LastSave {
    /// The time of the last attempt. A failed one counts, so a full disk is not retried each
    /// second.
    tried_at_s: u64,
    writes: u64,
    /// Whether this process has written the file. Until then the file may lack any number of
    /// writes.
    is_written: bool,
    /// Whether `LASTSAVE` was left unchanged after the last save, because another save was already
    /// queued.
    is_unannounced: bool,
    /// Whether there was no RDB file at startup, in which case a Redis would start empty.
    is_missing: bool,
}

impl DumpFile {
    /// Starts maintaining Redis's files. Returns `None` unless the store in this data directory has
    /// replaced a Redis.
    pub(crate) fn open(
        data_dir: &Path,
        server: &str,
        cluster: ClusterId,
        saves: &Saves,
    ) -> anyhow::Result<Option<Arc<DumpFile>>> {
        let Some(mut ledger) = Ledger::read(data_dir)? else { return Ok(None) };
        let recorded = if std::mem::take(&mut ledger.is_final) { ledger.persist() } else { Ok(()) };
        if let Err(error) = recorded.and(install_guard(&mut ledger, cluster, None)) {
            tracing::warn!("a Redis would find stale files if this process were killed: {error:#}");
        }
        let is_missing =
            ledger.is_single && ledger.is_in_use() && ledger.layout.startup_source().is_none();
        let now_s = unix_ms() / 1000;
        *saves.dump() = Some(DumpStatus {
            dir: ledger.layout.dir.display().to_string(),
            name: ledger.layout.dbfilename,
            saved_at_s: now_s,
            starts_with_aof: ledger.layout.appendonly,
            ..DumpStatus::default()
        });
        let this = Arc::new(DumpFile {
            data_dir: data_dir.to_owned(),
            server: server.to_owned(),
            saves: saves.clone(),
            is_closed: AtomicBool::new(false),
            cluster,
            last: Mutex::new(LastSave {
                tried_at_s: now_s,
                writes: 0,
                is_written: false,
                is_unannounced: false,
                is_missing,
            }),
        });
        let watched = Arc::downgrade(&this);
        std::thread::Builder::new().name("dump-file".to_owned()).spawn(move || watch(&watched))?;
        Ok(Some(this))
    }

    /// Returns whether the checkpoint that is starting was requested by a client, in which case
    /// `INFO` shows it as an AOF rewrite.
    pub(super) fn is_rewrite_pending(&self) -> bool {
        self.saves.is_pending()
    }

    /// Returns whether the checkpoint that is starting was requested by `BGREWRITEAOF`.
    pub(super) fn is_aof_requested(&self) -> bool {
        self.saves.has_begun_rewrite()
    }

    /// Writes the AOF for `BGREWRITEAOF`, unless the guard must stay in its place.
    pub(super) fn write_aof(&self, state: &FrozenKeystore, is_stopping: &AtomicBool) {
        let _last = locked(&self.last);
        let is_written = !self.with_status(|it| it.needs_aof_guard())
            && self
                .ledger()
                .and_then(|mut ledger| {
                    self.saver(&mut ledger, state, is_stopping).rewritten_aof(state)
                })
                .inspect_err(|error| tracing::error!("the AOF was not written: {error:#}"))
                .is_ok();
        self.with_status(|it| it.has_rewrite_failed = !is_written);
    }

    /// Installs the AOF guard if it is missing. After `CONFIG SET appendonly yes`, the guard must
    /// exist before `INFO` reports the end of the rewrite.
    pub(super) fn renew_guard(&self) {
        let _last = locked(&self.last);
        if let Err(error) = self.ledger().and_then(|mut ledger| self.keep_guard(&mut ledger)) {
            tracing::warn!("a Redis would find stale files if this process were killed: {error:#}");
        }
    }

    /// Writes `dump.rdb`, unless it would take the space that checkpoints need.
    pub(super) fn write(&self, dump: DumpState, is_stopping: &AtomicBool) {
        let DumpState { frozen, writes, .. } = dump;
        let mut last = locked(&self.last);
        let result = self.ledger().and_then(|mut ledger| {
            self.keep_guard(&mut ledger)?;
            self.saver(&mut ledger, &frozen, is_stopping).snapshot(frozen)
        });
        let error = result.err().map(|it| format!("{it:#}").replace(char::is_control, " "));
        last.tried_at_s = unix_ms() / 1000;
        last.is_missing = false;
        self.with_status(|it| it.error.clone_from(&error));
        if let Some(error) = &error {
            tracing::error!(error, "the snapshot for Redis was not written");
        } else {
            last.writes = writes;
            last.is_written = true;
            // A client that sent `BGSAVE` during this save is waiting for `LASTSAVE` to change, and
            // would mistake this save for its own. So skip the update if another save is queued.
            // Never skip two updates in a row, or continuous saves would keep `LASTSAVE` from
            // advancing.
            last.is_unannounced = self.saves.has_queued_save() && !last.is_unannounced;
            if !last.is_unannounced {
                self.with_status(|it| it.saved_at_s = last.tried_at_s);
            }
            self.saves.end_dump();
        }
    }

    /// Waits for any running check of Redis's files to finish, and prevents further checks. At
    /// shutdown, the process writes a real AOF, and a later check would replace that AOF with a
    /// guard.
    pub(super) fn close(&self) {
        let _last = locked(&self.last);
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Runs the periodic check. It warns about unknown Redis files and about data that the replaced
    /// Redis could not load. Unless this server is a follower, it then requests a save if one is
    /// due, and keeps the AOF guard in place.
    fn check_files(&self) -> anyhow::Result<()> {
        let mut last = locked(&self.last);
        if self.is_closed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut ledger = self.ledger()?;

        // Log each of the two warnings only when its condition begins.
        let foreign = ledger.foreign_sources(Some(self.cluster));
        let had_foreign = self
            .with_status(|it| std::mem::replace(&mut it.has_foreign_files, !foreign.is_empty()));
        if !had_foreign && !foreign.is_empty() {
            tracing::warn!(files = ?foreign, "the store has neither loaded nor written these Redis files");
        }
        let obstacle = ledger.predecessor_incompatibility(self.with_status(|it| it.features));
        let was_known = self.with_status(|it| {
            std::mem::replace(&mut it.is_unloadable_by_old_redis, obstacle.is_some())
        });
        if let Some(why) = obstacle.filter(|_| !was_known) {
            tracing::warn!("the Redis before this store could not load the data any more: {why}");
        }
        if self.with_status(|it| it.is_follower) {
            last.is_written = false;
            return mark_snapshot_outdated(&ledger, &self.server);
        }

        // Request a save if a save point is reached, and once if no RDB file existed at startup.
        let seconds = (unix_ms() / 1000).saturating_sub(last.tried_at_s);
        let writes = if last.is_written {
            self.with_status(|it| it.writes.abs_diff(last.writes))
        } else {
            u64::MAX
        };
        let save = self.with_status(|it| it.save.clone());
        let points = ledger.save_points(save.as_deref());
        let is_due = points.iter().any(|it| seconds >= it.seconds && writes >= it.writes);
        if (is_due || last.is_missing) && !self.saves.is_saving() {
            self.saves.request_save();
        }
        self.keep_guard(&mut ledger)
    }

    /// Keeps the AOF guard in place. An AOF that someone puts there while the store is running is
    /// left for the next start.
    fn keep_guard(&self, ledger: &mut Ledger) -> anyhow::Result<()> {
        match !ledger.layout.appendonly || ledger.layout.aof().is_none_or(|it| ledger.knows(&it)) {
            true => install_guard(ledger, self.cluster, self.with_status(|it| it.appendonly)),
            false => Ok(()),
        }
    }

    fn saver<'a>(
        &'a self,
        ledger: &'a mut Ledger,
        state: &FrozenKeystore,
        is_stopping: &'a AtomicBool,
    ) -> Saver<'a> {
        let needed_bytes = DiskSpace::needed_for(state.position().sum.memory_bytes);
        Saver { ledger, server: &self.server, cluster: self.cluster, needed_bytes, is_stopping }
    }

    /// Reads the ledger from disk. It is not cached, as the servers of one data directory share it.
    fn ledger(&self) -> anyhow::Result<Ledger> {
        Ledger::read(&self.data_dir)?
            .ok_or_else(|| anyhow::anyhow!("redis-files.json is gone: start the store again"))
    }

    fn with_status<T>(&self, with: impl FnOnce(&mut DumpStatus) -> T) -> T {
        with(self.saves.dump().get_or_insert_default())
    }
}

/// Installs the guard that keeps a Redis with `appendonly` from starting without the data.
/// `by_client` is the value of `appendonly` that a client has set, if any.
fn install_guard(
    ledger: &mut Ledger,
    cluster: ClusterId,
    by_client: Option<bool>,
) -> anyhow::Result<()> {
    let has_aof = ledger.layout.appendonly || by_client == Some(true);
    match has_aof && (ledger.is_single || ledger.layout.aof().is_some()) {
        true => guard_aof(ledger, cluster),
        false => Ok(()),
    }
}

/// Checks Redis's files and the save points once a second, until the server shuts down. Runs on its
/// own thread.
fn watch(file: &Weak<DumpFile>) {
    let mut has_failed = false;
    while let Some(result) = file.upgrade().map(|file| file.check_files()) {
        if !std::mem::replace(&mut has_failed, result.is_err())
            && let Err(error) = result
        {
            tracing::warn!("cannot maintain Redis's files: {error:#}");
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}
