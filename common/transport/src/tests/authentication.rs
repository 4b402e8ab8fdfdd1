use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use super::{ClusterKey, Endpoint, Warnings, accept, address, endpoint, hello, socket};
use crate::endpoint::{HANDSHAKE_TIMEOUT, MAX_HANDSHAKES};
use crate::{ConnectError, settings, tls};

#[tokio::test]
async fn a_different_key_is_refused_and_logged_on_both_sides() {
    let a = endpoint("a");
    let other = ClusterKey::from_bytes([8; 32]);
    let b = Endpoint::new(socket(), &other, hello("b")).unwrap();
    let warnings = Warnings::default();
    let _guard = warnings.collect();
    for _ in 0..3 {
        let error = a.connect(address(&b)).await.unwrap_err();
        let ours = super::key().fingerprint();
        assert_eq!(error, ConnectError::DifferentKey { addr: address(&b), fingerprint: ours });
        assert!(error.to_string().contains("different cluster.key"), "{error}");
        assert_eq!(error.retry_after(), Duration::from_secs(1));
    }
    let nobody = tokio::time::timeout(Duration::from_millis(50), b.accept()).await;
    assert!(nobody.is_err(), "nobody was accepted");
    let said = warnings.take();
    for (side, peer, key) in
        [("dialler", address(&b), super::key()), ("dialled", address(&a), other)]
    {
        let lines = said.iter().filter(|line| {
            line.contains("different cluster.key")
                && line.contains(&format!("remote={peer}"))
                && line.contains(&key.fingerprint())
        });
        assert_eq!(lines.count(), 1, "the {side} logs it once: {said:#?}");
    }
}

#[tokio::test]
async fn links_open_at_every_step_of_key_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let keys = |bytes: &[&str]| {
        let lines: Vec<_> = bytes.iter().map(|byte| byte.repeat(32)).collect();
        std::fs::write(dir.path().join("key"), lines.join("\n")).unwrap();
        ClusterKey::read(&dir.path().join("key")).unwrap()
    };
    let old = keys(&["0a"]);
    let both = keys(&["0a", "0b"]);
    let new_first = keys(&["0b", "0a"]);
    let new = keys(&["0b"]);
    let a = Endpoint::new(socket(), &old, hello("a")).unwrap();
    let b = Endpoint::new(socket(), &old, hello("b")).unwrap();
    let (first, _other) = super::pair(&a, &b).await;
    // At each step, one node may be ahead of the other, and either side may dial.
    for (ours, theirs) in [
        (&both, &old),
        (&both, &both),
        (&new_first, &both),
        (&new_first, &new_first),
        (&new, &new_first),
    ] {
        a.set_key(ours);
        b.set_key(theirs);
        super::pair(&a, &b).await;
        super::pair(&b, &a).await;
    }
    assert!(!first.is_closed(), "links outlive their key");
    b.set_key(&old);
    let error = a.connect(address(&b)).await.unwrap_err();
    assert!(matches!(error, ConnectError::DifferentKey { .. }), "{error}");
}

/// A verifier that accepts any server, as a program without the key would.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn a_dialler_that_trusts_anybody_is_still_refused() {
    let b = endpoint("b");
    let warnings = Warnings::default();
    let _guard = warnings.collect();
    let stranger = ClusterKey::from_bytes([9; 32]);
    let (tls, _) = tls::configs_verified_by(&stranger, |pin| (Arc::new(AnyServer), Arc::new(pin)));
    let mut client = quinn::ClientConfig::new(tls);
    client.transport_config(settings::transport(settings::LINK_IDLE_TIMEOUT));
    let quinn = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    // The client completes its side of the handshake before the server checks its key, so the
    // rejection arrives after connecting.
    let connection = quinn.connect_with(client, address(&b), "store").unwrap().await.unwrap();
    let mut stream = connection.open_uni().await.unwrap();
    let _ = stream.write_all(b"C\x02\0\0\0{}").await;
    let end = connection.closed().await;
    assert!(tls::is_key_refusal(&end), "{end}");
    let said = warnings.take();
    let at = format!("remote={}", quinn.local_addr().unwrap());
    assert!(
        said.iter().any(|line| line.contains("different cluster.key") && line.contains(&at)),
        "{said:?}"
    );
}

#[tokio::test]
async fn a_dialler_without_any_key_is_refused() {
    let b = endpoint("b");
    let warnings = Warnings::default();
    let _guard = warnings.collect();
    let provider = Arc::new(base::auth::tls_provider());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer))
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"store".to_vec()];
    let tls = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let quinn = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let client = quinn::ClientConfig::new(Arc::new(tls));
    if let Ok(connection) = quinn.connect_with(client, address(&b), "store").unwrap().await {
        connection.closed().await;
    }
    let said = warnings.take();
    assert!(said.iter().any(|line| line.contains("refused a peer")), "{said:?}");
}

#[tokio::test]
async fn random_packets_do_not_disturb_links() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (link, other) = super::pair(&a, &b).await;
    let mut events = super::start(&other);
    let noise = socket();
    let mut state = 1_u32;
    for round in 0..500 {
        let mut datagram = vec![0; (round * 7) % 1500];
        for byte in &mut datagram {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            *byte = (state >> 24) as u8;
        }
        // Cover every possible first byte, including those of QUIC Initial packets.
        if let Some(first) = datagram.first_mut() {
            *first = round as u8;
        }
        if round % 2 == 0 && datagram.len() > 5 {
            datagram[..5].copy_from_slice(&[0xc0, 0, 0, 0, 1]);
        }
        noise.send_to(&datagram, address(&b)).unwrap();
        if round % 20 == 0 {
            tokio::task::yield_now().await;
        }
    }
    link.send(crate::Lane::Urgent, b"fine").unwrap();
    assert_eq!(events.frame().await.1, "fine");
    let (dialled, _) = tokio::join!(a.connect(address(&b)), accept(&b));
    dialled.unwrap();
}

#[tokio::test]
async fn peer_without_hello_does_not_delay_others() {
    let a = endpoint("a");
    let b = endpoint("b");
    // These peers authenticate but never send a hello.
    let (client, _) = settings::client_and_server_configs(&super::key());
    let quinn = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let mut silent = Vec::new();
    for _ in 0..20 {
        let connecting = quinn.connect_with(client.clone(), address(&b), "store").unwrap();
        silent.push(connecting.await.unwrap());
    }
    let (link, accepted) = super::pair(&a, &b).await;
    assert_eq!(accepted.remote(), address(&a));
    assert!(!link.is_closed());
    // The silent connections are eventually closed.
    for connection in silent {
        tokio::time::timeout(super::PATIENCE, connection.closed()).await.expect("closed in time");
    }
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_new_links() {
    let a = endpoint("a");
    let b = endpoint("b");
    let (client, _) = settings::client_and_server_configs(&super::key());
    let quinn = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    // Finish before the stalled handshakes would time out by themselves.
    super::within(HANDSHAKE_TIMEOUT * 9 / 10, async {
        let mut stalled = Vec::new();
        for _ in 0..MAX_HANDSHAKES {
            let connecting = quinn.connect_with(client.clone(), address(&b), "store").unwrap();
            stalled.push(connecting.await.unwrap());
        }
        a.connect(address(&b)).await.unwrap();
    })
    .await;
}
