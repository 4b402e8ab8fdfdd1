//! What the operating system says about a process.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use base::os::handover::overlap;
use nix::sys::signal::Signal;

/// The flag in `/proc/PID/stat` of a process that is ending.
const IS_ENDING: u64 = 0x4;

/// The state of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessState {
    /// It runs, or waits for something to do. Also if the system does not tell.
    Running,
    /// A signal has suspended it.
    Suspended,
    /// It was killed or ends by itself. The system is still closing its files and connections.
    Exiting,
}

impl ProcessState {
    /// The state of the process `pid`.
    pub fn of(pid: u32) -> ProcessState {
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
pub fn exists(pid: u32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
}

/// A set of signals in the text of `/proc/PID/status`, such as those that are ignored (`SigIgn`).
fn signals(status: &str, set: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(set)?.strip_prefix(':'));
    line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Whether this process was started with the signal ignored, as by `nohup`.
pub fn ignores(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    signals(&status, "SigIgn") & bit(signal) != 0
}

fn bit(signal: Signal) -> u64 {
    1 << (signal as u64 - 1)
}

// Which process listens where, as Linux shows it.

/// The states of a TCP socket that listens, and of a UDP socket without a peer.
const LISTENING: [&str; 2] = ["0A", "07"];

/// Whether `address` is taken by the process `pid` alone. `protocol` is `TCP` or `UDP`. `None`: the
/// system does not tell.
pub(crate) fn is_only_of(pid: u32, protocol: &str, address: SocketAddr) -> Option<bool> {
    let own = sockets_of(pid)?;
    let file = format!("/proc/net/{}", protocol.to_lowercase());
    let table =
        fs::read_to_string(&file).ok()? + &fs::read_to_string(file + "6").unwrap_or_default();
    let holders = table.lines().filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let is_in_the_way = overlap(read_address(fields.get(1)?)?, address);
        (is_in_the_way && LISTENING.contains(fields.get(3)?)).then_some(*fields.get(9)?)
    });
    let holders: Vec<_> = holders.collect();
    Some(!holders.is_empty() && holders.iter().all(|inode| own.contains(*inode)))
}

/// Whether the process `pid` has the Unix socket at `path`. `None`: the system does not tell.
pub(crate) fn has_unix_socket(pid: u32, path: &Path) -> Option<bool> {
    let own = sockets_of(pid)?;
    let table = fs::read("/proc/net/unix").ok()?;
    let is_it = |line: &str| {
        let (fields, name) = line.split_at(line.find('/')?);
        let is_own = own.contains(fields.split_whitespace().last()?);
        Some(is_own && fs::canonicalize(name).ok()? == fs::canonicalize(path).ok()?)
    };
    Some(String::from_utf8_lossy(&table).lines().any(|line| is_it(line) == Some(true)))
}

/// The inodes of the sockets of a process.
fn sockets_of(pid: u32) -> Option<BTreeSet<String>> {
    let inode = |file: fs::DirEntry| {
        let target = fs::read_link(file.path()).ok()?;
        Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
    };
    Some(fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().filter_map(inode).collect())
}

/// Reads `0100007F:138A`. Each four bytes of the IP address are a number of this machine.
fn read_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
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
