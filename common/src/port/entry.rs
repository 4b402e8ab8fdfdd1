//! The way of a client from its accepted socket to its connection: proxy, TLS and protocol.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::sync::CancellationToken;

use super::access::{Access, Gate, TlsSession};
use super::connection::Connection;
use super::large_requests::LargeRequests;
use super::reply_side::ReplySide;
use super::request_side::RequestSide;
use super::task::Task;
use super::tools::Registration;
use super::{ClientAddress, Counters, INITIAL_BYTES, PortConfig, Service};
use crate::auth::unauthenticated::PendingAuth;
use crate::protocol::memcached::Memcached;
use crate::protocol::resp::Resp;
use crate::protocol::{Codec, Protocol};
use crate::telemetry::audit;

/// After this time without a packet, the system asks whether the client's machine is still there. With
/// its usual settings, it closes the connection eleven minutes later. Otherwise, clients that vanished
/// would take all places in the course of months.
const ASK_AFTER: Duration = Duration::from_secs(300);

/// A client whose protocol is known.
struct Entered {
    protocol: Protocol,
    registration: Arc<Registration>,
    read: RequestSide,
    write: OwnedWriteHalf,
    session: Option<Arc<TlsSession>>,
    gate: Gate,
    input: BytesMut,
}

impl Entered {
    fn serve<C: Codec>(
        self,
        config: PortConfig,
        large: Arc<LargeRequests>,
        service: Arc<dyn Service>,
        shutdown: CancellationToken,
    ) -> impl Future<Output = bool> {
        let Entered { protocol, registration, read, write, session, gate, input } = self;
        let client = registration.client.origin();
        let link = ReplySide::<C>::new(
            write,
            registration.client.clone(),
            session,
            config.counters.clone(),
        );
        let mut connection = Connection::admitted(protocol, client, gate, input, config.clone());
        connection.register(registration);
        Task::new(read, link, config, large, service).serve(Box::new(connection), shutdown)
    }
}

/// Serves one client, until its connection ends.
pub(super) async fn serve_one(
    (mut socket, client): (TcpStream, ClientAddress),
    pending_auth: PendingAuth,
    config: PortConfig,
    large: Arc<LargeRequests>,
    service: Arc<dyn Service>,
    shutdown: CancellationToken,
) {
    /// Counts the connection as closed, however its task ends.
    struct Open(Arc<Counters>, ClientAddress);

    impl Drop for Open {
        fn drop(&mut self) {
            self.0.closed(self.1);
        }
    }

    // Otherwise small replies would wait for the client's delayed acknowledgement. If this fails,
    // the socket is a Unix socket, or it is broken and the next read will show it.
    let _ = socket.set_nodelay(true);
    let asks = socket2::TcpKeepalive::new().with_time(ASK_AFTER);
    let _ = socket2::SockRef::from(&socket).set_tcp_keepalive(&asks);
    // Otherwise Linux keeps up to 4 MiB for each client that does not read, and nobody counts them.
    // Bytes that are under way are not limited, so a distant client reads as fast as before.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&socket)
        .set_tcp_notsent_lowat(super::reply_side::QUANTUM_BYTES as u32);
    config.counters.opened(client);
    let mut open = Open(config.counters.clone(), client);
    let mut input = BytesMut::with_capacity(INITIAL_BYTES);
    let named = config.proxies.client(client, &mut socket, &mut input);
    let Some(Some(client)) = shutdown.run_until_cancelled(named).await else { return };
    config.counters.renamed(std::mem::replace(&mut open.1, client), client);
    let registration = Registration::new(&socket, client, shutdown.clone(), &config);
    let entered = tokio::select! {
        biased;
        () = shutdown.cancelled() => return,
        () = idle(config.idle_timeout.filter(|_| !config.access.is_guarded())) => return,
        entered = enter((socket, client, input), pending_auth, &config.access) => entered,
    };
    match entered {
        Ok(((read, write), (session, gate, mut input))) => {
            config.counters.read(input.len());
            let mut read = RequestSide::new(read, session.clone(), config.counters.clone());
            let protocol = tokio::select! {
                biased;
                protocol = read.protocol(&mut input, gate.is_open()) => protocol,
                () = shutdown.cancelled() => None,
                () = idle(config.idle_timeout) => None,
            };
            if protocol.is_none() {
                // The client has sent no request. Its connection only says goodbye.
                input.clear();
                shutdown.cancel();
            }
            let protocol = protocol.unwrap_or_default();
            let entered = Entered { protocol, registration, read, write, session, gate, input };
            let ends_process = match protocol {
                Protocol::Memcached => {
                    entered.serve::<Memcached>(config, large, service, shutdown).await
                }
                Protocol::Resp => entered.serve::<Resp>(config, large, service, shutdown).await,
            };
            if ends_process {
                audit::note("client", client, "shutdown");
                // The program ends as with any other SIGTERM. The call cannot fail.
                let _ = kill(Pid::this(), Signal::SIGTERM);
            }
        }
        Err(error) => tracing::debug!(%error, "a client was not admitted"),
    }
}

/// Ends after `timeout`, or never.
async fn idle(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}

/// Admits a client, with a TLS handshake if the port requires it.
async fn enter(
    (socket, client, mut input): (TcpStream, ClientAddress, BytesMut),
    pending_auth: PendingAuth,
    access: &Access,
) -> io::Result<((OwnedReadHalf, OwnedWriteHalf), (Option<Arc<TlsSession>>, Gate, BytesMut))> {
    let (mut from, mut to) = socket.into_split();
    let (session, gate) =
        access.admit(pending_auth, client, &mut from, &mut to, &mut input).await?;
    Ok(((from, to), (session.map(Arc::new), gate, input)))
}
