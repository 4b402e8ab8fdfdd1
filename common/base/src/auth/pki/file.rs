//! Finds certificates, private keys and revocation lists in a file: PEM, or one of them in DER.

use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::flaws::{self, has};
use crate::input::text_file::{self, FileError};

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
            let why = flaws::of_authority(&authority.subject_public_key_info)?;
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

    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        self.all("certificate", |der| {
            let certificate = CertificateDer::from(der.to_vec());
            webpki::anchor_from_trusted_cert(&certificate).is_ok().then_some(certificate)
        })
    }

    pub(super) fn error(&self, why: String) -> FileError {
        FileError::new(&self.path, why)
    }

    /// The path as a word of a command line.
    pub(super) fn word(&self) -> String {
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
