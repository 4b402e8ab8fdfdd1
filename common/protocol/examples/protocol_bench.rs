//! Measures how many requests a core can parse and answer, for each protocol of memcached. The
//! items are a single one in memory: what is measured is the reading and writing of bytes alone.
//!
//! `cargo run --release -p store-protocol --example protocol_bench`

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::operation::{ItemView, Marks, Outcome};
use model::request::Request;
use model::response::{Found, Hit, Response};
use store_protocol::memcached::Memcached;
use store_protocol::{Decoder, Parsed, Replies};

/// Requests that arrive together.
const PIPELINE: usize = 64;

/// How long each form is measured.
const MEASURED: Duration = Duration::from_secs(1);

const KEY: &[u8] = b"key-000000000001";
const VALUE: [u8; 100] = [b'v'; 100];

/// Answers as a server would that has one item under every key.
fn respond(request: &Request, out: &mut Replies) {
    let (flags, cas, deadline_ms, marks) = (0, 7, 0, Marks::default());
    let item =
        ItemView { key: KEY, flags, cas, deadline_ms, marks, value: &VALUE, ..ItemView::default() };
    let found = &black_box(Found { item, was_read: true, idle_s: 0, ttl_s: None });
    let hit = Hit { found, share: &|| Bytes::from_static(&VALUE) };
    if request.is_write() {
        let (outcome, cas, item) = (Outcome::Stored, Some(cas), Some(hit));
        return store_protocol::Protocol::Memcached.encode(
            request,
            Response::Written { outcome, cas, item },
            out,
        );
    }
    store_protocol::Protocol::Memcached.encode(request, Response::Item(hit), out);
    if let Request::Get { .. } = request {
        store_protocol::Protocol::Memcached.encode(request, Response::End, out);
    }
}

fn main() {
    let value = String::from_utf8_lossy(&VALUE);
    let key = String::from_utf8_lossy(KEY);
    let forms = [
        ("text", "get", format!("get {key}\r\n").into_bytes()),
        ("text", "set", format!("set {key} 0 0 100\r\n{value}\r\n").into_bytes()),
        ("meta", "mg", format!("mg {key} v f c\r\n").into_bytes()),
        ("meta", "ms", format!("ms {key} 100 c\r\n{value}\r\n").into_bytes()),
        ("binary", "get", binary(0x00, &[], &[])),
        ("binary", "set", binary(0x01, &[0; 8], &VALUE)),
    ];
    for (protocol, command, request) in &forms {
        let each = measure(request);
        println!("{protocol:7} {command:4} {:6.2} million/s", 1e3 / each.as_nanos() as f64);
    }
}

/// A request of the binary protocol.
fn binary(opcode: u8, extras: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_slice(&[0x80, opcode]);
    out.put_u16(KEY.len() as u16);
    out.put_slice(&[extras.len() as u8, 0, 0, 0]);
    out.put_u32((extras.len() + KEY.len() + value.len()) as u32);
    out.put_slice(&[0; 12]);
    out.put_slice(&[extras, KEY, value].concat());
    out
}

/// The time for one request, in the fastest pipeline. So other work on the machine hardly counts.
fn measure(request: &[u8]) -> Duration {
    let pipeline = request.repeat(PIPELINE);
    let mut decoder = Memcached::before_login();
    decoder.admit(DEFAULT_MAX_VALUE_BYTES);
    let (mut input, mut out) = (BytesMut::new(), Replies::default());
    let mut requests: Vec<Request> = Vec::new();
    let (mut fastest, began) = (Duration::MAX, Instant::now());
    while began.elapsed() < MEASURED {
        let since = Instant::now();
        input.extend_from_slice(&pipeline);
        while let Parsed::Request(request) = decoder.decode(&mut input) {
            requests.push(request);
        }
        assert_eq!(requests.len(), PIPELINE, "all of them are understood");
        for request in &requests {
            respond(request, &mut out);
        }
        if let Some(framing) = decoder.take_framing() {
            Memcached::frame(&framing, 0, 0, &mut out);
        }
        requests.clear();
        black_box(&out);
        out.clear();
        fastest = fastest.min(since.elapsed());
    }
    fastest / PIPELINE as u32
}
