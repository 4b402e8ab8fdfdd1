//! SIGTERM and Ctrl-C end a node within seconds, in any state.
//!
//! A separate thread waits for the signals, because the node's own thread may read its disk for
//! minutes, or hang in a call that never returns. The node is first asked to stop. Then it has a
//! limited time to hand over leadership, answer requests and write a checkpoint. No acknowledged
//! write depends on that, because a process may be killed at any moment.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context;
use base::os::systemd;
use nix::sys::signal::{SigSet, Signal, kill, raise};
use nix::unistd::Pid;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::logging::writer;
use super::{handover, state};

/// A node must end in an orderly way within this time. A leader needs half of it to hand over and
/// wait for its last answers.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

/// The same during `store restart`, in which a load balancer first waits for late replies.
const RESTARTS_WITHIN: Duration =
    frontend::LATE_REPLIES_WITHIN.saturating_add(Duration::from_secs(2));

/// Threads that work for a node must end within this time after it.
const THREADS_END_WITHIN: Duration = Duration::from_secs(5);

/// Gives signals their usual effect until [`listen`] is called, except one: a file that exceeds the
/// limit of the system (`ulimit -f`) is an error of that write, and does not end the process.
pub fn let_through() {
    // If this fails, no signals were blocked.
    let _ = SigSet::from_iter([Signal::SIGXFSZ]).thread_set_mask();
}

/// From now on, removes the unfinished `file` if Ctrl-C, SIGTERM or the end of the terminal ends this
/// command. Must be called before other threads start, because they would receive the signals.
pub fn remove_at_end(file: PathBuf) -> anyhow::Result<()> {
    let ends = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP];
    let signals = SigSet::from_iter(ends.into_iter().filter(|signal| !state::ignores(*signal)));
    signals.thread_block().context("cannot listen to signals")?;
    std::thread::spawn(move || {
        let Ok(signal) = signals.wait() else { return };
        let _ = std::fs::remove_file(file);
        let_through();
        let _ = raise(signal);
    });
    Ok(())
}

/// Returns the token that is cancelled when this process must stop. It is always the same one. Must
/// be called before other threads start, because they would receive the signals.
///
/// When its terminal is closed (SIGHUP), a node in the foreground stops. A background node begins a
/// new log file, because tools that rotate logs use the same signal.
pub fn listen() -> anyhow::Result<CancellationToken> {
    static STOPS: OnceLock<CancellationToken> = OnceLock::new();
    if let Some(token) = STOPS.get() {
        return Ok(token.clone());
    }
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    // The standard input of a background node is a lock file, or nothing.
    let has_terminal = std::io::stdin().is_terminal();
    signals.thread_block().context("cannot listen to signals")?;
    let token = CancellationToken::new();
    let shutdown = token.clone();
    let wait = move || {
        loop {
            match signals.wait() {
                Ok(Signal::SIGHUP) if has_terminal => {
                    break info!("stopping: its terminal is gone");
                }
                Ok(Signal::SIGHUP) => writer::reopen(),
                Ok(Signal::SIGINT) => break info!("stopping: Ctrl-C"),
                Ok(_) => break info!("stopping: SIGTERM"),
                Err(error) => return warn!(%error, "cannot listen to signals any more"),
            }
        }
        // It waits again, for nobody in this program. If the program replaces itself just now, the
        // next one obeys.
        let _ = kill(Pid::this(), Signal::SIGTERM);
        if let Some(dir) = handover::FOLDER.get() {
            handover::give_listeners(dir);
        }
        let within =
            if base::os::handover::has_successor() { RESTARTS_WITHIN } else { ENDS_WITHIN };
        shutdown.cancel();
        systemd::stopping();
        std::thread::sleep(within);
        warn!(
            "not done after {} s: ends at once, and loses nothing that was acknowledged",
            within.as_secs()
        );
        writer::flush();
        std::process::exit(0);
    };
    match std::thread::Builder::new().name("signals".to_owned()).spawn(wait) {
        Ok(_) => Ok(STOPS.get_or_init(|| token).clone()),
        Err(error) => {
            let_through();
            Err(error).context("cannot listen to signals")
        }
    }
}

/// Runs `body` on a runtime of one thread until it ends. Ctrl-C or SIGTERM cancels its token.
pub(crate) fn block_on<F, T>(body: impl FnOnce(CancellationToken) -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let shutdown = listen()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let result = runtime.block_on(body(shutdown));
    // Its threads must not touch the disk any more, so most end here. But one may hang, on the mount
    // of scheduled backups for example. It ends with this process, or with the program that takes
    // its place.
    runtime.shutdown_timeout(THREADS_END_WITHIN);
    result
}

/// Runs `body` as a task of the runtime. Use it in [`block_on`] for what is woken often: each time
/// before the runtime continues the body of `block_on` itself, it asks the kernel for more events.
pub(crate) async fn as_task<T: Send + 'static>(
    body: impl Future<Output = T> + Send + 'static,
) -> T {
    // Nothing aborts the task, so it can only fail by a panic.
    tokio::spawn(body).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Waits for `pause`. Returns whether Ctrl-C or SIGTERM came during or before it.
pub(crate) fn is_stopped_within(pause: Duration) -> anyhow::Result<bool> {
    if listen().is_err() {
        // No thread can be started, which may be the very reason for this pause. Signals then end
        // the process in the usual way.
        std::thread::sleep(pause);
        return Ok(false);
    }
    block_on(|shutdown| async move {
        Ok(tokio::time::timeout(pause, shutdown.cancelled()).await.is_ok())
    })
}
