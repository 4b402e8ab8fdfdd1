//! Forwards all IP packets between network namespaces over emulated paths.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use tun_rs::{DeviceBuilder, SyncDevice};

use crate::courier::Courier;
use crate::namespace::{Namespace, run};
use crate::path::{Direction, Path};

/// The network in which the switch gives addresses; the hosts are `.1`, `.2`, ...
const NETWORK: [u8; 3] = [10, 78, 0];

/// Packets that wait until the switch takes them. It is never slow for long, and the
/// path alone is to decide what gets lost.
const QUEUE_PACKETS: u32 = 10_000;

/// The name of the device in each namespace.
const DEVICE: &str = "path0";

/// Connects namespaces, until it is dropped: what one host sends to another takes
/// the path.
#[derive(Debug)]
pub struct Switch {
    /// By the sender, then the receiver.
    paths: Arc<Mutex<Vec<Vec<Path>>>>,
    /// Names of the namespaces.
    hosts: Vec<String>,
}

impl Switch {
    /// Gives each namespace a device with the path's MTU.
    ///
    /// # Errors
    /// The error of the operating system about `/dev/net/tun`.
    pub fn connect(namespaces: &[&Namespace], path: Path, seed: u64) -> io::Result<Switch> {
        let mtu = u16::try_from(path.mtu).unwrap_or(u16::MAX);
        let devices: io::Result<Vec<_>> = std::thread::scope(|scope| {
            let open = |(host, namespace)| scope.spawn(move || device(host, namespace, mtu));
            let opened: Vec<_> = namespaces.iter().copied().enumerate().map(open).collect();
            opened.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        let devices: Arc<[SyncDevice]> = devices?.into();
        let paths = Arc::new(Mutex::new(vec![vec![path; devices.len()]; devices.len()]));
        for from in 0..devices.len() {
            let devices = Arc::clone(&devices);
            let paths = Arc::clone(&paths);
            let seed = seed.wrapping_add((from * devices.len()) as u64);
            std::thread::spawn(move || carry(from, &devices, &paths, seed));
        }
        let hosts = namespaces.iter().map(|namespace| namespace.name().to_owned()).collect();
        Ok(Switch { paths, hosts })
    }

    /// The address of the host in the namespace with this number, from 0 on.
    ///
    /// # Panics
    /// When there is no such host.
    #[must_use]
    pub fn address(&self, host: usize) -> Ipv4Addr {
        assert!(host < self.hosts.len(), "there are {} hosts", self.hosts.len());
        address(host)
    }

    /// From now on, all that this host sends takes another path. What is under way arrives as it
    /// would have; the devices keep their MTU.
    ///
    /// # Panics
    /// When there is no such host.
    pub fn set_from(&self, host: usize, path: Path) {
        self.paths.lock().unwrap_or_else(PoisonError::into_inner)[host].fill(path);
    }

    /// The same for all that two hosts send to each other.
    ///
    /// # Panics
    /// When there is no such host.
    pub fn set_between(&self, one: usize, other: usize, path: Path) {
        let mut paths = self.paths.lock().unwrap_or_else(PoisonError::into_inner);
        (paths[one][other], paths[other][one]) = (path, path);
    }

    /// The same for all that this host receives.
    ///
    /// # Panics
    /// When there is no such host.
    pub fn set_to(&self, host: usize, path: Path) {
        for paths in &mut *self.paths.lock().unwrap_or_else(PoisonError::into_inner) {
            paths[host] = path;
        }
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        // Ends those who read from it.
        for host in &self.hosts {
            let _ = run(&["ip", "-n", host, "link", "del", DEVICE], "");
        }
    }
}

fn address(host: usize) -> Ipv4Addr {
    let [a, b, c] = NETWORK;
    Ipv4Addr::new(a, b, c, u8::try_from(host + 1).expect("a few hosts"))
}

/// The calling thread is in the namespace from then on.
fn device(host: usize, namespace: &Namespace, mtu: u16) -> io::Result<SyncDevice> {
    namespace.enter()?;
    DeviceBuilder::new()
        .name(DEVICE)
        .ipv4(address(host), 24, None)
        .mtu(mtu)
        .tx_queue_len(QUEUE_PACKETS)
        .build_sync()
}

/// Takes what one host sends, until its device is gone.
fn carry(from: usize, devices: &Arc<[SyncDevice]>, paths: &Mutex<Vec<Vec<Path>>>, seed: u64) {
    let courier = {
        let devices = Arc::clone(devices);
        // One that cannot be sent is lost, as on any path.
        Courier::start(move |to, packet| drop(devices[to].send(packet)))
    };
    let directions = (0..devices.len()).map(|to| Direction::new(seed.wrapping_add(to as u64)));
    let mut directions: Vec<_> = directions.collect();
    let mut packet = vec![0; 65_536];
    while let Ok(length) = devices[from].recv(&mut packet) {
        let packet = &packet[..length];
        let Some(to) = destination(packet).filter(|to| *to < devices.len()) else { continue };
        let path = paths.lock().unwrap_or_else(PoisonError::into_inner)[from][to];
        let times = directions[to].carry(&path, Instant::now(), length);
        courier.send(to, packet, &times);
    }
}

/// The host to which an IPv4 packet goes.
fn destination(packet: &[u8]) -> Option<usize> {
    let to = packet.get(16..20).filter(|_| packet[0] >> 4 == 4)?;
    to.strip_prefix(&NETWORK)?.first()?.checked_sub(1).map(usize::from)
}
