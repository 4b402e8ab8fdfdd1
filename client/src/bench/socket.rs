//! A connection of the load generator, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net;
use std::time::Duration;

use mio::net::TcpStream;
use rustls::{ClientConnection, StreamOwned};

use crate::connection::ANYTHING;
use crate::connection::access::Access;

/// A login must be answered within this time. A wrong password is answered after half a second.
const GET_IN_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Socket {
    /// Performs the TLS handshake and the login, if necessary. The load stops meanwhile.
    pub(super) fn get_in(
        stream: net::TcpStream,
        at: net::SocketAddr,
        access: &Access,
    ) -> io::Result<Socket> {
        Self::enter(stream, at, access).map_err(|error| access.explain(error))
    }

    fn enter(stream: net::TcpStream, at: net::SocketAddr, access: &Access) -> io::Result<Socket> {
        let (logins, tls) = (access.logins(), access.tls(at)?);
        if !logins.is_empty() || tls.is_some() {
            stream.set_nonblocking(false)?;
            stream.set_read_timeout(Some(GET_IN_WAIT))?;
        }
        let Some(mut tls) = tls else {
            log_in(&stream, &logins)?;
            stream.set_nonblocking(true)?;
            return Ok(Socket::Plain(TcpStream::from_std(stream)));
        };
        tls.complete_io(&mut &stream)?;
        if logins.is_empty() && access.may_be_refused_late() {
            ask(&mut rustls::Stream::new(&mut tls, &mut &stream), ANYTHING)?;
        }
        log_in(rustls::Stream::new(&mut tls, &mut &stream), &logins)?;
        stream.set_nonblocking(true)?;
        Ok(Socket::Tls(Box::new(StreamOwned::new(tls, TcpStream::from_std(stream)))))
    }

    /// Whether a read that does not fill its buffer has emptied the socket.
    pub(super) fn is_empty_after_short_read(&self) -> bool {
        matches!(self, Socket::Plain(_))
    }
}

/// Logs in, if the port asks for it.
fn log_in(mut stream: impl Read + Write, logins: &[Vec<u8>]) -> io::Result<()> {
    if logins.is_empty() || ask(&mut stream, ANYTHING)?.starts_with(b"VERSION") {
        return Ok(());
    }
    let mut answer = Vec::new();
    for login in logins {
        answer = ask(&mut stream, login)?;
        if answer == b"STORED\r\n" {
            return Ok(());
        }
    }
    let why = format!("it refuses the login: {}", answer.trim_ascii().escape_ascii());
    Err(io::Error::new(ErrorKind::PermissionDenied, why))
}

/// Sends a request, and reads the line that answers it.
fn ask(stream: &mut (impl Read + Write), request: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(request)?;
    let (mut answer, mut byte) = (Vec::new(), [0]);
    while byte != *b"\n" {
        stream.read_exact(&mut byte)?;
        answer.extend(byte);
    }
    Ok(answer)
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream) => stream.read(buffer),
            Socket::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(stream) => stream.write(bytes),
            Socket::Tls(stream) => stream.write(bytes),
        }
    }

    /// With TLS, a part of the written data may still be on this side.
    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(stream) => stream.flush(),
            Socket::Tls(stream) => stream.flush(),
        }
    }
}
