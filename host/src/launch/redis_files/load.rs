//! Reads Redis's files, and creates a server from their data.

use std::path::Path;
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use storage::replay::ReplayedState;
use tools::backup::redis_files::{self, LOADED, Layout, Ledger, Source};

use super::replacement::{Replacement, finish};
use super::save_final;
use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node, ServerSettings};
use crate::operator::hosts::is_single;
use crate::output::{CommandResult, Failure, complain};
use crate::process::lifeline;

/// The interval between progress messages.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// Files that a start has to load.
pub(crate) struct Load {
    ledger: Ledger,
    source: Source,
    replacement: Option<Replacement>,
}

impl Load {
    /// A load into a data directory that has no store yet.
    pub(super) fn first(ledger: Ledger, source: Source) -> Self {
        Load { ledger, source, replacement: None }
    }

    /// A load that replaces the data of a single server. No node may run meanwhile.
    pub(super) fn instead_of(
        server: (Node, ServerSettings),
        ledger: Ledger,
        source: Source,
        data_dir: &DataDir,
    ) -> CommandResult<Self> {
        Ok(Load { ledger, source, replacement: Some(Replacement::begin(data_dir, server)?) })
    }

    /// Loads the files durably. If there is no server yet, `found` creates one.
    pub(crate) fn run(
        mut self,
        found: impl FnOnce(&ReplayedState) -> CommandResult,
    ) -> CommandResult {
        let began = Instant::now();
        let mut state = read(&self.source, &self.ledger.layout).map_err(|failure| {
            let is_redis_file = self.ledger.layout.source().as_ref() == Some(&self.source);
            let advice = match is_redis_file {
                true => {
                    "Nothing was loaded, and Redis's files are unchanged. To start without their data, \
                     move them away"
                }
                false => "Nothing was loaded, and the store keeps its data",
            };
            Failure { message: format!("{}. {advice}", failure.message), ..failure }
        })?;
        self.keep_first();
        match self.replacement {
            Some(replacement) => replacement.complete(&mut state, self.ledger, &self.source)?,
            None => {
                self.ledger.note_load(&self.source)?;
                found(&state)?;
            }
        }
        complain!(
            "store: loaded {} keys in {:.1} s",
            state.keystore.len(),
            began.elapsed().as_secs_f64()
        );
        Ok(())
    }

    fn keep_first(&self) {
        if self.ledger.layout.source().as_ref() == Some(&self.source)
            && !self.source.copy(LOADED).path().exists()
        {
            match self.source.keep(LOADED) {
                Ok(copy) => complain!("store: Redis's data are kept as {}", copy.path().display()),
                Err(error) => complain!("store: warning: {error:#}"),
            }
        }
    }
}

/// Replaces all data of a stopped single host with those of `file`.
pub fn restore(file: &Path, data_dir: &DataDir) -> CommandResult {
    let source = Source::at(file).map_err(|error| Failure::usage(format!("{error:#}")))?;
    let dir = data_dir.dir().display();
    let unfit = || {
        Failure::refused(format!(
            "{dir} is not the data directory of a single `store redis-server`: name one with --dir. \
         `store migrate --from FILE` copies a file into any running cluster"
        ))
    };
    Ledger::read(data_dir.dir())?.ok_or_else(unfit)?;
    let _lock = CommandLock::wait(data_dir)?;
    if lifeline::listener(data_dir.dir()).is_some()
        || data_dir.nodes()?.iter().any(|it| it.running().is_some())
    {
        return Err(Failure::refused(format!("{dir} is in use: `store down` stops its nodes")));
    }
    finish(data_dir)?;
    let is_single = is_single(data_dir)?;
    let found = Ledger::read(data_dir.dir())?.zip(data_dir.servers()?.pop());
    let (ledger, server) = found.filter(|_| is_single).ok_or_else(unfit)?;
    Load::instead_of(server, ledger, source, data_dir)?.run(|_| Ok(()))?;
    save_final(data_dir, true)
}

/// The data with which a host without a disk begins. Redis's files stay as they are.
pub(crate) fn in_memory(layout: Option<&Layout>) -> CommandResult<ReplayedState> {
    let Some((source, layout)) = layout.and_then(Layout::source).zip(layout) else {
        return Ok(ReplayedState::empty());
    };
    let state = read(&source, layout)?;
    complain!(
        "store: loaded {} keys. {} gets no new data, and the next start loads it again",
        state.keystore.len(),
        source.path().display()
    );
    Ok(state)
}

/// Reads the files into memory as Redis would with the directives in `layout`, and prints the
/// progress.
pub fn read(source: &Source, layout: &Layout) -> CommandResult<ReplayedState> {
    let name = source.path().display();
    complain!("store: loading {name}");
    let mut told_at = Instant::now();
    let loaded = redis_files::load(source, layout, &mut |bytes, total| {
        if told_at.elapsed() >= TELL_EVERY {
            told_at = Instant::now();
            complain!("store: loading {name}: {} of {}", HumanBytes(bytes), HumanBytes(total));
        }
    });
    let loaded = loaded.map_err(|error| Failure::refused(format!("{error:#}")))?;
    if loaded.is_truncated {
        let what = format!("{name} ends within a command or a transaction");
        if !layout.aof_load_truncated {
            return Err(Failure::refused(format!(
                "{what}: aof-load-truncated yes leaves that out"
            )));
        }
        complain!("store: warning: {what}, which is left out");
    }
    loaded.warnings.iter().for_each(|it| complain!("store: warning: {it}"));
    Ok(loaded.state)
}
