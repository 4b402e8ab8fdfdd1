//! A connection of the load generator, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net;
use std::time::Duration;

use mio::net::TcpStream;
use rustls::{ClientConnection, StreamOwned};

use super::options::{RedisPlan, RedisWorkload};
use super::redis::{SCRIPT, SCRIPT_SHA};
use super::targets::Targets;
use client_core::connection::ACCESS_PROBE;
use client_core::connection::access::Access;
use client_core::connection::protocol::{MAX_REPLY_LINE_BYTES, put_redis_command};

/// The read timeout during connection setup. A server takes half a second to reject a wrong
/// password. In unit tests, the timeout only guards against a hang.
const SETUP_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 2 });

#[derive(Debug)]
pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Socket {
    /// Performs the TLS handshake and the login, if needed. This blocks, so the load pauses in the
    /// meantime.
    pub(super) fn set_up(
        stream: net::TcpStream,
        address: net::SocketAddr,
        targets: &Targets,
    ) -> io::Result<Socket> {
        let access = targets.access();
        Self::handshake_and_log_in(stream, address, access, targets.redis.as_ref())
            .map_err(|error| access.explain(error))
    }

    fn handshake_and_log_in(
        stream: net::TcpStream,
        address: net::SocketAddr,
        access: &Access,
        redis: Option<&RedisPlan>,
    ) -> io::Result<Socket> {
        let logins = access.logins();
        let tls = access.tls(address)?;

        // Any setup uses blocking I/O with a timeout.
        if !logins.is_empty() || tls.is_some() || redis.is_some() {
            stream.set_nonblocking(false)?;
            stream.set_read_timeout(Some(SETUP_TIMEOUT))?;
        }
        let Some(mut tls) = tls else {
            match redis {
                Some(plan) => prepare_redis(&stream, plan, access)?,
                None => log_in(&stream, &logins)?,
            }
            stream.set_nonblocking(true)?;
            return Ok(Socket::Plain(TcpStream::from_std(stream)));
        };
        tls.complete_io(&mut &stream)?;
        let mut socket = &stream;
        let mut secured = rustls::Stream::new(&mut tls, &mut socket);
        match redis {
            Some(plan) => prepare_redis(secured, plan, access)?,

            // In TLS 1.3, a rejection of the client's certificate arrives in place of the first
            // reply, so send a probe to find out now.
            None if logins.is_empty() && access.may_be_rejected_after_handshake() => {
                request_line(&mut secured, ACCESS_PROBE)?;
            }
            None => log_in(secured, &logins)?,
        }
        stream.set_nonblocking(true)?;
        Ok(Socket::Tls(Box::new(StreamOwned::new(tls, TcpStream::from_std(stream)))))
    }

    /// Returns whether a read that does not fill its buffer implies that the socket is drained.
    pub(super) fn is_empty_after_short_read(&self) -> bool {
        matches!(self, Socket::Plain(_))
    }
}

/// Logs in if the port requires it.
fn log_in(mut stream: impl Read + Write, logins: &[Vec<u8>]) -> io::Result<()> {
    if logins.is_empty() || request_line(&mut stream, ACCESS_PROBE)?.starts_with(b"VERSION") {
        return Ok(());
    }
    let mut reply = Vec::new();
    for login in logins {
        reply = request_line(&mut stream, login)?;
        if reply == b"STORED\r\n" {
            return Ok(());
        }
    }
    let why = format!("it refuses the login: {}", reply.trim_ascii().escape_ascii());
    Err(io::Error::new(ErrorKind::PermissionDenied, why))
}

/// Logs in if the port requires it, selects the database and loads the script.
fn prepare_redis(
    mut stream: impl Read + Write,
    plan: &RedisPlan,
    access: &Access,
) -> io::Result<()> {
    // Runs a command and returns its reply line or, for a bulk string, the line after the header.
    let mut run = |args: &[&str]| {
        let mut request = Vec::new();
        put_redis_command(
            &args.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(),
            &mut request,
        );
        let line = request_line(&mut stream, &request)?;
        let line = if line.starts_with(b"$") { request_line(&mut stream, b"")? } else { line };
        io::Result::Ok(line.trim_ascii().escape_ascii().to_string())
    };
    if run(&["PING"])?.starts_with("-NOAUTH") {
        let mut logins = access.passwords().into_iter();
        loop {
            let refused =
                || io::Error::new(ErrorKind::PermissionDenied, "it requires a valid login");
            let (name, password) = logins.next().ok_or_else(refused)?;
            let name = if name.is_empty() { "default" } else { &name };
            if run(&["AUTH", name, &password])? == "+OK" {
                break;
            }
        }
    }
    let mut expect_reply = |args: &[&str], expected: &str| match run(args)? {
        reply if reply == expected => Ok(()),
        reply => Err(io::Error::other(format!("it refuses {}: {reply}", args[0]))),
    };
    if plan.db > 0 {
        expect_reply(&["SELECT", &plan.db.to_string()], "+OK")?;
    }
    if plan.workload == RedisWorkload::Script {
        expect_reply(&["SCRIPT", "LOAD", SCRIPT], SCRIPT_SHA)?;
    }
    Ok(())
}

/// Sends a request and reads one line of reply.
fn request_line(stream: &mut (impl Read + Write), request: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(request)?;
    let mut reply = Vec::new();
    let mut byte = [0];
    while byte != *b"\n" && reply.len() < MAX_REPLY_LINE_BYTES {
        stream.read_exact(&mut byte)?;
        reply.extend(byte);
    }
    Ok(reply)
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

    /// Flushes written data that the TLS layer may still be buffering.
    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(stream) => stream.flush(),
            Socket::Tls(stream) => stream.flush(),
        }
    }
}
