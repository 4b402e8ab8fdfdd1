//! A non-blocking writer for log lines, so that logging never stalls a node.
//!
//! A dedicated thread writes the lines to standard error. While a pipe is full or a disk hangs, up
//! to `MAX_QUEUED_LINES` lines are queued. Further lines are dropped and counted:
//!
//! ```text
//! 2026-12-18T09:00:00Z  WARN 311 lines are missing here: the log could not be written fast enough
//! ```
//!
//! The log cannot fill the disk either: `server.log` is renamed to `server.log.1` when it reaches
//! `MAX_FILE_BYTES`.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use base::os::files::{self, FILE_MODE};
use base::telemetry::log_queue::{LogQueue, LogReader, log_queue};
use config::NodeKind;
use config::values::LogFormat;
use jiff::Timestamp;
use nix::unistd::dup2_stderr;
use tracing_subscriber::fmt::MakeWriter;

use super::hosted::{MAX_FILE_BYTES, NodeLog, OF_THREAD};
use crate::process::spawn_without_signals;

/// The capacity of the queue. It is large enough for everything that a node logs in its busiest
/// second.
const MAX_QUEUED_LINES: usize = 4096;

/// How long `flush` waits for the queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// This process's log writer, once logging has started.
pub(super) static LINES: OnceLock<LogLines> = OnceLock::new();

/// The lifeline to `store up --foreground`, which receives and shows a copy of each line.
pub(in crate::process) static LIFELINE_STREAM: OnceLock<UnixStream> = OnceLock::new();

/// Labels a log line with the name of its node.
pub(crate) fn labelled(format: LogFormat, name: &str, line: &str) -> String {
    match (format, line.strip_prefix('{')) {
        (LogFormat::Text, _) => format!("{name:<5} | {line}\n"),
        (LogFormat::Json, Some(rest)) => format!("{{\"node\":\"{name}\",{rest}\n"),
        (LogFormat::Json, None) => {
            format!("{}\n", serde_json::json!({ "node": name, "fields": { "message": line } }))
        }
    }
}

/// Opens a log file for appending, creating it if necessary.
pub(crate) fn append_to(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(FILE_MODE).open(path)
}

/// Prints a line to standard error. Once logging has started, the line goes through the queue, so
/// that a slow reader cannot block a node for long.
pub fn complain(line: &str) {
    let line = match io::stderr().is_terminal() {
        true => base::os::terminal::escaped_keeping_colors(line) + "\n",
        false => format!("{line}\n"),
    };
    match LINES.get() {
        Some(lines) => {
            // The queue drops lines when it is full, and never fails.
            let _ = lines.clone().write_all(line.as_bytes());
            flush();
        }
        // Avoid `eprintln!`, which panics if standard error is closed and so would produce a
        // misleading exit code.
        None => drop(io::stderr().lock().write_all(line.as_bytes())),
    }
}

/// Waits briefly for all queued lines to be written. Call this before the process exits or
/// re-executes.
pub fn flush() {
    let Some(lines) = LINES.get() else { return };
    let (sender, done) = sync_channel(1);
    if lines.enqueue(Task::Flush(sender)) {
        let _ = done.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Reopens the log files after they have been rotated externally.
pub(crate) fn reopen() {
    if let Some(lines) = LINES.get() {
        // The request is dropped if the queue is full, but then nothing is being written anyway.
        lines.enqueue(Task::Reopen);
    }
}

/// Declares that the current thread hosts the node `name`, whose log file is at `path`.
pub fn register_hosted_node(kind: NodeKind, name: &str, path: PathBuf) {
    OF_THREAD.set(Some(kind));
    if let Some(lines) = LINES.get() {
        lines.enqueue(Task::Host(kind, NodeLog { name: name.to_owned(), path, file: None }));
    }
}

/// A request to the writer thread.
#[derive(Debug)]
enum Task {
    /// A line to write, with the node that it belongs to if this process hosts nodes.
    Line(Vec<u8>, Option<NodeKind>),
    /// Registers the log file of a node that this process hosts.
    Host(NodeKind, NodeLog),
    /// Reopens all log files, after an external rotation.
    Reopen,
    /// Requests a notification once all earlier tasks are done.
    Flush(SyncSender<()>),
}

/// A handle that queues log lines. Each call to `write` must pass one complete line.
#[derive(Clone, Debug)]
pub(super) struct LogLines {
    /// The queue, or `None` if the writer thread could not be started, in which case callers write
    /// directly.
    queue: Option<LogQueue<Task>>,
    /// The hosted node to which the lines are attributed, if any.
    node: Option<NodeKind>,
}

impl MakeWriter<'_> for LogLines {
    type Writer = LogLines;

    fn make_writer(&self) -> LogLines {
        self.clone()
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> LogLines {
        LogLines {
            node: OF_THREAD.get().or_else(|| super::hosted::node_kind_for_target(event.target())),
            ..self.clone()
        }
    }
}

impl LogLines {
    /// Starts the writer thread. `file` is the file behind standard error, if it should be rotated.
    /// If no thread can be spawned, logging falls back to blocking writes, because the node must
    /// still be able to report why it does not start.
    pub(super) fn start(file: Option<PathBuf>, format: LogFormat) -> Self {
        let (queue, tasks) = log_queue(MAX_QUEUED_LINES);
        let writer = Writer {
            out: io::stderr(),
            file: file.map(LogFile::new),
            format,
            hosted: [None, None],
        };
        let is_started = spawn_without_signals("log-lines", move || writer.run(&tasks));
        LogLines { queue: is_started.then_some(queue), node: None }
    }

    /// Queues a task for the writer thread. Returns `false` if the queue is full or there is no
    /// thread.
    fn enqueue(&self, task: Task) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.add(task))
    }
}

