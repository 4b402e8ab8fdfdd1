//! A node that this command has started. It announces the progress of its start on its standard
//! output.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Child;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::Context;
use server::config::Progress;

use super::stop;
use crate::data_dir::Node;
use crate::node::announce::{Announcement, LbAddresses};
use crate::output::{CommandResult, Failure};

/// A load balancer must serve within this time. It has next to nothing to do.
const LB_TIMEOUT: Duration = Duration::from_secs(10);

/// A process whose start has failed is killed if it does not end within this time.
const KILL_AFTER: Duration = Duration::from_secs(2);

/// How many bytes of the log's end are shown if a process dies without a report.
const LOG_TAIL_BYTES: u64 = 2000;

/// A node that was started as a background process.
#[derive(Debug)]
pub(crate) struct Background {
    pub(super) node: Node,
    child: Child,
    announcements: Receiver<Announcement>,
}

impl Background {
    pub(super) fn new(node: Node, mut child: Child) -> CommandResult<Self> {
        let (sender, announcements) = mpsc::channel();
        let stdout = child.stdout.take().context("the background process has no output")?;
        std::thread::spawn(move || {
            let lines = BufReader::new(stdout).lines().map_while(Result::ok);
            lines
                .filter_map(|line| serde_json::from_str(&line).ok())
                .try_for_each(|it| sender.send(it).ok())
        });
        Ok(Background { node, child, announcements })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until a load balancer serves.
    pub(crate) fn wait_for_lb(&mut self) -> CommandResult<LbAddresses> {
        match self.next(Instant::now() + LB_TIMEOUT)? {
            Some(Announcement::LoadBalancer(addresses)) => Ok(addresses),
            _ => Err(self.too_slow(LB_TIMEOUT)),
        }
    }

    /// Waits for the next step of a server. Returns `None` if there is none until `until`.
    pub(super) fn next_step(&mut self, until: Instant) -> CommandResult<Option<Progress>> {
        match self.next(until)? {
            Some(Announcement::Server { progress }) => Ok(Some(progress)),
            _ => Ok(None),
        }
    }

    /// Fails with the reason if the process has ended, or waits before it restarts.
    fn next(&mut self, until: Instant) -> CommandResult<Option<Announcement>> {
        match self.announcements.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(Announcement::Waits { why }) => Err(Failure::unreachable(format!(
                "{} does not serve yet: {why}\nIt keeps running (pid {}) and trying; its log: {}",
                self.node.name,
                self.pid(),
                self.node.log_path().display()
            ))),
            Ok(last @ Announcement::Failed { .. }) => self.ended(Some(last)),
            Ok(announcement) => Ok(Some(announcement)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => self.ended(None),
        }
    }

    /// Checks that the process still runs, without waiting.
    pub(crate) fn check(&mut self) -> CommandResult {
        match self.child.try_wait().context("cannot look at the process")? {
            None => Ok(()),
            Some(_) => self.ended(self.announcements.try_iter().last()),
        }
    }

    /// Waits for a process that is ending, so that its lock is free, and fails with its reason.
    fn ended<T>(&mut self, last: Option<Announcement>) -> CommandResult<T> {
        let status = self.child.wait().context("cannot wait for the process")?;
        let (name, log) = (&self.node.name, self.node.log_path());
        let (tail, log) = (tail(&log).unwrap_or_default(), log.display());
        Err(match last {
            Some(Announcement::Failed { why, code }) => Failure {
                code,
                ..Failure::refused(format!("{name} did not start: {why}\nIts log: {log}"))
            },
            _ => Failure::refused(format!(
                "{name} ended with {status} while it started; the end of its log {log}:\n{tail}"
            )),
        })
    }

    /// Ends the process, because its start has failed.
    pub(super) fn terminate(mut self) {
        let until = Instant::now() + KILL_AFTER;
        // Cannot fail for lack of permission, because the process is our own child.
        let _ = stop::terminate(self.pid());
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < until {
            std::thread::sleep(stop::POLL);
        }
        // Neither does anything to a process that has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// The error for a node that does not serve within `timeout`.
    pub(super) fn too_slow(&self, timeout: Duration) -> Failure {
        Failure::refused(format!(
            "{} (pid {}) does not serve after {} s; its log: {}",
            self.node.name,
            self.pid(),
            timeout.as_secs(),
            self.node.log_path().display()
        ))
    }
}

/// The last lines of a file.
fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
