//! A node's sockets, and the addresses at which others reach them.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

/// The sockets of a server or load balancer. The caller binds them, because it chooses the ports.
#[derive(Debug)]
pub struct Sockets {
    /// The listener for clients.
    pub client: TcpListener,
    /// A load balancer's additional client listeners, on other addresses and ports.
    pub extra_clients: Vec<TcpListener>,
    /// The socket for servers and load balancers.
    pub peer: UdpSocket,
    /// The HTTP listener, if the node serves HTTP.
    pub http: Option<TcpListener>,
    /// The Sentinel listener, if the node is a load balancer that serves Sentinel's protocol.
    pub sentinel: Option<TcpListener>,
    /// The address at which clients reach this node.
    pub client_address: SocketAddr,
    /// The address at which servers and load balancers reach this node.
    pub peer_address: SocketAddr,
    /// The address of the node's metrics and, for a load balancer, its dashboard.
    pub http_address: Option<SocketAddr>,
}

impl Sockets {
    /// Wraps sockets that are reachable at their bound addresses, and makes them nonblocking.
    ///
    /// # Errors
    /// Fails if a socket has no local address or cannot be made nonblocking.
    pub fn new(client: TcpListener, peer: UdpSocket) -> io::Result<Self> {
        client.set_nonblocking(true)?;
        peer.set_nonblocking(true)?;
        let client_address = client.local_addr()?;
        let peer_address = peer.local_addr()?;
        let http = None;
        let http_address = None;
        Ok(Sockets {
            client,
            extra_clients: Vec::new(),
            peer,
            http,
            sentinel: None,
            client_address,
            peer_address,
            http_address,
        })
    }

    /// Adds an HTTP listener. If it listens on all addresses, it is advertised at the client IP
    /// address.
    #[must_use]
    pub fn with_http(mut self, http: Option<TcpListener>) -> Self {
        let mut address = http.as_ref().and_then(|socket| socket.local_addr().ok());
        if let Some(address) = address.as_mut().filter(|address| address.ip().is_unspecified()) {
            address.set_ip(self.client_address.ip());
        }
        (self.http, self.http_address) = (http, address);
        self
    }

    /// Overrides the IP addresses at which others reach the sockets, keeping the ports. This is
    /// needed, for example, when a container's network forwards traffic from its host's address.
    #[must_use]
    pub fn with_advertised_ips(mut self, client: IpAddr, peer: IpAddr) -> Self {
        self.client_address.set_ip(client);
        self.peer_address.set_ip(peer);
        self
    }
}
