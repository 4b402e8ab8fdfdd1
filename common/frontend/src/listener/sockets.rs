//! The listening sockets of a port.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll};

use base::os::handover::{self, Listening};
use tokio::net::{TcpListener, TcpStream};

use crate::access::{BACKLOG, ClientAddress, UnixSocket};
use crate::config::PortConfig;

/// A port's TCP and Unix listeners, which are closed on drop.
pub(super) struct ListeningSockets {
    tcp: Vec<(Arc<TcpListener>, Listening)>,
    unix: Option<Arc<UnixSocket>>,
    /// The index of the listener that was polled last. Listeners are polled round-robin, so a flood
    /// on one cannot starve the others.
    turn: usize,
}

impl ListeningSockets {
    /// Combines `first` with the listeners in `config`, removing them from it so that its clones do
    /// not keep them open.
    pub(super) fn take(first: TcpListener, config: &mut PortConfig) -> Self {
        let all = [Arc::new(first)].into_iter().chain(config.extra_listeners.drain(..));
        let tcp = all.map(|socket| {
            // If this fails, the backlog stays shorter, and clients that overflow it retry.
            let _ = socket2::SockRef::from(&socket).listen(BACKLOG);
            let listening = handover::register_listener(&socket);
            (socket, listening)
        });
        ListeningSockets { tcp: tcp.collect(), unix: config.unix_socket.take(), turn: 0 }
    }

    /// Closes the listeners. Returns the blocking task that removes the Unix socket's file, if
    /// there is one.
    pub(super) fn close(self) -> Option<tokio::task::JoinHandle<()>> {
        self.unix.map(|socket| tokio::task::spawn_blocking(move || drop(socket)))
    }

    /// Returns whether any listener is reachable from other hosts.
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

/// Describes a port's listening sockets in the format of `INFO`.
pub(super) fn describe(first: &TcpListener, config: &PortConfig) -> Vec<String> {
    let further = config.extra_listeners.iter().map(|socket| socket.local_addr());
    let addresses = [first.local_addr()].into_iter().chain(further).flatten();
    let tcp = addresses.map(|at| format!("name=tcp,bind={},port={}", at.ip(), at.port()));
    let unix = config.unix_socket.iter().map(|it| format!("name=unix,bind={}", it.path.display()));
    tcp.chain(unix).collect()
}
