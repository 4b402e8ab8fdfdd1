//! Moves sockets from one process of a node to the next.
//!
//! ```text
//! old process   SIGTERM: gives listening sockets, drains, gives connections, ends
//! command       listens at `handover` in the node's folder, and keeps them ............
//! new process                                                           starts, takes all
//! ```
//!
//! A node that finds nobody there just stops, or binds its ports. So does an earlier release.
//!
//! A node's first byte says whether it gives or takes. Each socket then travels with the length of its
//! state in eight bytes, and that state follows.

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
use base::os::handover::{self, Passed};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::io::retry_on_intr;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tracing::{info, warn};

/// The socket in the node's folder, which only its owner can enter.
const FILE: &str = "handover";

const GIVES: u8 = b'G';
const TAKES: u8 = b'T';

/// A node waits so long for a command that is suspended.
const PATIENCE: Duration = Duration::from_secs(3);

/// The first descriptor of socket activation, as in `sd_listen_fds(3)`.
const FIRST_ACTIVATED: RawFd = 3;

/// The command starts the next process while it may still receive.
#[cfg(target_os = "linux")]
const NOT_FOR_CHILDREN: RecvFlags = RecvFlags::CMSG_CLOEXEC;
#[cfg(not(target_os = "linux"))]
const NOT_FOR_CHILDREN: RecvFlags = RecvFlags::empty();

/// The folder of this process's node.
pub(super) static FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Keeps the sockets of a node between two of its processes, until it is dropped.
pub struct Keeper(PathBuf);

impl Keeper {
    /// Waits for the sockets of the node in `dir`.
    pub fn start(dir: &Path) -> io::Result<Keeper> {
        // A command that was killed has left its file.
        let _ = fs::remove_file(dir.join(FILE));
        let listener = at_socket(dir, UnixListener::bind)?;
        let keeper = Keeper(dir.to_owned());
        fs::set_permissions(dir.join(FILE), fs::Permissions::from_mode(FILE_MODE))?;
        std::thread::Builder::new().spawn(move || keep(&listener))?;
        Ok(keeper)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        // A connection without a byte ends the thread.
        let _ = at_socket(&self.0, UnixStream::connect);
        let _ = fs::remove_file(self.0.join(FILE));
    }
}

fn keep(listener: &UnixListener) -> io::Result<()> {
    let mut kept = Vec::new();
    loop {
        let (mut node, _) = listener.accept()?;
        let mut wish = [0];
        node.read_exact(&mut wish)?;
        match wish {
            [GIVES] => kept.extend(std::iter::from_fn(|| receive(&node).ok().flatten())),
            _ => send_all(&node, std::mem::take(&mut kept))?,
        }
    }
}

/// Takes the sockets that systemd or a command has for the node in `dir`.
pub fn inherit(dir: &Path) {
    FOLDER.get_or_init(|| dir.to_owned());
    if let Err(error) = take_activated() {
        warn!(%error, "cannot take over the sockets of systemd");
    }
    take_kept(dir);
}

/// Takes the sockets that a command has kept for the node in `dir`.
pub(crate) fn take_kept(dir: &Path) {
    let Some(keeper) = call_keeper(dir, TAKES) else { return };
    let warn = |error: &io::Error| warn!(%error, "cannot take over all sockets");
    while let Ok(Some(passed)) = receive(&keeper).inspect_err(warn) {
        handover::inherit(passed, false);
    }
}

/// The process sends them to itself. That makes owned copies without unsafe code, and leaves the
/// originals to a program that replaces this one after a failure.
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

/// Gives the listening sockets to a command that restarts the node in `dir`, if there is one.
pub(crate) fn give_listeners(dir: &Path) {
    let Some(keeper) = call_keeper(dir, GIVES) else { return };
    let listeners = handover::expect_successor();
    if let Err(error) = listeners.iter().try_for_each(|it| send(&keeper, it.as_raw_fd(), &[])) {
        warn!(%error, "cannot pass the listening sockets on");
    }
}

/// Gives it the connections that the port has left, and closes what a failed start has not used.
pub fn finish(dir: &Path) {
    handover::close_unused();
    drop(handover::take_arrived());
    let leaving = handover::take_leaving();
    let connections = leaving.len();
    let Some(keeper) = (connections > 0).then(|| call_keeper(dir, GIVES)).flatten() else { return };
    match send_all(&keeper, leaving) {
        Ok(()) => info!(connections, "passed connections on"),
        Err(error) => warn!(%error, "cannot pass all connections on"),
    }
}

fn call_keeper(dir: &Path, wish: u8) -> Option<UnixStream> {
    let mut keeper = at_socket(dir, UnixStream::connect).ok()?;
    keeper.set_read_timeout(Some(PATIENCE)).and(keeper.set_write_timeout(Some(PATIENCE))).ok()?;
    keeper.write_all(&[wish]).ok().map(|()| keeper)
}

/// The path of a socket has about 100 bytes at most. Linux has a short one for each open folder.
fn at_socket<T>(dir: &Path, open: impl Fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let folder = File::open(dir)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
    open(if short.exists() { &short } else { dir }.join(FILE))
}

fn send_all(to: &UnixStream, all: Vec<Passed>) -> io::Result<()> {
    all.into_iter().try_for_each(|it| send(to, it.socket.as_raw_fd(), &it.state))
}

fn send(mut to: &UnixStream, socket: RawFd, state: &[u8]) -> io::Result<()> {
    let length = (state.len() as u64).to_le_bytes();
    let rights = [ControlMessage::ScmRights(&[socket])];
    let head = [IoSlice::new(&length)];
    let sent = sendmsg::<()>(to.as_raw_fd(), &head, &rights, MsgFlags::empty(), None)?;
    to.write_all(&length[sent..])?;
    to.write_all(state)
}

/// The next socket. `None` at the end.
fn receive(mut from: &UnixStream) -> io::Result<Option<Passed>> {
    let mut length = [0; 8];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut rights = RecvAncillaryBuffer::new(&mut space);
    let head = &mut [IoSliceMut::new(&mut length)];
    let bytes = retry_on_intr(|| recvmsg(from, head, &mut rights, NOT_FOR_CHILDREN))?.bytes;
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
        true => Ok(Some(Passed { socket, state })),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
