//! The part of an endpoint that dialling and accepting share.

use std::sync::{Arc, Mutex, Weak};

use base::auth::cluster_key::{Certificates, ClusterKey};
use base::os::sync::locked;
use base::telemetry::limited_log::LimitedLog;
use cluster::control::Hello;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::link::{CODE_CLOSED, Link};
use super::socket::Socket;

/// The state that dialling and accepting share.
pub(crate) struct Shared {
    pub(crate) quinn: quinn::Endpoint,
    pub(crate) socket: Weak<Socket>,
    pub(crate) refusals: LimitedLog,
    pub(crate) identity: watch::Sender<Arc<Identity>>,
    pub(crate) hello: Mutex<Arc<Hello>>,
    /// Handshakes wait while this is locked for writing.
    pub(crate) may_greet: tokio::sync::RwLock<()>,
}

/// What this side shows of the cluster key.
pub(crate) struct Identity {
    /// The settings for dialling.
    pub(crate) client: quinn::ClientConfig,
    /// The fingerprint of the key.
    pub(crate) fingerprint: String,
    certificates: Option<Arc<Certificates>>,
}

impl Identity {
    pub(crate) fn of(key: &ClusterKey, client: quinn::ClientConfig) -> Arc<Self> {
        let certificates = key.certificates.clone();
        Arc::new(Identity { client, fingerprint: key.fingerprint(), certificates })
    }
}

impl Shared {
    pub(crate) async fn hello(&self) -> Arc<Hello> {
        let _allowed = self.may_greet.read().await;
        locked(&self.hello).clone()
    }

    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.identity.borrow().clone()
    }

    /// Closes a new link whenever its peer's certificate is revoked.
    pub(crate) fn close_if_revoked(&self, link: &Link) {
        if self.identity().certificates.is_none() {
            return;
        }
        let (connection, mut identity) =
            (link.inner().connection().clone(), self.identity.subscribe());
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