impl Write for LogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = &self.queue else { return io::stderr().write(line) };
        queue.add_line(Task::Line(line.to_vec(), self.node));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The state of the writer thread.
struct Writer<W> {
    out: W,
    file: Option<LogFile>,
    format: LogFormat,
    /// The logs of the hosted nodes, indexed by [`NodeKind`].
    hosted: [Option<NodeLog>; 2],
}

impl<W: Write> Writer<W> {
    fn run(mut self, tasks: &LogReader<Task>) {
        while let Some((missing, task)) = tasks.wait() {
            match task {
                Task::Line(mut line, node) => {
                    if let Some(log) = node.and_then(|it| self.hosted[it as usize].as_mut()) {
                        log.write(&line);
                        line = labelled(
                            self.format,
                            &log.name,
                            String::from_utf8_lossy(&line).trim_end(),
                        )
                        .into();
                    }
                    self.line(&line, missing);
                }
                Task::Host(kind, log) => self.hosted[kind as usize] = Some(log),
                Task::Reopen => {
                    self.hosted.iter_mut().flatten().for_each(|log| log.file = None);
                    if let Some(file) = &mut self.file {
                        file.open();
                    }
                }
                Task::Flush(done) => {
                    self.report_dropped_lines(tasks.missing());
                    // The requester may have timed out.
                    let _ = done.send(());
                }
            }
        }
    }

    /// Writes a line, preceded by a warning if `missing` lines were dropped before it.
    fn line(&mut self, line: &[u8], missing: u64) {
        self.report_dropped_lines(missing);
        self.write(line);
    }

    fn report_dropped_lines(&mut self, missing: u64) {
        if missing > 0 {
            self.write_warning(&format!(
                "{missing} lines are missing here: the log could not be written \
                fast enough"
            ));
        }
    }

    /// Writes a warning about the log itself.
    fn write_warning(&mut self, text: &str) {
        let now = Timestamp::now();
        let line = match self.format {
            LogFormat::Text => format!("{now}  WARN {text}\n"),
            LogFormat::Json => {
                let fields = serde_json::json!({ "message": text });
                let line = serde_json::json!({
                    "timestamp": now.to_string(), "level": "WARN", "fields": fields,
                });
                format!("{line}\n")
            }
        };
        self.write(line.as_bytes());
    }

    fn write(&mut self, line: &[u8]) {
        if let Some(file) = &mut self.file {
            file.rotate_if_full(line.len());
        }
        super::logfile::copy(line);
        // Ignore errors, because there is nowhere to report a failure of standard error.
        let _ = self.out.write_all(line);
        if let Some(mut copy) = LIFELINE_STREAM.get() {
            let _ = copy.write_all(line);
        }
    }
}

/// The file behind standard error.
struct LogFile {
    path: PathBuf,
    bytes: u64,
}

impl LogFile {
    fn new(path: PathBuf) -> Self {
        let bytes = length(&path);
        LogFile { path, bytes }
    }

    fn rotate_if_full(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.bytes > MAX_FILE_BYTES {
            // If the rename fails, let the file keep growing, because the log matters more than its
            // size limit.
            let _ = fs::rename(&self.path, files::with_suffix(&self.path, ".1"));
            self.open();
            self.bytes += bytes as u64;
        }
    }

    /// Reopens the file and redirects standard error to it, so that output that bypasses this
    /// writer, such as a panic message, goes there too.
    fn open(&mut self) {
        if let Ok(file) = append_to(&self.path) {
            let _ = dup2_stderr(&file);
        }
        self.bytes = length(&self.path);
    }
}

fn length(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lines_are_reported() {
        let mut writer =
            Writer { out: Vec::new(), file: None, format: LogFormat::Text, hosted: [None, None] };
        writer.line(b"one\n", 3);
        writer.line(b"two\n", 0);
        let text = String::from_utf8(writer.out).unwrap();
        assert!(text.contains(" WARN 3 lines are missing here"), "{text}");
        assert!(text.ends_with("one\ntwo\n"), "{text}");
    }
}
