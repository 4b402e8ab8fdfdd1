//! The connection between a `store up --foreground` and each node of its data folder.
//!
//! The command listens at an abstract Unix socket that is named after the folder. Every background
//! node connects to it, whichever command has started that node. It sends a [`Greeting`], and then
//! its log. When the other side closes the connection, the node stops. The kernel closes it even
//! after `kill -9`, so no node is left behind.
//!
//! `store redis-server` hosts two nodes in its own process. Commands start and end these by greetings.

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
use base::os::files::folder_of;
use config::{NodeKind, Record};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::{Pid, Uid};
use serde::{Deserialize, Serialize};

use super::logging::writer;
use super::program;
use super::spawn_without_signals;

/// Set for a node that must not run without its lifeline.
const REQUIRED: &str = "STORE_BEGAN_ATTACHED";

/// A command waits this long for its order to be carried out.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

static LISTENS: AtomicBool = AtomicBool::new(false);

/// The first line on a connection, as JSON. The end of the connection confirms an order.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Greeting {
    /// The node of this name has started.
    Node(String),
    /// `store stop`: this node is to stay down.
    Stop(String),
    /// `store down`: everything is to end.
    Down,
    /// This node is to be hosted, with these options. If it is, one empty line
    /// follows, and then its announcements.
    Host {
        /// The node.
        name: String,
        /// Load balancer or server.
        kind: NodeKind,
        /// What it is given now.
        options: Record,
    },
    /// This hosted node is to end, as by SIGTERM.
    End(String),
    /// The process is to go on as this program, unless any node would end with it.
    Become(OsString),
    /// One empty line follows.
    Ping,
}

fn address(data_dir: &Path) -> io::Result<SocketAddr> {
    let folder = data_dir.metadata()?;
    SocketAddr::from_abstract_name(format!("store-up-{}-{}", folder.dev(), folder.ino()))
}

/// Listens for the nodes of a folder. Only one process can.
pub fn listen(data_dir: &Path) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&address(data_dir)?)?;
    LISTENS.store(true, Ordering::Relaxed);
    Ok(listener)
}

/// The variable for the nodes that this process starts. It may be killed before they connect.
pub fn variable() -> Option<(&'static str, &'static str)> {
    LISTENS.load(Ordering::Relaxed).then_some((REQUIRED, "1"))
}

/// Whether the other side is this user, root, or the folder's owner. An abstract socket has no
/// permissions of its own.
pub(crate) fn is_trusted(stream: &UnixStream, data_dir: &Path) -> bool {
    getsockopt(stream, PeerCredentials).is_ok_and(|peer| {
        [0, Uid::effective().as_raw()].contains(&peer.uid())
            || data_dir.metadata().is_ok_and(|folder| folder.uid() == peer.uid())
    })
}

/// Whether the other side may choose what this process runs: it is this user, or root.
pub(crate) fn is_own_user(stream: &UnixStream) -> bool {
    getsockopt(stream, PeerCredentials)
        .is_ok_and(|peer| [0, Uid::effective().as_raw()].contains(&peer.uid()))
}

fn open(data_dir: &Path) -> Option<UnixStream> {
    let stream = UnixStream::connect_addr(&address(data_dir).ok()?).ok();
    stream.filter(|stream| is_trusted(stream, data_dir))
}

/// The process that listens for the nodes of a folder.
pub fn listener(data_dir: &Path) -> Option<u32> {
    peer(&open(data_dir)?)
}

/// The process at the other side.
pub fn peer(stream: &UnixStream) -> Option<u32> {
    getsockopt(stream, PeerCredentials).ok()?.pid().try_into().ok()
}

/// Whether the process `pid`, which runs the node in `dir`, hosts it.
pub fn is_hosted(dir: &Path, pid: u32) -> bool {
    listener(folder_of(dir)) == Some(pid)
}

/// Sends a [`Greeting::Host`]. Returns the connection and the process if that hosts the node. One of
/// another program is not asked, as a node runs the program of the command that starts it.
pub(crate) fn ask_to_host(data_dir: &Path, greeting: &Greeting) -> Option<(UnixStream, u32)> {
    let pid = listener(data_dir).filter(|pid| program::is_run_by(*pid))?;
    Some((ask(data_dir, greeting)?, pid))
}

/// Whether a process takes greetings. One that replaces its program still has its socket for a moment.
pub fn answers(data_dir: &Path) -> bool {
    ask(data_dir, &Greeting::Ping).is_some()
}

/// Sends a greeting, and waits for the empty line that accepts it.
fn ask(data_dir: &Path, greeting: &Greeting) -> Option<UnixStream> {
    let mut stream = connect(data_dir, greeting)?;
    stream.set_read_timeout(Some(ORDER_TIMEOUT)).ok()?;
    stream.read_exact(&mut [0]).and_then(|()| stream.set_read_timeout(None)).ok()?;
    Some(stream)
}

fn connect(data_dir: &Path, greeting: &Greeting) -> Option<UnixStream> {
    let mut stream = open(data_dir)?;
    stream.write_all((serde_json::to_string(greeting).ok()? + "\n").as_bytes()).ok()?;
    Some(stream)
}

/// Gives an order to the folder's `store up --foreground`. Returns whether there was one.
pub fn tell(data_dir: &Path, order: &Greeting) -> bool {
    connect(data_dir, order).is_some_and(|stream| {
        let _ = stream.set_read_timeout(Some(ORDER_TIMEOUT));
        wait_for_end(&stream);
        true
    })
}

/// Ties this process, which is the node in `dir`, to its folder's `store up --foreground`, if any.
pub(crate) fn attach(dir: &Path, name: &str) -> anyhow::Result<()> {
    let Some(stream) = connect(folder_of(dir), &Greeting::Node(name.to_owned())) else {
        ensure!(std::env::var_os(REQUIRED).is_none(), "the command that started it has ended");
        return Ok(());
    };
    let stream = writer::COPY.get_or_init(|| stream);
    let follow = move || {
        wait_for_end(stream);
        let _ = kill(Pid::this(), Signal::SIGTERM);
    };
    ensure!(spawn_without_signals("lifeline", follow), "cannot start a thread");
    Ok(())
}

fn wait_for_end(mut stream: &UnixStream) {
    let _ = io::copy(&mut stream, &mut io::sink());
}
