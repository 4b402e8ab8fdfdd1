//! Certificates and private keys, for ports, clients and links between nodes alike.
//!
//! The TLS library accepts less than OpenSSL does, and its errors name no remedy. So this module
//! reads the forms that need no further secret, and says of everything else what it is and which
//! command mends it.
//!
//! `tests/shipping/certificates.rs` runs the commands in these messages.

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
        .map_err(|_| key.error(flaw_of_key(&private, &key.word(), usage)))?;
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
            make_another(usage)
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

// Finds certificates, private keys and revocation lists in a file: PEM, or one of them in DER.

/// The first byte of everything in DER that is read here: the tag of a sequence.
const SEQUENCE: u8 = 0x30;

/// The beginning of the identifiers of PKCS#7's contents (1.2.840.113549.1.7), with their length.
const PKCS7: &[u8] = b"\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07";
/// The identifier of encryption with a password (PBES2, 1.2.840.113549.1.5.13).
const PBES2: &[u8] = b"\x09\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
/// In DER, these identifiers are within so many first bytes.
const HEAD_BYTES: usize = 32;

/// A file that should have certificates, a private key, or revocation lists.
pub struct PkiFile {
    path: PathBuf,
    bytes: Vec<u8>,
    /// The same as PEM in its strict form.
    text: Vec<u8>,
}

impl PkiFile {
    /// Reads the file.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let bytes = text_file::read(path)?;
        // PEM is often indented, or joined by `cat` from files without a last line end.
        let text = String::from_utf8_lossy(&text_file::decode(&bytes))
            .replace('\u{feff}', "")
            .replace("----------BEGIN", "-----\n-----BEGIN");
        let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n") + "\n";
        Ok(PkiFile { path: path.to_owned(), bytes, text: text.into_bytes() })
    }

    /// Where the file is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The content, which shows whether the file has changed.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The content as PEM in its strict form, for libraries that read it themselves.
    pub fn pem(&self) -> &[u8] {
        &self.text
    }

    /// The certificates as authorities.
    ///
    /// # Errors
    /// There is none, or one is damaged.
    pub fn authorities(&self) -> Result<RootCertStore, FileError> {
        let mut roots = RootCertStore::empty();
        for (number, certificate) in (1..).zip(self.certificates()?) {
            let damaged = |_| self.error(format!("certificate {number} is damaged: copy it again"));
            roots.add(certificate).map_err(damaged)?;
        }
        Ok(roots)
    }

    /// What to say about authorities whose signatures cannot be checked.
    pub fn weak_authorities(&self, roots: &RootCertStore) -> Vec<FileError> {
        let flaws = (1..).zip(&roots.roots).filter_map(|(number, authority)| {
            let why = flaw_of_authority(&authority.subject_public_key_info)?;
            Some(self.error(format!("no certificate of authority {number} is accepted: {why}")))
        });
        flaws.collect()
    }

    /// The lists of revoked certificates.
    ///
    /// # Errors
    /// There is none.
    pub fn revocation_lists(
        &self,
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, FileError> {
        self.all("revocation list", |der| Some(der.to_vec().into()))
    }

    /// The private key; the first one, if there are several.
    ///
    /// # Errors
    /// There is none, or it is encrypted.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileError> {
        match self.all("private key", |der| PrivateKeyDer::try_from(der.to_vec()).ok()) {
            Ok(mut keys) => Ok(keys.remove(0)),
            Err(_) if self.has_section("ENCRYPTED PRIVATE KEY") || self.der_begins_with(PBES2) => {
                Err(self.encrypted())
            }
            Err(error) => Err(error),
        }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        self.all("certificate", |der| {
            let certificate = CertificateDer::from(der.to_vec());
            webpki::anchor_from_trusted_cert(&certificate).is_ok().then_some(certificate)
        })
    }

    fn error(&self, why: String) -> FileError {
        FileError::new(&self.path, why)
    }

    /// The path as a word of a command line.
    fn word(&self) -> String {
        let path = self.path.to_string_lossy();
        // Quoting fails only for NUL, which no path can contain.
        shlex::try_quote(&path).map_or_else(|_| path.to_string(), Into::into)
    }

    /// All objects of one kind, at least one.
    fn all<T: PemObject>(
        &self,
        kind: &str,
        from_der: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, FileError> {
        let all: Result<Vec<T>, _> = match self.der() {
            Some(der) => Ok(from_der(der).into_iter().collect()),
            None => T::pem_slice_iter(&self.text).collect(),
        };
        match all {
            Ok(all) if all.is_empty() => Err(self.error(format!("no {kind}: {}", self.content()))),
            Ok(all) => Ok(all),
            // The older form of encrypted keys has headers, at which all reading ends.
            Err(_) if has(&self.text, b"\nProc-Type: 4,ENCRYPTED") => Err(self.encrypted()),
            // The library's error may quote a line of a key.
            Err(_) => Err(self.error(format!(
                "no {kind}: the text after a line -----BEGIN is damaged or cut off; copy the file \
                 again"
            ))),
        }
    }

    fn encrypted(&self) -> FileError {
        self.error(format!(
            "the private key is encrypted, and no passphrase is asked for: `openssl pkey -in {} -out \
             new.key` writes the key to use in its place",
            self.word()
        ))
    }

    fn der(&self) -> Option<&[u8]> {
        let is_der = self.bytes.first() == Some(&SEQUENCE) && !has(&self.bytes, b"-----BEGIN");
        is_der.then_some(&self.bytes)
    }

    fn der_begins_with(&self, identifier: &[u8]) -> bool {
        self.der().is_some_and(|der| has(&der[..der.len().min(HEAD_BYTES)], identifier))
    }

    /// Whether there is a PEM section whose label ends like this.
    fn has_section(&self, label: &str) -> bool {
        has(&self.text, format!("{label}-----\n").as_bytes())
    }

    /// What the file has instead of what is wanted.
    fn content(&self) -> String {
        let file = self.word();
        let convert = |what: &str, command: String| {
            format!("it is {what}, which `openssl {command} -out new.pem` converts")
        };
        // PKCS#12 wraps the same content, after its version 3.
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

    fn other_content(&self) -> &'static str {
        const SECTIONS: [(&str, &str); 6] = [
            ("OPENSSH PRIVATE KEY", "it has a key for SSH; name the key of the certificate"),
            (
                "PRIVATE KEY",
                "it has only a private key; are two files swapped, or is one left out?",
            ),
            ("CERTIFICATE", "it has only certificates; are two files swapped, or is one left out?"),
            ("CERTIFICATE REQUEST", "it has a request for one; name what the authority made of it"),
            ("PUBLIC KEY", "it has only a public key; name another file"),
            ("X509 CRL", "it has only a revocation list; name another file"),
        ];
        match SECTIONS.iter().find(|(label, _)| self.has_section(label)) {
            Some((_, what)) => what,
            None if self.text.trim_ascii().is_empty() => "the file is empty",
            None if self.der().is_some() => "it has something else in DER; are two files swapped?",
            None => "it is neither DER nor PEM, which has -----BEGIN ...----- on a line of its own",
        }
    }
}

// Says why a key or a certificate is refused, and which command makes a better one.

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

fn has(bytes: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(bytes, part).is_some()
}

/// Advises a command for a new key and its certificate. Neither has any flaw that is named here.
fn make_another(usage: Usage) -> String {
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
fn flaw_of_key(key: &PrivateKeyDer<'_>, file: &str, usage: Usage) -> String {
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
fn flaw_of_authority(key: &[u8]) -> Option<String> {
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
