//! Encrypted datagrams that bypass QUIC, for small frames that may be lost.
//!
//! The latency of a single request consists mostly of one message and its reply. QUIC would number
//! both, buffer them until they are acknowledged, set timers for them, and pass them through three
//! tasks. That work accounts for a quarter of a read's latency. A datagram goes directly from the
//! caller to the socket, and from the socket to the receiver.
//!
//! ```text
//! | id (8 bytes) | number (u64) | frame | kind (u8) | authentication tag (16 bytes) |
//!                               |<--- encrypted --->|
//! ```
//!
//! Each direction of a link has its own id and key, which both sides export from the link's TLS
//! session (RFC 8446, section 7.5). The cipher is ChaCha20-Poly1305, with the datagram's number as
//! the nonce. Numbers only increase, so replayed and reordered datagrams are dropped.
//!
//! A frame is sent as a datagram only if an earlier frame was recently sent through QUIC, on its
//! stream (its *lane*). Some traffic therefore always uses QUIC, which can still measure the path
//! and detect a restarted peer. Regular heartbeats are too far apart to become datagrams, so they
//! are never lost.
//!
//! There is no congestion control, so callers must use replies or a timer to limit how many
//! datagrams they send. QUIC recovers from a loss faster than the caller would, so datagrams are
//! not used on a lossy path.
//!
//! A path may carry QUIC but drop these datagrams, for example because they have no ECN mark. A
//! link that wants to use them therefore sends *probes*, which the peer answers. Frames are sent as
//! datagrams only while those answers keep arriving.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use base::os::sync::locked;
use bytes::{BufMut as _, Bytes, BytesMut};
use quinn::udp::Transmit;
use quinn::{AsyncUdpSocket, Connection, Side};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

use super::lanes::Lane;
use super::read::Receive;

/// How long frames may be sent as datagrams after one was sent on its QUIC lane.
const DATAGRAM_WINDOW: Duration = Duration::from_millis(20);

/// How long datagrams are disabled after QUIC has lost a packet or a probe was lost.
const LOSS_BACKOFF: Duration = Duration::from_secs(10);

/// The interval between probes while there are frames to send as datagrams.
const PROBE_EVERY: Duration = Duration::from_millis(50);

/// An unanswered probe counts as lost after this time. A late answer still counts.
const PROBE_LOST_AFTER: Duration = Duration::from_millis(50);

