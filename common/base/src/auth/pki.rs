//! Loads certificates and private keys for ports, clients and the links between nodes.
//!
//! The TLS library accepts fewer formats than OpenSSL, and its errors suggest no fix. This module
//! therefore reads the formats that need no passphrase. For anything else, the error says what the
//! file contains and which command converts or replaces it.
//!
//! `tests/shipping/certificates.rs` runs the commands that these messages suggest.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime, alg_id,
};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage};

use crate::input::text_file::{self, FileError};

/// Combines the certificates in `cert` with the private key in `key`, which may be the same file.
/// The certificate that matches the key is moved to the front of the chain.
///
/// This does not check whether peers will accept the certificate. See [`find_flaw`].
///
/// # Errors
/// Fails if a file has unexpected contents, the key type is not supported, or no certificate
/// matches the key.
pub fn identity(cert: &PkiFile, key: &PkiFile, usage: Usage) -> Result<CertifiedKey, FileError> {
    let mut chain = cert.certificates()?;
    let private = key.private_key()?;
    let signer = any_supported_type(&private)
        .map_err(|_| key.error(diagnose_key(&private, &key.quoted_path(), usage)))?;
    let public = signer.public_key();
    // Parsing the certificate as a trust anchor is the only way to get its public key that also
    // works for X.509 version 1.
    let is_own = |certificate| match (webpki::anchor_from_trusted_cert(certificate), &public) {
        (Ok(read), Some(public)) => public.ends_with(&read.subject_public_key_info),
        _ => false,
    };
    let Some(own) = chain.iter().position(is_own) else {
        // If a certificate is damaged, report that instead of the mismatch.
        cert.authorities()?;
        return Err(cert.error(format!(
            "does not go with {}: the certificate was made for another key; name the key that it \
             was made for, or {}",
            key.path().display(),
            reissue_advice(usage)
        )));
    };
    chain[..=own].rotate_right(1);
    Ok(CertifiedKey::new(chain, signer))
}

