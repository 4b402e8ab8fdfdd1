//! The `dump.rdb` of a server in Redis's place. The leader writes it with each checkpoint that a client
//! or a save point asks for.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base::os::sync::locked;
use base::os::time::unix_ms;
use model::commands::draft::{DumpStatus, Saves};
use replica::control::DiskSpace;
use state::keystore::Frozen;
use storage::files;
use tools::backup::redis_files::{Ledger, SavePoint};

const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct DumpFile {
    data_dir: PathBuf,
    server: String,
    saves: Saves,
    /// Held while the files are looked at or changed.
    last: Mutex<LastSave>,
    /// See [`Ledger::snapshot_paths`].
    paths: Mutex<Vec<PathBuf>>,
}

/// The moment from which save points count.
struct LastSave {
    /// That of a failed attempt, too, so that a full disk is not tried each second.
    tried_at_s: u64,
    writes: u64,
    /// Whether this process has written the file. Until then it may lack any number of writes.
    is_written: bool,
}

impl DumpFile {
    /// `None` unless the store of this data folder runs in Redis's place.
    pub(crate) fn open(
        data_dir: &Path,
        server: &str,
        saves: &Saves,
    ) -> anyhow::Result<Option<Arc<DumpFile>>> {
        let Some(mut ledger) = Ledger::read(data_dir)? else { return Ok(None) };
        if ledger.is_final
            && let Err(error) = ledger.outdate(server)
        {
            tracing::warn!("the files for Redis from the last stop become stale: {error:#}");
        }
        let paths = Mutex::new(ledger.snapshot_paths());
        let now_s = unix_ms() / 1000;
        *saves.dump() = Some(DumpStatus {
            dir: ledger.layout.dir.display().to_string(),
            name: ledger.layout.dbfilename,
            saved_at_s: now_s,
            ..DumpStatus::default()
        });
        let this = Arc::new(DumpFile {
            data_dir: data_dir.to_owned(),
            server: server.to_owned(),
            saves: saves.clone(),
            paths,
            last: Mutex::new(LastSave { tried_at_s: now_s, writes: 0, is_written: false }),
        });
        let watched = Arc::downgrade(&this);
        std::thread::Builder::new().name("dump-file".to_owned()).spawn(move || watch(&watched))?;
        Ok(Some(this))
    }

    /// Whether the checkpoint that begins now is one of those.
    pub(super) fn is_wanted(&self) -> bool {
        self.saves.is_pending()
    }

    /// The names under which it needs room.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        locked(&self.paths).clone()
    }

    /// Writes it, unless it would take the `space` that checkpoints need.
    pub(super) fn write(&self, state: &Frozen, space: Option<DiskSpace>, stops: &AtomicBool) {
        let mut last = locked(&self.last);
        let writes = self.status(|it| it.writes);
        let result = self.ledger().and_then(|mut ledger| {
            let fits = space.is_none_or(|it| it.fits_dump(state.position().sum.memory_bytes));
            anyhow::ensure!(
                fits || !files::is_same_disk(&ledger.layout.dir, &self.data_dir),
                "it would leave no room for checkpoints: enlarge the disk, or delete keys"
            );
            ledger.save(&self.server, state, stops)?;
            *locked(&self.paths) = ledger.snapshot_paths();
            Ok(())
        });
        let error = result.err().map(|it| format!("{it:#}").replace(char::is_control, " "));
        last.tried_at_s = unix_ms() / 1000;
        if let Some(error) = &error {
            tracing::error!(error, "the snapshot for Redis was not written");
        } else {
            last.writes = writes;
            last.is_written = true;
            self.status(|it| it.saved_at_s = last.tried_at_s);
        }
        self.status(|it| it.error = error);
    }

    fn look(&self) -> anyhow::Result<()> {
        let mut last = locked(&self.last);
        let mut ledger = self.ledger()?;
        let foreign = ledger.foreign();
        let had_foreign =
            self.status(|it| std::mem::replace(&mut it.has_foreign_files, !foreign.is_empty()));
        if !had_foreign && !foreign.is_empty() {
            tracing::warn!(files = ?foreign, "the store has neither loaded nor written these files of Redis");
        }
        if self.status(|it| it.follows) {
            last.is_written = false;
            return ledger.outdate(&self.server);
        }
        let seconds = (unix_ms() / 1000).saturating_sub(last.tried_at_s);
        let writes = if last.is_written {
            self.status(|it| it.writes.abs_diff(last.writes))
        } else {
            u64::MAX
        };
        let points = self.status(|it| it.save.as_deref().map(SavePoint::all_of));
        let points = points.as_deref().unwrap_or(ledger.save_points());
        let is_due = points.iter().any(|it| seconds >= it.seconds && writes >= it.writes);
        if is_due && !self.saves.is_pending() && !foreign.contains(&ledger.layout.snapshot()) {
            self.saves.request();
        }
        Ok(())
    }

    /// Read anew each time, as the servers of one folder share it.
    fn ledger(&self) -> anyhow::Result<Ledger> {
        Ledger::read(&self.data_dir)?
            .ok_or_else(|| anyhow::anyhow!("redis-files.json is gone: start the store again"))
    }

    fn status<T>(&self, with: impl FnOnce(&mut DumpStatus) -> T) -> T {
        with(self.saves.dump().get_or_insert_default())
    }
}

/// Runs on a thread of its own until the server has ended.
fn watch(file: &Weak<DumpFile>) {
    let mut has_failed = false;
    while let Some(result) = file.upgrade().map(|file| file.look()) {
        if !std::mem::replace(&mut has_failed, result.is_err())
            && let Err(error) = result
        {
            tracing::warn!("cannot look after Redis's files: {error:#}");
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
