//! The *lifeline*: a connection between `store up --foreground` and each node of its data
//! directory.
//!
//! The foreground process listens on an abstract Unix socket named after the directory. Every
//! background node connects to it, whichever command started that node, and sends a [`Greeting`]
//! followed by its log. When the other side closes the connection, the node stops. The kernel
//! closes it even after `kill -9`, so no node is left behind.
//!
//! `store redis-server` hosts two nodes in its own process. Other commands start and stop those by
//! sending greetings to the same socket.

use std::ffi::OsString;
use std::io::Read;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::ensure;
use base::os::files::parent_dir;
use config::{NodeKind, Record};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::{Pid, Uid};
use serde::{Deserialize, Serialize};

use super::logging::writer;
use super::program;
use super::spawn_without_signals;

/// The environment variable that marks a node that must not run without its lifeline.
const REQUIRED_VARIABLE: &str = "STORE_BEGAN_ATTACHED";

/// How long a command waits for the foreground process to carry out a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether this process has bound the lifeline socket.
static IS_LISTENING: AtomicBool = AtomicBool::new(false);

/// The first line on a connection, encoded as JSON. If it is a request, the foreground process
/// confirms it by closing the connection.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Greeting {
    /// The named node has started, and its log follows.
    Node(String),
    /// Sent by `store stop`: the named node must not be restarted.
    Stop(String),
    /// Sent by `store down`: stop all nodes and exit.
    Down,
    /// Requests that the process host a node. If it accepts, it replies with an empty line,
    /// followed by the node's announcements.
    Host {
        /// The node's name.
        name: String,
        /// Whether the node is a load balancer or a server.
        kind: NodeKind,
        /// The options for this start.
        options: Record,
    },
    /// Requests that the named hosted node stop, as it would on SIGTERM.
    End(String),
    /// Requests that the process re-execute itself as the program at this path. The request is
    /// ignored while any node is running, because the re-exec would stop that node.
    Become(OsString),
    /// Requests an empty line as a sign of life.
    Ping,
}

/// Returns the address of the lifeline socket. It is derived from the directory's device and inode,
/// so that all paths to the directory yield the same address.
fn address(data_dir: &Path) -> io::Result<SocketAddr> {
    let meta = data_dir.metadata()?;
    SocketAddr::from_abstract_name(format!("store-up-{}-{}", meta.dev(), meta.ino()))
}

/// Binds the lifeline socket of a data directory, which only one process can do at a time.
pub fn listen(data_dir: &Path) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&address(data_dir)?)?;
    IS_LISTENING.store(true, Ordering::Relaxed);
    Ok(listener)
}

/// Returns the environment variable to set for spawned nodes, if this process listens on the
/// lifeline socket. A node with this variable exits if it cannot connect. It is therefore not left
/// behind if this process is killed before the node has connected.
pub fn child_env_var() -> Option<(&'static str, &'static str)> {
    IS_LISTENING.load(Ordering::Relaxed).then_some((REQUIRED_VARIABLE, "1"))
}

/// Returns whether the peer is this user, root, or the directory's owner. This check is needed
/// because an abstract socket has no permissions of its own.
pub(crate) fn is_trusted(stream: &UnixStream, data_dir: &Path) -> bool {
    getsockopt(stream, PeerCredentials).is_ok_and(|peer| {
        [0, Uid::effective().as_raw()].contains(&peer.uid())
            || data_dir.metadata().is_ok_and(|meta| meta.uid() == peer.uid())
    })
}

/// Returns whether the peer is this user or root, and may therefore choose what this process runs.
pub(crate) fn is_own_user(stream: &UnixStream) -> bool {
    getsockopt(stream, PeerCredentials)
        .is_ok_and(|peer| [0, Uid::effective().as_raw()].contains(&peer.uid()))
}

fn open(data_dir: &Path) -> Option<UnixStream> {
    let stream = UnixStream::connect_addr(&address(data_dir).ok()?).ok();
    stream.filter(|stream| is_trusted(stream, data_dir))
}

/// Returns the pid of the process that listens on the data directory's lifeline socket, if any.
pub fn listener_pid(data_dir: &Path) -> Option<u32> {
    peer_pid(&open(data_dir)?)
}

/// Returns the pid of the process at the other end of `stream`.
pub fn peer_pid(stream: &UnixStream) -> Option<u32> {
    getsockopt(stream, PeerCredentials).ok()?.pid().try_into().ok()
}