/// Returns the earliest expiry time of any certificate in `chain`, in Unix milliseconds, or `None`
/// if no certificate can be parsed.
pub fn expires_ms(chain: &[CertificateDer<'_>]) -> Option<u64> {
    // webpki exposes the expiry date only in an error, so verify at a time far in the future. Dates
    // are checked before anything else.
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

// Finds certificates, private keys and revocation lists in a file, which is either PEM or a single
// DER object.

/// The DER tag of a sequence, which is the first byte of every DER object read here.
const SEQUENCE: u8 = 0x30;

/// The common prefix of the PKCS#7 content type OIDs (1.2.840.113549.1.7), preceded by their length
/// byte.
const PKCS7: &[u8] = b"\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07";
/// The OID of password-based encryption (PBES2, 1.2.840.113549.1.5.13).
const PBES2: &[u8] = b"\x09\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
/// The number of leading bytes of a DER file that are searched for the PKCS#7 and PBES2 OIDs.
const HEAD_BYTES: usize = 32;

/// A file that is expected to contain certificates, a private key or revocation lists.
pub struct PkiFile {
    path: PathBuf,
    bytes: Vec<u8>,
    /// The contents, normalized to strict PEM.
    text: Vec<u8>,
}

impl PkiFile {
    /// Reads the file at `path`.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let bytes = text_file::read(path).map_err(|error| match path.try_exists() {
            Ok(false) => error.with_advice("correct the path, or put the PEM file there"),
            _ => error,
        })?;
        let text = match text_file::decode(&bytes) {
            Ok(text) => text,
            Err(_) if bytes.first() == Some(&SEQUENCE) => String::new(),
            Err(error) => return Err(FileError::new(path, format!("it is not DER, and {error}"))),
        };
        // PEM is often indented, or concatenated with `cat` from files that lack a final newline.
        let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
        let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n") + "\n";
        Ok(PkiFile { path: path.to_owned(), bytes, text: text.into_bytes() })
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the raw contents, which can be used to detect changes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the contents as strict PEM, for libraries that parse it themselves.
    pub fn pem(&self) -> &[u8] {
        &self.text
    }

    /// Parses the certificates as trusted authorities.
    ///
    /// # Errors
    /// Fails if the file has no certificate, or if a certificate is damaged.
    pub fn authorities(&self) -> Result<RootCertStore, FileError> {
        let mut roots = RootCertStore::empty();
        for (number, certificate) in (1..).zip(self.certificates()?) {
            let damaged = |_| self.error(format!("certificate {number} is damaged: copy it again"));
            roots.add(certificate).map_err(damaged)?;
        }
        Ok(roots)
    }

    /// Returns an error for each authority in `roots` whose signatures cannot be verified.
    pub fn weak_authorities(&self, roots: &RootCertStore) -> Vec<FileError> {
        let flaws = (1..).zip(&roots.roots).filter_map(|(number, authority)| {
            let why = diagnose_authority(&authority.subject_public_key_info)?;
            Some(self.error(format!("no certificate of authority {number} is accepted: {why}")))
        });
        flaws.collect()
    }

    /// Parses the certificate revocation lists.
    ///
    /// # Errors
    /// Fails if the file contains none.
    pub fn revocation_lists(
        &self,
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, FileError> {
        self.parse_all("revocation list", |der| Some(der.to_vec().into()))
    }

    /// Parses the private key. If the file has several, the first is returned.
    ///
    /// # Errors
    /// Fails if the file has no private key, or if the key is encrypted.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        match self.parse_all("private key", |der| PrivateKeyDer::try_from(der.to_vec()).ok()) {
            Ok(mut keys) => Ok(keys.remove(0)),
            Err(_) if self.has_section("ENCRYPTED PRIVATE KEY") || self.der_begins_with(PBES2) => {
                Err(self.encrypted_key_error())
            }
            Err(error) => Err(error),
        }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        self.parse_all("certificate", |der| {
            let certificate = CertificateDer::from(der.to_vec());
            webpki::anchor_from_trusted_cert(&certificate).is_ok().then_some(certificate)
        })
    }

    fn error(&self, why: String) -> FileError {
        FileError::new(&self.path, why)
    }

    /// Returns the path, quoted for use in a shell command.
    fn quoted_path(&self) -> String {
        let path = self.path.to_string_lossy();
        // Quoting fails only for NUL, which no path can contain.
        shlex::try_quote(&path).map_or_else(|_| path.to_string(), Into::into)
    }

    /// Parses all objects of one kind, and fails if there are none.
    fn parse_all<T: PemObject>(
        &self,
        kind: &str,
        from_der: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, FileError> {
        let all: Result<Vec<T>, _> = match self.der() {
            Some(der) => Ok(from_der(der).into_iter().collect()),
            None => T::pem_slice_iter(&self.text).collect(),
        };
        match all {
            Ok(all) if all.is_empty() => {
                Err(self.error(format!("no {kind}: {}", self.describe_contents())))
            }
            Ok(all) => Ok(all),
            // The legacy format for encrypted keys has PEM headers, on which the parser fails.
            Err(_) if contains_bytes(&self.text, b"\nProc-Type: 4,ENCRYPTED") => {
                Err(self.encrypted_key_error())
            }
            // Discard the library's error, because it may quote a line of a private key.
            Err(_) => Err(self.error(format!(
                "no {kind}: the text after a line -----BEGIN is damaged or cut off; copy the file \
                 again"
            ))),
        }
    }

    fn encrypted_key_error(&self) -> FileError {
        self.error(format!(
            "the private key is encrypted, and no passphrase is asked for: `openssl pkey -in {} -out \
             new.key` writes the key to use in its place",
            self.quoted_path()
        ))
    }

    /// Returns the contents if they look like DER rather than PEM.
    fn der(&self) -> Option<&[u8]> {
        let is_der =
            self.bytes.first() == Some(&SEQUENCE) && !contains_bytes(&self.bytes, b"-----BEGIN");
        is_der.then_some(&self.bytes)
    }

    /// Returns whether the file is DER and has `identifier` within its first [`HEAD_BYTES`] bytes.
    fn der_begins_with(&self, identifier: &[u8]) -> bool {
        self.der().is_some_and(|der| contains_bytes(&der[..der.len().min(HEAD_BYTES)], identifier))
    }

    /// Returns whether the file has a PEM section whose label ends with `label`.
    fn has_section(&self, label: &str) -> bool {
        contains_bytes(&self.text, format!("{label}-----\n").as_bytes())
    }

    /// Describes what the file contains, for an error about a missing object.
    fn describe_contents(&self) -> String {
        let file = self.quoted_path();
        let convert = |what: &str, command: String| {
            format!("it is {what}, which `openssl {command} -out new.pem` converts")
        };
        // PKCS#12 wraps the same content type, but starts with its version number, 3.
        let is_pkcs7 = self.der_begins_with(PKCS7);
        match () {
            () if is_pkcs7 && self.der_begins_with(b"\x02\x01\x03\x30") => {
                convert("PKCS#12", format!("pkcs12 -nodes -in {file}"))
            }
            () if is_pkcs7 => {
                convert("PKCS#7", format!("pkcs7 -print_certs -inform DER -in {file}"))
            }
            () if self.has_section("PKCS7") => {
                convert("PKCS#7", format!("pkcs7 -print_certs -in {file}"))
            }
            () if self.has_section("TRUSTED CERTIFICATE") => {
                convert("in OpenSSL's own form", format!("x509 -in {file}"))
            }
            () => self.other_content().to_owned(),
        }
    }

    /// Describes contents that no conversion can make usable.
    fn other_content(&self) -> &'static str {
        const SECTIONS: [(&str, &str); 6] = [
            ("OPENSSH PRIVATE KEY", "it has a key for SSH; name the key of the certificate"),
            (
                "PRIVATE KEY",
                "it has only a private key; are two files swapped, or is one left out?",
            ),
            ("CERTIFICATE", "it has only certificates; are two files swapped, or is one left out?"),
            (
                "CERTIFICATE REQUEST",
                "it has a certificate request; specify the certificate that was issued for it",
            ),
            ("PUBLIC KEY", "it has only a public key; name another file"),
            ("X509 CRL", "it has only a revocation list; name another file"),
        ];
        match SECTIONS.iter().find(|(label, _)| self.has_section(label)) {
            Some((_, what)) => what,
            None if self.text.trim_ascii().is_empty() => "the file is empty",
            None if self.der().is_some() => "it has something else in DER; are two files swapped?",
            None => "it is neither DER nor PEM (PEM has -----BEGIN ...----- on a line of its own)",
        }
    }
}

