//! A handle to a node that this command has started, which receives the node's startup
//! announcements.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Child;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::Context;
use base::os::time::wait_until;
use server::config::StartupStep;

use super::stop;
use crate::data_dir::Node;
use crate::node::announce::{Announcement, LbAddresses};
use crate::output::{CommandResult, Failure};

/// How long to wait for a load balancer to serve. Its start involves very little work.
const LB_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a process whose start has failed may take to exit before it is killed.
const KILL_AFTER: Duration = Duration::from_secs(2);

/// The number of bytes from the end of the log that are shown if a process dies without a report.
const LOG_TAIL_BYTES: u64 = 2000;

/// A node that was started as a background process, or inside its host's process.
#[derive(Debug)]
pub struct Background {
    pub(super) node: Node,
    pid: u32,
    /// The child process, or `None` if the node is hosted.
    child: Option<Child>,
    announcements: Receiver<Announcement>,
}

impl Background {
    pub(super) fn new(node: Node, mut child: Child) -> CommandResult<Self> {
        let stdout = child.stdout.take().context("the background process has no output")?;
        Ok(Background {
            node,
            pid: child.id(),
            child: Some(child),
            announcements: read_announcements(stdout),
        })
    }

    /// Creates the handle for a node that is hosted in the process `pid`.
    pub(super) fn hosted(node: Node, pid: u32, announcements: Receiver<Announcement>) -> Self {
        Background { node, pid, child: None, announcements }
    }

    /// Returns the pid of the process that runs the node.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Waits until the load balancer serves, and returns its addresses.
    pub fn wait_for_lb(&mut self) -> CommandResult<LbAddresses> {
        match self.next_announcement(Instant::now() + LB_TIMEOUT)? {
            Some(Announcement::LoadBalancer(addresses)) => Ok(addresses),
            _ => Err(self.timeout_failure(LB_TIMEOUT)),
        }
    }

    /// Waits for a server's next startup step. Returns `None` if there is none before the deadline
    /// `until`.
    pub(super) fn next_step(&mut self, until: Instant) -> CommandResult<Option<StartupStep>> {
        match self.next_announcement(until)? {
            Some(Announcement::Server { progress }) => Ok(Some(progress)),
            _ => Ok(None),
        }
    }

    /// Waits for the next announcement. Fails with the node's reason if it has exited, or is
    /// pausing before a restart.
    fn next_announcement(&mut self, until: Instant) -> CommandResult<Option<Announcement>> {
        match self.announcements.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(Announcement::Waits { why }) => Err(Failure::unreachable(format!(
                "{} does not serve yet: {why}\nIt keeps running (pid {}) and trying; its log: {}",
                self.node.name,
                self.pid(),
                self.node.log_path().display()
            ))),
            Ok(last @ Announcement::Failed { .. }) => self.fail_after_exit(Some(last)),
            Ok(announcement) => Ok(Some(announcement)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => self.fail_after_exit(None),
        }
    }

    /// Checks, without blocking, that the node is still running.
    pub fn check(&mut self) -> CommandResult {
        let runs = match &mut self.child {
            Some(child) => {
                child.try_wait().context("cannot check the status of the process")?.is_none()
            }
            None => self.node.running_pid().is_some(),
        };
        if runs { Ok(()) } else { self.fail_after_exit(self.announcements.try_iter().last()) }
    }

    /// Waits for an exiting node, so that its lock is free, and then fails with its reason.
    fn fail_after_exit<T>(&mut self, last: Option<Announcement>) -> CommandResult<T> {
        let status = match &mut self.child {
            Some(child) => {
                format!(" with {}", child.wait().context("cannot wait for the process")?)
            }
            None => {
                self.await_hosted_end();
                String::new()
            }
        };
        let name = &self.node.name;
        let log = self.node.log_path();
        let tail = tail(&log).unwrap_or_default();
        let log = log.display();
        Err(match last {
            // A node without a disk has no log of its own.
            Some(Announcement::Failed { why, code }) if !self.node.dir.exists() => {
                Failure { code, ..Failure::refused(why) }
            }
            Some(Announcement::Failed { why, code }) => Failure {
                code,
                ..Failure::refused(format!("{name} did not start: {why}\nIts log: {log}"))
            },
            _ => Failure::refused(format!(
                "{name} exited{status} during startup; the end of its log {log}:\n{tail}"
            )),
        })
    }

    /// Stops a node whose start has failed, killing its process if necessary.
    pub(crate) fn terminate(mut self) {
        // This cannot fail for lack of permission, because this user started the process.
        let _ = stop::terminate(&self.node, self.pid);
        let Some(child) = &mut self.child else { return self.await_hosted_end() };
        wait_until(KILL_AFTER, stop::POLL_INTERVAL, || !matches!(child.try_wait(), Ok(None)));
        // Both calls are harmless if the process has already exited.
        let _ = child.kill();
        let _ = child.wait();
    }

    /// Waits for a hosted node to end. Its announcement channel closes once its lock is free.
    fn await_hosted_end(&self) {
        while self.announcements.recv_timeout(KILL_AFTER).is_ok() {}
    }

    /// Returns the error for a node that did not serve within `timeout`.
    pub(super) fn timeout_failure(&self, timeout: Duration) -> Failure {
        Failure::refused(format!(
            "{} (pid {}) does not serve after {} s; its log: {}",
            self.node.name,
            self.pid(),
            timeout.as_secs(),
            self.node.log_path().display()
        ))
    }
}

/// Spawns a thread that parses the JSON lines in `from`, and sends them to the returned channel.
pub(super) fn read_announcements(from: impl Read + Send + 'static) -> Receiver<Announcement> {
    let (sender, announcements) = mpsc::channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(from).lines().map_while(Result::ok);
        lines
            .filter_map(|line| serde_json::from_str(&line).ok())
            .try_for_each(|it| sender.send(it).ok())
    });
    announcements
}

/// Returns the last `LOG_TAIL_BYTES` bytes of a file.
fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
