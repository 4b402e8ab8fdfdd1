//! The `client lock` command, which runs another command while holding a lock.
//!
//! ```text
//! client lock        takes, renews and releases the lock; forwards signals
//!  └ supervisor      terminates its descendants before another client can get the lock
//!     └ command
//!        └ ...       the command's descendants, even those in other sessions
//! ```
//!
//! The client cannot be relied on to terminate the command, because it may itself be killed or
//! stopped. After each renewal, it therefore tells the supervisor (`supervisor.rs`) until when the
//! lock is held. If the supervisor is killed instead, the client terminates the processes.

mod args;
mod signals;
mod stderr;
mod supervisor;
mod tree;

use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use client_core::api::lock::{Lock, LockOptions};
use client_core::connection::protocol::check_key;
use model::item::LOCK_SUFFIX;
use nix::sys::signal::Signal;
use nix::unistd::dup;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe::Receiver;
use tokio::process::Child;
use tokio::time::{Instant, sleep, sleep_until};

use super::console::Console;
use super::database::Database;
use super::exit::{CANNOT_EXECUTE, Stop, UNREACHABLE, child_exit_code, refusal, signal_exit_code};
use signals::{Listener, Received};
use stderr::{WAIT_NOTICE_DELAY, try_print};
use supervisor::{Order, Report, this_program};
use tree::{KILL_RETRY_INTERVAL, Tree};

pub(super) use args::{LockArgs, RunLockedArgs, SuperviseArgs};
pub(super) use supervisor::{exec_command, supervise};

/// The environment variable that passes the fencing token to the command.
const TOKEN_VARIABLE: &str = "STORE_LOCK_TOKEN";

/// How much longer to wait for the lock's release after a signal arrives.
const RELEASE_TIMEOUT_AFTER_SIGNAL: Duration = Duration::from_secs(1);

/// Acquires the lock, runs the command while holding it, and returns the exit code.
pub(super) async fn run(
    args: &LockArgs,
    database: &Database,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    check_lock_key(&args.name, database).await?;
    let cluster = &database.cluster;
    let tree = Tree::adopt()?;
    let listener = Listener::new()?;
    let host = nix::unistd::gethostname().unwrap_or_default();
    let holder = format!("{} (pid {})", host.to_string_lossy(), std::process::id());
    let options = LockOptions { ttl: args.ttl, wait: args.wait, holder };

    // Wait for the lock until a signal arrives. Tell the user if that takes a while.
    let mut stop_signal = None;
    let lock = {
        let stop = async { stop_signal = Some(listener.next().await) };
        let mut waiting = pin!(Lock::acquire_until(cluster, &args.name, options, stop));
        tokio::select! {
            lock = &mut waiting => lock,
            () = sleep(WAIT_NOTICE_DELAY) => {
                try_print(console, &format!("waiting for the lock `{}`", args.name));
                waiting.await
            }
        }
    };
    let (code, is_interrupted) = match (lock, stop_signal) {
        (Ok(lock), _) => {
            let mut holder = Holder { args, console, listener: &listener, is_interrupted: false };
            (holder.hold(lock, &tree).await, holder.is_interrupted)
        }
        (Err(_), Some(received)) => (signal_exit_code(received.number), received.is_ctrl_c()),
        (Err(error), None) => return Err(error.into()),
    };
    drop(listener);
    if is_interrupted && code == signal_exit_code(Signal::SIGINT as i32) {
        // After Ctrl-C, bash aborts its script only if this process was terminated by SIGINT. An
        // exit status is not enough, so raise the signal.
        let _ = nix::sys::signal::raise(Signal::SIGINT);
    }
    Ok(code)
}

/// Checks that the lock can be created safely. A lock is created with memcached's `add`, which
/// works only in database 0 and would overwrite a collection.
async fn check_lock_key(name: &str, database: &Database) -> Result<(), Stop> {
    if database.number() != 0 {
        return Err(Stop::Usage(
            "locks are in database 0: leave out --db, or the /N of the URL".into(),
        ));
    }
    let key = format!("{name}{LOCK_SUFFIX}");
    check_key(key.as_bytes())?;
    match database.has_collection(&[&key]).await? {
        true => Err(refusal(format!("`{key}` is a collection, not a lock"))),
        false => Ok(()),
    }
}

/// The client's handle to the supervisor process.
struct Supervisor {
    process: Child,
    /// The pipe to the supervisor. Closing it tells the supervisor to terminate the command.
    orders: Option<io::PipeWriter>,
    reports: Lines<BufReader<Receiver>>,
}

impl Supervisor {
    fn start(args: &LockArgs, token: u64) -> io::Result<Self> {
        let (child_orders, orders) = io::pipe()?;
        let (reports, child_reports) = io::pipe()?;
        let reports = BufReader::new(Receiver::from_owned_fd(reports.into())?).lines();
        // Unlike the original descriptors, these duplicates stay open across `exec`.
        let inherited = [dup(child_orders)?, dup(child_reports)?];
        let mut command = this_program("supervise-locked");
        command.args(inherited.each_ref().map(|pipe| pipe.as_raw_fd().to_string()));
        command.arg(grace(args).as_millis().to_string());
        command.args(args.leave_running.then_some("--leave-running"));
        command.arg("--").args(&args.command).env(TOKEN_VARIABLE, token.to_string());
        let process = tokio::process::Command::from(command).spawn()?;
        Ok(Supervisor { process, orders: Some(orders), reports })
    }

    /// Sends a message to the supervisor. Errors are ignored, because a dead supervisor is detected
    /// when its report pipe closes.
    fn send(&mut self, order: &Order) {
        if let Some(orders) = &mut self.orders {
            let _ = orders.write_all(&supervisor::message_line(order));
        }
    }

