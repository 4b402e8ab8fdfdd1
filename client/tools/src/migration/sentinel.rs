//! A sentinel request whose reply marks the end of the replies to a client's requests.
//!
//! Stores reply to a connection's requests in order. The proxy therefore appends a request with a
//! random name to the client's requests, and knows that its reply comes last:
//!
//! ```text
//! > incr visits 1            the client's request
//! > mg 7c1f... O7c1f...      the sentinel request, added by the proxy
//! < 42                       the reply that is forwarded to the client
//! < EN O7c1f...              the sentinel reply, which is not forwarded
//! ```

/// Constants of the binary protocol: the first byte of a request and of a reply, and the no-op
/// opcode. The reply to a no-op echoes the header bytes in `OPAQUE`.
const REQUEST: u8 = 0x80;
const REPLY: u8 = 0x81;
const NOOP: u8 = 0x0a;
const HEADER_BYTES: usize = 24;
const OPAQUE: std::ops::Range<usize> = 12..16;

/// A sentinel request and its expected reply.
#[derive(Debug)]
pub(super) struct Sentinel {
    pub(super) request: Vec<u8>,
    pub(super) reply: Vec<u8>,
}

impl Sentinel {
    /// Creates a sentinel in the protocol that the client's `first` byte indicates.
    pub(super) fn new(first: u8) -> Self {
        if first == REQUEST {
            let mut frame = vec![0; HEADER_BYTES];
            frame[OPAQUE].copy_from_slice(&rand::random::<[u8; 4]>());
            let mut reply = frame.clone();
            (frame[0], frame[1]) = (REQUEST, NOOP);
            (reply[0], reply[1]) = (REPLY, NOOP);
            return Sentinel { request: frame, reply };
        }
        // The opaque token is limited to 32 bytes.
        let name = format!("{:016x}", rand::random::<u64>());
        Sentinel {
            request: format!("mg {name} O{name}\r\n").into_bytes(),
            reply: format!("EN O{name}\r\n").into_bytes(),
        }
    }
}
