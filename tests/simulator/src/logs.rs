//! Simulates the readers of the servers' diagnostic logs.
//!
//! As in production, a server's loop logs through `tracing`. The lines from each turn go into the
//! host's production log queue, from which a reader takes them. The reader either keeps up with the
//! server or stalls, like a process that stops draining a pipe (see
//! [`Slow::Logs`](crate::slow::Slow::Logs)). Every line must reach the reader or be counted as
//! dropped.

use std::cell::RefCell;
use std::io::{self, Write};
use std::sync::Once;

use base::telemetry::log_queue::{LogQueue, LogReader, log_queue};

use crate::bugs::Bug;
use crate::queue::Micros;
use crate::world::World;

/// Room for lines that wait for their reader. In the product, a node needs longer to fill the queue.
const ROOM: usize = 1;

/// Later than the end of any run.
const NEVER: Micros = 1 << 40;

thread_local! {
    /// The lines of the current turn.
    static LOGGED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Collects the lines that are logged on a thread.
struct Collector;

impl Write for Collector {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line).trim().to_owned();
        LOGGED.with_borrow_mut(|logged| logged.push(text));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Collects what the product logs on this thread from now on.
pub(crate) fn collect() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let lines = tracing_subscriber::fmt().with_ansi(false).without_time();
        // It fails if this program has a log of its own, which then has the lines.
        let _ = lines.with_writer(|| Collector).try_init();
    });
    // A run that has panicked leaves some behind.
    LOGGED.take();
}

/// The log of a host.
#[derive(Debug)]
pub(crate) struct Log {
    queue: LogQueue<String>,
    reader: LogReader<String>,
    /// Whether the reader stands still.
    pub(crate) is_unread: bool,
    /// The number of lines that are neither read nor known to be missing.
    open: u64,
}

impl Log {
    pub(crate) fn new() -> Self {
        let (queue, reader) = log_queue(ROOM);
        Log { queue, reader, is_unread: false, open: 0 }
    }

    /// Takes a line. Returns whether there was room.
    fn take(&mut self, line: String) -> bool {
        self.open += 1;
        let has_room = self.queue.add_line(line);
        if !self.is_unread {
            self.read();
        }
        has_room
    }

    fn read(&mut self) {
        let told = self.reader.waiting().map(|(missing, _)| missing + 1).sum::<u64>();
        self.open -= told + self.reader.missing();
    }
}

impl World {
    /// Puts what the server on `host` has logged in this turn into its log.
    pub(crate) fn keep_log(&mut self, host: usize) {
        for line in LOGGED.take() {
            self.out.watch.trace.here(|| format!("logs: {line}"));
            if !self.hosts[host].log.take(line) && self.bug == Some(Bug::LogWaits) {
                self.pause(host, NEVER);
            }
        }
    }

    /// The readers of all logs go on.
    pub(crate) fn read_logs(&mut self) {
        for host in 0..self.hosts.len() {
            let log = &mut self.hosts[host].log;
            log.is_unread = false;
            log.read();
            if log.open > 0 {
                let what = format!("{} lines of h{host} are not", log.open);
                self.fail("a line is in the log, or counted as missing", what);
            }
        }
    }
}