/// Returns whether the node in `dir`, whose lock is held by `pid`, is hosted in the foreground
/// process.
pub fn is_hosted(dir: &Path, pid: u32) -> bool {
    listener_pid(parent_dir(dir)) == Some(pid)
}

/// Sends a [`Greeting::Host`]. Returns the connection and the listener's pid if it agrees to host
/// the node. A listener that runs a different binary is not asked, because a node must run the
/// binary of the command that starts it.
pub(crate) fn ask_to_host(data_dir: &Path, greeting: &Greeting) -> Option<(UnixStream, u32)> {
    let pid = listener_pid(data_dir).filter(|pid| program::is_run_by(*pid))?;
    Some((ask(data_dir, greeting)?, pid))
}

/// Returns whether the listener replies to greetings. Connecting is not enough, because a process
/// that is re-executing keeps its socket for a moment.
pub fn is_responsive(data_dir: &Path) -> bool {
    ask(data_dir, &Greeting::Ping).is_some()
}

/// Sends a greeting, and waits for the empty line that accepts it.
fn ask(data_dir: &Path, greeting: &Greeting) -> Option<UnixStream> {
    let mut stream = connect(data_dir, greeting)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
    stream.read_exact(&mut [0]).and_then(|()| stream.set_read_timeout(None)).ok()?;
    Some(stream)
}

fn connect(data_dir: &Path, greeting: &Greeting) -> Option<UnixStream> {
    let mut stream = open(data_dir)?;
    stream.write_all((serde_json::to_string(greeting).ok()? + "\n").as_bytes()).ok()?;
    Some(stream)
}

/// Sends a request to the data directory's foreground process, and waits for it to be carried out.
/// Returns `false` if there is no such process.
pub fn send_request(data_dir: &Path, order: &Greeting) -> bool {
    connect(data_dir, order).is_some_and(|stream| {
        let _ = stream.set_read_timeout(Some(REQUEST_TIMEOUT));
        wait_for_close(&stream);
        true
    })
}

/// Tells the data directory's foreground process to stop all nodes and exit, and waits until it has
/// released the directory. Returns `false` if there is no such process.
pub fn shut_down(data_dir: &Path) -> bool {
    let Some(stream) = connect(data_dir, &Greeting::Down) else { return false };
    let _ = stream.set_read_timeout(Some(REQUEST_TIMEOUT));
    if wait_for_close(&stream) {
        // The kernel closes the files of an exiting process one by one, which takes a while on a
        // busy disk. Until it reaches the listening socket, the directory still counts as in use.
        // Nothing accepts a ping in that state, so the ping returns when the socket is closed.
        is_responsive(data_dir);
    }
    true
}

/// Connects this process, which runs the node in `dir`, to the data directory's foreground process,
/// if there is one. The node then stops when that connection closes.
pub(crate) fn attach(dir: &Path, name: &str) -> anyhow::Result<()> {
    let Some(stream) = connect(parent_dir(dir), &Greeting::Node(name.to_owned())) else {
        ensure!(
            std::env::var_os(REQUIRED_VARIABLE).is_none(),
            "the command that started this node has exited"
        );
        return Ok(());
    };
    let stream = writer::LIFELINE_STREAM.get_or_init(|| stream);
    let follow = move || {
        wait_for_close(stream);
        let _ = kill(Pid::this(), Signal::SIGTERM);
    };
    ensure!(spawn_without_signals("lifeline", follow), "cannot start a thread");
    Ok(())
}

/// Waits until the peer closes `stream`. Returns `false` if the read timeout expires first.
fn wait_for_close(mut stream: &UnixStream) -> bool {
    let result = io::copy(&mut stream, &mut io::sink());
    !result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn shut_down_waits_until_an_exiting_process_has_closed_its_socket() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!shut_down(dir.path()));
        let listener = UnixListener::bind_addr(&address(dir.path()).unwrap()).unwrap();
        let process = std::thread::spawn(move || {
            let mut greeting = String::new();
            BufReader::new(listener.accept().unwrap().0).read_line(&mut greeting).unwrap();
            // The request's connection is closed now. A slow disk delays the remaining files.
            std::thread::sleep(Duration::from_millis(200));
            greeting
        });

        assert!(shut_down(dir.path()));
        assert_eq!(listener_pid(dir.path()), None);
        assert_eq!(process.join().unwrap(), "\"down\"\n");
    }
}
