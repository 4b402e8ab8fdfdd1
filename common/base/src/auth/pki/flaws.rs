//! Says why a key or a certificate is refused, and which command makes a better one.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, alg_id};
use webpki::{EndEntityCert, KeyUsage};

/// The keys that can sign.
const SUPPORTED: &str = "RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, and Ed25519";

/// The identifier of a curve follows these bytes, which say that the key is an elliptic one.
const ELLIPTIC_BYTES: usize = 9;
/// The identifier of an RSA algorithm without its parameters.
const RSA_BYTES: usize = 11;

/// What a certificate is shown for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Usage {
    /// By a port, which clients know by a name or an address.
    Server,
    /// By a client, or by a node to another one.
    Client,
}

pub(super) fn has(bytes: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(bytes, part).is_some()
}

/// Advises a command for a new key and its certificate. Neither has any flaw that is named here.
pub(super) fn make_another(usage: Usage) -> String {
    let names = if usage == Usage::Server { " -addext subjectAltName=DNS:NAME" } else { "" };
    format!(
        "make another with `openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=NAME -CA \
         ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE{names} -keyout new.key -out new.pem`"
    )
}

/// The kind of a private or public key in DER, if it is a well-known one that is not supported.
fn unsupported_kind(key: &[u8]) -> Option<&'static str> {
    let kinds = [
        (&alg_id::ECDSA_P521[ELLIPTIC_BYTES..], "P-521"),
        (&alg_id::ECDSA_P256K1[ELLIPTIC_BYTES..], "secp256k1"),
        (&alg_id::ED448[..], "Ed448"),
        (&alg_id::RSA_PSS_SHA256[..RSA_BYTES], "RSA-PSS"),
    ];
    kinds.into_iter().find(|(identifier, _)| has(key, identifier)).map(|(_, kind)| kind)
}

/// Why a private key cannot sign. `file` is its path, as a word of a command line.
pub(super) fn of_key(key: &PrivateKeyDer<'_>, file: &str, usage: Usage) -> String {
    let der = key.secret_der();
    let curves = [alg_id::ECDSA_P256, alg_id::ECDSA_P384];
    if curves.iter().any(|curve| has(der, &curve[ELLIPTIC_BYTES..])) {
        return format!(
            "the key lacks its public half, or is damaged: `openssl ec -conv_form uncompressed -in \
             {file} -out new.key` adds that"
        );
    }
    let is_rsa = matches!(key, PrivateKeyDer::Pkcs1(_)) || has(der, &alg_id::RSA_ENCRYPTION);
    // An RSA key takes about 1,200 bytes for 2048 bits, and 2,350 for 4096.
    let kind = match (unsupported_kind(der), der.len()) {
        (Some(kind), _) => kind,
        (None, ..1150) if is_rsa => "RSA with fewer than 2048 bits",
        (None, 2450..) if is_rsa => "RSA with more than 4096 bits",
        (None, _) => "damaged, or of a rare kind",
    };
    format!("the key is {kind}, and only {SUPPORTED} are supported: {}", make_another(usage))
}

/// Why the signatures of an authority with this public key cannot be checked.
pub(super) fn of_authority(key: &[u8]) -> Option<String> {
    let is_short = has(key, &alg_id::RSA_ENCRYPTION) && key.len() < 2048 / 8;
    let kind = unsupported_kind(key).or(is_short.then_some("RSA with fewer than 2048 bits"))?;
    Some(format!("its key is {kind}, and only {SUPPORTED} are supported"))
}