/// The interval between probes on a path that is not known to work.
const PROBE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of datagrams that may fail authentication under one key (RFC 9001, section
/// 6.6).
const INTEGRITY_LIMIT: u64 = 1 << 36;

/// The kinds of datagrams.
const FRAME: u8 = 0;
const PROBE: u8 = 1;
const PROBE_REPLY: u8 = 2;

const ID_BYTES: usize = 8;
const HEADER_BYTES: usize = ID_BYTES + 8;

type Id = [u8; ID_BYTES];

/// Encrypts or decrypts the datagrams of one direction of a link.
pub(crate) struct Cipher {
    id: Id,
    key: LessSafeKey,
    /// The number of the last datagram.
    last: u64,
    /// The number of datagrams that have failed authentication.
    failures: u64,
}

impl Cipher {
    /// Derives the cipher for the datagrams that `sender` sends over `connection`.
    pub(crate) fn derive(connection: &Connection, sender: Side) -> Option<Cipher> {
        let mut secret = [0; ID_BYTES + 32];
        let side = [u8::from(sender.is_server())];
        connection.export_keying_material(&mut secret, b"EXPORTER-store-datagrams", &side).ok()?;
        Cipher::new(&secret)
    }

    fn new(secret: &[u8]) -> Option<Cipher> {
        let (&(mut id), key) = secret.split_first_chunk::<ID_BYTES>()?;
        // Clear QUIC's long-header bit. If QUIC gets the datagram, it then drops it like any packet
        // of an unknown connection.
        id[0] &= 0x7f;
        let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).ok()?);
        Some(Cipher { id, key, last: 0, failures: 0 })
    }

    /// Writes the next datagram to `out`, which must be empty. `encode` supplies the plaintext.
    fn seal(&mut self, encode: impl FnOnce(&mut BytesMut), out: &mut BytesMut) -> Option<()> {
        self.last += 1;
        out.put_slice(&self.id);
        out.put_u64_le(self.last);
        encode(out);
        let frame = &mut out[HEADER_BYTES..];
        let tag =
            self.key.seal_in_place_separate_tag(nonce(self.last), Aad::empty(), frame).ok()?;
        out.put_slice(tag.as_ref());
        Some(())
    }

    /// Decrypts a datagram. Returns `None` if it is malformed, forged, replayed or reordered, or if
    /// the key has reached its integrity limit.
    fn open(&mut self, datagram: &[u8]) -> Option<Bytes> {
        if self.is_exhausted() {
            return None;
        }
        let (number, sealed) = datagram.get(ID_BYTES..)?.split_first_chunk()?;
        let number = Some(u64::from_le_bytes(*number)).filter(|number| *number > self.last)?;
        let mut frame = sealed.to_vec();
        let opened = self.key.open_in_place(nonce(number), Aad::empty(), &mut frame);
        let length = opened.inspect_err(|_| self.failures += 1).ok()?.len();
        frame.truncate(length);
        self.last = number;
        Some(frame.into())
    }

    fn is_exhausted(&self) -> bool {
        self.failures >= INTEGRITY_LIMIT
    }
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Decides whether a frame is sent as a datagram or on its QUIC lane.
#[derive(Default)]
struct RouteSelector {
    /// When a frame was last sent on its lane.
    last_lane_send: Option<Instant>,
    /// The number of packets that QUIC had lost at `last_lane_send`. `lost_at` is when that number
    /// was last seen to grow.
    lost: u64,
    lost_at: Option<Instant>,
}

impl RouteSelector {
    /// Returns whether the next frame may be a datagram. `lost` returns the number of packets that
    /// QUIC has lost so far, and is only called when the last frame on the lane is too long ago.
    fn is_datagram(&mut self, now: Instant, lost: impl FnOnce() -> u64) -> bool {
        if self.last_lane_send.is_some_and(|at| now - at < DATAGRAM_WINDOW) {
            return self.lost_at.is_none_or(|at| now - at >= LOSS_BACKOFF);
        }
        let lost = lost();
        if lost > self.lost {
            (self.lost, self.lost_at) = (lost, Some(now));
        }
        self.last_lane_send = Some(now);
        false
    }
}

/// Tracks whether datagrams reach the peer.
#[derive(Default)]
struct Probes {
    /// When the last probe was sent.
    sent_at: Option<Instant>,
    /// Whether the last probe was answered. `was_answered` is the same for the probe before it.
    is_answered: bool,
    was_answered: bool,
}

impl Probes {
    /// Returns whether a probe is due, and if so records it as sent.
    fn take_due(&mut self, now: Instant) -> bool {
        let pause = match (self.is_answered, self.was_answered) {
            (true, _) => PROBE_EVERY,
            (false, true) => LOSS_BACKOFF,
            (false, false) => PROBE_AGAIN_AFTER,
        };
        let is_due = self.sent_at.is_none_or(|at| now - at >= pause);
        if is_due {
            self.sent_at = Some(now);
            self.was_answered = std::mem::take(&mut self.is_answered);
        }
        is_due
    }

    fn path_works(&self, now: Instant) -> bool {
        let is_young = |at| now - at < PROBE_LOST_AFTER;
        self.is_answered || (self.was_answered && self.sent_at.is_some_and(is_young))
    }
}

/// Sends the datagrams of one link. A second `Sender` for the same connection would reuse nonces.
pub(crate) struct Sender {
    cipher: Cipher,
    /// The template for packets to the peer: addresses, but no contents.
    route: Transmit<'static>,
    buffer: BytesMut,
    choice: RouteSelector,
    probes: Probes,
    /// Weak, because a handle of a closed link must not keep the port bound.
    socket: Weak<dyn AsyncUdpSocket>,
}

