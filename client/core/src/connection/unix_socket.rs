//! Connections to a node's Unix socket.
//!
//! The rest of the client identifies nodes by TCP address. A client that uses a Unix socket
//! therefore has a single node at the placeholder [`ADDRESS`], and its
//! [`Access`](crate::connection::access::Access) holds the path.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;

use crate::error::Tried;

/// The placeholder address for a Unix socket. No TCP port has this address, and a certificate for
/// 127.0.0.1 matches it.
pub const ADDRESS: SocketAddr = Tried::UNIX_SOCKET;

/// The advice given when nothing responds on the socket.
pub(crate) const ADVICE: &str = "check that a node is running with this path as its --unix-socket, and that its \
     --unix-mask gives this user access";

/// Connects to the Unix socket without waiting, and returns a non-blocking stream.
///
/// The descriptor is wrapped in a `TcpStream`, so that the same code handles both kinds of socket.
/// This works because that code only reads, writes and polls the descriptor.
pub fn connect(path: &Path) -> io::Result<TcpStream> {
    match mio::net::UnixStream::connect(path) {
        Ok(stream) => Ok(OwnedFd::from(stream).into()),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

/// Formats a node's address for display.
pub fn shown(address: SocketAddr) -> String {
    match address {
        ADDRESS => "unix".to_owned(),
        _ => address.to_string(),
    }
}
