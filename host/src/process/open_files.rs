//! Divides the open file limit between a node's own files and its clients.
//!
//! The node's own files are reserved first. With `ulimit -n 1024`, 896 clients are served, and the
//! next one is told that there are too many. Otherwise a client could take the descriptor that the
//! next log segment needs.

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tracing::warn;

/// The number of descriptors reserved for the log-file, checkpoints, snapshots, backups and links
/// to other nodes.
const RESERVED_FILES: u64 = 128;

/// The minimum number of clients that a node must be able to serve in order to start.
const MIN_CLIENTS: u64 = 16;

/// The highest limit that a node requests.
const MAX_LIMIT: u64 = 1 << 20;

/// Raises the soft limit on open files as far as the hard limit allows, up to 2^20.
///
/// # Errors
/// Fails if the resulting limit is too low for a node.
pub fn raise_limit() -> Result<(), String> {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return Ok(()) };
    let wanted = hard.min(MAX_LIMIT).max(soft);
    // If raising the limit fails, continue with the current one.
    let _ = setrlimit(Resource::RLIMIT_NOFILE, wanted, hard);
    let limit = limit();
    if limit >= RESERVED_FILES + MIN_CLIENTS {
        return Ok(());
    }
    Err(format!(
        "this process may open only {limit} files, and a node needs {}: raise the limit, for \
         example with ulimit -n 16384",
        RESERVED_FILES + MIN_CLIENTS
    ))
}

/// Returns how many clients a node can serve with an open file limit of `limit`.
pub fn max_clients_for_limit(limit: u64) -> usize {
    usize::try_from(limit.saturating_sub(RESERVED_FILES)).unwrap_or(usize::MAX)
}

/// Returns the open file limit that a node needs to serve `clients` clients.
pub fn limit_needed_for(clients: usize) -> u64 {
    clients as u64 + RESERVED_FILES
}

/// Returns the highest limit that a node started now could reach.
pub fn highest_possible_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, hard)| hard.max(soft))
}

/// Returns the soft limit of a running process, or `None` if it cannot be read.
pub fn limit_of(pid: u32) -> Option<u64> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let soft = line.split_whitespace().next()?;
    Some(soft.parse().unwrap_or(u64::MAX))
}

/// Prepares for `wanted` client connections, and returns how many the limit allows.
pub(crate) fn reserve_for_clients(wanted: usize) -> usize {
    let room = max_clients_for_limit(limit());
    if room < wanted {
        warn!(
            wanted,
            clients = room,
            "fewer clients are served at a time than configured: raise the open file limit \
                 (ulimit -n)"
        );
    }
    let clients = wanted.min(room);
    grow_table(limit_needed_for(clients));
    clients
}

/// Grows the kernel's descriptor table to hold `files` entries. Otherwise Linux doubles the table
/// as clients arrive, and each doubling stalls the thread that serves them for 10 ms or more.
fn grow_table(files: u64) {
    let Ok(last) = i32::try_from(files - 1) else { return };
    if let Ok(copy) = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(last)) {
        let _ = nix::unistd::close(copy);
    }
}

fn limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft)
}
