//! Ports that belong to this program until it ends, also while their node is down.
//!
//! - The system does not take them: they are below the range from which it assigns its own.
//! - Other test programs do not: each locks the blocks that it uses.
//! - No port is bound to try it. A child that another thread starts at that moment would inherit
//!   the socket, and could still have it when the node wants the port.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

const FIRST: u16 = 10_000;
const BLOCKS: u16 = 100;
const BLOCK_PORTS: u16 = 200;

/// A port for TCP and UDP that no other test gets.
pub fn free_port() -> u16 {
    static OWN: Mutex<Reserved> = Mutex::new(Reserved::new());
    OWN.lock().unwrap_or_else(PoisonError::into_inner).take()
}

struct Reserved {
    locks: Vec<File>,
    unused: BTreeSet<u16>,
}

impl Reserved {
    const fn new() -> Reserved {
        Reserved { locks: Vec::new(), unused: BTreeSet::new() }
    }

    fn take(&mut self) -> u16 {
        loop {
            if let Some(port) = self.unused.pop_first() {
                return port;
            }
            // The connections of the last run may linger, so each run begins elsewhere.
            let start = std::process::id() as u16 % BLOCKS;
            let block = (start..BLOCKS).chain(0..start).find_map(lock_block);
            let (lock, ports) = block.expect("other test programs leave a block of ports");
            self.locks.push(lock);
            self.unused = &ports.collect() - &bound_ports();
        }
    }
}

fn lock_block(number: u16) -> Option<(File, Range<u16>)> {
    let first = FIRST + number * BLOCK_PORTS;
    let path = std::env::temp_dir().join(format!("store-test-ports-{first}"));
    // The file of another user can only be read.
    let file = File::open(&path).or_else(|_| File::create(&path)).ok()?;
    file.try_lock().ok()?;
    Some((file, first..first + BLOCK_PORTS))
}

/// The local ports of all sockets on this machine.
fn bound_ports() -> BTreeSet<u16> {
    let table = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let port = |line: &str| {
        let (_, port) = line.split_whitespace().nth(1)?.split_once(':')?;
        u16::from_str_radix(port, 16).ok()
    };
    ["tcp", "tcp6", "udp", "udp6"].map(table).concat().lines().filter_map(port).collect()
}

#[test]
fn two_programs_never_get_the_same_port() {
    let mut programs = [Reserved::new(), Reserved::new()];
    let mut seen = BTreeSet::new();
    for turn in 0..3 * usize::from(BLOCK_PORTS) {
        assert!(seen.insert(programs[turn % 2].take()));
    }
}
