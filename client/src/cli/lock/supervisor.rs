//! The process between `client lock` and its command. It uses no network and prints nothing, so
//! nothing can keep it from meeting the lock's deadline.
//!
//! | event | the processes below it |
//! | --- | --- |
//! | the client closes its pipe: the lock is lost, or the client is dead | are ended |
//! | the deadline is near: the client is stopped, or cannot renew the lock | are ended |
//! | the command ends by a signal, or after one that asks it to end | are ended |
//! | the command exits by itself | keep the lock until they end, as with `flock` |
//!
//! To end them, it sends SIGTERM, and SIGKILL after the grace period, at the latest at the deadline.
//!
//! It has a session of its own, so neither Ctrl-Z nor a signal to the client's process group reaches
//! it. At a terminal, the command stays in that group: it reads the keyboard, and the shell controls
//! it as a part of the job. Without a terminal it has its own group, as with `timeout`.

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
use super::stderr::{SILENT_FOR, say};
use super::tree::{self, KILL_AGAIN, Tree};
use crate::cli::console::Console;
use crate::cli::exit::{DONE, NOT_RUN, NOT_THERE, Stop};

/// The longest sleep. Timeouts stand still while the machine sleeps, and the deadline does not.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs the command, and returns when no process needs the lock any more.
pub(crate) fn supervise(args: &SuperviseArgs) -> Result<u8, Stop> {
    let mut supervisor = Supervisor::start(args)?;
    let status = supervisor.run(args.leave_running);
    if status.is_err() {
        supervisor.tree.kill();
    }
    supervisor.report(&Report::Ended(status?.into_raw()));
    Ok(DONE)
}

/// Times are those of [`now`].
struct Supervisor {
    tree: Tree,
    signals: Signals,
    /// `None` once the client has closed it.
    orders: Option<File>,
    unread: Vec<u8>,
    reports: File,
    command: Child,
    /// The command's process group at its start.
    group: Pid,
    grace: Duration,
    held_until: Option<Duration>,
    /// Whether the command was allowed to start.
    is_started: bool,
    /// Whether a signal has asked the command to end.
    is_asked_to_end: bool,
    /// The processes that have had their SIGTERM. A second one may cut their cleanup short.
    terminated: BTreeSet<Pid>,
    /// The time for SIGKILL, once the processes are being ended.
    kill_at: Option<Duration>,
    /// How the command has ended.
    status: Option<ExitStatus>,
    /// The time to report the processes that have outlived the command.
    report_at: Option<Duration>,
}