/// Why a certificate is refused even by those who trust its authority. It looks at the first one
/// of `chain`.
pub fn flaw(chain: &[CertificateDer<'_>], usage: Usage, now: UnixTime) -> Option<String> {
    let purpose = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    let checked = EndEntityCert::try_from(chain.first()?).and_then(|certificate| {
        // The authority is looked for last.
        match certificate.verify_for_usage(&[], &[], &[], now, purpose, None, None) {
            Ok(_) | Err(webpki::Error::UnknownIssuer) => {}
            Err(error) => return Err(error),
        }
        // The refusal of a name lists those that the certificate has.
        let nobody = ServerName::try_from("nobody.invalid").expect("a valid name");
        match certificate.verify_is_valid_for_subject_name(&nobody) {
            Err(webpki::Error::CertNotValidForName(names)) => Ok(!names.presented.is_empty()),
            _ => Ok(true),
        }
    });
    let cause = match checked {
        Ok(has_names) if has_names || usage == Usage::Client => return None,
        Ok(_) => NO_NAMES.to_owned(),
        Err(error) => cause(&error, usage),
    };
    Some(format!("{cause}; {}", make_another(usage)))
}

const NO_NAMES: &str = "it has no subjectAltName, and its common name (CN) does not count";

/// Why a certificate was refused, and what to do. `usage` is what it was shown for.
pub fn explain(refusal: &CertificateError, usage: Usage) -> String {
    let cause = match refusal {
        CertificateError::UnknownIssuer => {
            return "it is not of a known authority: add its authority to the file of authorities, \
                    or the intermediate certificates to its own file"
                .to_owned();
        }
        CertificateError::NotValidForNameContext { expected, presented }
            if !presented.is_empty() =>
        {
            // The library words them like `DnsName("a.example")`.
            let names = presented.iter().map(|name| {
                let name = name.split_once('(').map_or(&name[..], |(_, name)| name);
                name.trim_matches(['"', ')']).escape_debug().to_string()
            });
            let names = names.collect::<Vec<_>>().join(", ");
            return format!(
                "it is for {names}, not for {}: --tls-name names one",
                expected.to_str()
            );
        }
        CertificateError::NotValidForNameContext { .. } => NO_NAMES.to_owned(),
        CertificateError::Expired => cause(&webpki::Error::InvalidCertValidity, usage),
        CertificateError::ExpiredContext { not_after, .. } => expired(*not_after),
        CertificateError::NotValidYetContext { not_before, .. } => early(*not_before),
        CertificateError::InvalidPurposeContext { .. } => other_purpose(usage),
        CertificateError::Revoked => "it is revoked".to_owned(),
        CertificateError::BadSignature => {
            "a signature is wrong: it is of another authority with the same \
                                  name, or an RSA key has fewer than 2048 bits"
                .to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "it is signed with SHA-1, with SHA-512 by an elliptic key, or by a key that is not \
             supported: only {SUPPORTED} are"
        ),
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(error) => cause(error, usage),
            None => other.to_string(),
        },
        other => other.to_string(),
    };
    format!("{cause}; {}", make_another(usage))
}

fn cause(error: &webpki::Error, usage: Usage) -> String {
    match error {
        webpki::Error::CertExpired { not_after, .. } => expired(*not_after),
        webpki::Error::CertNotValidYet { not_before, .. } => early(*not_before),
        webpki::Error::RequiredEkuNotFoundContext(_) => other_purpose(usage),
        webpki::Error::InvalidCertValidity => "it has expired before it began".to_owned(),
        webpki::Error::UnsupportedCertVersion => {
            "it is X.509 version 1, as openssl x509 -req makes it without -extfile, and only \
             version 3 is supported"
                .to_owned()
        }
        webpki::Error::CaUsedAsEndEntity => {
            "it is one for an authority (CA:TRUE), as openssl req -x509 makes it by default"
                .to_owned()
        }
        webpki::Error::EndEntityUsedAsCa => {
            "its issuer is not an authority: that certificate lacks CA:TRUE".to_owned()
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "it has a critical extension that is not supported".to_owned()
        }
        other => format!("it is not valid ({other})"),
    }
}

fn expired(at: UnixTime) -> String {
    format!("it has expired at {}", shown(at))
}

fn early(until: UnixTime) -> String {
    format!("it is not valid before {}, or a clock is wrong", shown(until))
}

fn other_purpose(usage: Usage) -> String {
    let purpose = if usage == Usage::Server { "serverAuth" } else { "clientAuth" };
    format!("its extendedKeyUsage lacks {purpose}")
}

fn shown(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX).to_string()
}
