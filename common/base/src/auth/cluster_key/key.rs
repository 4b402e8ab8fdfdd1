//! The cluster key: 32 secret bytes shared by every process of a cluster.
//!
//! During a key rotation, the file holds several keys, one per line. A process presents the first
//! key to its peers and accepts all of them. A rotation has three steps, each of which must reach
//! all hosts before the next one begins:
//!
//! 1. Add the new key as the second line, so that it is accepted.
//! 2. Swap the two lines, so that the new key is presented.
//! 3. Remove the old key.
//!
//! Instead of keys, the file can name certificates. See `certificates.rs`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs, io};

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{AccessFlags, access};
use ring::hkdf;
use ring::rand::{SecureRandom as _, SystemRandom};

use super::certificates::Certificates;
use super::error::KeyError;
use crate::input::text_file;
use crate::os::files;

const KEY_BYTES: usize = 32;

/// The maximum number of keys in a file. A rotation needs two.
const MAX_KEYS: usize = 4;

/// The HKDF salt, which separates the keys derived here from any other use of the same secret.
const SALT: &[u8] = b"store cluster key 1";

/// The secret that proves that a process belongs to the cluster. All link keys are derived from it
/// with HKDF, and the secret itself is never sent.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    /// The key that this process presents to its peers.
    own: [u8; KEY_BYTES],
    /// Additional keys that are accepted from peers.
    also_accepted: Vec<[u8; KEY_BYTES]>,
    /// The certificates, if the key file names any. Peers are then authenticated by certificate
    /// only, and `own` is a secret private to this host.
    pub certificates: Option<Arc<Certificates>>,
}

