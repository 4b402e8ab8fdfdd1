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

/// A link is closed after this long without a packet from the peer.
///
/// QUIC also restarts this timer when it first sends a packet after receiving one. That happens at
/// most [`KEEP_ALIVE_INTERVAL`] after the last packet was received. A vanished peer is therefore
/// detected within the sum of the two durations.
///
/// A process that stalls for less than this limit keeps its links, for example on a suspended
/// machine or a starved CPU.
pub const LINK_IDLE_TIMEOUT: Duration = Duration::from_millis(1000);

/// The idle timeout for a transfer that cannot be resumed, such as a backup. The accepting side
/// offers this to every peer. QUIC uses the lower of the two offers, so the dialling side decides.
pub(crate) const LONG_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between keep-alive packets on an idle link.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(150);

/// The keep-alive interval of a [quiet](crate::Endpoint::set_quiet_host) link. Nodes send their
/// status reports more often than this, so such a link needs no keep-alive packets in practice.
pub(crate) const QUIET_INTERVAL: Duration = Duration::from_millis(400);

/// The assumed round trip time before the first measurement. The first packet of a handshake is
/// retransmitted after three times this, so with the default of 333 ms, losing it would cost a
/// second.
const INITIAL_RTT: Duration = Duration::from_millis(20);

/// The maximum number of bytes in flight on one lane. Each lane has its own flow control credit and
/// the link's credit is their sum, so a full lane takes nothing from the others. At a round trip
/// time of 50 ms, this allows 80 MB/s.
const LANE_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The maximum number of unacknowledged bytes that QUIC buffers for one link. This is well above
/// the credit of all lanes together, so a lane is only ever blocked by its own credit.
const SEND_WINDOW_BYTES: u64 = 16 * LANE_WINDOW_BYTES as u64;

/// The initial congestion window. With the default of 14 KB, the first MTU probe uses all of it,
/// and urgent frames have to wait.
const INITIAL_WINDOW_BYTES: u64 = 128 * 1024;

/// A packet counts as lost once a packet sent this many packets later has been acknowledged.
///
/// With the default of 3, a path that reorders packets appears to lose many of them. The window
/// then collapses, and 100 kB take seconds. This is the largest useful value, because quinn's
/// receiver treats a packet as a duplicate once 129 others have overtaken it.
const LOSS_PACKET_THRESHOLD: u32 = 129;

/// A packet also counts as lost this many round trips after it was sent, once any later packet has
/// been acknowledged.
///
/// The default of 9/8 also collapses the window on a path that reorders packets. The fastest
/// packets determine the measured round trip time, so the slow ones take several times as long.
/// With one-way delays of 5 to 50 ms, 1 MiB takes:
///
/// | round trips | time |
/// | --- | --- |
/// | 9/8 | 15 s |
/// | 2 | 5 s |
/// | 4 | 0.6 s |
/// | 8 | hardly less |
///
/// The cost is that a packet that really is lost is retransmitted later, which is not noticeable
/// between nearby hosts.
const LOSS_TIME_THRESHOLD_RTTS: f32 = 4.0;

/// The largest UDP payload that is probed for and accepted.
///
/// Larger packets halve the CPU time for bulk data, from 1.5 to 0.7 ms per MB on loopback for both
/// ends, and cost nothing for small frames. However, QUIC passes ten packets to the kernel at a
/// time, and the kernel accepts at most [`MAX_SEND_BYTES`]. With 8952-byte packets it would reject
/// every full batch. Those packets would count as lost, and QUIC would conclude that the path
/// carries only 1200 bytes.
pub(crate) const MAX_PAYLOAD_BYTES: u16 = 6500;

/// The maximum number of packets that quinn sends in one system call.
const SEND_BATCH: usize = 10;

/// The maximum number of bytes that one system call can send. This is the largest UDP payload over
/// IPv4, which is smaller than over IPv6.
const MAX_SEND_BYTES: usize = 65_535 - 20 - 8;

