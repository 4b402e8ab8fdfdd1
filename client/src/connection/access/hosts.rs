//! Accepts a server's certificate for its address, or for a host name that the user has typed.
//!
//! A client dials addresses: those of the names that it was given, and those of the servers that
//! load balancers tell it. All of them are one store, so each may show any of the typed names.

use std::sync::Arc;

use base::input::Address;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

#[derive(Debug)]
pub(super) struct AnyOfHosts {
    pub(super) authorities: Arc<WebPkiServerVerifier>,
    pub(super) hosts: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for AnyOfHosts {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        address: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify =
            |name| self.authorities.verify_server_cert(own, intermediates, name, ocsp, now);
        let mut result = verify(address);
        // The last error is the one that is shown, and it is about the first name.
        for host in self.hosts.iter().rev() {
            use CertificateError::{NotValidForName, NotValidForNameContext};
            match result {
                Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                    result = verify(host);
                }
                _ => break,
            }
        }
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// The host name in `HOST` or `HOST:PORT`. An address has none.
pub(super) fn host_name(typed: &str) -> Option<ServerName<'static>> {
    let host = Address::for_clients(typed).ok().filter(Address::is_name)?.host;
    ServerName::try_from(host.trim_end_matches('.').to_owned()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_are_host_names() {
        let name = |typed| host_name(typed).map(|name| name.to_str().into_owned());
        for typed in ["a.example", "a.example:5002", "a.example.:7", " memcached://a.example:7"] {
            assert_eq!(name(typed).as_deref(), Some("a.example"));
        }
        for typed in ["", "10.0.0.1", "10.0.0.1:7", "::1", "fe80::1", "[fe80::1]:7"] {
            assert_eq!(name(typed), None, "{typed}");
        }
    }
}
