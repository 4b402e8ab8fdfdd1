//! The idle TCP connection through which a follower detects that its leader's process has exited.
//! [`Watch`] decides how to interpret a closed connection.
//!
//! To the leader, this is an ordinary idle client connection. A leader at its connection limit
//! still keeps it, because the follower identifies itself with [`WATCHING`]. If clients must log
//! in, the leader closes the connection every ten seconds, and the follower reconnects.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use frontend::{OVER_LIMIT, WATCHING};
use replica::control::{DIAL_TIMEOUT, DialOutcome, Input, Leader, Watch};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::runtime::inbox::Inbox;

/// Watches the current leader's process. Inactive while this member is the leader or has no leader.
#[derive(Default)]
pub(crate) struct LeaderWatch {
    task: Option<(Leader, AbortOnDropHandle<()>)>,
}

impl LeaderWatch {
    /// Switches to watching `leader`, or stops watching if it is `None`.
    pub(crate) fn follow(&mut self, leader: Option<Leader>, inbox: &Arc<Inbox>) {
        if self.task.as_ref().map(|(watched, _)| *watched) == leader {
            return;
        }
        self.task = leader.map(|leader| {
            let inbox = Arc::clone(inbox);
            let watching = async move {
                until_refused(leader.client, sleep).await;
                inbox.push(Input::LeaderGone { leader: leader.id, term: leader.term });
            };
            (leader, AbortOnDropHandle::new(tokio::spawn(watching)))
        });
    }
}

/// Returns only when an established connection to `address` is lost and the next attempt is
/// refused.
async fn until_refused<F: Future>(address: SocketAddr, sleep: impl Fn(Duration) -> F) {
    let mut watch = Watch::default();
    while let Some(pause) = watch.next_delay(dial(address).await) {
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

/// Connects to `address`, and waits for the connection to close.
async fn dial(address: SocketAddr) -> DialOutcome {
    let Ok(connected) = timeout(DIAL_TIMEOUT, TcpStream::connect(address)).await else {
        return DialOutcome::Failed;
    };
    match connected {
        Ok(connection) => {
            let since = Instant::now();
            until_closed(connection).await;
            DialOutcome::Closed(since.elapsed())
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => DialOutcome::Refused,
        Err(error) if error.kind() == ErrorKind::ConnectionReset => DialOutcome::Reset,
        Err(error) => {
            tracing::debug!(%address, %error, "the leader cannot be watched");
            DialOutcome::Failed
        }
    }
}

/// Waits for the connection to close, and identifies itself if the leader is at its connection
/// limit.
async fn until_closed(mut connection: TcpStream) {
    let mut received = [0; 256];
    while let Ok(1..) = connection.read(&mut received).await {
        if received.starts_with(OVER_LIMIT.as_bytes()) {
            // The message is short and the first one sent, so it fits into the socket buffer.
            let _ = connection.try_write(WATCHING);
            received = [0; 256];
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicU8, Ordering};

    use frontend::{Counters, Listener, PortConfig};
    use replica::control::network::leader_watch::{MIN_BACKOFF, QUICK_DIALS, STEADY_AFTER};
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::*;

    /// The timeout for events that must happen.
    const LONG: Duration = Duration::from_secs(20);

    /// Long enough for a false detection to show up, since loopback takes microseconds.
    const A_WHILE: Duration = Duration::from_millis(100);

    /// Binds a listener to its own loopback address, so that no other test can reuse its port after
    /// it is closed.
    async fn listen() -> (TcpListener, SocketAddr) {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let ip =
            Ipv4Addr::new(127, 201, std::process::id() as u8, NEXT.fetch_add(1, Ordering::Relaxed));
        let listener = TcpListener::bind((ip, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn a_process_that_is_gone_is_noticed_at_once() {
        test_clock::start();
        let (listener, address) = listen().await;
        let watching = tokio::spawn(until_refused(address, sleep));
        let (connection, _) = timeout(LONG, listener.accept()).await.unwrap().unwrap();
        assert!(!watching.is_finished());
        drop(listener);
        drop(connection);
        timeout(LONG, watching).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_lost_connection_alone_proves_nothing() {
        test_clock::start();
        let (listener, address) = listen().await;
        let watching = tokio::spawn(until_refused(address, sleep));
        let (connection, _) = timeout(LONG, listener.accept()).await.unwrap().unwrap();
        drop(connection);
        // The watcher reconnects and continues on the new connection.
        let (connection, _) = timeout(LONG, listener.accept()).await.unwrap().unwrap();
        tokio::time::sleep(A_WHILE).await;
        assert!(!watching.is_finished());
        drop(listener);
        drop(connection);
        timeout(LONG, watching).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn exiting_process_is_detected_without_backoff() {
        test_clock::start();
        let (listener, address) = listen().await;
        let (record, pauses) = std::sync::mpsc::channel();
        let watching = tokio::spawn(until_refused(address, move |pause| {
            record.send(pause).unwrap();
            sleep(pause)
        }));
        for _ in 0..3 {
            let (connection, _) = timeout(LONG, listener.accept()).await.unwrap().unwrap();
            drop(connection);
        }
        drop(listener);
        timeout(LONG, watching).await.unwrap().unwrap();
        let paused: Duration = pauses.try_iter().sum();
        assert!(paused < MIN_BACKOFF, "it has paused for {paused:?} between its dials");
    }

    #[tokio::test]
    async fn an_address_that_was_never_reached_proves_nothing() {
        test_clock::start();
        let (listener, address) = listen().await;
        drop(listener);
        let watching = tokio::spawn(until_refused(address, sleep));
        tokio::time::sleep(A_WHILE).await;
        assert!(!watching.is_finished());
    }

    #[tokio::test]
    async fn a_leader_without_room_for_clients_is_watched_too() {
        test_clock::start();
        let (listener, address) = listen().await;
        let shutdown = CancellationToken::new();
        let counters = Arc::<Counters>::default();
        let config = PortConfig {
            max_connections: 0,
            counters: Arc::clone(&counters),
            ..PortConfig::default()
        };
        let inbox = Arc::<Inbox>::default();
        let ending = shutdown.clone();
        let leader = tokio::spawn(Listener::serve(listener, config, inbox, ending));
        let watching = tokio::spawn(until_refused(address, sleep));
        tokio::time::sleep(2 * STEADY_AFTER).await;
        assert_eq!(counters.rejected_connections(), 1, "the first connection stays");
        shutdown.cancel();
        leader.await.unwrap();
        timeout(LONG, watching).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn rejected_connections_are_retried_with_backoff() {
        test_clock::start();
        let (listener, address) = listen().await;
        let watching = tokio::spawn(until_refused(address, sleep));
        let mut turned_away = 0;
        let counting = async {
            loop {
                let (connection, _) = listener.accept().await.unwrap();
                connection.try_write(b"ERROR Too many open connections\r\n").unwrap();
                turned_away += 1;
            }
        };
        assert!(timeout(2 * MIN_BACKOFF, counting).await.is_err());
        assert!(!watching.is_finished());
        let most = 3 + QUICK_DIALS;
        assert!((2..=most).contains(&turned_away), "{turned_away} connections");
    }
}
