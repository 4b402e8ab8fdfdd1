//! Passes a node's sockets from its old process to its new one during a restart.
//!
//! The restarting command acts as the *keeper*, which holds the sockets in between:
//!
//! 1. The command listens on the Unix socket `handover` in the node's directory.
//! 2. On SIGTERM, the old process gives its listening sockets to the keeper. It then finishes its
//!    outstanding requests, gives its client connections as well, and exits.
//! 3. The new process connects to the keeper when it starts, and takes all the sockets.
//!
//! If no keeper is listening, the old process simply stops, and the new one binds its own ports.
//!
//! The first byte that a node sends says whether it gives or takes sockets. Each socket is then
//! sent with the length of its state as eight bytes, followed by that state.

use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use base::os::files::FILE_MODE;
use base::os::handover::{self, PassedSocket};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::io::retry_on_intr;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tracing::{info, warn};

/// The name of the keeper's Unix socket in the node's directory, which only its owner can access.
const SOCKET_NAME: &str = "handover";

const GIVES: u8 = b'G';
const TAKES: u8 = b'T';

/// The timeout for reads from and writes to the keeper, whose command may be suspended.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(3);

/// The first file descriptor passed by socket activation, as in `sd_listen_fds(3)`.
const FIRST_ACTIVATED: RawFd = 3;

/// Sets close-on-exec atomically, because the command may spawn the next process while it is still
/// receiving sockets.
#[cfg(target_os = "linux")]
const CLOSE_ON_EXEC: RecvFlags = RecvFlags::CMSG_CLOEXEC;
#[cfg(not(target_os = "linux"))]
const CLOSE_ON_EXEC: RecvFlags = RecvFlags::empty();

/// The directory of this process's node.
pub(super) static NODE_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Holds a node's sockets between its old and new process, until it is dropped.
pub struct Keeper(PathBuf);

impl Keeper {
    /// Starts a thread that accepts the sockets of the node in `dir`, and hands them to its next
    /// process.
    pub fn start(dir: &Path) -> io::Result<Keeper> {
        // A killed command may have left its socket file behind.
        let _ = fs::remove_file(dir.join(SOCKET_NAME));
        let listener = with_socket_path(dir, UnixListener::bind)?;
        let keeper = Keeper(dir.to_owned());
        fs::set_permissions(dir.join(SOCKET_NAME), fs::Permissions::from_mode(FILE_MODE))?;
        std::thread::Builder::new().spawn(move || run_keeper(&listener))?;
        Ok(keeper)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        // Connecting without sending a byte makes the keeper's thread exit.
        let _ = with_socket_path(&self.0, UnixStream::connect);
        let _ = fs::remove_file(self.0.join(SOCKET_NAME));
    }
}

/// Runs the keeper's thread: collects the sockets that the old process gives, and sends them all to
/// the next process that asks for them.
fn run_keeper(listener: &UnixListener) -> io::Result<()> {
    let mut kept = Vec::new();
    loop {
        let (mut node, _) = listener.accept()?;
        let mut request = [0];
        node.read_exact(&mut request)?;
        match request {
            [GIVES] => kept.extend(std::iter::from_fn(|| receive(&node).ok().flatten())),
            _ => send_all(&node, std::mem::take(&mut kept))?,
        }
    }
}

/// Takes over the sockets that systemd or a keeper holds for the node in `dir`.
pub fn inherit(dir: &Path) {
    NODE_DIR.get_or_init(|| dir.to_owned());
    if let Err(error) = take_activated() {
        warn!(%error, "cannot take over the sockets of systemd");
    }
    take_from_keeper(dir);
}

/// Takes over the sockets that a keeper holds for the node in `dir`, if there is one.
pub(crate) fn take_from_keeper(dir: &Path) {
    let Some(keeper) = call_keeper(dir, TAKES) else { return };
    let warn = |error: &io::Error| warn!(%error, "cannot take over all sockets");
    while let Ok(Some(passed)) = receive(&keeper).inspect_err(warn) {
        handover::inherit(passed, false);
    }
}