const _: () = assert!(MAX_PAYLOAD_BYTES as usize * SEND_BATCH <= MAX_SEND_BYTES);

/// The requested size of the kernel's socket buffers. A burst that does not fit is lost and
/// retransmitted, which costs a round trip and halves the window.
const SOCKET_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The minimum interval between stateless resets. Each peer of a restarted process needs one. A
/// packet triggers a reset only if its connection id is valid for this endpoint.
const MIN_RESET_INTERVAL: Duration = Duration::from_millis(1);

/// The maximum number of incoming handshakes that QUIC buffers before this program has accepted
/// them.
const MAX_PENDING_HANDSHAKES: usize = 256;
/// The maximum number of bytes buffered for one handshake that has not been accepted yet.
const PENDING_HANDSHAKE_BYTES: u64 = 16 * 1024;
/// The maximum number of bytes buffered for all handshakes that have not been accepted yet.
const PENDING_HANDSHAKE_TOTAL_BYTES: u64 = 1024 * 1024;

/// Returns the configuration of an endpoint that peers reach at `address`.
pub(crate) fn endpoint(key: &ClusterKey, address: SocketAddr) -> EndpointConfig {
    // Derive the reset key from the cluster key, so that a restarted process on the same address
    // can reset the links of its predecessor.
    //
    // The address is included so that each member has a different reset key. Otherwise one member
    // could be tricked into producing a reset for another's links (RFC 9000, section 21.11). This
    // must be the address that peers use, because the socket's local address may be 0.0.0.0 on all
    // members.
    let at = address.to_string();
    let reset = key.derive::<32>(&[b"stateless reset", at.as_bytes()]);
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &reset)));
    // The key that validates our connection ids is derived for the same reason. With a random key
    // per process, the packets of old links would be dropped as noise, without a reset.
    let ids = u64::from_le_bytes(key.derive::<8>(&[b"connection ids", at.as_bytes()]));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config.min_reset_interval(MIN_RESET_INTERVAL);
    config.max_udp_payload_size(MAX_PAYLOAD_BYTES).expect("within QUIC's bounds");
    config
}

/// Returns the transport configuration of a link with the given idle timeout.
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
        .packet_threshold(LOSS_PACKET_THRESHOLD)
        .time_threshold(LOSS_TIME_THRESHOLD_RTTS)
        .keep_alive_interval(Some(interval))
        .max_idle_timeout(Some(IdleTimeout::try_from(silence_limit).expect("within QUIC's bounds")))
        .mtu_discovery_config(Some(mtu));
    Arc::new(config)
}

/// Returns the configurations for dialling and for accepting.
pub(crate) fn client_and_server_configs(
    key: &ClusterKey,
) -> (quinn::ClientConfig, quinn::ServerConfig) {
    let (client_tls, server_tls) = tls::configs(key);
    let mut client = quinn::ClientConfig::new(client_tls);
    client.transport_config(transport(LINK_IDLE_TIMEOUT));
    let mut server = quinn::ServerConfig::with_crypto(server_tls);
    server
        .transport_config(transport(LONG_IDLE_TIMEOUT))
        .migration(false)
        .max_incoming(MAX_PENDING_HANDSHAKES)
        .incoming_buffer_size(PENDING_HANDSHAKE_BYTES)
        .incoming_buffer_size_total(PENDING_HANDSHAKE_TOTAL_BYTES);
    (client, server)
}

/// Enlarges the kernel's socket buffers as far as the OS allows.
pub(crate) fn enlarge_buffers(socket: &UdpSocket) {
    let socket = socket2::SockRef::from(socket);
    // The OS silently caps the size at its maximum.
    if let Err(error) = socket
        .set_recv_buffer_size(SOCKET_BUFFER_BYTES)
        .and_then(|()| socket.set_send_buffer_size(SOCKET_BUFFER_BYTES))
    {
        tracing::debug!(%error, "cannot resize the UDP buffers");
    }
}
