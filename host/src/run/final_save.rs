//! The last step of a host's process, which writes Redis's files. A stop that exits with status 0
//! must not have skipped them silently.

use std::time::Duration;

use base::os::time::wait_until;
use tools::backup::redis_files::{Layout, Ledger};

use crate::data_dir::DataDir;
use crate::data_dir::command_lock::CommandLock;
use crate::launch::redis_files;
use crate::operator::hosts;
use crate::output::{CommandResult, Failure, complain, suggestions};
use crate::supervisor::stop::POLL_INTERVAL;

/// How long the save waits for a server that has missed the usual deadline for stopping.
const SLOW_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes Redis's files after the nodes have been told to stop. `has_started` is false if the stop
/// interrupted the start.
pub(super) fn save(data_dir: &DataDir, layout: Option<Layout>, has_started: bool) -> CommandResult {
    let Some(layout) = layout.filter(|_| has_started) else {
        // Do not wait for the lock here. An interrupted start may still hold it, but has served no
        // client, and a host without Redis's directives promises no files.
        let lock = CommandLock::try_acquire(data_dir)?;
        return lock.map_or(Ok(()), |_lock| redis_files::save_final(data_dir, true));
    };
    let _lock = CommandLock::acquire(data_dir)?;
    let is_single = hosts::is_single(data_dir)?;
    if is_single {
        wait_for_server(data_dir)?;
    }
    if Ledger::read(data_dir.dir())?.is_none() {
        // The ledger, which records the Redis files that the store has loaded or written, was lost
        // while the host ran. Create a new one, because `save_final` writes nothing without it.
        Ledger::open(data_dir.dir(), layout, is_single, true)?;
    }
    redis_files::save_final(data_dir, true)
}

/// Waits until the server has released its files, which can take long on a slow disk or a busy
/// machine.
fn wait_for_server(data_dir: &DataDir) -> CommandResult {
    let Some((server, _)) = data_dir.servers()?.pop() else { return Ok(()) };
    if server.running_pid().is_some() {
        complain!("store: waiting for {} to stop, before Redis's files are written", server.name);
    }
    if !wait_until(SLOW_STOP_TIMEOUT, POLL_INTERVAL, || server.running_pid().is_none()) {
        let command = format!("store down --dir {}", suggestions::quoted_path(data_dir.dir()));
        return Err(Failure::refused(format!(
            "Redis's files are not written, because {} did not stop. Check its disk, and then \
             run `{command}` to write them",
            server.name
        )));
    }
    Ok(())
}
