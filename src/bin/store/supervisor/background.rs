//! Starts a node as a background process. It is this same program, which reports the progress of
//! its start on its standard output.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::Context;
use common::os::{files, systemd};

use crate::data_dir::command_lock::CommandLock;
use crate::data_dir::{DataDir, Node};
use crate::node::announce::Announcement;
use crate::options::RawOptions;
use crate::output::{CommandResult, Failure};
use crate::process::logging::writer::{LogFormat, append_to};

/// How many bytes of the log's end are shown if a process dies without a report.
const LOG_TAIL_BYTES: u64 = 2000;

/// A node that was started as a background process.
#[derive(Debug)]
pub(crate) struct Background {
    /// The node.
    pub(crate) node: Node,
    child: Child,
    announcements: Receiver<Announcement>,
    log: PathBuf,
}

/// A node to start as a background process.
pub(crate) struct Launch<'a> {
    pub(crate) data_dir: &'a DataDir,
    /// `addlb` or `addsrv`.
    pub(crate) command: &'static str,
    /// The name of the node.
    pub(crate) name: &'a str,
    /// The options for its process.
    pub(crate) raw: &'a RawOptions,
    pub(crate) log_format: LogFormat,
}

impl Launch<'_> {
    /// Starts this program as the node's process. The process shares `turn` until it holds its
    /// folder's lock.
    pub(crate) fn start(self, lock: &CommandLock) -> CommandResult<Background> {
        let mut dir = OsString::from("--dir=");
        dir.push(self.data_dir.dir());
        let name = format!("--name={}", self.name);
        let log_format = format!("--log-format={}", self.log_format.as_str());
        let mut line: Vec<OsString> =
            vec![self.command.into(), "--foreground".into(), "--announce".into(), dir];
        line.extend([name.into(), log_format.into()]);
        line.extend(self.raw.words());
        start(&self.data_dir.node(self.name), &line, lock)
    }
}

fn start(node: &Node, line: &[OsString], lock: &CommandLock) -> CommandResult<Background> {
    files::make_dirs(&node.dir).map_err(|error| {
        Failure::usage(format!("cannot make the folder {}: {error}", node.dir.display()))
    })?;
    let log = node.log_path();
    let stderr = append_to(&log).with_context(|| format!("cannot write {}", log.display()))?;
    let program = std::env::current_exe().context("cannot find this program's own file")?;
    let mut child = Command::new(program)
        .args(line)
        // The supervisor of this command has not started this node, and hears nothing of it.
        .env_remove(systemd::SOCKET)
        .stdin(lock.for_node().context("cannot share the lock")?)
        .stdout(Stdio::piped())
        .stderr(stderr)
        // Its own process group, so Ctrl-C in the terminal does not reach it.
        .process_group(0)
        .spawn()
        .context("cannot start a background process")?;
    let (sender, announcements) = mpsc::channel();
    let stdout = child.stdout.take().context("the background process has no output")?;
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines() {
            let Ok(line) = line else { return };
            let Ok(announcement) = serde_json::from_str(&line) else { continue };
            if sender.send(announcement).is_err() {
                return;
            }
        }
    });
    Ok(Background { node: node.clone(), child, announcements, log })
}

impl Background {
    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next report about the start. Returns `None` if there is none until `until`.
    ///
    /// # Errors
    /// The process has ended, or waits before it restarts. The error has its reason.
    pub(crate) fn next(&mut self, until: Instant) -> CommandResult<Option<Announcement>> {
        let wait = until.saturating_duration_since(Instant::now());
        match self.announcements.recv_timeout(wait) {
            Ok(Announcement::Failed { why, code }) => {
                // The process is ending. Waiting for it frees its lock.
                let _ = self.child.wait();
                Err(Failure { code, ..Failure::refused(self.with_log(&why)) })
            }
            Ok(Announcement::Waits { why }) => Err(Failure::unreachable(format!(
                "{} does not serve yet: {why}\nIt keeps running (pid {}) and trying; its log: {}",
                self.node.name,
                self.pid(),
                self.log.display()
            ))),
            Ok(announcement) => Ok(Some(announcement)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                let status = self.child.wait().context("cannot wait for the process")?;
                Err(self.died(status))
            }
        }
    }

    /// Checks that the process still runs, without waiting.
    pub(crate) fn check(&mut self) -> CommandResult {
        match self.child.try_wait().context("cannot look at the process")? {
            None => Ok(()),
            Some(status) => Err(match self.announcements.try_iter().last() {
                Some(Announcement::Failed { why, code }) => {
                    Failure { code, ..Failure::refused(self.with_log(&why)) }
                }
                _ => self.died(status),
            }),
        }
    }

    /// Ends the process, because its start has failed.
    pub(crate) fn terminate(mut self) {
        let timeout = Instant::now() + Duration::from_secs(2);
        // Cannot fail for lack of permission, because the process is our own child.
        let _ = super::stop::terminate(self.pid());
        while Instant::now() < timeout {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// The error for a node that does not serve within `patience`.
    pub(crate) fn too_slow(&self, timeout: Duration) -> Failure {
        Failure::refused(format!(
            "{} (pid {}) does not serve after {} s; its log: {}",
            self.node.name,
            self.pid(),
            timeout.as_secs(),
            self.log.display()
        ))
    }

    fn with_log(&self, why: &str) -> String {
        format!("{} did not start: {why}\nIts log: {}", self.node.name, self.log.display())
    }

    fn died(&self, status: ExitStatus) -> Failure {
        let tail = tail(&self.log).unwrap_or_default();
        Failure::refused(format!(
            "{} ended with {status} while it started; the end of its log {}:\n{tail}",
            self.node.name,
            self.log.display()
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
