//! A minimal gRPC client for the etcd load generators.
//!
//! The generators encode their messages by hand, because each is only a few bytes of protobuf and a
//! generated client would require a protobuf compiler.

use std::net::SocketAddr;

use bytes::{Buf, Bytes, BytesMut};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use tokio::net::TcpStream;

pub(crate) type Failure = Box<dyn std::error::Error>;

/// The size of a message's header: a one-byte compression flag and a four-byte length.
pub(crate) const HEADER_BYTES: usize = 5;

/// The flow control window. HTTP/2's default of 64 KiB would throttle etcd's events.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

pub(crate) async fn open(endpoint: SocketAddr) -> Result<SendRequest<Bytes>, Failure> {
    let stream = TcpStream::connect(endpoint)
        .await
        .map_err(|error| format!("cannot connect to etcd at {endpoint}: {error}"))?;
    stream.set_nodelay(true)?;
    let (handle, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(stream)
        .await?;
    tokio::task::spawn_local(async move {
        // Ignore the result, because the clients see a closed connection in their own requests.
        let _ = connection.await;
    });
    Ok(handle)
}

/// Finds the leader by asking each endpoint for its status until one reports itself as the leader.
pub(crate) async fn leader(endpoints: &[SocketAddr]) -> Result<SocketAddr, Failure> {
    for endpoint in endpoints {
        let handle = open(*endpoint).await?;
        let reply = call(&handle, "/etcdserverpb.Maintenance/Status", &[]).await?;
        // In `StatusResponse`, field 1 is the header, whose field 2 is `member_id`, and field 4 is
        // `leader`.
        let header = field_bytes(&reply, 1).unwrap_or_default();
        let member_id = field_number(header, 2);
        let leader_id = field_number(&reply, 4);
        if member_id.is_some() && member_id == leader_id {
            return Ok(*endpoint);
        }
    }
    Err("no endpoint says that it leads; give all endpoints, each with --endpoint".into())
}

/// Starts a call and sends its first message.
pub(crate) async fn begin(
    handle: &SendRequest<Bytes>,
    path: &'static str,
    message: &[u8],
    is_last: bool,
) -> Result<(ResponseFuture, SendStream<Bytes>), Failure> {
    let mut handle = handle.clone().ready().await?;
    let request = Request::post(format!("http://etcd{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    let (response, mut stream) = handle.send_request(request, false)?;
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + message.len());
    frame.extend_from_slice(&[0]);
    frame.extend_from_slice(&(message.len() as u32).to_be_bytes());
    frame.extend_from_slice(message);
    stream.send_data(frame.freeze(), is_last)?;
    Ok((response, stream))
}

/// Makes a unary call and returns the reply message.
pub(crate) async fn call(
    handle: &SendRequest<Bytes>,
    path: &'static str,
    message: &[u8],
) -> Result<Bytes, Failure> {
    let (response, _stream) = begin(handle, path, message, true).await?;
    let mut body = response.await?.into_body();
    let mut reply = BytesMut::new();
    while let Some(data) = body.data().await {
        let data = data?;
        body.flow_control().release_capacity(data.len())?;
        reply.extend_from_slice(&data);
    }
    let trailers = body.trailers().await?.ok_or("a reply without trailers")?;
    let status = trailers.get("grpc-status").map_or("none", |value| value.to_str().unwrap_or("?"));
    if status != "0" {
        let text = trailers.get("grpc-message").and_then(|value| value.to_str().ok());
        return Err(format!("gRPC status {status}: {}", text.unwrap_or("")).into());
    }
    if reply.len() < HEADER_BYTES {
        return Err("a reply without a message".into());
    }
    reply.advance(HEADER_BYTES);
    Ok(reply.freeze())
}

/// Appends a length-delimited protobuf field.
pub(crate) fn push_field(out: &mut BytesMut, number: u8, content: &[u8]) {
    out.extend_from_slice(&[number << 3 | 2]);
    let mut length = content.len();
    while length >= 0x80 {
        out.extend_from_slice(&[length as u8 | 0x80]);
        length >>= 7;
    }
    out.extend_from_slice(&[length as u8]);
    out.extend_from_slice(content);
}

pub(crate) enum Field<'a> {
    Number(u64),
    Content(&'a [u8]),
}

/// Iterates over a message's fields and their numbers, stopping at the first malformed field.
pub(crate) fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u64, Field<'_>)> {
    std::iter::from_fn(move || {
        let tag = varint(&mut rest)?;

        // The low three bits are the wire type: varint (0), 64-bit (1), length-delimited (2) or
        // 32-bit (5).
        let length = match tag & 7 {
            0 => return Some((tag >> 3, Field::Number(varint(&mut rest)?))),
            1 => 8,
            5 => 4,
            2 => usize::try_from(varint(&mut rest)?).ok()?,
            _ => return None,
        };
        Some((tag >> 3, Field::Content(rest.split_off(..length)?)))
    })
}

/// Returns the first field with this number, if it is a varint.
pub(crate) fn field_number(message: &[u8], wanted: u64) -> Option<u64> {
    match fields(message).find(|(number, _)| *number == wanted)?.1 {
        Field::Number(number) => Some(number),
        Field::Content(_) => None,
    }
}

/// Returns the bytes of the first field with this number, unless it is a varint.
pub(crate) fn field_bytes(message: &[u8], wanted: u64) -> Option<&[u8]> {
    match fields(message).find(|(number, _)| *number == wanted)?.1 {
        Field::Content(content) => Some(content),
        Field::Number(_) => None,
    }
}

#[inline]
fn varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}
