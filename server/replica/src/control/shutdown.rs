//! Shuts a replica down, on request or because it cannot continue.
//!
//! A leader that is asked to stop transfers leadership first, so that no server sees its process
//! exit while it still leads. Requests that arrive during the transfer wait and are then forwarded
//! to the successor. After that, the server accepts no new requests and replies to those that are
//! pending.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::HandOver;
use cluster::ids::{ClusterId, ServerId};
use raft::{Time, TransferError};

use crate::control::ClientPort;
use crate::control::disk::log::Log;
use crate::requests::{Driver, Now};

/// The maximum time that a stopping server waits for its successor and for its last replies.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum time that a stopping leader keeps serving while it waits for its successor to take
/// over.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(500);

/// The reason why a replica has shut down.
#[derive(Debug)]
pub enum ExitReason {
    /// The server was asked to stop.
    Stopped,
    /// The cluster removed the server and has readmitted its directory under this ID.
    Rejoins(ServerId),
    /// An operator removed the server. The text explains why it must not rejoin on its own.
    Removed(String),
    /// The server's cluster has yielded to a rival. The server must never serve again.
    Superseded {
        /// The rival cluster.
        by: ClusterId,
        /// The address of the rival's server, to which this server sends a final description of its
        /// cluster (its claim). `None` if that server's release does not accept claims.
        at: Option<SocketAddr>,
    },
    /// The server's in-memory state is no longer usable.
    Restart(NeedsRestart),
    /// The server must not or cannot participate until an operator has investigated.
    Refused(String),
}

impl From<NeedsRestart> for ExitReason {
    fn from(why: NeedsRestart) -> Self {
        ExitReason::Restart(why)
    }
}

/// The error that `server::run` returns when the in-memory state is no longer usable. The caller
/// may call it again, and the server then recovers from its disk and the other servers.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NeedsRestart(String);

impl NeedsRestart {
    /// Creates the error for a log-file that has failed permanently.
    pub(crate) fn disk_failed(error: impl std::fmt::Display) -> Self {
        NeedsRestart(format!(
            "{error}; the server stops, because the file's contents are unknown after a \
                 failed write. Check the disk. The next start recovers from the disk, and from \
                 other servers if there are any"
        ))
    }

    /// Creates the error for an in-memory state that no longer matches the applied entries.
    pub(crate) fn memory_failed(error: impl std::fmt::Display) -> Self {
        NeedsRestart(format!("{error}; the next start reloads all data from the disk"))
    }

    /// Creates the error for data that differs from the other servers'.
    pub(crate) fn data_mismatch(why: impl std::fmt::Display) -> Self {
        NeedsRestart(format!("{why}: the next start fetches all data from the other servers"))
    }
}

/// The progress of a shutdown. All fields are `None` while the replica runs normally.
#[derive(Default, Debug)]
pub(crate) struct Shutdown {
    /// While leadership is being transferred, the deadline for stopping even if no other server
    /// leads yet.
    hand_over_by: Option<Time>,
    /// Once new requests are refused, the deadline for ending the replica.
    stop_by: Option<Time>,
    ending: Option<ExitReason>,
}

impl Shutdown {
    /// Ends the replica at the end of this turn. The first reason wins, except that any reason
    /// replaces [`ExitReason::Rejoins`].
    pub(crate) fn end(&mut self, ending: ExitReason) {
        if matches!(self.ending, None | Some(ExitReason::Rejoins(_))) {
            self.ending = Some(ending);
        }
    }

    /// Ends the replica until an operator has investigated.
    pub(crate) fn refuse(&mut self, why: String) {
        self.end(ExitReason::Refused(why));
    }

    /// Ends the replica permanently, overriding any other reason.
    pub(crate) fn end_superseded(&mut self, by: ClusterId, at: Option<SocketAddr>) {
        self.ending = Some(ExitReason::Superseded { by, at });
    }

    /// Stops this server permanently if the cluster `met` was recovered from this server's cluster.
    /// Newer releases exchange claims to decide which cluster stops (see `rivals.rs`). This simpler
    /// rule applies to releases that do not send claims.
    pub(crate) fn end_if_superseded(&mut self, met: ClusterId, driver: &Driver) {
        if met.supersedes(driver.process().cluster) {
            self.end_superseded(met, None);
        }
    }

    /// Returns whether the replica is ending for a reason other than rejoining.
    pub(crate) fn is_exiting(&self) -> bool {
        !matches!(self.ending, None | Some(ExitReason::Rejoins(_)))
    }

    /// Returns whether the replica was asked to stop.
    pub(crate) fn has_begun(&self) -> bool {
        self.hand_over_by.is_some() || self.stop_by.is_some()
    }

    /// Returns whether the replica has stopped accepting new work.
    pub(crate) fn is_draining(&self) -> bool {
        self.stop_by.is_some()
    }

    /// Returns the reason for ending, once the replica has ended.
    pub(crate) fn ended(&mut self, now: Now, driver: &Driver, log: &Log) -> Option<ExitReason> {
        let is_stopped = || {
            let by = self.stop_by?;
            let is_done = driver.is_idle() && !log.is_busy();
            (is_done || now.mono_us >= by).then_some(ExitReason::Stopped)
        };
        let stopped = is_stopped();
        self.ending.take().or(stopped)
    }

    /// Starts a graceful shutdown.
    pub(crate) fn begin(&mut self, now: Now, driver: &mut Driver, devices: &mut impl ClientPort) {
        if self.has_begun() {
            return;
        }
        // A server that must stop does not rejoin, even if it was just told to.
        self.ending.take_if(|ending| matches!(ending, ExitReason::Rejoins(_)));
        // Requests are still accepted during the transfer. The transfer fails if this server is not
        // the leader or has no peers.
        let transfer = driver.local.transfer(now, None, HandOver::Stop);
        if matches!(transfer, Ok(()) | Err(TransferError::InProgress { .. })) {
            tracing::info!("asked to stop: handing over first");
            self.hand_over_by = Some(after(now, HAND_OVER_WITHIN));
        } else {
            self.stop(now, driver, devices);
        }
    }

    pub(crate) fn stop_if_handed_over(
        &mut self,
        now: Now,
        driver: &mut Driver,
        devices: &mut impl ClientPort,
    ) {
        if !self.is_draining()
            && let Some(by) = self.hand_over_by
            && (driver.has_handed_over() || now.mono_us >= by)
        {
            self.stop(now, driver, devices);
        }
    }

    /// Stops accepting new requests.
    fn stop(&mut self, now: Now, driver: &mut Driver, devices: &mut impl ClientPort) {
        tracing::info!("stopping");
        self.stop_by = Some(after(now, STOP_TIMEOUT));
        devices.close_to_clients();
        driver.handle_stop(now);
    }
}

fn after(now: Now, duration: Duration) -> Time {
    now.mono_us + duration.as_micros() as Time
}
