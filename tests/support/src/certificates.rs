//! Generates certificates and opens client connections for TLS tests.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::background::Background;
use super::cluster::PATIENCE;
use super::resp::Redis;

/// The texts of an authority's certificate, of one that it has signed for `name`, and of its key.
pub fn certificates(name: String) -> [String; 3] {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // OpenSSL takes a certificate whose issuer has its own name for a self-signed one.
    params.distinguished_name.push(DnType::CommonName, "authority");
    let ca = params.self_signed(&key).unwrap();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec![name]).unwrap().signed_by(&key, &issuer).unwrap();
    [ca.pem(), certificate.pem(), key.serialize_pem()]
}

/// Writes certificates for the nodes of this folder, and for a client.
pub fn write_certificates(home: &Background) {
    let [ca, cert, key] = certificates(home.lb.ip().to_string());
    let [clients, alice, of_alice] = certificates("alice".to_owned());
    for (name, text) in [
        ("ca.pem", ca),
        ("cert.pem", cert),
        ("key.pem", key),
        ("clients.pem", clients),
        ("alice.pem", alice + &of_alice),
    ] {
        fs::write(home.cwd().join(name), text).unwrap();
    }
}

/// A connection that trusts the authority of [`write_certificates`].
pub fn with_tls(home: &Background, address: SocketAddr) -> Redis {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    over_tls(socket, &home.cwd().join("ca.pem"), &address.ip().to_string())
}

/// A connection that trusts this authority, and wants a certificate for `name`.
pub fn over_tls(socket: TcpStream, authority: &Path, name: &str) -> Redis {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority).unwrap()).unwrap();
    let provider = Arc::new(base::auth::tls_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let session =
        rustls::ClientConnection::new(config, name.to_owned().try_into().unwrap()).unwrap();
    Redis::over(rustls::StreamOwned::new(session, socket))
}
