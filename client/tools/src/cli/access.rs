//! The options for logging in and for TLS, shared by the `client` and `store` commands.

use std::path::PathBuf;

use clap::Args;
use client_core::connection::access::AccessArgs;

/// Command-line options for logging in and for TLS.
#[derive(Args, Clone, Default, Debug)]
pub struct AccessOptions {
    /// Log in as the first user listed in FILE, which has lines of the form `name:password`
    #[arg(long, global = true, env = "STORE_LOGIN", hide_env_values = true, value_name = "FILE")]
    login: Option<PathBuf>,
    /// Use TLS, and trust the certificate authorities in FILE (PEM)
    #[arg(long, global = true, env = "STORE_TLS_CA", hide_env_values = true, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Name to expect in the servers' certificates. Needed if a certificate contains neither the
    /// host name that you specified nor the server's IP address
    #[arg(
        long,
        global = true,
        env = "STORE_TLS_NAME",
        hide_env_values = true,
        value_name = "NAME"
    )]
    tls_name: Option<String>,
    /// Present the client certificate and private key in FILE (PEM)
    #[arg(
        long,
        global = true,
        env = "STORE_TLS_IDENTITY",
        hide_env_values = true,
        value_name = "FILE"
    )]
    tls_identity: Option<PathBuf>,
}

impl AccessOptions {
    /// Returns the options in the form that the client library reads.
    pub fn to_args(&self) -> AccessArgs {
        let AccessOptions { login, tls_ca, tls_name, tls_identity } = self.clone();
        AccessArgs { login, tls_ca, tls_name, tls_identity }
    }
}
