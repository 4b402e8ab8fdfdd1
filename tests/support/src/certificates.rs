//! Certificates for tests of TLS.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use super::background::Background;

/// The texts of an authority's certificate, of one that it has signed for `name`, and of its key.
fn certificates(name: String) -> [String; 3] {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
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
