//! Lets commands discover the hosts that run on this machine, regardless of their ports and
//! directories. A host is a running `store redis-server` or `store up --foreground`.
//!
//! Each host describes itself on an abstract Unix socket, which works even without a writable
//! directory. Containers that share a network also share these sockets, so the socket's name
//! includes the id of the PID namespace.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{self, UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};

use super::sync::locked;

const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum size of a host's reply, which consists of an address and a path.
const MAX_REPLY_BYTES: u64 = 8192;

/// The delay after a failed `accept`.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The description that this process sends to commands, once it has been published.
static OWN: Mutex<Option<LocalHost>> = Mutex::new(None);

/// A running `store redis-server` or `store up --foreground`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalHost {
    /// The host's client address.
    pub client: SocketAddr,
    /// The host's data directory. `None` with `--memory-only`.
    pub dir: Option<PathBuf>,
}

/// Returns the common prefix of the socket names of all hosts in this PID namespace.
fn prefix() -> io::Result<String> {
    Ok(format!("store-host-{}-", std::fs::metadata("/proc/self/ns/pid")?.ino()))
}

/// Makes this process discoverable by commands, described as `host`.
pub fn publish(host: LocalHost) {
    if locked(&OWN).replace(host).is_none()
        && let Err(error) = listen()
    {
        tracing::warn!(%error, "cannot make this host discoverable, so commands need --dir or --lb to find it");
    }
}

fn listen() -> io::Result<()> {
    let name = format!("{}{:010}", prefix()?, std::process::id());
    let listener = UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(name)?)?;
    let serve = move || {
        for stream in listener.incoming() {
            let own = locked(&OWN).clone();
            match stream.ok().zip(own) {
                Some((mut stream, LocalHost { client, dir })) => {
                    let _ = write!(stream, "{client} {}", dir.unwrap_or_default().display());
                }
                None => std::thread::sleep(RETRY_AFTER),
            }
        }
    };
    std::thread::Builder::new().name("discovery".to_owned()).spawn(serve).map(drop)
}

/// Returns the hosts that run on this machine, ordered by process id.
#[must_use]
pub fn running() -> Vec<LocalHost> {
    let Ok(prefix) = prefix() else { return Vec::new() };
    let sockets = std::fs::read("/proc/net/unix").unwrap_or_default();
    let sockets = String::from_utf8_lossy(&sockets);
    let names = sockets.lines().filter_map(|line| Some(line.split_once(" @")?.1));
    let names = std::collections::BTreeSet::from_iter(names.filter(|it| it.starts_with(&prefix)));
    names.into_iter().filter_map(query_host).collect()
}

/// Chooses a host for a command that did not specify one. Returns `None` if no host is running, or
/// if something is listening at the `default` address. In the container image there is only one
/// host, so it is always chosen.
///
/// # Errors
/// Fails if several hosts are running, or if `may_guess` is `false`. The error lists the hosts.
pub fn choose(default: SocketAddr, may_guess: bool) -> Result<Option<LocalHost>, String> {
    let hosts = running();
    if hosts.is_empty() || super::container::runs_in_image() {
        return Ok(hosts.into_iter().next());
    }
    if TcpStream::connect_timeout(&default, REPLY_TIMEOUT).is_ok() {
        return Ok(None);
    }
    match &hosts[..] {
        [only] if may_guess => Ok(Some(only.clone())),
        _ => Err(format_host_choice(&hosts)),
    }
}

/// Formats the message that asks the user to choose one of `hosts`.
#[must_use]
pub fn format_host_choice(hosts: &[LocalHost]) -> String {
    let start = "name the store with --lb or --dir. These run on this machine:".to_owned();
    hosts.iter().fold(start, |text, LocalHost { client, dir }| match dir {
        Some(dir) => format!("{text}\n  {client} in {dir:?}"),
        None => format!("{text}\n  {client} in memory"),
    })
}

/// Reads a host's description from the abstract socket `name`.
fn query_host(name: &str) -> Option<LocalHost> {
    let stream = UnixStream::connect_addr(&net::SocketAddr::from_abstract_name(name).ok()?).ok()?;
    // The kernel reports PID 0 for a peer outside this container.
    getsockopt(&stream, sockopt::PeerCredentials).ok().filter(|peer| peer.pid() != 0)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT)).ok()?;
    let mut text = String::new();
    stream.take(MAX_REPLY_BYTES).read_to_string(&mut text).ok()?;
    let (client, dir) = text.split_once(' ')?;
    Some(LocalHost { client: client.parse().ok()?, dir: (!dir.is_empty()).then(|| dir.into()) })
}
