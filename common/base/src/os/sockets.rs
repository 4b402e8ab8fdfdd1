//! The sockets of a node, and where others reach them.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

/// The sockets of a server or load balancer. The caller binds them, because it chooses the ports.
#[derive(Debug)]
pub struct Sockets {
    /// For clients.
    pub client: TcpListener,
    /// For the clients of a load balancer, at further addresses and ports.
    pub further: Vec<TcpListener>,
    /// For servers and load balancers.
    pub peer: UdpSocket,
    /// For HTTP, if the node serves it.
    pub http: Option<TcpListener>,
    /// For Sentinel's protocol, if a load balancer serves it.
    pub sentinel: Option<TcpListener>,
    /// Where clients reach this node.
    pub client_address: SocketAddr,
    /// Where servers and load balancers reach it.
    pub peer_address: SocketAddr,
    /// Where its metrics are, and the dashboard of a load balancer.
    pub http_address: Option<SocketAddr>,
}

impl Sockets {
    /// Takes sockets that are reached where they are bound. Neither may block.
    ///
    /// # Errors
    /// A socket has no address, or cannot be set not to block.
    pub fn new(client: TcpListener, peer: UdpSocket) -> io::Result<Self> {
        client.set_nonblocking(true)?;
        peer.set_nonblocking(true)?;
        let (client_address, peer_address) = (client.local_addr()?, peer.local_addr()?);
        let (http, http_address) = (None, None);
        Ok(Sockets {
            client,
            further: Vec::new(),
            peer,
            http,
            sentinel: None,
            client_address,
            peer_address,
            http_address,
        })
    }

    /// The same sockets with one for HTTP. If that listens on all addresses, it is reached at the
    /// one for clients.
    #[must_use]
    pub fn with_http(mut self, http: Option<TcpListener>) -> Self {
        let mut address = http.as_ref().and_then(|socket| socket.local_addr().ok());
        if let Some(address) = address.as_mut().filter(|address| address.ip().is_unspecified()) {
            address.set_ip(self.client_address.ip());
        }
        (self.http, self.http_address) = (http, address);
        self
    }

    /// The same sockets, which others reach at other IP addresses, by the same ports. A container's
    /// network, for example, passes on what comes to the address of its host.
    #[must_use]
    pub fn reached_at(mut self, client: IpAddr, peer: IpAddr) -> Self {
        self.client_address.set_ip(client);
        self.peer_address.set_ip(peer);
        self
    }
}
