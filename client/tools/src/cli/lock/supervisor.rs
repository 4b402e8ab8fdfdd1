//! The supervisor process, which sits between `client lock` and its command. It uses no network and
//! prints nothing, so nothing can block it from meeting the lock's deadline.
//!
//! The supervisor terminates the command and all of its descendants in these cases:
//!
//! - The client closes its pipe, because the lock is lost or the client has died.
//! - The deadline is near, because the client is stopped or cannot renew the lock.
//! - The command is killed by a signal, or exits after a signal has asked it to exit.
//!
//! If the command exits by itself, its descendants keep the lock until they exit, as with `flock`.
//!
//! To terminate the processes, the supervisor sends SIGTERM, followed by SIGKILL after the grace
//! period or at the deadline, whichever comes first.
//!
//! The supervisor has its own session, so neither Ctrl-Z nor a signal to the client's process group
//! reaches it. At a terminal, the command stays in the client's group so that it can read the
//! keyboard and the shell controls it as part of the job. Without a terminal, the command gets its
//! own group, as with `timeout`.
//!
//! "The client" is the `client lock` process (`mod.rs`), which renews the lock. The "deadline" is
//! the time until which the lock is guaranteed to be held.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::O_NONBLOCK;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::time::ClockId;
use nix::unistd::{Pid, getpgid, getpgrp, getppid, getsid, setsid};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::args::{RunLockedArgs, SuperviseArgs};
use super::signals::{self, Received, Signals};
use super::stderr::{WAIT_NOTICE_DELAY, try_print};
use super::tree::{self, KILL_RETRY_INTERVAL, Tree};
use crate::cli::console::Console;
use crate::cli::exit::{CANNOT_EXECUTE, COMMAND_NOT_FOUND, SUCCESS, Stop};

/// The maximum time to sleep at once. Poll timeouts do not advance while the machine is suspended,
/// but the lock's deadline does.
const MAX_SLEEP: Duration = Duration::from_millis(250);

/// Runs the command and returns once no process needs the lock any longer.
pub(crate) fn supervise(args: &SuperviseArgs) -> Result<u8, Stop> {
    let mut supervisor = Supervisor::start(args)?;
    let status = supervisor.run(args.leave_running);
    if status.is_err() {
        supervisor.tree.kill();
    }
    supervisor.report(&Report::Ended(status?.into_raw()));
    Ok(SUCCESS)
}

/// The supervisor's state. All times are on the clock of [`now`].
struct Supervisor {
    tree: Tree,
    signals: Signals,
    /// The pipe from the client, or `None` once the client has closed it.
    orders: Option<File>,
    /// Bytes from the client's pipe that do not form a complete line yet.
    unread: Vec<u8>,
    reports: File,
    command: Child,
    /// The process group that the command started in.
    group: Pid,
    /// The time between SIGTERM and SIGKILL.
    grace: Duration,
    /// The latest deadline from the client, or `None` until the first one arrives.
    held_until: Option<Duration>,
    /// Whether the command has been allowed to start.
    is_started: bool,
    /// Whether a signal has asked the command to exit.
    is_exit_requested: bool,
    /// The processes that have already been sent SIGTERM. A second one might interrupt their
    /// cleanup.
    terminated: BTreeSet<Pid>,
    /// When to send SIGKILL. This is set once termination has begun.
    kill_at: Option<Duration>,
    /// The command's exit status, once it has exited.
    status: Option<ExitStatus>,
    /// When to report the processes that have outlived the command.
    report_at: Option<Duration>,
}

impl Supervisor {
    fn start(args: &SuperviseArgs) -> io::Result<Self> {
        let tree = Tree::adopt()?;
        let signals = Signals::for_supervisor()?;
        // Use a different process name, so that `killall -9 client` does not kill the supervisor
        // too.
        nix::sys::prctl::set_name(c"lock-supervisor")?;
        let orders = take_inherited_pipe(args.orders, OpenOptions::new().read(true))?;
        let reports = take_inherited_pipe(args.reports, OpenOptions::new().write(true))?;
        let mut command = this_program("run-locked");
        command.arg(std::process::id().to_string()).arg("--").args(&args.command);
        let has_terminal = File::open("/dev/tty").is_ok();
        if !has_terminal {
            command.process_group(0);
        }
        let command = command.spawn()?;
        Ok(Supervisor {
            tree,
            signals,
            orders: Some(orders),
            unread: Vec::new(),
            reports,
            group: if has_terminal { getpgrp() } else { pid_of(&command) },
            command,
            grace: Duration::from_millis(args.grace_ms),
            held_until: None,
            is_started: false,
            is_exit_requested: false,
            terminated: BTreeSet::new(),
            kill_at: None,
            status: None,
            report_at: None,
        })
    }

