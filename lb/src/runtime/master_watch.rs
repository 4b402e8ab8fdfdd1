//! Detects immediately when the master load balancer's process exits, by keeping an idle connection
//! to its Sentinel port, or to its client port if it has none.
//!
//! The master's clients ask another sentinel as soon as it exits, and that sentinel must not direct
//! them back to the dead master.

use std::io::ErrorKind::{ConnectionRefused, ConnectionReset};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::SentinelInfo;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::balancer::Input;

/// The minimum time between two connection attempts.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of a connection attempt. A timeout is not evidence that the master has exited.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Watches one master until dropped.
pub(super) struct MasterWatch {
    /// The master's client address.
    pub(super) client: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

impl MasterWatch {
    pub(super) fn start(master: SentinelInfo, inputs: mpsc::Sender<Input>) -> Self {
        let _task = AbortOnDropHandle::new(tokio::spawn(watch_master(master, inputs)));
        MasterWatch { client: master.client, _task }
    }

    /// Watches a master without a Sentinel port.
    pub(super) fn at_client_port(client: SocketAddr, inputs: mpsc::Sender<Input>) -> Self {
        Self::start(SentinelInfo { client, sentinel: client }, inputs)
    }
}

async fn watch_master(master: SentinelInfo, inputs: mpsc::Sender<Input>) {
    // Sending fails only when the load balancer is stopping.
    let report = |is_gone| inputs.send(Input::MasterWatched { client: master.client, is_gone });
    // A firewall can also refuse connections, so a refusal counts only after an established
    // connection has closed.
    let mut has_connected = false;
    let mut is_gone = false;
    loop {
        let began = Instant::now();
        let dialled = timeout(CONNECT_TIMEOUT, TcpStream::connect(master.sentinel)).await;
        // An exiting process may close its listener after its connections, which resets a
        // connection attempt made in between.
        let is_refused = has_connected
            && matches!(&dialled, Ok(Err(it)) if matches!(it.kind(), ConnectionRefused | ConnectionReset));
        if std::mem::replace(&mut is_gone, is_refused) != is_refused {
            let _ = report(is_gone).await;
        }
        if let Ok(Ok(mut socket)) = dialled {
            // A sentinel never sends unsolicited data, so this read waits until the connection
            // closes.
            let _ = socket.read_u8().await;
            has_connected = true;
            // A client port also closes idle connections, so for a client port only a refused
            // connection counts.
            if master.sentinel != master.client {
                is_gone = true;
                let _ = report(true).await;
            }
        }
        sleep_until(began + RECONNECT_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn a_master_stays_gone_if_its_port_closes_during_a_dial() {
        let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = port.local_addr().unwrap();
        let (inputs, mut received) = mpsc::channel(8);
        let client = SocketAddr::new(at.ip(), 0);
        let mut watch = Box::pin(watch_master(SentinelInfo { client, sentinel: at }, inputs));
        let first = tokio::select! {
            () = &mut watch => unreachable!(),
            first = async { drop(port.accept().await); received.recv().await } => first,
        };
        assert!(matches!(first, Some(Input::MasterWatched { is_gone: true, .. })));
        tokio::time::sleep(2 * RECONNECT_INTERVAL).await;
        // Polling once starts the next connection attempt.
        assert!(poll_fn(|cx| Poll::Ready(watch.as_mut().poll(cx))).await.is_pending());
        drop(port);
        assert!(timeout(4 * RECONNECT_INTERVAL, watch).await.is_err());
        let last = std::iter::from_fn(|| received.try_recv().ok()).last();
        assert!(matches!(last, None | Some(Input::MasterWatched { is_gone: true, .. })));
    }
}
