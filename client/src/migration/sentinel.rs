//! A request that shows where the replies to others end.
//!
//! Stores answer the requests of a connection in their order. So the proxy adds one with a random
//! name to those of the client, and its reply comes last:
//!
//! ```text
//! > incr visits 1            the client's
//! > mg 7c1f... O7c1f...      the end
//! < 42
//! < EN O7c1f...
//! ```

/// The first byte of a request and a reply of the binary protocol, and its request without effect.
/// It returns the bytes `OPAQUE`.
const REQUEST: u8 = 0x80;
const REPLY: u8 = 0x81;
const NOOP: u8 = 0x0a;
const HEADER_BYTES: usize = 24;
const OPAQUE: std::ops::Range<usize> = 12..16;

/// The added request, and its reply.
#[derive(Debug)]
pub(super) struct Sentinel {
    pub(super) request: Vec<u8>,
    pub(super) reply: Vec<u8>,
}

impl Sentinel {
    /// In the protocol of a client whose first byte this is.
    pub(super) fn new(first: u8) -> Self {
        if first == REQUEST {
            let mut frame = vec![0; HEADER_BYTES];
            frame[OPAQUE].copy_from_slice(&rand::random::<[u8; 4]>());
            let mut reply = frame.clone();
            (frame[0], frame[1]) = (REQUEST, NOOP);
            (reply[0], reply[1]) = (REPLY, NOOP);
            return Sentinel { request: frame, reply };
        }
        // The opaque word has at most 32 bytes.
        let name = format!("{:016x}", rand::random::<u64>());
        Sentinel {
            request: format!("mg {name} O{name}\r\n").into_bytes(),
            reply: format!("EN O{name}\r\n").into_bytes(),
        }
    }
}