impl Sender {
    pub(crate) fn new(connection: &Connection, socket: Weak<dyn AsyncUdpSocket>) -> Option<Sender> {
        let destination = connection.remote_address();
        let src_ip = connection.local_ip();
        let route = Transmit { destination, src_ip, ecn: None, contents: &[], segment_size: None };
        let cipher = Cipher::derive(connection, connection.side())?;
        Some(Sender {
            cipher,
            route,
            buffer: BytesMut::new(),
            choice: RouteSelector::default(),
            probes: Probes::default(),
            socket,
        })
    }

    /// Tries to send a frame as a datagram. If this returns false, the caller must send it on its
    /// lane.
    pub(crate) fn send(
        &mut self,
        connection: &Connection,
        encode: impl FnOnce(&mut BytesMut),
    ) -> bool {
        // Use the runtime's clock, as QUIC does.
        let now = tokio::time::Instant::now().into_std();
        if !self.choice.is_datagram(now, || connection.stats().path.lost_packets) {
            return false;
        }
        if self.probes.take_due(now) {
            self.transmit(PROBE, |_| {});
        }
        self.probes.path_works(now) && self.transmit(FRAME, encode).is_some()
    }

    fn transmit(&mut self, kind: u8, encode: impl FnOnce(&mut BytesMut)) -> Option<()> {
        let with_kind = |out: &mut BytesMut| {
            encode(out);
            out.put_u8(kind);
        };
        self.buffer.clear();
        self.cipher.seal(with_kind, &mut self.buffer)?;
        let packet = Transmit { contents: &self.buffer, ..self.route.clone() };
        self.socket.upgrade()?.try_send(&packet).ok()
    }

    /// Handles a probe from the peer, or the peer's answer to a probe.
    fn handle(&mut self, kind: u8) {
        match kind {
            PROBE => _ = self.transmit(PROBE_REPLY, |_| {}),
            PROBE_REPLY => self.probes.is_answered = true,
            _ => {}
        }
    }
}

/// The link that a stream of datagrams belongs to.
pub(crate) trait Owner: Send + Sync {
    fn sender(&self) -> &Mutex<Option<Sender>>;

    /// Closes the link.
    fn end(&self, reason: &str);
}

/// The started links of a socket, indexed by the id of their incoming datagrams.
#[derive(Default)]
pub(crate) struct Receivers(Mutex<BTreeMap<Id, Receiver>>);

type Receiver = (Cipher, Arc<dyn Owner>, Arc<dyn Receive>);

/// A guard that keeps a link registered for datagrams until it is dropped.
pub(crate) struct ReceiverGuard<'a>(&'a Receivers, Id);

impl Receivers {
    pub(crate) fn add(
        &self,
        cipher: Cipher,
        link: Arc<dyn Owner>,
        receive: Arc<dyn Receive>,
    ) -> ReceiverGuard<'_> {
        let id = cipher.id;
        locked(&self.0).insert(id, (cipher, link, receive));
        ReceiverGuard(self, id)
    }

    /// Delivers a packet as a frame of [`Lane::Urgent`] if it is authentic and not a replay.
    /// Returns whether the packet starts with the datagram id of any link.
    pub(crate) fn deliver(&self, packet: &[u8]) -> bool {
        let mut links = locked(&self.0);
        let link = packet.first_chunk().and_then(|id| links.get_mut(id));
        let Some((cipher, link, receive)) = link else { return false };
        let mut contents = cipher.open(packet).unwrap_or_default();
        match contents.last() {
            Some(&FRAME) => {
                contents.truncate(contents.len() - 1);
                receive.frame(Lane::Urgent, contents);
            }
            Some(&kind) => {
                if let Some(sender) = &mut *locked(link.sender()) {
                    sender.handle(kind);
                }
            }
            // The key has reached its integrity limit. Close the link, so that the next one gets
            // fresh keys.
            None if cipher.is_exhausted() => link.end("too many forged datagrams have arrived"),
            None => {}
        }
        true
    }
}