/// Takes over the sockets from systemd's socket activation.
///
/// They arrive as raw descriptors, and taking ownership of one would need unsafe code. The process
/// therefore sends each descriptor to itself over a socket pair, which yields an owned copy. The
/// originals stay open for a re-exec after a failure.
fn take_activated() -> io::Result<()> {
    let number = |name| std::env::var(name).ok()?.parse::<u32>().ok();
    let count = number("LISTEN_FDS").filter(|_| number("LISTEN_PID") == Some(std::process::id()));
    for socket in (FIRST_ACTIVATED..).take(count.unwrap_or(0) as usize) {
        let (from, to) = UnixStream::pair()?;
        send(&from, socket, &[])?;
        receive(&to)?.into_iter().for_each(|passed| handover::inherit(passed, true));
    }
    Ok(())
}

/// Gives the listening sockets to the keeper of the node in `dir`, if there is one.
pub(crate) fn give_listeners(dir: &Path) {
    let Some(keeper) = call_keeper(dir, GIVES) else { return };
    let listeners = handover::expect_successor();
    if let Err(error) = listeners.iter().try_for_each(|it| send(&keeper, it.as_raw_fd(), &[])) {
        warn!(%error, "cannot pass the listening sockets on");
    }
}

/// Gives the keeper the connections that the client port has released, and closes inherited sockets
/// that a failed start did not use.
pub fn finish(dir: &Path) {
    handover::close_unused();
    drop(handover::take_inherited_connections());
    let leaving = handover::take_outgoing_connections();
    let connections = leaving.len();
    let Some(keeper) = (connections > 0).then(|| call_keeper(dir, GIVES)).flatten() else { return };
    match send_all(&keeper, leaving) {
        Ok(()) => info!(connections, "passed connections on"),
        Err(error) => warn!(%error, "cannot pass all connections on"),
    }
}

/// Connects to the keeper of the node in `dir`, and sends the `request` byte. Returns `None` if no
/// keeper is reachable.
fn call_keeper(dir: &Path, request: u8) -> Option<UnixStream> {
    let mut keeper = with_socket_path(dir, UnixStream::connect).ok()?;
    keeper
        .set_read_timeout(Some(KEEPER_TIMEOUT))
        .and(keeper.set_write_timeout(Some(KEEPER_TIMEOUT)))
        .ok()?;
    keeper.write_all(&[request]).ok().map(|()| keeper)
}

/// Calls `open` with the path of the keeper's socket. A socket path is limited to about 100 bytes,
/// so this uses the short path under `/proc/self/fd` where it is available.
fn with_socket_path<T>(dir: &Path, open: impl Fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let dir_file = File::open(dir)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", dir_file.as_raw_fd()));
    open(if short.exists() { &short } else { dir }.join(SOCKET_NAME))
}

fn send_all(to: &UnixStream, all: Vec<PassedSocket>) -> io::Result<()> {
    all.into_iter().try_for_each(|it| send(to, it.socket.as_raw_fd(), &it.state))
}

/// Sends one socket and its state. The descriptor travels as ancillary data of the length prefix.
fn send(mut to: &UnixStream, socket: RawFd, state: &[u8]) -> io::Result<()> {
    let length = (state.len() as u64).to_le_bytes();
    let rights = [ControlMessage::ScmRights(&[socket])];
    let head = [IoSlice::new(&length)];
    let sent = sendmsg::<()>(to.as_raw_fd(), &head, &rights, MsgFlags::empty(), None)?;
    to.write_all(&length[sent..])?;
    to.write_all(state)
}

/// Receives the next socket and its state, or returns `None` at the end of the stream.
fn receive(mut from: &UnixStream) -> io::Result<Option<PassedSocket>> {
    let mut length = [0; 8];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut rights = RecvAncillaryBuffer::new(&mut space);
    let head = &mut [IoSliceMut::new(&mut length)];
    let bytes = retry_on_intr(|| recvmsg(from, head, &mut rights, CLOSE_ON_EXEC))?.bytes;
    if bytes == 0 {
        return Ok(None);
    }
    let socket = rights.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
        _ => None,
    });
    let socket = socket.ok_or_else(|| io::Error::other("too many open files"))?;
    #[cfg(not(target_os = "linux"))]
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    from.read_exact(&mut length[bytes..])?;
    let length = u64::from_le_bytes(length);
    let mut state = Vec::new();
    match from.take(length).read_to_end(&mut state)? as u64 == length {
        true => Ok(Some(PassedSocket { socket, state })),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
