//! All QUIC settings that differ from their defaults, with the reasons.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use base::auth::cluster_key::ClusterKey;
use quinn::congestion::CubicConfig;
use quinn::{EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use ring::hmac;

use super::congestion::LossTolerant;
use super::lanes::Lane;
use super::tls;

/// A link is closed after this time without a packet from the peer.
///
/// The time starts again at the first packet that is sent after the last one received, which is at
/// most [`KEEP_ALIVE_INTERVAL`] later. So a vanished peer is noticed within the sum of the two. A
/// process that stood still for less than this time keeps its links, for example on a suspended
/// machine or a starved processor.
pub const SILENCE_LIMIT: Duration = Duration::from_millis(1000);

/// The same for a transfer that cannot be resumed, such as a backup. The accepting side offers this to
/// all. QUIC takes the lower of both offers, so the dialling side decides.
pub(crate) const LONG_SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// The interval of the packets on an idle link.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(150);

/// The same on a [quiet](crate::Endpoint::quiet_within) link. Reports come more often, so it is never idle.
pub(crate) const QUIET_INTERVAL: Duration = Duration::from_millis(400);

/// The assumed round trip before the first measurement. The first packet of a handshake is repeated
/// after three of these. With the default of 333 ms, a lost one would cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(20);

/// Most bytes under way on one lane. Each lane has its own credit, and the link's credit is their
/// sum, so a full lane takes nothing from the others. At a round trip of 50 ms, this allows 80
/// MB/s.
const LANE_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Most bytes that QUIC keeps for one link until they are acknowledged. This is well above the
/// credit of all lanes, so only its own credit can stop a lane.
const SEND_WINDOW_BYTES: u64 = 16 * LANE_WINDOW_BYTES as u64;

/// Most bytes under way before the path is measured. With the default of 14 KB, the first probe for
/// larger packets takes all of it, and urgent frames have to wait.
const INITIAL_WINDOW_BYTES: u64 = 128 * 1024;

/// A packet counts as lost once another one is acknowledged that left this many packets later.
///
/// With the default of 3, a path that reorders packets seems to lose many of them. Then the window
/// shrinks to nothing, and 100 kB take seconds. This value is the largest useful one: quinn's
/// receiver takes a packet for a duplicate if 129 others have overtaken it.
const LOST_BEHIND_PACKETS: u32 = 129;

/// A packet also counts as lost this many round trips after it left, once any later one is
/// acknowledged.
///
/// The default of 9/8 has the same effect on a path that reorders packets. The packets that
/// overtake others determine the measured round trip, so the slow ones take several times as long.
/// At one-way times of 5 to 50 ms, 1 MiB takes:
///
/// | round trips | time |
/// | --- | --- |
/// | 9/8 | 15 s |
/// | 2 | 5 s |
/// | 4 | 0.6 s |
/// | 8 | hardly less |
///
/// The price is that a packet which is really lost is repeated later. Between hosts that are near
/// each other, this is not noticeable.
const LOST_AFTER_ROUND_TRIPS: f32 = 4.0;

/// Largest UDP payload that is probed for and accepted.
///
/// Larger packets halve the CPU time for bulk data: 0.7 instead of 1.5 ms per MB on loopback, for
/// both ends. They cost nothing for small frames. But QUIC gives the kernel ten packets at a time,
/// and the kernel accepts at most [`MAX_SEND_BYTES`]. With packets of 8952 bytes, it would refuse
/// every full batch. Those packets would count as lost, and the path as one that carries only 1200
/// bytes.
pub(crate) const MAX_PAYLOAD_BYTES: u16 = 6500;

/// Most packets that quinn sends in one system call.
const SEND_BATCH: usize = 10;

/// Most bytes that one system call sends: one UDP payload over IPv4, which is smaller than over
/// IPv6.
const MAX_SEND_BYTES: usize = 65_535 - 20 - 8;

const _: () = assert!(MAX_PAYLOAD_BYTES as usize * SEND_BATCH <= MAX_SEND_BYTES);

/// The size of the kernel's buffers, if the system allows it. A burst that does not fit is lost and
/// repeated. That costs a round trip and halves the window.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The least time between two resets. Each peer of a restarted process needs one. A packet causes a
/// reset only if its connection id has passed the check.
const MIN_RESET_INTERVAL: Duration = Duration::from_millis(1);

/// Most handshakes that QUIC keeps before this program has looked at them; then the most bytes of
/// their packets, for each and for all of them.
const MAX_UNSEEN_HANDSHAKES: usize = 256;
const UNSEEN_BYTES: u64 = 16 * 1024;
const UNSEEN_TOTAL_BYTES: u64 = 1024 * 1024;

/// The settings of the endpoint that others reach at `address`.
pub(crate) fn endpoint(key: &ClusterKey, address: SocketAddr) -> EndpointConfig {
    // The key is derived, so a restarted process on the same address can reset the links of its
    // predecessor. It depends on the address, so no member can be made to produce a reset for
    // another one's links (RFC 9000, section 21.11). The address of the socket would not do, because
    // it may be 0.0.0.0 for all members.
    let at = address.to_string();
    let reset = key.derive::<32>(&[b"stateless reset", at.as_bytes()]);
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &reset)));
    // The key that distinguishes our connection ids from noise is derived for the same reason. With
    // a key drawn for each process, the packets of old links would count as noise, and be dropped
    // without a reset.
    let ids = u64::from_le_bytes(key.derive::<8>(&[b"connection ids", at.as_bytes()]));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config.min_reset_interval(MIN_RESET_INTERVAL);
    config.max_udp_payload_size(MAX_PAYLOAD_BYTES).expect("within QUIC's bounds");
    config
}

