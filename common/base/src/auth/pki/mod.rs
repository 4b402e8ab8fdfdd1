//! Certificates and private keys, for ports, clients and links between nodes alike.
//!
//! The TLS library accepts less than OpenSSL does, and its errors name no remedy. So this module
//! reads the forms that need no further secret, and says of everything else what it is and which
//! command mends it.
//!
//! | file | job |
//! | --- | --- |
//! | `file.rs` | finds certificates, keys and revocation lists in a file |
//! | `flaws.rs` | says why a key or a certificate is refused |
//!
//! `tests/shipping/certificates.rs` runs the commands in these messages.

mod file;
mod flaws;

use std::time::Duration;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;

use crate::input::text_file::FileError;

pub use file::PkiFile;
pub use flaws::{Usage, explain, flaw};

/// The certificates in `cert` with the private key in `key`, which may be the same file. The
/// certificate of that key comes first, wherever it is in the file.
///
/// Whether others accept it is another question: see [`flaw`].
///
/// # Errors
/// A file has something else, the key is of a kind that is not supported, or no certificate is for
/// this key.
pub fn identity(cert: &PkiFile, key: &PkiFile, usage: Usage) -> Result<CertifiedKey, FileError> {
    let (mut chain, private) = (cert.certificates()?, key.private_key()?);
    let signer = any_supported_type(&private)
        .map_err(|_| key.error(flaws::of_key(&private, &key.word(), usage)))?;
    let public = signer.public_key();
    // This is the only way to the public key that also works with version 1 of X.509.
    let is_own = |certificate| match (webpki::anchor_from_trusted_cert(certificate), &public) {
        (Ok(read), Some(public)) => public.ends_with(&read.subject_public_key_info),
        _ => false,
    };
    let Some(own) = chain.iter().position(is_own) else {
        // A damaged certificate is the better explanation.
        cert.authorities()?;
        return Err(cert.error(format!(
            "does not go with {}: the certificate was made for another key; name the key that it \
             was made for, or {}",
            key.path().display(),
            flaws::make_another(usage)
        )));
    };
    chain[..=own].rotate_right(1);
    Ok(CertifiedKey::new(chain, signer))
}

/// When the first certificate of `chain` to expire does so, in Unix milliseconds. `None`: none can
/// be read.
pub fn expires_ms(chain: &[CertificateDer<'_>]) -> Option<u64> {
    // The library tells the date only in a refusal. It checks the dates before everything else.
    let never = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let dates = chain.iter().filter_map(|certificate| {
        let read = webpki::EndEntityCert::try_from(certificate).ok()?;
        let usage = webpki::KeyUsage::server_auth();
        match read.verify_for_usage(&[], &[], &[], never, usage, None, None) {
            Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after.as_secs() * 1000),
            _ => None,
        }
    });
    dates.min()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_chain_expires_with_its_first_certificate_to_do_so() {
        let until = |year, is_ca| {
            let mut params = CertificateParams::default();
            (params.not_after, params.is_ca) = (date_time_ymd(year, 1, 1), is_ca);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
        };
        let authority = until(2001, IsCa::Ca(BasicConstraints::Unconstrained));
        let own = until(2100, IsCa::NoCa);
        assert_eq!(expires_ms(std::slice::from_ref(&own)), Some(4_102_444_800_000));
        assert_eq!(expires_ms(&[own, authority]), Some(978_307_200_000));
        assert_eq!(expires_ms(&[CertificateDer::from(vec![1, 2, 3])]), None);
    }
}
