//! What the operating system says about a process.

use std::path::Path;

use nix::sys::signal::Signal;

/// The flag in `/proc/PID/stat` of a process that is ending.
const IS_ENDING: u64 = 0x4;

/// The state of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProcessState {
    /// It runs, or waits for something to do. Also if the system does not tell.
    Running,
    /// A signal has suspended it.
    Suspended,
    /// It was killed or ends by itself. The system is still closing its files and connections.
    Exiting,
}

impl ProcessState {
    /// The state of the process `pid`.
    pub(crate) fn of(pid: u32) -> ProcessState {
        let read = |file: &str| {
            let path = Path::new("/proc").join(pid.to_string()).join(file);
            std::fs::read_to_string(path).unwrap_or_default()
        };
        let stat = read("stat");
        // The process's name comes before the state, in brackets, and may contain anything.
        let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let (state, flags) = (fields.next(), fields.nth(5).and_then(|flags| flags.parse().ok()));
        let is_ending = flags.is_some_and(|flags: u64| flags & IS_ENDING != 0);
        let status = read("status");
        let pending = signals(&status, "SigPnd") | signals(&status, "ShdPnd");
        match state {
            _ if is_ending || pending & bit(Signal::SIGKILL) != 0 => ProcessState::Exiting,
            Some("Z" | "X") => ProcessState::Exiting,
            Some("T" | "t") => ProcessState::Suspended,
            _ => ProcessState::Running,
        }
    }
}

/// Whether there is a process with this id.
pub(crate) fn exists(pid: u32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
}

/// A set of signals in the text of `/proc/PID/status`, such as those that are ignored (`SigIgn`).
fn signals(status: &str, set: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(set)?.strip_prefix(':'));
    line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Whether this process was started with the signal ignored, as by `nohup`.
pub(crate) fn ignores(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    signals(&status, "SigIgn") & bit(signal) != 0
}

fn bit(signal: Signal) -> u64 {
    1 << (signal as u64 - 1)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sys::signal::kill;
    use nix::unistd::Pid;

    use super::*;

    #[test]
    fn a_process_is_in_the_state_that_signals_bring_about() {
        assert_eq!(ProcessState::of(std::process::id()), ProcessState::Running);
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let (id, pid) = (child.id(), Pid::from_raw(child.id() as i32));
        for (signal, wanted) in
            [(Signal::SIGSTOP, ProcessState::Suspended), (Signal::SIGKILL, ProcessState::Exiting)]
        {
            kill(pid, signal).unwrap();
            while ProcessState::of(id) != wanted {
                std::thread::yield_now();
            }
        }
        child.wait().unwrap();
    }
}