/// The settings of each link.
pub(crate) fn transport(silence_limit: Duration) -> Arc<TransportConfig> {
    with_keep_alive(silence_limit, KEEP_ALIVE_INTERVAL)
}

pub(crate) fn with_keep_alive(silence_limit: Duration, interval: Duration) -> Arc<TransportConfig> {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MAX_PAYLOAD_BYTES);
    let lanes = Lane::ALL.len() as u32;
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(lanes))
        .stream_receive_window(VarInt::from_u32(LANE_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(LANE_WINDOW_BYTES * lanes))
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(None)
        .congestion_controller_factory(Arc::new(LossTolerant(Arc::new(congestion))))
        .initial_rtt(INITIAL_RTT)
        .packet_threshold(LOST_BEHIND_PACKETS)
        .time_threshold(LOST_AFTER_ROUND_TRIPS)
        .keep_alive_interval(Some(interval))
        .max_idle_timeout(Some(IdleTimeout::try_from(silence_limit).expect("within QUIC's bounds")))
        .mtu_discovery_config(Some(mtu));
    Arc::new(config)
}

/// The settings for dialling and for accepting.
pub(crate) fn sides(key: &ClusterKey) -> (quinn::ClientConfig, quinn::ServerConfig) {
    let (client_tls, server_tls) = tls::configs(key);
    let mut client = quinn::ClientConfig::new(client_tls);
    client.transport_config(transport(SILENCE_LIMIT));
    let mut server = quinn::ServerConfig::with_crypto(server_tls);
    server
        .transport_config(transport(LONG_SILENCE_LIMIT))
        .migration(false)
        .max_incoming(MAX_UNSEEN_HANDSHAKES)
        .incoming_buffer_size(UNSEEN_BYTES)
        .incoming_buffer_size_total(UNSEEN_TOTAL_BYTES);
    (client, server)
}

/// Enlarges the kernel's buffers as far as the system allows.
pub(crate) fn enlarge_buffers(socket: &UdpSocket) {
    let socket = socket2::SockRef::from(socket);
    // The system silently reduces the size to its maximum.
    if let Err(error) = socket
        .set_recv_buffer_size(SOCKET_BUFFER_BYTES)
        .and_then(|()| socket.set_send_buffer_size(SOCKET_BUFFER_BYTES))
    {
        tracing::debug!(%error, "UDP buffers keep their size");
    }
}
