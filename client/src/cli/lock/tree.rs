//! The processes below this one.
//!
//! This process is their *subreaper*: one whose parent ends becomes its child, not that of `init`.
//! So neither `setsid` nor a double fork leaves the tree.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getpgrp, getpid};

/// The pause between two searches for processes that are to be killed.
pub(super) const KILL_AGAIN: Duration = Duration::from_millis(10);

/// Most processes that a message names.
const MOST_NAMED: usize = 5;

/// A process, as `/proc/PID/stat` shows it.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) group: Pid,
    parent: Pid,
    name: String,
    /// False if it has ended, and its parent has not noticed that yet.
    is_alive: bool,
}

impl Process {
    fn parse(stat: &str) -> Option<Process> {
        // The name may contain blanks and parentheses.
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let id = |text: &str| text.parse().ok().map(Pid::from_raw);
        // The state is that of the first thread, which others may outlive.
        let threads: u32 = fields.get(17)?.parse().ok()?;
        let is_alive = !matches!(fields[0], "Z" | "X") || threads > 1;
        let (pid, parent, group) = (id(pid)?, id(fields[1])?, id(fields[2])?);
        Some(Process { pid, group, parent, name: name.to_owned(), is_alive })
    }
}

/// The processes that this one starts from now on, and all that they start.
pub(super) struct Tree {
    /// Earlier children. In `client lock ... 2> >(tee log)`, `tee` is one.
    strangers: Vec<Pid>,
    /// The client's process group, which may have other members, too.
    shared_group: Pid,
}

impl Tree {
    /// Makes this process a subreaper.
    pub(super) fn adopt() -> io::Result<Tree> {
        // With the /proc of another namespace, the wrong processes would be killed.
        if !fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&getpid().to_string())) {
            let why = "the command's processes cannot be found without /proc: mount it";
            return Err(io::Error::other(why));
        }
        set_child_subreaper(true)?;
        let mut tree = Tree { strangers: Vec::new(), shared_group: getpgrp() };
        if ended_child() != Err(Errno::ECHILD) {
            tree.strangers = tree.search().iter().map(|process| process.pid).collect();
        }
        Ok(tree)
    }

    /// The living processes, parents first: a script must not see its child end, and go on.
    pub(super) fn living(&self) -> Vec<Process> {
        self.search().into_iter().filter(|process| process.is_alive).collect()
    }

    /// Sends SIGKILL to all, and returns those that were alive. Call it until there are none, as
    /// they may start others meanwhile.
    pub(super) fn kill(&self) -> Vec<Process> {
        let mut found = self.search();
        for process in &found {
            let _ = kill(process.pid, Signal::SIGKILL);
            // No fork escapes a signal to a group. To the kernel, groups 0 and 1 mean other things.
            if process.group != self.shared_group && process.group.as_raw() > 1 {
                let _ = killpg(process.group, Signal::SIGKILL);
            }
        }
        found.retain(|process| process.is_alive);
        found
    }

    fn search(&self) -> Vec<Process> {
        let mut children = BTreeMap::<Pid, Vec<Process>>::new();
        let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
        for folder in folders.filter(|it| it.file_name().as_encoded_bytes()[0].is_ascii_digit()) {
            // An error means that it has just ended.
            let stat = fs::read(folder.path().join("stat")).unwrap_or_default();
            let process = Process::parse(&String::from_utf8_lossy(&stat));
            if let Some(process) = process.filter(|it| !self.strangers.contains(&it.pid)) {
                children.entry(process.parent).or_default().push(process);
            }
        }
        let (mut found, mut next) = (children.remove(&getpid()).unwrap_or_default(), 0);
        while let Some(parent) = found.get(next).map(|process| process.pid) {
            found.extend(children.remove(&parent).unwrap_or_default());
            next += 1;
        }
        found
    }
}

/// A child that has ended, without reaping it. `ECHILD` if this process has no child at all.
pub(super) fn ended_child() -> nix::Result<WaitStatus> {
    waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT)
}

/// The first processes, for a message.
pub(super) fn names(processes: &[Process]) -> String {
    let name = |process: &Process| format!("{} (pid {})", process.name.escape_debug(), process.pid);
    let named = processes.iter().take(MOST_NAMED).map(name).collect::<Vec<_>>().join(", ");
    match processes.len().saturating_sub(MOST_NAMED) {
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
    fn no_name_hides_a_process() {
        for name in ["sh", "", "a b", "x) Z 1 1 (", "two\nlines"] {
            let [pid, parent, group] = [12, 10, 11].map(Pid::from_raw);
            let expected = Process { pid, group, parent, name: name.to_owned(), is_alive: true };
            assert_eq!(process(name, "S", 1), expected);
        }
        assert_eq!(names(&[process("\x1b[2J", "S", 1)]), "\\u{1b}[2J (pid 12)");
    }

    #[test]
    fn a_process_lives_as_long_as_any_of_its_threads() {
        assert!(!process("java", "Z", 1).is_alive);
        assert!(process("java", "Z", 2).is_alive);
    }
}