impl Supervisor {
    fn start(args: &SuperviseArgs) -> io::Result<Self> {
        let (tree, signals) = (Tree::adopt()?, Signals::of_supervisor()?);
        // With the name of the client, `killall -9 client` would kill both.
        nix::sys::prctl::set_name(c"lock-supervisor")?;
        let orders = inherited(args.orders, OpenOptions::new().read(true))?;
        let reports = inherited(args.reports, OpenOptions::new().write(true))?;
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
            is_asked_to_end: false,
            terminated: BTreeSet::new(),
            kill_at: None,
            status: None,
            report_at: None,
        })
    }

    fn run(&mut self, leave_running: bool) -> io::Result<ExitStatus> {
        let mut is_overdue = false;
        loop {
            self.listen()?;
            let renew_by = self.held_until.map(|until| until.saturating_sub(self.grace));
            if !is_overdue && renew_by.is_some_and(|by| now() >= by) {
                is_overdue = true;
                self.report(&Report::NotRenewed);
            }
            if (is_overdue || self.orders.is_none()) && self.kill_at.is_none() {
                self.end_all();
            }
            if !self.is_started && self.held_until.is_some() && self.kill_at.is_none() {
                // The command waits for this.
                setsid()?;
                self.is_started = true;
            }
            let had_ended = self.status.is_some();
            let is_empty = self.reap()?;
            match self.status {
                Some(status) if is_empty => return Ok(status),
                Some(status) if !had_ended => {
                    if self.kill_at.is_some() || self.is_asked_to_end || status.signal().is_some() {
                        self.end_all();
                    } else if leave_running {
                        return Ok(status);
                    } else {
                        self.report_at = Some(now() + SILENT_FOR);
                    }
                }
                _ => {}
            }
            if self.report_at.take_if(|at| now() >= *at).is_some() && self.kill_at.is_none() {
                self.report(&Report::Outlived(tree::names(&self.tree.living())));
            }
            let mut kill_at = self.kill_at;
            if kill_at.is_some_and(|at| now() >= at) {
                self.tree.kill();
                kill_at = Some(now() + KILL_AGAIN);
            }
            let times = [kill_at, self.report_at, renew_by.filter(|_| !is_overdue)];
            self.sleep_until(times.into_iter().flatten().min());
        }
    }

    /// Takes the orders and signals that have arrived.
    fn listen(&mut self) -> io::Result<()> {
        match self.orders.as_mut().map(|orders| orders.read_to_end(&mut self.unread)) {
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => {}
            _ => self.orders = None,
        }
        while let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.unread.drain(..=end).collect();
            match serde_json::from_slice(&line)? {
                Order::HeldUntil(until) => self.held_until = Some(until),
                Order::Signal(received) => self.pass_on(received),
            }
        }
        while let Some(received) = self.signals.take() {
            // If it was typed, it may have come before the command's process was there.
            self.pass_on(Received { is_typed: false, ..received });
        }
        Ok(())
    }

    /// Errors of `kill` mean that the process has ended, or is not ours to end. Here and below, the
    /// tree is awaited in both cases.
    fn pass_on(&mut self, Received { number, is_typed }: Received) {
        let Ok(signal) = Signal::try_from(number) else { return };
        let asks_to_end = match signal {
            Signal::SIGCHLD => return,
            Signal::SIGUSR1 | Signal::SIGUSR2 => false,
            _ => true,
        };
        self.is_asked_to_end |= asks_to_end;
        let command = pid_of(&self.command);
        if let Some(status) = self.status {
            if asks_to_end && self.kill_at.is_none() {
                // The work was cut short, unless the command has just exited for the same key.
                if status.success() && !(is_typed && self.report_at.is_some()) {
                    self.status = Some(ExitStatus::from_raw(number));
                }
                self.end_all();
            }
        } else if is_typed {
            if getpgid(Some(command)) != Ok(self.group) {
                let _ = kill(command, signal);
            }
        } else if asks_to_end {
            let reached = self.send(signal);
            if signal == Signal::SIGTERM {
                self.terminated.extend(reached);
            }
            // A stopped process would not act on it.
            self.send(Signal::SIGCONT);
        } else if self.group == command {
            self.send(signal);
        } else {
            let _ = kill(command, signal);
        }
    }

    /// Sends a signal to the command, and to the processes in its group. Returns who they are.
    fn send(&self, signal: Signal) -> Vec<Pid> {
        let command = pid_of(&self.command);
        let mut reached = self.tree.living();
        reached.retain(|process| process.pid == command || process.group == self.group);
        // The client's group has other members.
        let is_sent = self.group == command && killpg(self.group, signal).is_ok();
        for process in reached.iter().filter(|process| !is_sent || process.group != self.group) {
            let _ = kill(process.pid, signal);
        }
        reached.into_iter().map(|process| process.pid).collect()
    }

    /// Sends SIGTERM to all processes that have not had it, and sets the time for SIGKILL.
    fn end_all(&mut self) {
        let deadline = self.held_until.filter(|_| self.is_started).unwrap_or_default();
        let kill_at = *self.kill_at.get_or_insert(deadline.min(now() + self.grace));
        if now() >= kill_at {
            return;
        }
        let living = self.tree.living();
        for process in &living {
            if self.terminated.insert(process.pid) {
                let _ = kill(process.pid, Signal::SIGTERM);
            }
        }
        for process in &living {
            let _ = kill(process.pid, Signal::SIGCONT);
        }
    }

    /// Collects the children that have ended. Returns whether none is left, and so no process below.
    fn reap(&mut self) -> io::Result<bool> {
        loop {
            let ended = match tree::ended_child() {
                Ok(WaitStatus::StillAlive) => return Ok(false),
                Err(Errno::ECHILD) => return Ok(true),
                Ok(ended) => ended.pid(),
                // A real-time signal has ended it, which `nix` cannot express.
                Err(Errno::EINVAL) => None,
                Err(error) => return Err(error.into()),
            };
            if self.status.is_none() {
                self.status = self.command.try_wait()?;
                if self.status.is_some() {
                    continue;
                }
            }
            let _ = waitpid(ended, Some(WaitPidFlag::WNOHANG));
        }
    }

    /// Sleeps until this time, an order or a signal.
    fn sleep_until(&self, time: Option<Duration>) {
        let left = time.map_or(LOOK_EVERY, |time| time.saturating_sub(now()).min(LOOK_EVERY));
        let files = [Some(self.signals.as_fd()), self.orders.as_ref().map(AsFd::as_fd)];
        let asked = files.into_iter().flatten().map(|file| PollFd::new(file, PollFlags::POLLIN));
        let _ = poll(&mut asked.collect::<Vec<_>>(), left.as_micros().div_ceil(1000) as u16);
    }

    /// The client may be dead.
    fn report(&mut self, report: &Report) {
        let _ = self.reports.write_all(&message_line(report));
    }
}

fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// Takes over a pipe from the client. Opening it anew needs no unsafe code, and the command does not
/// inherit the new descriptor.
fn inherited(number: RawFd, options: &mut OpenOptions) -> io::Result<File> {
    let pipe = options.custom_flags(O_NONBLOCK).open(format!("/proc/self/fd/{number}"))?;
    nix::unistd::close(number)?;
    Ok(pipe)
}

/// From the client. The end of the pipe means that the lock is lost, or that the client is dead.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// The lock is certainly held until this time of [`now`].
    HeldUntil(Duration),
    /// The client has received a signal.
    Signal(Received),
}

impl Order {
    pub(super) fn held_until(until: Instant) -> Self {
        // In this order, a pause between the two readings makes the deadline earlier, not later.
        let now = now();
        Order::HeldUntil(now + until.saturating_duration_since(Instant::now()))
    }
}

/// From the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The lock is about to expire, so the processes are being ended.
    NotRenewed,
    /// The command has exited, and these processes still run.
    Outlived(String),
    /// No process needs the lock any more. The command had this wait status.
    Ended(i32),
}

pub(super) fn message_line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("a message has only numbers and text");
    line.push(b'\n');
    line
}

/// The time of a clock that all processes share, and that also runs while the machine sleeps.
pub(super) fn now() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().expect("Linux has this clock").into()
}

// The start of the command: a copy of this program prepares its process, and then becomes it.

/// The pause between two looks at the supervisor.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// This program, even if its file was replaced meanwhile.
pub(super) fn this_program(subcommand: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("client").arg(subcommand);
    command
}

/// Replaces this process by the command, as soon as the supervisor has a session of its own. Until
/// then, a signal to the client's process group could end or stop the supervisor as well.
pub(crate) fn become_command(args: &RunLockedArgs, console: &mut Console<'_>) -> Result<u8, Stop> {
    // For the case that client and supervisor are killed together.
    set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from)?;
    let supervisor = getppid();
    if parent_id() != args.starter {
        return Ok(NOT_RUN);
    }
    while getsid(Some(supervisor)).map_err(io::Error::from)? != supervisor {
        std::thread::sleep(LOOK_AGAIN);
    }
    signals::unblock()?;
    let name = &args.command[0];
    let error = Command::new(name).args(&args.command[1..]).exec();
    // The attempt has restored the default for SIGPIPE, by which the message could end this process.
    signals::block(Signal::SIGPIPE)?;
    say(console, &format!("Error: cannot run {}: {error}", name.display()));
    Ok(if error.kind() == ErrorKind::NotFound { NOT_THERE } else { NOT_RUN })
}
