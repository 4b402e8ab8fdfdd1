//! Automatic restarts of a node that has failed.
//!
//! The process re-executes itself with the same command line and pid, after an exponentially
//! growing pause. This works the same way for the nodes of `up`, for `store run`, and under
//! systemd.
//!
//! - **A transient problem** ([`Failure::is_transient`]) leads to a restart. Examples are a failed
//!   disk, a file that could not be opened, and a port that was in use.
//! - **A panic** leads to a restart. The panic hook re-executes the program before any other thread
//!   continues, so the disk is in the same state as after a `kill -9`.
//! - **A permanent problem** makes the node exit. Examples are an invalid configuration, another
//!   cluster's directory, and removal from the cluster. With `--idle-when-removed`, the process of
//!   a removed server stays idle instead.
//! - **A node that has never served** reports the problem to the command that started it, and
//!   exits.
//! - **A node whose start a supervisor is waiting for** exits after a few restarts, so that
//!   `systemctl start` fails with the reason. From then on, the supervisor restarts it.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::os::unix::process::CommandExt;
use std::panic;
use std::time::{Duration, Instant};

use base::os::{folder_lock, handover, systemd};
use tracing::{error, warn};

use super::announce::Announcement;
use crate::data_dir::{Node, last_exit};
use crate::output::{CommandResult, Failure};
use crate::process::logging::{FOREGROUND, writer};
use crate::process::reexec::{self, SERVING_SINCE, exec, last_restart};
use crate::process::{program, signals};

/// The pause after the first failure. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_millis(100);

/// The maximum pause. It limits the wear on a permanently broken disk.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The time that a node must serve before its failure count is reset to zero.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The maximum number of restarts while a supervisor is waiting for the start. Their pauses add up
/// to three seconds.
const MAX_RESTARTS_AT_START: u32 = 5;

/// Records that the node has begun to serve. From now on, it is restarted when it fails.
pub fn mark_serving(node: &Node) {
    if SERVING_SINCE.set(Instant::now()).is_ok() {
        last_exit::clear(node);
        handover::close_unused();
    }
}

/// Returns the number of consecutive failures, or `None` if the node has never served.
fn consecutive_failures(node: &Node) -> Option<u32> {
    if SERVING_SINCE.get().is_some_and(|since| since.elapsed() >= STABLE_AFTER) {
        return Some(0);
    }
    // Settings are recorded only once a node serves, so even unreadable ones prove that it has
    // served.
    let has_ever = reexec::has_served() || !matches!(node.settings(), Ok(None));
    has_ever.then(|| last_restart().map_or(0, |(failures, _)| failures))
}

/// Returns the pause before a restart, given the number of earlier consecutive failures.
pub(crate) fn pause_after(failures: u32) -> Duration {
    MIN_BACKOFF.saturating_mul(2u32.saturating_pow(failures)).min(MAX_PAUSE)
}

/// Installs a panic hook that logs a panic in any thread and calls `restart` with its message. If
/// `restart` returns, the panic proceeds as it would without the hook.
fn restart_on_panic(name: String, restart: impl Fn(&str) + Send + Sync + 'static) {
    panic::set_hook(Box::new(move |panicked| {
        // Write to the log, because the default hook would block if standard error is a full pipe.
        let backtrace = Backtrace::capture();
        match backtrace.status() {
            BacktraceStatus::Captured => error!(name, "{panicked}\n{backtrace}"),
            _ => error!(name, "{panicked}"),
        }
        writer::flush();
        restart(&panicked.to_string());
    }));
}

/// Installs a panic hook that re-executes the host's process. The new process has no nodes, so its
/// watchdog starts them again. If the current process is itself the result of such a re-exec, this
/// first sleeps for a time that grows with the number of consecutive panics.
pub(crate) fn install_host_panic_hook() {
    let panics = reexec::resumed_panic_count().unwrap_or(0);
    if let Some(earlier) = panics.checked_sub(1) {
        std::thread::sleep(pause_after(earlier));
    }
    let began = Instant::now();
    restart_on_panic(FOREGROUND.to_owned(), move |_| {
        let panics = if began.elapsed() < STABLE_AFTER { panics + 1 } else { 1 };
        let _ = program::own_path()
            .map(|program| reexec::command_without_nodes(&program, panics).exec());
    });
}

/// Makes a panic in a node's own process count as a failure of that node. If this process was
/// re-executed after a panic, returns that panic as a failure.
pub(crate) fn install_node_panic_hook(node: &Node) -> CommandResult {
    let node = node.clone();
    restart_on_panic(node.name.clone(), move |why| {
        let _ = consecutive_failures(&node).map(|failures| exec(&node.name, failures, Some(why)));
    });
    match reexec::panic_message() {
        None => Ok(()),
        Some(why) => Err(Failure {
            is_transient: true,
            ..Failure::refused(format!("{why}: this is a bug in `store`, please report it"))
        }),
    }
}

/// Handles a node's `failure` by pausing and then re-executing the program. Returns `Ok` if the
/// node was asked to stop during the pause, or an error if it must stay down.
pub fn handle_failure(node: &Node, failure: Failure) -> CommandResult {
    // Keep the lock during the pause, so that others see the node as running. If another process
    // holds the lock, this one must not write a note in its directory.
    let lock = folder_lock::lock_for_life(&node.dir);
    let may_wait =
        |failures: &u32| *failures < MAX_RESTARTS_AT_START || !systemd::is_waiting_for_startup();
    let failures = consecutive_failures(node).filter(|_| failure.is_transient).filter(may_wait);
    if lock.is_ok() {
        last_exit::record(node, &failure.message, failures.map(pause_after));
    }
    let Some(failures) = failures else {
        systemd::status(&failure.message);
        return Err(failure);
    };
    let pause = pause_after(failures);
    error!(name = node.name, ?pause, "restarts after a pause: {failure}");
    systemd::status(&format!("restarts after a pause: {}", failure.message));
    Announcement::Waits { why: failure.message.clone() }.send();
    if signals::is_stopped_within(pause)? {
        return Ok(());
    }
    let why = exec(&node.name, failures + 1, None);
    Err(Failure::refused(format!("{failure}. It cannot restart automatically: {why}")))
}

/// Keeps the process of a removed server idle until it is asked to stop. If it exited, its
/// supervisor would start it again, which would bring the server back.
pub(crate) fn stay_idle(node: &Node, removed: &Failure) -> CommandResult {
    warn!(name = node.name, "idle until it is stopped: {removed}");
    // Report readiness to systemd, which would otherwise retry the start.
    systemd::started(&format!("idle until it is stopped: {}", removed.message));
    signals::is_stopped_within(Duration::MAX)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_up_to_the_maximum() {
        let pauses = [0, 1, 2, 8, 9, 40].map(|failures| pause_after(failures).as_millis());
        assert_eq!(pauses, [100, 200, 400, 25_600, 30_000, 30_000]);
    }
}
