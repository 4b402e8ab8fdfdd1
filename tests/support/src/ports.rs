//! Reserves ports for the lifetime of the test program, so that a port stays free while its node is
//! down.
//!
//! - The ports are below the ephemeral range, so the operating system does not assign them.
//! - Each test program locks the blocks of ports that it uses, so other test programs do not take
//!   them.
//! - Ports are never probed by binding them. A child process spawned by another thread at that
//!   moment would inherit the socket and might still hold it when the node needs the port.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

const FIRST: u16 = 10_000;
const BLOCKS: u16 = 100;
const BLOCK_PORTS: u16 = 200;

/// By default, a server of a fixed cluster serves clients this far above its port for peers.
const PAIR_DISTANCE: u16 = 1000;

static OWN: Mutex<Reserved> = Mutex::new(Reserved::new());

/// A port for TCP and UDP that no other test gets.
pub fn free_port() -> u16 {
    OWN.lock().unwrap_or_else(PoisonError::into_inner).take()
}

/// Two such ports for a server of a fixed cluster: for its peers, and the default one for clients.
pub fn free_pair() -> (u16, u16) {
    OWN.lock().unwrap_or_else(PoisonError::into_inner).take_pair()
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
            self.add_block();
        }
    }

    fn take_pair(&mut self) -> (u16, u16) {
        loop {
            let mut pairs = self.unused.iter().map(|port| (*port, port + PAIR_DISTANCE));
            if let Some((low, high)) = pairs.find(|(_, high)| self.unused.contains(high)) {
                self.unused.remove(&low);
                self.unused.remove(&high);
                return (low, high);
            }
            self.add_block();
        }
    }

    fn add_block(&mut self) {
        // The connections of the last run may linger, so each run begins elsewhere.
        let start = std::process::id() as u16 % BLOCKS;
        let block = (start..BLOCKS).chain(0..start).find_map(lock_block);
        let (lock, ports) = block.expect("other test programs leave a block of ports");
        self.locks.push(lock);
        self.unused.extend(&ports.collect::<BTreeSet<_>>() - &bound_ports());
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
    for program in &mut programs {
        let (low, high) = program.take_pair();
        assert!(high - low == PAIR_DISTANCE && seen.insert(low) && seen.insert(high));
    }
    for turn in 0..3 * usize::from(BLOCK_PORTS) {
        assert!(seen.insert(programs[turn % 2].take()));
    }
}
