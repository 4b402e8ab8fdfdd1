//! The logs of the two nodes that `store redis-server` hosts. Each has its `server.log`, and its name on
//! its lines at standard error, as if it had its own process.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use base::os::files;
use base::telemetry::audit;
use config::NodeKind;

/// At this size, a new log file begins, and the one before the last is deleted.
pub(super) const MAX_FILE_BYTES: u64 = 16 * 1024 * 1024;

thread_local! {
    /// The node that this thread starts and waits for.
    pub(super) static OF_THREAD: Cell<Option<NodeKind>> = const { Cell::new(None) };
}

/// Whose a line with this target is. They share a thread, so what both ports log counts as the load
/// balancer's. `None`: it is about the process.
pub(super) fn of_target(target: &str) -> Option<NodeKind> {
    let is_in = |modules: &[&str]| modules.iter().any(|it| target.starts_with(it));
    if is_in(&[
        "store_lb",
        "store_frontend",
        "store_web",
        "store_host::node::load_balancer",
        audit::TARGET,
    ]) {
        return Some(NodeKind::LoadBalancer);
    }
    (!is_in(&["store_host::supervisor", "store_host::launch", "store_host::run"]))
        .then_some(NodeKind::Server)
}

/// The log file of one node.
#[derive(Debug)]
pub(super) struct NodeLog {
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// `None`: it is opened for the next line.
    pub(super) file: Option<File>,
}

impl NodeLog {
    /// There is nowhere to complain if this fails.
    pub(super) fn write(&mut self, line: &[u8]) {
        let is_full = |file: &mut File| {
            file.metadata().is_ok_and(|it| it.len() + line.len() as u64 > MAX_FILE_BYTES)
        };
        if self.file.take_if(is_full).is_some() {
            let _ = fs::rename(&self.path, files::beside(&self.path, ".1"));
        }
        self.file = self.file.take().or_else(|| super::writer::append_to(&self.path).ok());
        let _ = self.file.as_mut().map(|file| file.write_all(line));
    }
}