impl ClusterKey {
    /// Generates a random key.
    ///
    /// # Panics
    /// Panics if the system cannot provide random bytes.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0; KEY_BYTES];
        SystemRandom::new().fill(&mut bytes).expect("the system's random source failed");
        Self::from_bytes(bytes)
    }

    /// Creates a key from the given bytes, for example in a test.
    #[must_use]
    pub fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self { own: bytes, also_accepted: Vec::new(), certificates: None }
    }

    /// Reads a key file like [`read`](Self::read), and logs a warning if the file is
    /// [exposed](Self::exposure) to other users.
    ///
    /// # Errors
    /// Returns a [`KeyError`], whose message names the file and suggests a fix.
    pub fn load(path: &Path) -> Result<Self, KeyError> {
        let key = Self::read(path)?;
        if let Some((mode, remedy)) = Self::exposure(path).filter(|_| !key.is_certificate()) {
            tracing::warn!(
                path = %path.display(),
                mode = format_args!("{mode:o}"),
                "others can read the cluster key: {remedy}"
            );
        }
        Ok(key)
    }

    /// If users other than the owner have access to the key file, returns the file's mode and
    /// advice on fixing it. A file owned by root may be readable by its group, as is usual for
    /// container secrets.
    pub fn exposure(path: &Path) -> Option<(u32, String)> {
        let file = fs::metadata(path).ok()?;
        let mode = file.mode() & 0o777;
        let is_owned_by_root = file.uid() == 0;
        if mode & (if is_owned_by_root { 0o037 } else { 0o077 }) == 0 {
            return None;
        }
        let quoted = path.to_string_lossy();
        let quoted = shlex::try_quote(&quoted).ok()?;
        let remedy = if statvfs(path).is_ok_and(|disk| disk.flags().contains(FsFlags::ST_RDONLY)) {
            "it is mounted read-only, so change its mode where it comes from; in Kubernetes, give \
             the secret defaultMode: 0440, and the pod an fsGroup"
                .to_owned()
        } else if is_owned_by_root && access(path, AccessFlags::W_OK).is_err() {
            // Do not suggest mode 600 here, because then only root could read the file.
            format!("as root, give it to the group of the nodes' user, and run chmod 640 {quoted}")
        } else {
            format!("chmod 600 {quoted}")
        };
        Some((mode, remedy))
    }

    /// Reads a key file, which contains either one line of 64 hexadecimal digits per key, or the
    /// names of certificate files. Lines that start with `#` are comments.
    ///
    /// # Errors
    /// Returns a [`KeyError`], whose message names the file and suggests a fix.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let read = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => KeyError::Missing { path: path.to_owned() },
            io::ErrorKind::InvalidData => {
                KeyError::Malformed { path: path.to_owned(), why: "it is not saved as UTF-8 text" }
            }
            _ => KeyError::Read { path: path.to_owned(), source },
        };
        let text = text_file::read_decoded(path).map_err(read)?;
        if Certificates::are_named_in(&text) {
            let read = Certificates::read(&text, files::parent_dir(path))
                .map_err(|why| KeyError::Certificates { path: path.to_owned(), why })?;
            return Ok(Self {
                own: read.secret,
                also_accepted: Vec::new(),
                certificates: Some(read.into()),
            });
        }
        parse(text.as_bytes()).map_err(|why| KeyError::Malformed { path: path.to_owned(), why })
    }

    /// Reads the key file, or creates it with a new key. If several processes call this
    /// concurrently, they all get the same key.
    ///
    /// # Errors
    /// Returns a [`KeyError`], whose message names the file and suggests a fix.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyError> {
        match Self::load(path) {
            Err(KeyError::Missing { .. }) => {}
            other => return other,
        }
        let key = Self::generate();
        match files::create(path, key.to_text().as_bytes()) {
            Ok(()) => Ok(key),
            // Another process created the file first, so use its key.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Self::load(path),
            Err(source) => Err(KeyError::Write { path: path.to_owned(), source }),
        }
    }

    fn to_text(&self) -> String {
        let mut text = hex(&self.own);
        text.push('\n');
        text
    }

    /// Returns whether this host authenticates with a certificate instead of a shared key.
    pub fn is_certificate(&self) -> bool {
        self.certificates.is_some()
    }

    /// Returns whether this host uses a certificate that expires within two weeks.
    pub fn expires_soon(&self) -> bool {
        self.certificates.as_ref().is_some_and(|certificates| certificates.expire_soon())
    }

    /// Returns the expiry time of this host's certificate chain in Unix milliseconds, if it uses
    /// one.
    pub fn expires_ms(&self) -> Option<u64> {
        crate::auth::pki::expires_ms(&self.certificates.as_ref()?.own.cert)
    }

    /// Iterates over the accepted keys, each as a separate `ClusterKey`. The first is the key that
    /// this process presents to its peers.
    pub fn each(&self) -> impl Iterator<Item = ClusterKey> {
        std::iter::once(self.own).chain(self.also_accepted.iter().copied()).map(Self::from_bytes)
    }

    /// Returns a short fingerprint for comparing the keys of two hosts. It reveals nothing about
    /// the key.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex(&self.derive::<4>(&[b"fingerprint"]))
    }

    /// Derives a secret for the given `purpose`. The result reveals nothing about the key.
    pub fn derive<const N: usize>(&self, purpose: &[&[u8]]) -> [u8; N] {
        let mut out = [0; N];
        hkdf::Salt::new(hkdf::HKDF_SHA256, SALT)
            .extract(&self.own)
            .expand(purpose, Length(N))
            .and_then(|okm| okm.fill(&mut out))
            .expect("N is within HKDF's limit of 8160 bytes");
        out
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({})", self.fingerprint())
    }
}

/// An HKDF output length in bytes.
struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn hex(bytes: &[u8]) -> String {
    use fmt::Write as _;
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}

fn parse(text: &[u8]) -> Result<ClusterKey, &'static str> {
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let lines = lines.filter(|line| !matches!(line.first(), None | Some(b'#')));
    let keys: Result<Vec<_>, _> = lines.map(parse_hex_key).collect();
    match &keys?[..] {
        [] => Err("it is empty"),
        [_, rest @ ..] if rest.len() >= MAX_KEYS => Err("it has too many lines"),
        [own, rest @ ..] => {
            Ok(ClusterKey { own: *own, also_accepted: rest.to_vec(), certificates: None })
        }
    }
}

fn parse_hex_key(digits: &[u8]) -> Result<[u8; KEY_BYTES], &'static str> {
    if digits.len() != KEY_BYTES * 2 {
        return Err("a line has the wrong length");
    }
    let mut key = [0; KEY_BYTES];
    for (byte, pair) in key.iter_mut().zip(digits.as_chunks::<2>().0) {
        let digit = |at: usize| {
            char::from(pair[at]).to_digit(16).ok_or("it contains non-hexadecimal characters")
        };
        *byte = u8::try_from(digit(0)? * 16 + digit(1)?).expect("two hex digits fit in a byte");
    }
    Ok(key)
}
