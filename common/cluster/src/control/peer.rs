//! The control messages that servers send each other.

use std::net::SocketAddr;

use model::settings::{ClusterSettings, Options};
use serde::{Deserialize, Serialize};

use super::{Backups, LbList, LbReport, ToLb, ToServer, Trouble, WrittenBackup};
use crate::rivals::{Claim, StoppedRival};

/// Control messages between servers, covering settings, backups, pings, clocks and relayed orders.
///
/// An *order* is an administrative request that a load balancer sends to the leader. A load
/// balancer that cannot reach the leader sends the order to a follower, which relays it. An order
/// is never relayed more than once.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToPeer {
    /// A [`ToServer::Operate`] or [`ToServer::Admit`] that is relayed to the leader.
    Order {
        /// The address of the load balancer that sent the order, as the relaying server knows it.
        lb: SocketAddr,
        /// The relayed message.
        order: Box<ToServer>,
    },
    /// The leader's reply to a relayed order, to be passed back to the load balancer.
    Answer {
        /// The address of the load balancer, copied from the order.
        lb: SocketAddr,
        /// The reply to pass on.
        answer: Box<ToLb>,
    },
    /// Reports the sender's options to the leader.
    Options {
        /// The version of the sender's settings, once a leader has confirmed them.
        confirmed: Option<u64>,
        /// The sender's options that differ from those settings.
        differing: Options,
    },
    /// The leader's reply to a server whose settings are outdated or unconfirmed.
    Settings {
        /// The committed settings.
        settings: Box<ClusterSettings>,
    },
    /// Reports the sender's view of the scheduled backups to the leader.
    Backups(Backups),
    /// Tells the receiver to write a scheduled backup now. Sent by the leader.
    BackUp,
    /// Tells the receiver to look for another server's backup at its own backup location, and to
    /// write one if it is missing there. Sent by the leader. Since version 9.
    FindBackup(WrittenBackup),
    /// Tells the server that wrote the newest backup whether the other servers have found it. Sent
    /// by the leader. Since version 9.
    BackupLocation {
        /// Whether any server has missed the backup.
        is_unshared: bool,
    },
    /// Tells the leader that the sender cannot write its log. Repeated for as long as that lasts.
    LogTrouble {
        /// Why the log cannot be written, or `None` once it can be written again.
        trouble: Option<Trouble>,
        /// Whether the sender still has space for deletes.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        takes_deletes: bool,
    },
    /// Tells the leader how much data the sender's disk can hold. Repeated while the data is near
    /// that limit.
    DiskLimit {
        /// The maximum size of the data for which the sender's disk has space.
        bytes: u64,
    },
    /// Relays to the leader the report of a load balancer that cannot reach it.
    LbReport {
        /// The report.
        report: Box<LbReport>,
    },
    /// Distributes the leader's list of load balancers.
    LbList {
        /// The leader's current list.
        list: LbList,
    },
    /// Tells the receiver that the leader is transferring leadership to it because the leader is
    /// slow.
    TooSlow {
        /// The leader's term.
        term: u64,
    },
    /// Reports that the sender has met a rival: another cluster that descends from the same cluster
    /// through `store recover`. This cluster may have to yield to the rival, which means stopping
    /// permanently.
    Rival {
        /// The rival's description of itself.
        claim: Box<Claim>,
        /// Whether the sender has already yielded.
        is_decided: bool,
    },
    /// Asks the leader to record that a rival cluster has stopped.
    StoppedRival(StoppedRival),
    /// Measures network latency. The receiver replies with a [`ToPeer::Pong`].
    Ping {
        /// The sender's time in microseconds, which the pong echoes.
        sent_us: u64,
        /// Set by the leader to make the receiver reply only after its own pings have reached a
        /// majority.
        to_majority: bool,
    },
    /// The reply to a [`ToPeer::Ping`].
    Pong {
        /// The `sent_us` of the ping.
        sent_us: u64,
        /// How long the sender's own pings took to reach a majority, if the ping set `to_majority`.
        majority_us: Option<u64>,
    },
    /// Asks for the receiver's clock readings. Sent by the leader.
    AskTime {
        /// The leader's term.
        term: u64,
        /// The leader's monotonic time in microseconds, which the reply echoes.
        sent_us: u64,
        /// The cluster's time on the replicated clock, if the leader knows it.
        time_ms: Option<u64>,
    },
    /// The reply to a [`ToPeer::AskTime`].
    Time {
        /// The `term` of the request.
        term: u64,
        /// The `sent_us` of the request.
        sent_us: u64,
        /// The sender's wall clock, in Unix milliseconds.
        wall_ms: u64,
        /// The cluster's time when the sender last learned it, plus the time elapsed since.
        steady_ms: u64,
        /// The latest cluster time that the sender has received from a leader.
        told_ms: u64,
    },
}
