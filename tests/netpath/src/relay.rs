//! Relays datagrams between two UDP sockets over an emulated path.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::courier::Courier;
use crate::path::{Direction, Path};

/// IPv4 and UDP headers in front of a datagram.
const HEADER_BYTES: usize = 20 + 8;

/// How often a thread that waits for datagrams looks whether it is over.
const LOOK: Duration = Duration::from_millis(100);

/// Where a packet goes: to whoever dialled, or to the other end.
const NEAR: usize = 0;
const FAR: usize = 1;

/// Carries datagrams between the last sender to [`Relay::address`] and one other address, until it
/// is dropped.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    path: Mutex<Path>,
    /// The last sender to the relay.
    near: Mutex<Option<SocketAddr>>,
    over: AtomicBool,
}

impl Relay {
    /// A relay to `far`.
    ///
    /// # Errors
    /// The error of the operating system about the sockets.
    pub fn start(far: SocketAddr, path: Path, seed: u64) -> io::Result<Relay> {
        let sockets = [socket()?, socket()?];
        sockets[FAR].connect(far)?;
        let address = sockets[NEAR].local_addr()?;
        let shared = Arc::new(Shared {
            path: Mutex::new(path),
            near: Mutex::new(None),
            over: AtomicBool::new(false),
        });
        for (from, to) in [(NEAR, FAR), (FAR, NEAR)] {
            let socket = sockets[from].try_clone()?;
            let courier = courier([sockets[NEAR].try_clone()?, sockets[FAR].try_clone()?], &shared);
            let direction = Direction::new(seed.wrapping_add(from as u64));
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || carry(&socket, to, &courier, direction, &shared));
        }
        Ok(Relay { address, shared })
    }

    /// Where to send.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The path is another one from now on. What is under way arrives as it would
    /// have.
    pub fn set(&self, path: Path) {
        *self.shared.path.lock().unwrap_or_else(PoisonError::into_inner) = path;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }
}

fn socket() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(LOOK))?;
    Ok(socket)
}

fn courier(sockets: [UdpSocket; 2], shared: &Arc<Shared>) -> Courier {
    let shared = Arc::clone(shared);
    Courier::start(move |to, packet| {
        let near = *shared.near.lock().unwrap_or_else(PoisonError::into_inner);
        // One that cannot be sent is lost, as on any path.
        let _ = match (to, near) {
            (NEAR, Some(near)) => sockets[NEAR].send_to(packet, near),
            _ => sockets[FAR].send(packet),
        };
    })
}

fn carry(socket: &UdpSocket, to: usize, courier: &Courier, mut way: Direction, shared: &Shared) {
    let mut packet = vec![0; 65_536];
    while !shared.over.load(Ordering::Relaxed) {
        // An error is a time that passed, or a port where nobody listens now.
        let Ok((length, from)) = socket.recv_from(&mut packet) else { continue };
        if to == FAR {
            *shared.near.lock().unwrap_or_else(PoisonError::into_inner) = Some(from);
        }
        let path = *shared.path.lock().unwrap_or_else(PoisonError::into_inner);
        let times = way.carry(&path, Instant::now(), length + HEADER_BYTES);
        courier.send(to, &packet[..length], &times);
    }
}