impl Drop for ReceiverGuard<'_> {
    fn drop(&mut self) {
        locked(&self.0.0).remove(&self.1);
    }
}

impl std::fmt::Debug for Receivers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Receivers").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher(secret: u8) -> Cipher {
        Cipher::new(&[secret; 40]).unwrap()
    }

    fn sealed(sender: &mut Cipher, frame: &str) -> BytesMut {
        let mut out = BytesMut::new();
        sender.seal(|out| out.put_slice(frame.as_bytes()), &mut out).unwrap();
        out
    }

    #[test]
    fn datagrams_require_recent_lane_traffic_without_loss() {
        let start = Instant::now();
        let mut choice = RouteSelector::default();
        for (ms, lost, is_datagram) in [
            (0, 0, false),
            (19, 0, true),
            (20, 0, false),
            (21, 0, true),
            (40, 1, false),
            (41, 1, false),
            (10_030, 1, false),
            (10_039, 1, false),
            (10_040, 1, true),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(choice.is_datagram(now, || lost), is_datagram, "at {ms} ms");
        }
    }

    #[test]
    fn frames_go_as_datagrams_only_while_probes_are_answered() {
        let start = Instant::now();
        let mut probes = Probes::default();
        // Columns: the time in ms, whether an answer has arrived, whether a probe is due, and
        // whether datagrams may be used.
        for (ms, is_answered, is_due, works) in [
            (0, false, true, false),
            (999, false, false, false),
            (1000, false, true, false),
            (1001, true, false, true),
            (1050, false, true, true),
            (1100, false, false, false),
            // The last probe's answer was only late. The next probe's answer is lost.
            (1200, true, true, true),
            (1249, false, false, true),
            (1250, false, false, false),
            (11_199, false, false, false),
            (11_200, false, true, false),
            (11_201, true, false, true),
        ] {
            let now = start + Duration::from_millis(ms);
            probes.is_answered |= is_answered;
            assert_eq!((probes.take_due(now), probes.path_works(now)), (is_due, works), "{ms} ms");
        }
    }

    #[test]
    fn cipher_rejects_everything_after_integrity_limit() {
        let mut sender = cipher(1);
        let mut receiver = Cipher { failures: INTEGRITY_LIMIT - 2, ..cipher(1) };
        for expected in [Some("frame".into()), None] {
            let genuine = sealed(&mut sender, "frame");
            assert_eq!(receiver.open(&genuine[..genuine.len() - 1]), None);
            assert_eq!(receiver.open(&genuine), expected);
        }
        assert!(receiver.is_exhausted());
    }

    #[test]
    fn replayed_or_reordered_datagram_is_dropped() {
        let mut sender = cipher(1);
        let mut receiver = cipher(1);
        let [one, two, three] = ["one", "two", "three"].map(|frame| sealed(&mut sender, frame));
        assert!(!three.windows(5).any(|part| part == b"three"));
        let opened = [&two, &two, &one, &three].map(|datagram| receiver.open(datagram));
        assert_eq!(opened, [Some("two".into()), None, None, Some("three".into())]);
    }

    #[test]
    fn tampered_truncated_or_foreign_datagram_is_ignored() {
        let genuine = sealed(&mut cipher(1), "frame");
        let mut receiver = cipher(1);
        for at in ID_BYTES..genuine.len() {
            let mut changed = genuine.clone();
            changed[at] ^= 0x80;
            assert_eq!([&changed[..], &genuine[..at]].map(|it| receiver.open(it)), [None, None]);
        }
        assert_eq!(receiver.open(&sealed(&mut cipher(2), "frame")), None);
        assert_eq!(receiver.open(&genuine), Some("frame".into()));
    }
}
