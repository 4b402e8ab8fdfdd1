//! The login and the TLS that a `redis://` or `rediss://` URL asks for.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use base::input::RedisUrl;

use super::{Access, AccessArgs};

/// Where Debian, Red Hat, SUSE and Alpine keep the authorities that they trust.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

impl AccessArgs {
    /// Reads the files, for a cluster with these addresses as they were typed. A URL among them adds
    /// its login, unless [`login`](Self::login) is set. `rediss://` trusts the system's authorities,
    /// unless [`tls_ca`](Self::tls_ca) is set.
    ///
    /// # Errors
    /// A file or a URL cannot be used.
    pub fn read_for(&self, addresses: &[impl AsRef<str>]) -> io::Result<Access> {
        let mut args = self.clone();
        if args.tls_ca.is_none() && url_among(addresses)?.is_some_and(|url| url.is_tls) {
            args.tls_ca = Some(system_authorities()?);
        }
        args.read()?.completed_by(addresses)
    }
}

impl Access {
    /// Adds the host names of these addresses, and what only their URLs ask for.
    pub(crate) fn completed_by(mut self, addresses: &[impl AsRef<str>]) -> io::Result<Self> {
        if let Some(url) = url_among(addresses)? {
            if url.is_tls && !self.is_by_tls() {
                let args = AccessArgs { tls_ca: Some(system_authorities()?), ..Default::default() };
                self = Access { user: self.user, ..args.read()? };
            }
            if let Some((name, password)) = url.login.filter(|_| !self.is_by_login()) {
                self = self.with_user(if name.is_empty() { "default" } else { &name }, &password);
            }
        }
        Ok(self.with_host_names(addresses))
    }
}

fn url_among(addresses: &[impl AsRef<str>]) -> io::Result<Option<RedisUrl>> {
    RedisUrl::among(addresses).map_err(|why| io::Error::new(ErrorKind::InvalidInput, why))
}

fn system_authorities() -> io::Result<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let usual = || SYSTEM_AUTHORITIES.iter().map(PathBuf::from).find(|path| path.exists());
    named.map(PathBuf::from).or_else(usual).ok_or_else(|| {
        let why = "rediss:// needs the authority of the certificate, and this system has none: \
                   name its file in the variable SSL_CERT_FILE";
        io::Error::new(ErrorKind::NotFound, why)
    })
}
