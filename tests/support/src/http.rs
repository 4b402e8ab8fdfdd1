//! A minimal blocking HTTP client that can also send malformed requests.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::timeouts;

/// An answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    pub status: u16,
    /// The lines of the head, in lower case.
    pub head: String,
    pub body: String,
}

/// Gets a path, with further header lines.
pub fn get_with(address: SocketAddr, path: &str, headers: &[&str]) -> io::Result<Answer> {
    let mut request = format!("GET {path} HTTP/1.1\r\n");
    if !headers.iter().any(|header| header.starts_with("Host:")) {
        request.push_str(&format!("Host: {address}\r\n"));
    }
    headers.iter().for_each(|header| request.push_str(&format!("{header}\r\n")));
    send(address, (request + "\r\n").as_bytes())
}

/// Gets a path.
pub fn get(address: SocketAddr, path: &str) -> io::Result<Answer> {
    get_with(address, path, &[])
}

/// Sends these bytes and reads the answer.
pub fn send(address: SocketAddr, request: &[u8]) -> io::Result<Answer> {
    let mut stream = open(address)?;
    // The port may answer and close before it has read everything.
    let _ = stream.write_all(request);
    read(&mut BufReader::new(stream))
}

/// The whole answer to `METHOD PATH` in HTTP/1.0 without any header, as haproxy asks.
pub fn plain(address: SocketAddr, request: &str) -> io::Result<String> {
    let mut stream = open(address)?;
    let mut answer = String::new();
    stream.write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Opens a connection.
pub fn open(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, timeouts::of_client())?;
    stream.set_read_timeout(Some(2 * timeouts::of_client()))?;
    Ok(stream)
}

/// Reads an answer whose length is known.
pub fn read(stream: &mut BufReader<TcpStream>) -> io::Result<Answer> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let head = head.to_lowercase();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.and_then(|length| length.parse().ok()).unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let status = status.ok_or_else(|| io::Error::other(head.clone()))?;
    Ok(Answer { status, head, body: String::from_utf8_lossy(&body).into_owned() })
}
