//! The sockets at which a port listens.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll};

use base::os::handover::{self, Listening};
use tokio::net::{TcpListener, TcpStream};

use crate::access::{BACKLOG, ClientAddress, UnixSocket};
use crate::config::PortConfig;

/// They close when this is dropped.
pub(super) struct ListeningSockets {
    tcp: Vec<(Arc<TcpListener>, Listening)>,
    unix: Option<Arc<UnixSocket>>,
    /// The socket that was asked last. They take turns, so a flood at one cannot shut the others.
    turn: usize,
}

impl ListeningSockets {
    /// Takes all but the `first` out of `config`, so that its clones keep none open.
    pub(super) fn take(first: TcpListener, config: &mut PortConfig) -> Self {
        let all = [Arc::new(first)].into_iter().chain(config.further_sockets.drain(..));
        let tcp = all.map(|socket| {
            // If this fails, the backlog stays shorter, and clients beyond it retry.
            let _ = socket2::SockRef::from(&socket).listen(BACKLOG);
            let listening = handover::listening(&socket);
            (socket, listening)
        });
        ListeningSockets { tcp: tcp.collect(), unix: config.unix_socket.take(), turn: 0 }
    }

    /// Closes them. Returns the thread that removes the file of a Unix socket.
    pub(super) fn close(self) -> Option<tokio::task::JoinHandle<()>> {
        self.unix.map(|socket| tokio::task::spawn_blocking(move || drop(socket)))
    }

    /// Whether other hosts can reach any of them.
    pub(super) fn are_reachable(&self) -> bool {
        self.tcp.iter().flat_map(|(it, _)| it.local_addr()).any(|at| !at.ip().is_loopback())
    }

    pub(super) fn descriptors(&self) -> Vec<RawFd> {
        let tcp = self.tcp.iter().map(|(it, _)| it.as_raw_fd());
        tcp.chain(self.unix.as_deref().map(UnixSocket::descriptor)).collect()
    }

    pub(super) fn poll_accept(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<(TcpStream, ClientAddress)>> {
        let count = self.tcp.len() + 1;
        for _ in 0..count {
            self.turn = (self.turn + 1) % count;
            let accepted = match (self.tcp.get(self.turn), &self.unix) {
                (Some((tcp, _)), _) => tcp.poll_accept(cx).map_ok(|(it, from)| (it, from.into())),
                (None, Some(unix)) => unix.poll_accept(cx),
                (None, None) => Poll::Pending,
            };
            if accepted.is_ready() {
                return accepted;
            }
        }
        Poll::Pending
    }
}

/// The listening sockets of a port, in the words of `INFO`.
pub(super) fn describe(first: &TcpListener, config: &PortConfig) -> Vec<String> {
    let further = config.further_sockets.iter().map(|socket| socket.local_addr());
    let addresses = [first.local_addr()].into_iter().chain(further).flatten();
    let tcp = addresses.map(|at| format!("name=tcp,bind={},port={}", at.ip(), at.port()));
    let unix = config.unix_socket.iter().map(|it| format!("name=unix,bind={}", it.path.display()));
    tcp.chain(unix).collect()
}
