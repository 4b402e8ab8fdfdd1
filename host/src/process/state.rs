//! Reads the state and the sockets of a process from /proc.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use base::os::handover::overlap;
use nix::sys::signal::Signal;

/// The flag in `/proc/PID/stat` that marks an exiting process.
const PF_EXITING: u64 = 0x4;

/// The state of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProcessState {
    /// The process is running or sleeping, or its state is unknown.
    Running,
    /// The process has been stopped by a signal.
    Suspended,
    /// The process was killed or is exiting, and the kernel is still closing its files and
    /// connections.
    Exiting,
}

impl ProcessState {
    /// Returns the state of the process `pid`.
    pub fn of(pid: u32) -> ProcessState {
        let read = |file: &str| {
            let path = Path::new("/proc").join(pid.to_string()).join(file);
            std::fs::read_to_string(path).unwrap_or_default()
        };
        let stat = read("stat");
        // Parse from the last `)`, because the state follows the process's name, which is in
        // parentheses and may contain anything.
        let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let state = fields.next();
        let flags = fields.nth(5).and_then(|flags| flags.parse().ok());
        let is_ending = flags.is_some_and(|flags: u64| flags & PF_EXITING != 0);
        let status = read("status");
        let pending = signal_mask(&status, "SigPnd") | signal_mask(&status, "ShdPnd");
        match state {
            _ if is_ending || pending & bit(Signal::SIGKILL) != 0 => ProcessState::Exiting,
            Some("Z" | "X") => ProcessState::Exiting,
            Some("T" | "t") => ProcessState::Suspended,
            _ => ProcessState::Running,
        }
    }
}

/// Returns whether a process with this pid exists.
pub fn exists(pid: u32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
}

/// Extracts a signal mask, such as the ignored signals (`SigIgn`), from the text of
/// `/proc/PID/status`.
fn signal_mask(status: &str, set: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(set)?.strip_prefix(':'));
    line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Returns whether this process was started with `signal` ignored, as by `nohup`.
pub fn is_signal_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    signal_mask(&status, "SigIgn") & bit(signal) != 0
}

fn bit(signal: Signal) -> u64 {
    1 << (signal as u64 - 1)
}

// Finding out which process listens on which address, from the tables in /proc/net.

/// The state codes of a listening TCP socket and of an unconnected UDP socket.
const LISTENING: [&str; 2] = ["0A", "07"];

/// Returns whether the process `pid` is the only one listening at `address`, or `None` if that is
/// unknown. `protocol` is `TCP` or `UDP`.
pub(crate) fn is_sole_listener(pid: u32, protocol: &str, address: SocketAddr) -> Option<bool> {
    let own = sockets_of(pid)?;
    let file = format!("/proc/net/{}", protocol.to_lowercase());
    let table =
        fs::read_to_string(&file).ok()? + &fs::read_to_string(file + "6").unwrap_or_default();

    // Fields 1, 3 and 9 of a line are the socket's local address, its state and its inode.
    let holders = table.lines().filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let is_in_the_way = overlap(read_address(fields.get(1)?)?, address);
        (is_in_the_way && LISTENING.contains(fields.get(3)?)).then_some(*fields.get(9)?)
    });
    let holders: Vec<_> = holders.collect();
    Some(!holders.is_empty() && holders.iter().all(|inode| own.contains(*inode)))
}

/// Returns whether the process `pid` owns the Unix socket at `path`, or `None` if that is unknown.
pub(crate) fn has_unix_socket(pid: u32, path: &Path) -> Option<bool> {
    let own = sockets_of(pid)?;
    let table = fs::read("/proc/net/unix").ok()?;
    let is_match = |line: &str| {
        let (fields, name) = line.split_at(line.find('/')?);
        let is_own = own.contains(fields.split_whitespace().last()?);
        Some(is_own && fs::canonicalize(name).ok()? == fs::canonicalize(path).ok()?)
    };
    Some(String::from_utf8_lossy(&table).lines().any(|line| is_match(line) == Some(true)))
}

/// Returns the inode numbers of a process's sockets.
fn sockets_of(pid: u32) -> Option<BTreeSet<String>> {
    let inode = |file: fs::DirEntry| {
        let target = fs::read_link(file.path()).ok()?;
        Some(target.to_str()?.strip_circumfix("socket:[", ']')?.to_owned())
    };
    Some(fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().filter_map(inode).collect())
}

/// Parses an address such as `0100007F:138A`. Each group of four bytes of the IP address is a
/// number in native byte order.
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
    fn process_state_reflects_sigstop_and_sigkill() {
        assert_eq!(ProcessState::of(std::process::id()), ProcessState::Running);
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let id = child.id();
        let pid = Pid::from_raw(child.id() as i32);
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
