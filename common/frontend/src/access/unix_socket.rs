//! The Unix socket of a client port. Its clients have the same logins as TCP clients and count
//! toward the same connection limit.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, ready};

use base::input::text_file::FileError;
use base::os::handover::{self, Listening};
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{TcpStream, UnixListener};

use super::client_address::ClientAddress;

/// The maximum number of connections waiting to be accepted. The OS may impose a lower limit
/// (`net.core.somaxconn`).
pub(crate) const BACKLOG: i32 = 4096;

/// The path and permissions of a Unix socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnixSocketFile {
    /// The path of the socket file.
    pub path: PathBuf,
    /// The permission bits of the file, such as `0o770`.
    pub mode: u32,
    /// The group id of the file, or `None` for the group of this process.
    pub group: Option<u32>,
}

/// A listening Unix socket. Dropping it removes its file, unless another process also holds the
/// socket.
#[derive(Debug)]
pub struct UnixSocket {
    listener: UnixListener,
    pub(crate) path: PathBuf,
    /// The device and inode of the file, used on drop to detect that another process has replaced
    /// it.
    identity: (u64, u64),
    /// Whether systemd created the socket (socket activation).
    is_activated: bool,
    _listening: Listening,
}

impl UnixSocketFile {
    /// Validates the path without connecting to or binding the socket.
    ///
    /// # Errors
    /// Fails if the path is too long, its directory is missing, or it names a file that is not a
    /// socket.
    pub fn check(&self) -> Result<SockAddr, FileError> {
        let refuse = |why| Err(self.error(why));
        let Ok(address) = SockAddr::unix(&self.path) else {
            return refuse("the path is too long for a socket, which allows about 100 bytes");
        };
        match fs::symlink_metadata(&self.path) {
            Ok(found) if !found.file_type().is_socket() => refuse("it exists and is not a socket"),
            Err(_) if self.path.parent().is_some_and(is_missing) => {
                refuse("its directory does not exist")
            }
            _ => Ok(address),
        }
    }

    /// Binds the socket and closes it again, to test whether a port could listen there. Requires a
    /// tokio runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be bound.
    pub fn probe(&self) -> Result<(), FileError> {
        self.bind().map(drop)
    }

    fn error(&self, why: impl std::fmt::Display) -> FileError {
        let why = format!("cannot listen there: {why}; choose another path with --unix-socket");
        FileError::new(&self.path, why)
    }

    fn set_group(&self) -> io::Result<()> {
        let Some(group) = self.group else { return Ok(()) };
        std::os::unix::fs::lchown(&self.path, None, Some(group)).map_err(|error| {
            io::Error::other(format!("this user must be in the group {group}: {error}"))
        })
    }

    /// Binds the socket and starts listening. A stale socket left by a killed process is replaced,
    /// but no other kind of file is.
    pub(crate) fn bind(&self) -> Result<UnixSocket, FileError> {
        let address = self.check()?;
        let bind = || {
            // Prefer a socket inherited from the previous process or from systemd.
            let (socket, is_activated) = match handover::take_unix(&self.path) {
                Some((socket, is_activated)) => (Socket::from(socket), is_activated),
                None => {
                    remove_if_stale(&self.path, &address)?;
                    let socket = new_socket()?;
                    socket.bind(&address)?;
                    (socket, false)
                }
            };
            socket.set_nonblocking(true)?;
            // Nobody can connect before `listen`, so the initial mode from the umask is harmless.
            if !is_activated {
                self.set_group()?;
                fs::set_permissions(&self.path, Permissions::from_mode(self.mode))?;
            }
            socket.listen(BACKLOG)?;
            let listener = UnixListener::from_std(OwnedFd::from(socket).into())?;
            Ok(UnixSocket {
                _listening: handover::register_listener(&listener),
                is_activated,
                listener,
                path: self.path.clone(),
                identity: identity(&self.path)?,
            })
        };
        bind().map_err(|error: io::Error| self.error(error))
    }
}

fn is_missing(dir: &Path) -> bool {
    !dir.is_empty() && matches!(dir.try_exists(), Ok(false))
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

fn remove_if_stale(path: &Path, address: &SockAddr) -> io::Result<()> {
    match new_socket()?.connect(address) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        // `WouldBlock` means that a process is listening but is not accepting right now.
        _ => Err(io::Error::other("another process listens there")),
    }
}

impl UnixSocket {
    /// Returns the file descriptor of the listener.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.listener.as_raw_fd()
    }

    /// Accepts a client. The connection is wrapped in a `TcpStream`, which only reads, writes and
    /// polls its descriptor. This lets the same code serve both kinds of socket with no per-request
    /// dispatch.
    pub(crate) fn poll_accept(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(TcpStream, ClientAddress)>> {
        let (stream, _) = ready!(self.listener.poll_accept(cx))?;
        let who = stream.peer_cred().ok();
        let uid = who.map(|who| who.uid());
        let pid = who.and_then(|who| who.pid());
        let stream = TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())?;
        Poll::Ready(Ok((stream, ClientAddress::Unix { uid, pid })))
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        let is_shared = self.is_activated || handover::has_successor();
        if !is_shared && identity(&self.path).is_ok_and(|found| found == self.identity) {
            // If removal fails, the next start replaces the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(path: PathBuf) -> UnixSocketFile {
        UnixSocketFile { path, mode: 0o660, group: None }
    }

    #[tokio::test]
    async fn bind_replaces_only_stale_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let file = at(dir.path().join("s"));
        let why = |file: &UnixSocketFile| file.bind().unwrap_err().to_string();
        // A socket that is bound but not listening looks like one left by a dead process.
        new_socket().unwrap().bind(&file.check().unwrap()).unwrap();
        let socket = file.bind().unwrap();
        assert_eq!(fs::metadata(&file.path).unwrap().mode() & 0o777, 0o660);
        assert!(why(&file).contains("another process listens there"));
        drop(socket);
        assert!(!file.path.exists());

        fs::write(&file.path, "data").unwrap();
        let link = at(dir.path().join("link"));
        std::os::unix::fs::symlink(&file.path, &link.path).unwrap();
        for taken in [&file, &link, &at(dir.path().to_owned())] {
            assert!(why(taken).contains("is not a socket"), "{taken:?}");
        }
        assert_eq!(fs::read(&link.path).unwrap(), b"data");
        assert!(why(&at(dir.path().join("no/s"))).contains("its directory does not exist"));
        assert!(why(&at(dir.path().join("s".repeat(120)))).contains("too long"));
    }

    #[tokio::test]
    async fn drop_keeps_socket_file_of_successor() {
        let dir = tempfile::tempdir().unwrap();
        let file = at(dir.path().join("s"));
        let first = file.bind().unwrap();
        fs::rename(&file.path, dir.path().join("old")).unwrap();
        let _second = file.bind().unwrap();
        drop(first);
        assert!(file.path.exists());
    }
}