// Explains why a key or a certificate is rejected, and suggests a command that creates a valid one.

/// The supported types of signing key.
const SUPPORTED: &str = "RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, and Ed25519";

/// The length of the prefix that identifies an elliptic-curve key. The curve's OID follows it.
const ELLIPTIC_BYTES: usize = 9;
/// The length of an RSA algorithm identifier without its parameters.
const RSA_BYTES: usize = 11;

/// The role in which a certificate is presented.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Usage {
    /// Presented by a port that clients know by name or address.
    Server,
    /// Presented by a client, or by one node to another.
    Client,
}

fn contains_bytes(bytes: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(bytes, part).is_some()
}

/// Returns advice with a command that creates a new key and certificate, free of all the flaws that
/// this module reports.
fn reissue_advice(usage: Usage) -> String {
    let names = if usage == Usage::Server { " -addext subjectAltName=DNS:NAME" } else { "" };
    format!(
        "make another with `openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=NAME -CA \
         ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE{names} -keyout new.key -out new.pem`"
    )
}

/// Returns the type of a DER-encoded private or public key, if it is a well-known but unsupported
/// type.
fn unsupported_kind(key: &[u8]) -> Option<&'static str> {
    let kinds = [
        (&alg_id::ECDSA_P521[ELLIPTIC_BYTES..], "P-521"),
        (&alg_id::ECDSA_P256K1[ELLIPTIC_BYTES..], "secp256k1"),
        (&alg_id::ED448[..], "Ed448"),
        (&alg_id::RSA_PSS_SHA256[..RSA_BYTES], "RSA-PSS"),
    ];
    kinds.into_iter().find(|(identifier, _)| contains_bytes(key, identifier)).map(|(_, kind)| kind)
}

