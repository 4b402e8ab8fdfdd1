//! Notices at once that the master's process has ended, by an idle connection to its Sentinel port.
//!
//! Its clients ask another sentinel at the same moment. That must not send them back.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::SentinelInfo;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::balancer::Input;

/// The least time between two attempts to connect.
const REDIAL_PAUSE: Duration = Duration::from_millis(50);

/// An attempt without an answer for this long proves nothing.
const DIAL_WITHIN: Duration = Duration::from_millis(500);

/// Watches one master, until this is dropped.
pub(super) struct MasterWatch {
    /// The master's address for clients.
    pub(super) client: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

impl MasterWatch {
    pub(super) fn start(master: SentinelInfo, inputs: mpsc::Sender<Input>) -> Self {
        let _task = AbortOnDropHandle::new(tokio::spawn(watch(master, inputs)));
        MasterWatch { client: master.client, _task }
    }
}

async fn watch(master: SentinelInfo, inputs: mpsc::Sender<Input>) {
    // This fails only when the load balancer stops.
    let tell = |is_gone| inputs.send(Input::MasterWatched { client: master.client, is_gone });
    // A firewall may refuse, too. So a refusal counts only after a connection has ended.
    let mut is_gone = false;
    loop {
        let began = Instant::now();
        let dialled = timeout(DIAL_WITHIN, TcpStream::connect(master.sentinel)).await;
        let is_refused =
            matches!(&dialled, Ok(Err(it)) if it.kind() == ErrorKind::ConnectionRefused);
        if is_gone && !is_refused {
            is_gone = false;
            let _ = tell(false).await;
        }
        if let Ok(Ok(mut socket)) = dialled {
            // A sentinel says nothing unasked, so this waits for the end.
            let _ = socket.read_u8().await;
            is_gone = true;
            let _ = tell(true).await;
        }
        sleep_until(began + REDIAL_PAUSE).await;
    }
}
