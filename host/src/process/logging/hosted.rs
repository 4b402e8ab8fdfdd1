//! Logging for the two nodes that `store redis-server` hosts. As if it had its own process, each
//! node has its own `server.log`, and its lines on standard error are labeled with its name.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use base::os::files;
use base::telemetry::audit;
use config::NodeKind;

/// The size at which a log file is rotated. Only one previous file is kept.
pub(super) const MAX_FILE_BYTES: u64 = 16 * 1024 * 1024;

thread_local! {
    /// The kind of node that this thread starts and waits for.
    pub(super) static OF_THREAD: Cell<Option<NodeKind>> = const { Cell::new(None) };
}

/// Returns the node to which log lines with this `target` are attributed, or `None` if they concern
/// the process itself. Both nodes run the same client port code on the same thread, so those lines
/// cannot be told apart. They are all attributed to the load balancer.
pub(super) fn node_kind_for_target(target: &str) -> Option<NodeKind> {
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
    /// The open file, or `None` if it will be opened for the next line.
    pub(super) file: Option<File>,
}

impl NodeLog {
    /// Appends a line, rotating the file if it is full. Errors are ignored, because there is
    /// nowhere to report them.
    pub(super) fn write(&mut self, line: &[u8]) {
        let is_full = |file: &mut File| {
            file.metadata().is_ok_and(|it| it.len() + line.len() as u64 > MAX_FILE_BYTES)
        };
        if self.file.take_if(is_full).is_some() {
            let _ = fs::rename(&self.path, files::with_suffix(&self.path, ".1"));
        }
        self.file = self.file.take().or_else(|| super::writer::append_to(&self.path).ok());
        let _ = self.file.as_mut().map(|file| file.write_all(line));
    }
}
