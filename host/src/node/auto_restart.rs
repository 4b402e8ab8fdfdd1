//! Restarts of a node that ended by itself.
//!
//! The program replaces itself by a new start, with the same command line and process id, after a
//! pause that grows. This works alike for nodes of `up`, for `store run`, and under systemd.
//!
//! - **A problem that may pass** ([`Failure::heals`]) leads to a restart: a failed disk, a file
//!   that could not be opened, a port that was taken.
//! - **A panic** leads to a restart. The panic's hook replaces the program before any other thread
//!   continues. The disk is then in the same state as after a `kill -9`.
//! - **A problem that waiting cannot solve** ends the node: a wrong configuration, another
//!   cluster's folder, a removed server. With `--idle-when-removed`, the process of a removed server
//!   stays, and does nothing.
//! - **A node that has never served** reports the problem to the command that started it, and ends.
//! - **A node whose start a supervisor waits for** ends after a few restarts, so that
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
use crate::process::reexec::{self, SERVES_SINCE, exec, last_restart};
use crate::process::{program, signals};

/// The pause after the first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// The longest pause. It limits the wear on a disk that is broken for good.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// A node that has served for this long starts to count its failures from zero again.
pub(crate) const CALM: Duration = Duration::from_secs(60);

/// Most restarts while a supervisor waits for the start. Their pauses add up to three seconds.
const MAX_RESTARTS_AT_START: u32 = 5;

/// Notes that the node serves. From now on, it is restarted when it fails.
pub fn serves(node: &Node) {
    if SERVES_SINCE.set(Instant::now()).is_ok() {
        last_exit::forget(node);
        handover::close_unused();
    }
}

/// The number of failures in a row; `None` if the node has never served.
fn failures(node: &Node) -> Option<u32> {
    if SERVES_SINCE.get().is_some_and(|since| since.elapsed() >= CALM) {
        return Some(0);
    }
    // Settings, readable or not, are recorded only when a node serves.
    let has_ever = reexec::has_served() || !matches!(node.settings(), Ok(None));
    has_ever.then(|| last_restart().map_or(0, |(failures, _)| failures))
}

pub(crate) fn pause_after(failures: u32) -> Duration {
    FIRST_PAUSE.saturating_mul(2u32.saturating_pow(failures)).min(LONGEST_PAUSE)
}

/// From now on, a panic of any thread is logged, and `restart` gets its message. If that returns, the
/// process ends as it would have without this hook.
fn restart_on_panic(name: String, restart: impl Fn(&str) + Send + Sync + 'static) {
    panic::set_hook(Box::new(move |panicked| {
        // Through the log, because the usual hook would wait for a full pipe at standard error.
        let backtrace = Backtrace::capture();
        match backtrace.status() {
            BacktraceStatus::Captured => error!(name, "{panicked}\n{backtrace}"),
            _ => error!(name, "{panicked}"),
        }
        writer::flush();
        restart(&panicked.to_string());
    }));
}

/// After a panic, the process of a host starts anew, and its watchdog then starts the nodes. If this is
/// such a start, it first waits, the longer the more panics there were.
pub(crate) fn guard_host() {
    let panics = reexec::began_empty().unwrap_or(0);
    if let Some(earlier) = panics.checked_sub(1) {
        std::thread::sleep(pause_after(earlier));
    }
    let began = Instant::now();
    restart_on_panic(FOREGROUND.to_owned(), move |_| {
        let panics = if began.elapsed() < CALM { panics + 1 } else { 1 };
        let _ = program::own().map(|program| reexec::empty(&program, panics).exec());
    });
}

/// In a node's own process, a panic is a failure of that node. Fails with the panic after which this
/// program was restarted, if there was one.
pub(crate) fn guard_node(node: &Node) -> CommandResult {
    let node = node.clone();
    restart_on_panic(node.name.clone(), move |why| {
        let _ = failures(&node).map(|failures| exec(&node.name, failures, Some(why)));
    });
    match reexec::panicked() {
        None => Ok(()),
        Some(why) => Err(Failure {
            heals: true,
            ..Failure::refused(format!("{why}: this is a bug of `store`, please report it"))
        }),
    }
}

/// Waits, then restarts the program. Returns if the node was asked to stop meanwhile, or with the
/// reason if the node must stay down.
pub fn after(node: &Node, failure: Failure) -> CommandResult {
    // The lock is kept, so others see that the node runs. If another process has the folder, this
    // one must not write the note there.
    let lock = folder_lock::lock_for_life(&node.dir);
    let may_wait = |failures: &u32| *failures < MAX_RESTARTS_AT_START || !systemd::waits();
    let failures = failures(node).filter(|_| failure.heals).filter(may_wait);
    if lock.is_ok() {
        last_exit::note(node, &failure.message, failures.map(pause_after));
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
    Err(Failure::refused(format!("{failure}. It cannot restart by itself: {why}")))
}

/// Keeps the process of a removed server until it is asked to stop. If it ended, its supervisor would
/// start it again, and so bring the server back.
pub(crate) fn stay_idle(node: &Node, removed: &Failure) -> CommandResult {
    warn!(name = node.name, "idle until it is stopped: {removed}");
    // A start that does not complete would be repeated, too.
    systemd::started(&format!("idle until it is stopped: {}", removed.message));
    signals::is_stopped_within(Duration::MAX)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_up_to_a_bound() {
        let pauses = [0, 1, 2, 8, 9, 40].map(|failures| pause_after(failures).as_millis());
        assert_eq!(pauses, [100, 200, 400, 25_600, 30_000, 30_000]);
    }
}
