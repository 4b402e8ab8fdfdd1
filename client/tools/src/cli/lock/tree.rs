//! Tracks and kills the descendants of this process.
//!
//! This process is a *subreaper*: an orphaned descendant becomes its child rather than a child of
//! `init`. A descendant therefore cannot escape the tree with `setsid` or a double fork.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getpgrp, getpid};

/// The pause between scans for processes to kill.
pub(super) const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of processes named in a message.
const MAX_NAMED: usize = 5;

/// A process as described by `/proc/PID/stat`.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) group: Pid,
    parent: Pid,
    name: String,
    /// False if the process has exited but has not been reaped yet.
    is_alive: bool,
}

impl Process {
    fn parse(stat: &str) -> Option<Process> {
        // The name may contain spaces and parentheses.
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let id = |text: &str| text.parse().ok().map(Pid::from_raw);
        // The state describes only the main thread, which other threads may outlive.
        let threads: u32 = fields.get(17)?.parse().ok()?;
        let is_alive = !matches!(fields[0], "Z" | "X") || threads > 1;
        let pid = id(pid)?;
        let parent = id(fields[1])?;
        let group = id(fields[2])?;
        Some(Process { pid, group, parent, name: name.to_owned(), is_alive })
    }
}

/// The processes that this process starts from now on, and all of their descendants.
pub(super) struct Tree {
    /// Processes that were already descendants and are left alone, such as `tee` in `client lock
    /// ... 2> >(tee log)`.
    preexisting: Vec<Pid>,
    /// The client's process group, which may also contain unrelated processes.
    shared_group: Pid,
}

impl Tree {
    /// Makes this process a subreaper.
    pub(super) fn adopt() -> io::Result<Tree> {
        // If `/proc` belonged to another PID namespace, the wrong processes would be killed.
        if !fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&getpid().to_string())) {
            let why = "the command's processes cannot be found without /proc: mount it";
            return Err(io::Error::other(why));
        }
        set_child_subreaper(true)?;
        let mut tree = Tree { preexisting: Vec::new(), shared_group: getpgrp() };
        if peek_exited_child() != Err(Errno::ECHILD) {
            tree.preexisting = tree.descendants().iter().map(|process| process.pid).collect();
        }
        Ok(tree)
    }

    /// Returns the live processes, with each parent before its children. A shell script is
    /// therefore signaled before its child. Otherwise it might see the child exit and start its
    /// next command.
    pub(super) fn live_processes(&self) -> Vec<Process> {
        self.descendants().into_iter().filter(|process| process.is_alive).collect()
    }

    /// Sends SIGKILL to every process and returns those that were alive. Call this until it returns
    /// none, because the processes may start others in the meantime.
    pub(super) fn kill(&self) -> Vec<Process> {
        let mut found = self.descendants();
        for process in &found {
            let _ = kill(process.pid, Signal::SIGKILL);
            // Also signal the process group, which includes any child that was forked after the
            // scan. Skip group ids 0 and 1, which have special meanings to the kernel.
            if process.group != self.shared_group && process.group.as_raw() > 1 {
                let _ = killpg(process.group, Signal::SIGKILL);
            }
        }
        found.retain(|process| process.is_alive);
        found
    }

    /// Finds this process's descendants in `/proc`, with each parent before its children.
    fn descendants(&self) -> Vec<Process> {
        let mut children = BTreeMap::<Pid, Vec<Process>>::new();
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        for entry in entries.filter(|it| it.file_name().as_encoded_bytes()[0].is_ascii_digit()) {
            // An error means that the process has just exited.
            let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
            let process = Process::parse(&String::from_utf8_lossy(&stat));
            if let Some(process) = process.filter(|it| !self.preexisting.contains(&it.pid)) {
                children.entry(process.parent).or_default().push(process);
            }
        }

        // Walk the tree breadth first, using `found` as the queue.
        let mut found = children.remove(&getpid()).unwrap_or_default();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|process| process.pid) {
            found.extend(children.remove(&parent).unwrap_or_default());
            next += 1;
        }
        found
    }
}

/// Returns the status of an exited child without reaping it. Fails with `ECHILD` if this process
/// has no children.
pub(super) fn peek_exited_child() -> nix::Result<WaitStatus> {
    waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT)
}

/// Formats the first few processes for a message.
pub(super) fn format_processes(processes: &[Process]) -> String {
    let name = |process: &Process| format!("{} (pid {})", process.name.escape_debug(), process.pid);
    let named = processes.iter().take(MAX_NAMED).map(name).collect::<Vec<_>>().join(", ");
    match processes.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(name: &str, state: &str, threads: u32) -> Process {
        let rest = "7 0 -1 4194304 81 0 0 0 0 0 0 0 20 0";
        Process::parse(&format!("12 ({name}) {state} 10 11 {rest} {threads} 0 5 6\n")).unwrap()
    }

    #[test]
    fn parse_handles_any_process_name() {
        for name in ["sh", "", "a b", "x) Z 1 1 (", "two\nlines"] {
            let [pid, parent, group] = [12, 10, 11].map(Pid::from_raw);
            let expected = Process { pid, group, parent, name: name.to_owned(), is_alive: true };
            assert_eq!(process(name, "S", 1), expected);
        }
        assert_eq!(format_processes(&[process("\x1b[2J", "S", 1)]), "\\u{1b}[2J (pid 12)");
    }

    #[test]
    fn a_process_lives_as_long_as_any_of_its_threads() {
        assert!(!process("java", "Z", 1).is_alive);
        assert!(process("java", "Z", 2).is_alive);
    }
}