/// Explains why a private key cannot be used for signing. `file` is the key's shell-quoted path.
fn diagnose_key(key: &PrivateKeyDer<'_>, file: &str, usage: Usage) -> String {
    let der = key.secret_der();
    let curves = [alg_id::ECDSA_P256, alg_id::ECDSA_P384];
    if curves.iter().any(|curve| contains_bytes(der, &curve[ELLIPTIC_BYTES..])) {
        return format!(
            "the key lacks its public half, or is damaged: `openssl ec -conv_form uncompressed -in \
             {file} -out new.key` adds that"
        );
    }
    let is_rsa =
        matches!(key, PrivateKeyDer::Pkcs1(_)) || contains_bytes(der, &alg_id::RSA_ENCRYPTION);
    // An RSA private key takes about 1,200 bytes at 2048 bits, and about 2,350 bytes at 4096 bits.
    let kind = match (unsupported_kind(der), der.len()) {
        (Some(kind), _) => kind,
        (None, ..1150) if is_rsa => "RSA with fewer than 2048 bits",
        (None, 2450..) if is_rsa => "RSA with more than 4096 bits",
        (None, _) => "damaged, or of an uncommon type",
    };
    format!("the key is {kind}, and only {SUPPORTED} are supported: {}", reissue_advice(usage))
}

/// Explains why signatures made by an authority with this public key cannot be verified, if that is
/// the case.
fn diagnose_authority(key: &[u8]) -> Option<String> {
    let is_short = contains_bytes(key, &alg_id::RSA_ENCRYPTION) && key.len() < 2048 / 8;
    let kind = unsupported_kind(key).or(is_short.then_some("RSA with fewer than 2048 bits"))?;
    Some(format!("its key is {kind}, and only {SUPPORTED} are supported"))
}

/// Explains why the first certificate of `chain` would be rejected even by peers that trust its
/// authority. Returns `None` if there is no such flaw.
pub fn find_flaw(chain: &[CertificateDer<'_>], usage: Usage, now: UnixTime) -> Option<String> {
    let purpose = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    let checked = EndEntityCert::try_from(chain.first()?).and_then(|certificate| {
        // webpki looks for the issuer last, so `UnknownIssuer` means that the other checks passed.
        match certificate.verify_for_usage(&[], &[], &[], now, purpose, None, None) {
            Ok(_) | Err(webpki::Error::UnknownIssuer) => {}
            Err(error) => return Err(error),
        }
        // Verify against a dummy name, because the error lists the names that the certificate has.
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
    Some(format!("{cause}; {}", reissue_advice(usage)))
}

const NO_NAMES: &str = "it has no subjectAltName, and its common name (CN) is ignored";

/// Explains why a certificate was rejected and how to fix it. `usage` is the role in which it was
/// presented.
pub fn explain(refusal: &CertificateError, usage: Usage) -> String {
    let cause = match refusal {
        CertificateError::UnknownIssuer => {
            return "it was not issued by a known authority: add its authority to the file of authorities, \
                    or the intermediate certificates to its own file"
                .to_owned();
        }
        CertificateError::NotValidForNameContext { expected, presented }
            if !presented.is_empty() =>
        {
            // The library formats names like `DnsName("a.example")`, so strip the wrapper.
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
        CertificateError::NotValidYetContext { not_before, .. } => not_yet_valid(*not_before),
        CertificateError::InvalidPurposeContext { .. } => wrong_purpose(usage),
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
    format!("{cause}; {}", reissue_advice(usage))
}

/// Describes a webpki error for the operator.
fn cause(error: &webpki::Error, usage: Usage) -> String {
    match error {
        webpki::Error::CertExpired { not_after, .. } => expired(*not_after),
        webpki::Error::CertNotValidYet { not_before, .. } => not_yet_valid(*not_before),
        webpki::Error::RequiredEkuNotFoundContext(_) => wrong_purpose(usage),
        webpki::Error::InvalidCertValidity => "it has expired before it began".to_owned(),
        webpki::Error::UnsupportedCertVersion => {
            "it is X.509 version 1, as openssl x509 -req makes it without -extfile, and only \
             version 3 is supported"
                .to_owned()
        }
        webpki::Error::CaUsedAsEndEntity => {
            "it is a CA certificate (CA:TRUE), as openssl req -x509 makes it by default".to_owned()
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
    format!("it has expired at {}", format_time(at))
}

fn not_yet_valid(until: UnixTime) -> String {
    format!("it is not valid before {}, or a clock is wrong", format_time(until))
}

fn wrong_purpose(usage: Usage) -> String {
    let purpose = if usage == Usage::Server { "serverAuth" } else { "clientAuth" };
    format!("its extendedKeyUsage lacks {purpose}")
}

fn format_time(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn expires_ms_returns_the_earliest_expiry_in_a_chain() {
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
