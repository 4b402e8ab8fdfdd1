//! Open files of a node: its own come first, and clients share the rest.
//!
//! With `ulimit -n 1024`, 896 clients are served and the next one is told that there are too many.
//! Otherwise the last client would take the file that the log's next segment needs.

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tracing::warn;

/// Kept for the log-file, checkpoints, snapshots, backups and links to others.
const OWN: u64 = 128;

/// With fewer clients a node is of no use.
const FEWEST_CLIENTS: u64 = 16;

/// More are not asked for.
const ENOUGH: u64 = 1 << 20;

/// Lets this process open as many files as it is allowed to.
///
/// # Errors
/// They are too few for a node.
pub fn raise_limit() -> Result<(), String> {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return Ok(()) };
    let wanted = hard.min(ENOUGH).max(soft);
    // Where that is refused, what there is has to do.
    let _ = setrlimit(Resource::RLIMIT_NOFILE, wanted, hard);
    let limit = limit();
    if limit >= OWN + FEWEST_CLIENTS {
        return Ok(());
    }
    Err(format!(
        "this process may open only {limit} files, and a node needs {}: raise the limit, for \
         example with ulimit -n 16384",
        OWN + FEWEST_CLIENTS
    ))
}

/// How many clients a node serves if it may open `limit` files.
pub fn clients_within(limit: u64) -> usize {
    usize::try_from(limit.saturating_sub(OWN)).unwrap_or(usize::MAX)
}

/// How many files a node needs for so many clients.
pub fn needed(clients: usize) -> u64 {
    clients as u64 + OWN
}

/// The limit that a node could reach if it were started now.
pub fn highest() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, hard)| hard.max(soft))
}

/// The limit of a running process. `None`: the system does not tell.
pub fn limit_of(pid: u32) -> Option<u64> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let soft = line.split_whitespace().next()?;
    Some(soft.parse().unwrap_or(u64::MAX))
}

/// Makes room for the client connections that are `wanted`, and returns for how many there is some.
pub(crate) fn for_clients(wanted: usize) -> usize {
    let room = clients_within(limit());
    if room < wanted {
        warn!(
            wanted,
            clients = room,
            "fewer clients are served at a time: raise the limit of open files (ulimit -n)"
        );
    }
    let clients = wanted.min(room);
    grow_table(needed(clients));
    clients
}

/// Makes the kernel's table of descriptors large enough for so many files. Otherwise Linux doubles it
/// while clients arrive, and each time the thread that serves them stands still for 10 ms and more.
fn grow_table(files: u64) {
    let Ok(last) = i32::try_from(files - 1) else { return };
    if let Ok(copy) = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(last)) {
        let _ = nix::unistd::close(copy);
    }
}

fn limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft)
}
