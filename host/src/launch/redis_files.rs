//! What a host does with Redis's files: the first start loads them, and a stop writes them anew.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use base::os::shutdown::{self, FinalSave};
use indicatif::HumanBytes;
use model::settings::RedisConf;
use storage::replay::ReplayedState;
use tools::backup::redis_files::{self, Layout, Ledger, Loaded, Source};

use super::redis::DIRECTIVES;
use crate::data_dir::DataDir;
use crate::operator::hosts;
use crate::output::{CommandResult, Failure, complain, suggestions};

/// The time between two lines of progress.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// The files that a first start has to load.
pub(super) struct FirstStart {
    ledger: Ledger,
    source: Source,
}

impl FirstStart {
    /// Looks at Redis's files before any node starts. `None` if there is nothing to load.
    ///
    /// # Errors
    /// The files have other data than the store, and the user may expect those.
    pub(super) fn of(
        data_dir: &DataDir,
        layout: &Layout,
        joins: bool,
    ) -> CommandResult<Option<FirstStart>> {
        let mut ledger = Ledger::open(data_dir.dir(), layout.clone())?;
        let has_store = data_dir.has_cluster()?;
        let source = ledger.layout.source();
        if let Some(source) = source.clone().filter(|_| !has_store && !joins) {
            return Ok(Some(FirstStart { ledger, source }));
        }
        if has_store {
            set_aside(&mut ledger);
        }
        for path in ledger.foreign() {
            let shown = suggestions::path(&path);
            if has_store
                && ledger.is_in_use()
                && source.as_ref().is_some_and(|it| it.path() == path)
            {
                return Err(Failure::refused(format!(
                    "{shown} was written by a Redis, or restored, since this store took over. To serve \
                     its data, move the store's own out of {}. To serve the store's, move {shown} away",
                    data_dir.dir().display()
                )));
            }
            let why = match (has_store, joins) {
                (true, _) => "this store has its own data",
                (false, true) => "this host joins a cluster",
                (false, false) => "appendonly is not set",
            };
            complain!(
                "store: warning: {shown} is not loaded, as {why}: `store migrate --from {shown}` \
                 copies it in"
            );
        }
        Ok(None)
    }

    /// Loads the files, and lets `found` make the first server of their data, durably.
    pub(super) fn load(
        mut self,
        found: impl FnOnce(&ReplayedState) -> CommandResult,
    ) -> CommandResult {
        let began = Instant::now();
        let loaded = read(&self.source, self.ledger.layout.aof_load_truncated).map_err(|failure| {
            let advice = "Nothing was loaded, and Redis's files are unchanged. To start without their \
                          data, move them away";
            Failure { message: format!("{}. {advice}", failure.message), ..failure }
        })?;
        self.ledger.note_load(&self.source, loaded.format)?;
        found(&loaded.state)?;
        let seconds = began.elapsed().as_secs_f64();
        complain!("store: loaded {} keys in {seconds:.1} s", loaded.state.keystore.len());
        set_aside(&mut self.ledger);
        Ok(())
    }
}

/// The data with which a host without a disk begins. Redis's files stay as they are.
pub(super) fn in_memory(layout: Option<&Layout>) -> CommandResult<ReplayedState> {
    let Some((layout, source)) = layout.and_then(|it| Some((it, it.source()?))) else {
        return Ok(ReplayedState::empty());
    };
    let state = read(&source, layout.aof_load_truncated)?.state;
    complain!(
        "store: loaded {} keys. {} gets no new data, and the next start loads it again",
        state.keystore.len(),
        source.path().display()
    );
    Ok(state)
}

/// Reads the files into memory, and tells its progress. An AOF `may_be_truncated`, or not.
pub fn read(source: &Source, may_be_truncated: bool) -> CommandResult<Loaded> {
    let name = source.path().display();
    complain!("store: loading {name}");
    let mut told_at = Instant::now();
    let loaded = redis_files::load(source, &mut |bytes, total| {
        if told_at.elapsed() >= TELL_EVERY {
            told_at = Instant::now();
            complain!("store: loading {name}: {} of {}", HumanBytes(bytes), HumanBytes(total));
        }
    });
    let loaded = loaded.map_err(|error| Failure::refused(format!("{error:#}")))?;
    if loaded.is_truncated {
        let what = format!("{name} ends within a command or a transaction");
        if !may_be_truncated {
            return Err(Failure::refused(format!(
                "{what}: aof-load-truncated yes leaves that out"
            )));
        }
        complain!("store: warning: {what}, which is left out");
    }
    Ok(loaded)
}

fn set_aside(ledger: &mut Ledger) {
    match ledger.set_loaded_aside() {
        Ok(moved) => moved
            .iter()
            .for_each(|it| complain!("store: Redis's data are kept as {}", it.display())),
        Err(error) => complain!("store: warning: {error:#}. It will not have any new data"),
    }
}

/// Writes the data of a stopped store for Redis, if it has used Redis's files, or as a client's
/// `SHUTDOWN` has chosen. The caller holds the folder's lock.
pub fn save_final(data_dir: &DataDir) -> CommandResult {
    let save = shutdown::final_save();
    let is_wanted = |ledger: &Ledger| match save {
        FinalSave::Usual => ledger.is_in_use(),
        FinalSave::Always => true,
        // Redis's AOF is complete even then.
        FinalSave::Never => ledger.is_in_use() && ledger.layout.appendonly,
    };
    let Some(mut ledger) = Ledger::read(data_dir.dir())? else { return Ok(()) };
    // Redis will look for the files that its redis.conf names after a `CONFIG REWRITE`.
    let directives = std::fs::read_to_string(data_dir.dir().join(DIRECTIVES)).unwrap_or_default();
    if let Some(appendonly) = RedisConf(&directives).saved().get("appendonly") {
        ledger.layout.appendonly = appendonly == "yes";
    }
    if !is_wanted(&ledger) {
        return Ok(());
    }
    let servers = data_dir.servers()?;
    let is_done = ledger.is_final && ledger.layout.source().is_some();
    let Some((node, _)) = servers.first().filter(|(node, _)| !is_done && node.running().is_none())
    else {
        return Ok(());
    };
    let state = if servers.len() == 1 && hosts::other_lbs(data_dir).is_empty() {
        Some(state_of(&node.dir)?)
    } else {
        None
    };
    // Only the log of a lone server is certain to have all writes, and no others.
    let Some(state) = state.filter(|it| it.meta.membership.voters().count() == 1) else {
        complain!("store: no files are written for Redis, as this cluster has several servers");
        return Ok(());
    };
    let frozen = state.keystore.freeze();
    let path = ledger.save_final(&node.name, &frozen)?;
    if save == FinalSave::Always && !ledger.layout.dir.join(&ledger.layout.dbfilename).exists() {
        ledger.save(&node.name, &frozen, &AtomicBool::new(false))?;
    }
    complain!("store: wrote {} keys for Redis to {}", state.keystore.len(), path.display());
    Ok(())
}

/// The state after the last entry in a server's log. The marks of commits lag behind after a kill.
fn state_of(server: &Path) -> anyhow::Result<ReplayedState> {
    let log_file = server.join("log-file");
    let (_, last) = storage::log_file::look(&log_file)?.0.range();
    Ok(ReplayedState::of_files(&server.join("keystore-file"), &log_file, last)?)
}
