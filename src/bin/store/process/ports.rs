//! Which process listens where, as Linux shows it.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use base::os::handover::overlap;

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
