//! The state of an [`Endpoint`](crate::Endpoint) that outgoing and incoming handshakes share: the
//! QUIC endpoint, the current credentials, and the hello that identifies this node to its peers.

use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;
use std::sync::{Arc, Weak};

use base::auth::cluster_key::{Certificates, ClusterKey};
use base::telemetry::limited_log::LimitedLog;
use cluster::control::Hello;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::link::{CODE_CLOSED, Link};
use super::settings::{LINK_IDLE_TIMEOUT, LONG_IDLE_TIMEOUT, QUIET_INTERVAL, with_keep_alive};
use super::socket::Socket;

/// The state that dialling and accepting share.
pub(crate) struct Shared {
    pub(crate) quinn: quinn::Endpoint,
    pub(crate) socket: Weak<Socket>,
    /// A rate-limited log of refused handshakes.
    pub(crate) refusals: LimitedLog,
    pub(crate) identity: watch::Sender<Arc<Identity>>,
    /// The hello for new links. Handshakes wait while it is `None`.
    pub(crate) hello: watch::Sender<Option<Arc<Hello>>>,
    /// Links with this host are [quiet](crate::Endpoint::set_quiet_host).
    pub(crate) quiet_host: OnceLock<IpAddr>,
}

/// The credentials and configurations derived from the current cluster key.
pub(crate) struct Identity {
    /// The configuration for dialling.
    pub(crate) client: quinn::ClientConfig,
    /// The configuration for accepting.
    pub(crate) server: quinn::ServerConfig,
    /// The fingerprint of the key.
    pub(crate) fingerprint: String,
    certificates: Option<Arc<Certificates>>,
}

impl Identity {
    pub(crate) fn new(
        key: &ClusterKey,
        client: quinn::ClientConfig,
        server: quinn::ServerConfig,
    ) -> Arc<Self> {
        let certificates = key.certificates.clone();
        Arc::new(Identity { client, server, fingerprint: key.fingerprint(), certificates })
    }
}

impl Shared {
    /// Returns the hello for a new link, waiting until one has been set.
    pub(crate) async fn hello(&self) -> Arc<Hello> {
        let mut hellos = self.hello.subscribe();
        let hello = hellos.wait_for(Option::is_some).await;
        hello.ok().and_then(|hello| hello.clone()).expect("the sender lives as long as `self`")
    }

    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.identity.borrow().clone()
    }

    /// Returns the configuration for dialling `peer`.
    pub(crate) fn for_dialling(&self, peer: SocketAddr) -> quinn::ClientConfig {
        let mut config = self.identity().client.clone();
        if self.is_quiet(peer) {
            config.transport_config(with_keep_alive(LINK_IDLE_TIMEOUT, QUIET_INTERVAL));
        }
        config
    }

    /// Returns the configuration for accepting a link from `peer`.
    pub(crate) fn for_accepting(&self, peer: SocketAddr) -> Arc<quinn::ServerConfig> {
        let mut config = self.identity().server.clone();
        if self.is_quiet(peer) {
            config.transport_config(with_keep_alive(LONG_IDLE_TIMEOUT, QUIET_INTERVAL));
        }
        Arc::new(config)
    }

    fn is_quiet(&self, peer: SocketAddr) -> bool {
        self.quiet_host.get() == Some(&peer.ip().to_canonical())
    }

    /// Spawns a task that closes `link` if its peer's certificate is revoked, now or later.
    pub(crate) fn close_if_revoked(&self, link: &Link) {
        if self.identity().certificates.is_none() {
            return;
        }
        let connection = link.inner().connection().clone();
        let mut identity = self.identity.subscribe();
        let chain = connection.peer_identity().and_then(|chain| chain.downcast().ok());
        let chain: Box<Vec<CertificateDer<'static>>> = chain.unwrap_or_default();
        let revokes = move |identity: &Arc<Identity>| {
            identity.certificates.as_ref().is_some_and(|certificates| certificates.revoke(&chain))
        };
        tokio::spawn(async move {
            tokio::select! {
                _ = connection.closed() => {}
                Ok(_) = identity.wait_for(revokes) => {
                    let remote = connection.remote_address();
                    tracing::warn!(%remote, "link closed: the peer's certificate is revoked");
                    connection.close(CODE_CLOSED, b"the certificate of this host is revoked");
                }
            }
        });
    }

    pub(crate) fn close(&self) {
        self.quinn.close(CODE_CLOSED, b"the peer's process ends");
    }
}
