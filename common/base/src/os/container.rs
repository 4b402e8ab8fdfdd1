//! How commands in a container of our image find its port, whatever its command line and its redis.conf say.
//!
//! The store tells its address at an abstract Unix socket, as no folder may be writable. Containers can share
//! a network, and with it those sockets. So the name has the number of the container's namespace of processes.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{self, UnixListener, UnixStream};
use std::sync::Mutex;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};

use super::sync::locked;

/// Only the image sets this variable.
const VARIABLE: &str = "STORE_IN_IMAGE";

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The pause after a connection that could not be accepted.
const RETRY_AFTER: Duration = Duration::from_millis(100);

static ADDRESS: Mutex<Option<SocketAddr>> = Mutex::new(None);

/// Whether this process runs in our image.
#[must_use]
pub fn is_image() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value == "yes")
}

fn socket() -> io::Result<net::SocketAddr> {
    let namespace = std::fs::metadata("/proc/self/ns/pid")?.ino();
    net::SocketAddr::from_abstract_name(format!("store-port-{namespace}"))
}

/// From now on, tells commands that clients are served at `address`. Of several stores, the first one does.
pub fn publish(address: SocketAddr) {
    if is_image()
        && locked(&ADDRESS).replace(address).is_none()
        && let Err(error) = listen()
    {
        tracing::warn!(%error, "commands in this container need --lb {address}");
    }
}

fn listen() -> io::Result<()> {
    let listener = UnixListener::bind_addr(&socket()?)?;
    let answer = move || {
        for stream in listener.incoming() {
            let address = *locked(&ADDRESS);
            match stream.ok().zip(address) {
                Some((mut stream, address)) => drop(write!(stream, "{address}")),
                None => std::thread::sleep(RETRY_AFTER),
            }
        }
    };
    std::thread::Builder::new().name("container".to_owned()).spawn(answer).map(drop)
}

/// Where this container serves clients. `None` until it does, and outside of the image.
#[must_use]
pub fn published() -> Option<SocketAddr> {
    let mut stream = UnixStream::connect_addr(&is_image().then(socket)?.ok()?).ok()?;
    // A process outside of the container has no id here.
    getsockopt(&stream, sockopt::PeerCredentials).ok().filter(|peer| peer.pid() != 0)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN)).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    text.parse().ok()
}
