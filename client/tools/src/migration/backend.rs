//! Connects to a store behind the migration proxy on behalf of the proxy's clients.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use client_core::connection::access::{Access, Stream};
use protocol::memcached::UNAUTHENTICATED;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::login;
use super::sentinel::Sentinel;

/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default, Debug)]
pub(super) struct Backend {
    pub(super) addresses: Vec<SocketAddr>,
    /// The settings for connecting to the store. Connections made on behalf of a client use only
    /// the TLS settings, because each client supplies its own login.
    pub(super) access: Access,
}

/// The properties of a store, as found by `Backend::check`.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackendInfo {
    /// The local address that this host uses to reach the store.
    pub(super) local_ip: IpAddr,
    pub(super) asks_for_login: bool,
}

impl Backend {
    /// Connects to the store and replays the client's `login`, if any.
    pub(super) async fn connect(&self, login: Option<&[u8]>) -> io::Result<Stream> {
        let (mut store, _) = self.dial().await?;
        match login {
            Some(login) if !login::is_accepted(&login::ask(&mut store, login).await?) => {
                Err(self.access.wrong_password())
            }
            _ => Ok(store),
        }
    }

    async fn dial(&self) -> io::Result<(Stream, IpAddr)> {
        let dialled = timeout(CONNECT_TIMEOUT, async {
            let store = TcpStream::connect(&self.addresses[..]).await?;
            store.set_nodelay(true)?;
            let own = store.local_addr()?.ip().to_canonical();
            let address = store.peer_addr()?;
            Ok((self.access.secure(address, store).await?, own))
        });
        dialled.await?
    }

    /// Checks that the store either replies as the proxy expects or asks for a login.
    ///
    /// # Errors
    /// Returns a description of the problem, phrased as the end of a sentence.
    pub(super) async fn check(&self) -> Result<BackendInfo, String> {
        let at = self.addresses.first().ok_or("has no address")?;
        let dialled = self.dial().await;
        let (mut store, local_ip) =
            dialled.map_err(|error| format!("at {at} cannot be reached: {error}"))?;
        let end = Sentinel::new(b'm');
        match login::ask(&mut store, &end.request).await {
            Ok(reply) if reply == end.reply => Ok(BackendInfo { local_ip, asks_for_login: false }),
            Ok(reply) if reply.starts_with(UNAUTHENTICATED.as_bytes()) => {
                Ok(BackendInfo { local_ip, asks_for_login: true })
            }
            Ok(_) => Err(format!("at {at} is too old, or demands TLS")),
            Err(error) => Err(format!(
                "at {at} does not answer, or demands TLS: {}",
                self.access.explain(error)
            )),
        }
    }
}