    /// Starts the command when the first deadline arrives, and enforces the deadlines. Returns the
    /// command's status once no process needs the lock any longer.
    fn run(&mut self, leave_running: bool) -> io::Result<ExitStatus> {
        let mut is_overdue = false;
        loop {
            self.process_inputs()?;

            // Begin termination if the lock was not renewed one grace period before the deadline,
            // or if the client has closed its pipe.
            let renew_by = self.held_until.map(|until| until.saturating_sub(self.grace));
            if !is_overdue && renew_by.is_some_and(|by| now() >= by) {
                is_overdue = true;
                self.report(&Report::NotRenewed);
            }
            if (is_overdue || self.orders.is_none()) && self.kill_at.is_none() {
                self.terminate_all();
            }

            // Let the command start once the first deadline is known.
            if !self.is_started && self.held_until.is_some() && self.kill_at.is_none() {
                // The command starts once it sees that the supervisor has its own session.
                setsid()?;
                self.is_started = true;
            }

            // Finish if no process is left. If the command has just exited, decide whether to
            // terminate its descendants, abandon them or wait for them.
            let had_exited = self.status.is_some();
            let no_children = self.reap()?;
            match self.status {
                Some(status) if no_children => return Ok(status),
                Some(status) if !had_exited => {
                    if self.kill_at.is_some() || self.is_exit_requested || status.signal().is_some()
                    {
                        self.terminate_all();
                    } else if leave_running {
                        return Ok(status);
                    } else {
                        self.report_at = Some(now() + WAIT_NOTICE_DELAY);
                    }
                }
                _ => {}
            }

            // Tell the client which descendants are keeping the lock held.
            if self.report_at.take_if(|at| now() >= *at).is_some() && self.kill_at.is_none() {
                self.report(&Report::Outlived(tree::format_processes(&self.tree.live_processes())));
            }

            // Once SIGKILL is due, keep sending it until all processes are gone.
            let mut kill_at = self.kill_at;
            if kill_at.is_some_and(|at| now() >= at) {
                self.tree.kill();
                kill_at = Some(now() + KILL_RETRY_INTERVAL);
            }
            let times = [kill_at, self.report_at, renew_by.filter(|_| !is_overdue)];
            self.sleep_until(times.into_iter().flatten().min());
        }
    }

    /// Processes all pending signals and all pending messages from the client.
    fn process_inputs(&mut self) -> io::Result<()> {
        match self.orders.as_mut().map(|orders| orders.read_to_end(&mut self.unread)) {
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => {}
            _ => self.orders = None,
        }
        while let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.unread.drain(..=end).collect();
            match serde_json::from_slice(&line)? {
                Order::HeldUntil(until) => self.held_until = Some(until),
                Order::Signal(received) => self.forward_signal(received),
            }
        }
        while let Some(received) = self.signals.take() {
            // Forward even a signal from the keyboard, because it may have arrived before the
            // command's process existed.
            self.forward_signal(Received { is_typed: false, ..received });
        }
        Ok(())
    }

    /// Forwards a signal to the command.
    ///
    /// Errors from `kill` are ignored here and below. They mean that the process has exited or may
    /// not be signaled by this one, and the supervisor waits for the process tree in either case.
    fn forward_signal(&mut self, Received { number, is_typed }: Received) {
        let Ok(signal) = Signal::try_from(number) else { return };
        let asks_to_end = match signal {
            Signal::SIGCHLD => return,
            Signal::SIGUSR1 | Signal::SIGUSR2 => false,
            _ => true,
        };
        self.is_exit_requested |= asks_to_end;
        let command = pid_of(&self.command);
        if let Some(status) = self.status {
            if asks_to_end && self.kill_at.is_none() {
                // The command has exited, and this signal interrupts the processes that it left
                // behind. Replace its successful status with the signal. Keep the status if the
                // signal is a key press and the command has only just exited, because the command
                // then handled that key press itself.
                if status.success() && !(is_typed && self.report_at.is_some()) {
                    self.status = Some(ExitStatus::from_raw(number));
                }
                self.terminate_all();
            }
        } else if is_typed {
            // The terminal has signaled the whole group, so forward the signal only if the command
            // has left that group.
            if getpgid(Some(command)) != Ok(self.group) {
                let _ = kill(command, signal);
            }
        } else if asks_to_end {
            let reached = self.signal_group(signal);
            if signal == Signal::SIGTERM {
                self.terminated.extend(reached);
            }
            // A stopped process would not act on the signal until it is continued.
            self.signal_group(Signal::SIGCONT);
        } else if self.group == command {
            self.signal_group(signal);
        } else {
            let _ = kill(command, signal);
        }
    }

    /// Sends a signal to the command and to the supervised processes in its group, and returns
    /// their ids.
    fn signal_group(&self, signal: Signal) -> Vec<Pid> {
        let command = pid_of(&self.command);
        let mut reached = self.tree.live_processes();
        reached.retain(|process| process.pid == command || process.group == self.group);
        // Use `killpg` only if the command has its own group, because the client's group has other
        // members.
        let is_sent = self.group == command && killpg(self.group, signal).is_ok();
        for process in reached.iter().filter(|process| !is_sent || process.group != self.group) {
            let _ = kill(process.pid, signal);
        }
        reached.into_iter().map(|process| process.pid).collect()
    }

    /// Sends SIGTERM to every process that has not had it yet, and schedules SIGKILL.
    fn terminate_all(&mut self) {
        // If the command has not started, the deadline is 0, so SIGKILL is due immediately.
        let deadline = self.held_until.filter(|_| self.is_started).unwrap_or_default();
        let kill_at = *self.kill_at.get_or_insert(deadline.min(now() + self.grace));
        if now() >= kill_at {
            return;
        }
        let living = self.tree.live_processes();
        for process in &living {
            if self.terminated.insert(process.pid) {
                let _ = kill(process.pid, Signal::SIGTERM);
            }
        }
        for process in &living {
            let _ = kill(process.pid, Signal::SIGCONT);
        }
    }

    /// Reaps exited children. Returns whether no children remain, which implies that there are no
    /// descendants either.
    fn reap(&mut self) -> io::Result<bool> {
        loop {
            let ended = match tree::peek_exited_child() {
                Ok(WaitStatus::StillAlive) => return Ok(false),
                Err(Errno::ECHILD) => return Ok(true),
                Ok(ended) => ended.pid(),
                // The child was killed by a real-time signal, which `nix` cannot represent.
                Err(Errno::EINVAL) => None,
                Err(error) => return Err(error.into()),
            };

            // The child has not been reaped yet. If it is the command, reap it through its handle
            // to get its status. Otherwise it is an adopted orphan.
            if self.status.is_none() {
                self.status = self.command.try_wait()?;
                if self.status.is_some() {
                    continue;
                }
            }
            let _ = waitpid(ended, Some(WaitPidFlag::WNOHANG));
        }
    }

    /// Sleeps until `time`, or until a signal or a message from the client arrives.
    fn sleep_until(&self, time: Option<Duration>) {
        let timeout = time.map_or(MAX_SLEEP, |time| time.saturating_sub(now()).min(MAX_SLEEP));
        let files = [Some(self.signals.as_fd()), self.orders.as_ref().map(AsFd::as_fd)];
        let poll_fds = files.into_iter().flatten().map(|file| PollFd::new(file, PollFlags::POLLIN));
        let _ = poll(&mut poll_fds.collect::<Vec<_>>(), timeout.as_micros().div_ceil(1000) as u16);
    }

    /// Sends a report. Errors are ignored, because the client may be dead.
    fn report(&mut self, report: &Report) {
        let _ = self.reports.write_all(&message_line(report));
    }
}

fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// Takes over a pipe inherited from the client. Reopening it through `/proc` avoids unsafe code,
/// and the command does not inherit the new descriptor.
fn take_inherited_pipe(number: RawFd, options: &mut OpenOptions) -> io::Result<File> {
    let pipe = options.custom_flags(O_NONBLOCK).open(format!("/proc/self/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(pipe)
}

/// A message from the client to the supervisor. End of file on the pipe means that the lock is lost
/// or the client is dead.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// The lock is guaranteed to be held until this time on the clock of [`now`].
    HeldUntil(Duration),
    /// The client has received a signal.
    Signal(Received),
}

impl Order {
    pub(super) fn held_until(until: Instant) -> Self {
        // Read the clocks in this order so that a pause between the readings moves the deadline
        // earlier, never later.
        let now = now();
        Order::HeldUntil(now + until.saturating_duration_since(Instant::now()))
    }
}

/// A message from the supervisor to the client.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The lock is about to expire, so the processes are being terminated.
    NotRenewed,
    /// The command has exited, but these processes are still running.
    Outlived(String),
    /// No process needs the lock any longer. The value is the command's wait status.
    Ended(i32),
}

pub(super) fn message_line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("a message always serializes to JSON");
    line.push(b'\n');
    line
}

/// Returns the time on a clock that all processes share and that keeps running while the machine is
/// suspended.
pub(super) fn now() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().expect("Linux supports CLOCK_BOOTTIME").into()
}

// To start the command, a copy of this program sets up the process and then replaces itself with
// the command.

/// The interval for checking whether the supervisor has its own session.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns a command that runs this same executable, even if its file has since been replaced.
pub(super) fn this_program(subcommand: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("client").arg(subcommand);
    command
}

/// Replaces this process with the command once the supervisor has its own session. Before that, a
/// signal to the client's process group could also kill or stop the supervisor.
pub(crate) fn exec_command(args: &RunLockedArgs, console: &mut Console<'_>) -> Result<u8, Stop> {
    // Die with the parent, in case the client and the supervisor are killed together.
    set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from)?;
    let supervisor = getppid();

    // The supervisor may have died before the death signal was set.
    if parent_id() != args.starter {
        return Ok(CANNOT_EXECUTE);
    }
    while getsid(Some(supervisor)).map_err(io::Error::from)? != supervisor {
        std::thread::sleep(SESSION_POLL_INTERVAL);
    }
    signals::unblock()?;
    let name = &args.command[0];
    let error = Command::new(name).args(&args.command[1..]).exec();
    // The failed `exec` restored the default action for SIGPIPE, so printing the message could
    // otherwise kill this process.
    signals::block(Signal::SIGPIPE)?;
    try_print(console, &format!("Error: cannot run {}: {error}", name.display()));
    Ok(if error.kind() == ErrorKind::NotFound { COMMAND_NOT_FOUND } else { CANNOT_EXECUTE })
}