    /// Returns the next report, or `None` if the supervisor has exited.
    async fn next_report(&mut self) -> Option<Report> {
        serde_json::from_str(&self.reports.next_line().await.ok()??).ok()
    }
}

/// Returns the time between SIGTERM and SIGKILL, which is the part of the TTL that remains after
/// [`Lock::lost`] completes.
fn grace(args: &LockArgs) -> Duration {
    args.ttl / 3
}

/// The client's state while it holds the lock.
struct Holder<'a, 'c> {
    args: &'a LockArgs,
    console: &'a mut Console<'c>,
    listener: &'a Listener,
    /// Whether the user pressed Ctrl-C.
    is_interrupted: bool,
}

impl Holder<'_, '_> {
    /// Runs the command and releases the lock once all of its processes have exited. Returns the
    /// exit code.
    async fn hold(&mut self, mut lock: Lock, tree: &Tree) -> u8 {
        let mut supervisor = match Supervisor::start(self.args, lock.token()) {
            Ok(supervisor) => supervisor,
            Err(error) => {
                try_print(self.console, &format!("Error: cannot start the command: {error}"));
                return self.release(lock, CANNOT_EXECUTE).await;
            }
        };
        let status = self.monitor(&mut lock, &mut supervisor).await;

        // The pipe to the supervisor has been closed if, and only if, the lock was lost.
        let is_lost = supervisor.orders.is_none();
        let all_exited = match status {
            Some(_) => supervisor.process.wait().await.is_ok(),
            None => self.kill_all(tree).await,
        };
        if is_lost {
            return self.report_lost_lock();
        }
        let code = status.map(child_exit_code).unwrap_or_else(|| {
            try_print(
                self.console,
                "Error: the command was killed, because its supervisor has ended",
            );
            signal_exit_code(Signal::SIGKILL as i32)
        });

        // If a process may still be running, let the lock expire instead of releasing it.
        if all_exited { self.release(lock, code).await } else { code }
    }

    /// Forwards renewals and signals to the supervisor until all processes have exited, and returns
    /// the command's status. Returns `None` if the supervisor died or did not terminate the
    /// processes in time.
    async fn monitor(
        &mut self,
        lock: &mut Lock,
        supervisor: &mut Supervisor,
    ) -> Option<ExitStatus> {
        // Forward the signals that are already pending. The command has not started yet, so it
        // missed even those that came from the terminal. The supervisor starts the command when it
        // receives the first deadline, which is sent next.
        while let Some(received) = self.listener.signals.take() {
            self.is_interrupted |= received.is_ctrl_c();
            supervisor.send(&Order::Signal(Received { is_typed: false, ..received }));
        }
        supervisor.send(&Order::held_until(lock.held_until()));
        let name = &self.args.name;
        loop {
            let is_held = supervisor.orders.is_some();
            let held_until = lock.held_until();
            let mut is_lost = false;
            tokio::select! {
                biased;
                received = self.listener.next() => {
                    self.is_interrupted |= received.is_ctrl_c();
                    supervisor.send(&Order::Signal(received));
                }
                is_renewed = lock.renewed(), if is_held => match is_renewed {
                    true => supervisor.send(&Order::held_until(lock.held_until())),
                    false => is_lost = true,
                },
                report = supervisor.next_report() => match report? {
                    Report::Ended(status) => return Some(ExitStatus::from_raw(status)),
                    Report::NotRenewed => is_lost = true,
                    Report::Outlived(by) => try_print(self.console, &format!(
                        "the command has ended, but the lock `{name}` is held until its \
                             processes end: {by}. Use --leave-running to let them continue \
                             without the lock"
                    )),
                },
                () = sleep_until(held_until), if !is_held => return None,
            }

            // Closing the pipe makes the supervisor terminate the processes.
            if is_lost && supervisor.orders.take().is_some() {
                try_print(self.console, &format!("Error: the lock `{name}` is lost"));
            }
        }
    }

    /// Kills the command's processes in place of the supervisor. Returns whether all of them are
    /// gone.
    async fn kill_all(&mut self, tree: &Tree) -> bool {
        let give_up_at = Instant::now() + self.args.ttl;
        // A scan may miss a process whose parent is just exiting, so require two empty scans in a
        // row.
        while !(tree.kill().is_empty() && tree.kill().is_empty()) {
            if Instant::now() >= give_up_at {
                let left = tree::format_processes(&tree.kill());
                try_print(
                    self.console,
                    &format!("Error: these processes cannot be killed: {left}"),
                );
                return false;
            }
            sleep(KILL_RETRY_INTERVAL).await;
        }
        true
    }

    /// Releases the lock and returns `code`, unless the lock turns out to have been lost.
    async fn release(&mut self, lock: Lock, code: u8) -> u8 {
        let interrupted = async {
            self.is_interrupted |= self.listener.next().await.is_ctrl_c();
            sleep(RELEASE_TIMEOUT_AFTER_SIGNAL).await;
        };
        let released = tokio::select! {
            biased;
            () = interrupted => Err("the attempt was interrupted by a signal".to_owned()),
            released = lock.release() => released.map_err(|error| error.to_string()),
        };
        match released {
            Ok(true) => code,
            Ok(false) => self.report_lost_lock(),
            Err(why) => {
                let ttl = self.args.ttl.as_secs();
                let text =
                    format!("the lock could not be released, and will expire in {ttl} s: {why}");
                try_print(self.console, &text);
                code
            }
        }
    }

    fn report_lost_lock(&mut self) -> u8 {
        let name = &self.args.name;
        let text = format!("another client may have held the lock `{name}` while the command ran");
        try_print(self.console, &format!("Error: {text}"));
        UNREACHABLE
    }
}
