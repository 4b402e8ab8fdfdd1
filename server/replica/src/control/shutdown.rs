//! The end of a replica: on request, or for another reason.
//!
//! A leader that is asked to stop hands over first. Requests that arrive meanwhile wait, and then
//! go to its successor. No server may take its process for gone while it still leads. After that,
//! it takes nothing new and answers the waiting requests.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::HandOver;
use cluster::ids::{ClusterId, ServerId};
use raft::{Time, TransferError};

use crate::control::ClientPort;
use crate::control::disk::log::Log;
use crate::requests::{Driver, Now};

/// The longest time that a stopping server waits for its successor and its last answers.
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// The longest time that a stopping leader serves while it waits for its successor to lead.
const HAND_OVER_WITHIN: Duration = Duration::from_millis(500);

/// The reason for a replica's end.
#[derive(Debug)]
pub enum Ending {
    /// It was asked to stop.
    Stopped,
    /// The cluster has removed it, and admits its folder again under this id.
    Rejoins(ServerId),
    /// An operator has removed it. The text says why it must not return by itself.
    Removed(String),
    /// Its cluster has given way to a rival. It must never serve again.
    Superseded {
        /// The rival.
        by: ClusterId,
        /// The rival's server that gets this one's final claim, unless its release takes none.
        at: Option<SocketAddr>,
    },
    /// Its state in memory is no longer usable.
    Restart(NeedsRestart),
    /// It must not or cannot take part until a person has looked at it.
    Refused(String),
}

impl From<NeedsRestart> for Ending {
    fn from(why: NeedsRestart) -> Self {
        Ending::Restart(why)
    }
}

/// The state in memory is no longer usable. `server::run` ends with this error. The caller
/// may call it again: the server then starts from its disk and the other servers.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NeedsRestart(String);

impl NeedsRestart {
    /// The log-file cannot be written any more.
    pub(crate) fn disk_failed(error: impl std::fmt::Display) -> Self {
        NeedsRestart(format!(
            "{error}; what a failed write left behind cannot be known, so nothing more is built on \
             it: check the disk; a start recovers from what it holds, and from the other servers"
        ))
    }

    /// The state in memory is not the one that was applied.
    pub(crate) fn memory_failed(error: impl std::fmt::Display) -> Self {
        NeedsRestart(format!("{error}; a start reads everything from the disk again"))
    }

    /// The data differ from those of the other servers.
    pub(crate) fn data_differ(why: impl std::fmt::Display) -> Self {
        NeedsRestart(format!("{why}: a start fetches everything from the other servers"))
    }
}

#[derive(Default, Debug)]
pub(crate) struct Shutdown {
    /// It stops once another server leads, or at this time at the latest.
    hand_over_by: Option<Time>,
    /// It takes nothing new, and ends at this time at the latest.
    stop_by: Option<Time>,
    ending: Option<Ending>,
}

impl Shutdown {
    /// Ends the replica with this turn. Any other reason replaces [`Ending::Rejoins`].
    pub(crate) fn end(&mut self, ending: Ending) {
        if matches!(self.ending, None | Some(Ending::Rejoins(_))) {
            self.ending = Some(ending);
        }
    }

    /// Ends the replica until a person has looked at it.
    pub(crate) fn refuse(&mut self, why: String) {
        self.end(Ending::Refused(why));
    }

    /// Ends the replica for good, whatever other reason it has to end.
    pub(crate) fn give_way(&mut self, by: ClusterId, at: Option<SocketAddr>) {
        self.ending = Some(Ending::Superseded { by, at });
    }

    /// Gives way if `met` was recovered from this cluster. That is the rule of releases without claims.
    pub(crate) fn end_if_superseded(&mut self, met: ClusterId, driver: &Driver) {
        if met.supersedes(driver.process().cluster) {
            self.give_way(met, None);
        }
    }

    /// Whether the replica ends for another reason than to rejoin.
    pub(crate) fn is_ending(&self) -> bool {
        !matches!(self.ending, None | Some(Ending::Rejoins(_)))
    }

    /// Whether the replica was asked to stop.
    pub(crate) fn has_begun(&self) -> bool {
        self.hand_over_by.is_some() || self.stop_by.is_some()
    }

    /// Whether the replica takes nothing new.
    pub(crate) fn takes_nothing(&self) -> bool {
        self.stop_by.is_some()
    }

    /// The ending, once the replica has ended.
    pub(crate) fn ended(&mut self, now: Now, driver: &Driver, log: &Log) -> Option<Ending> {
        let is_stopped = || {
            let by = self.stop_by?;
            let is_done = driver.is_idle() && !log.is_busy();
            (is_done || now.mono_us >= by).then_some(Ending::Stopped)
        };
        let stopped = is_stopped();
        self.ending.take().or(stopped)
    }

    /// Begins to stop.
    pub(crate) fn begin(&mut self, now: Now, driver: &mut Driver, devices: &mut impl ClientPort) {
        if self.has_begun() {
            return;
        }
        // A server that must stop does not rejoin, even if it was told to just before.
        self.ending.take_if(|ending| matches!(ending, Ending::Rejoins(_)));
        // Requests are still taken meanwhile. This fails if the server does not lead, or is alone.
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
        if !self.takes_nothing()
            && let Some(by) = self.hand_over_by
            && (driver.has_handed_over() || now.mono_us >= by)
        {
            self.stop(now, driver, devices);
        }
    }

    /// Takes nothing new from now on.
    fn stop(&mut self, now: Now, driver: &mut Driver, devices: &mut impl ClientPort) {
        tracing::info!("stopping");
        self.stop_by = Some(after(now, STOP_WITHIN));
        devices.close_to_clients();
        driver.handle_stop(now);
    }
}

fn after(now: Now, duration: Duration) -> Time {
    now.mono_us + duration.as_micros() as Time
}
