//! The control messages that servers send each other.

use std::net::SocketAddr;

use model::settings::{ClusterSettings, Options};
use serde::{Deserialize, Serialize};

use super::{Backups, LbList, LbReport, ToLb, ToServer, Trouble};
use crate::rivals::{Claim, StoppedRival};

/// Messages between servers on the same lane: settings, backups, pings, the time, and the orders of load
/// balancers that cannot reach the leader themselves. A follower relays these to the leader. No
/// order is relayed twice.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToPeer {
    /// For the leader: a [`ToServer::Operate`] or [`ToServer::Admit`].
    Order {
        /// The load balancer that gave the order, by its address as the sender knows it.
        lb: SocketAddr,
        /// The order.
        order: Box<ToServer>,
    },
    /// From the leader: an answer for that load balancer.
    Answer {
        /// The load balancer.
        lb: SocketAddr,
        /// The answer.
        answer: Box<ToLb>,
    },
    /// For the leader, since version 2: the sender's options.
    Options {
        /// The version of its settings, once a leader has confirmed them.
        confirmed: Option<u64>,
        /// Its options that differ from these settings.
        differing: Options,
    },
    /// From the leader: the answer for a server whose settings are old or not confirmed.
    Settings {
        /// The committed settings.
        settings: Box<ClusterSettings>,
    },
    /// For the leader: what the sender knows of scheduled backups.
    Backups(Backups),
    /// From the leader: write a scheduled backup now.
    BackUp,
    /// For the leader, since version 5. It is repeated while the sender cannot write its log.
    LogTrouble {
        /// Why it cannot. `None` once it can again.
        trouble: Option<Trouble>,
        /// Since version 6: it still has room for deletes.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        takes_deletes: bool,
    },
    /// For the leader, since version 7. It is repeated while the data are near the limit.
    DiskLimit {
        /// The most data for which the sender's disk has room.
        bytes: u64,
    },
    /// For the leader, since version 5: the report of a load balancer that cannot reach it.
    LbReport {
        /// The report.
        report: Box<LbReport>,
    },
    /// From the leader, since version 5.
    LbList {
        /// Its list of load balancers.
        list: LbList,
    },
    /// From the leader, since version 6: it hands over to the receiver because it is slow.
    TooSlow {
        /// The term in which it leads.
        term: u64,
    },
    /// Since version 7: the sender has met a rival to which their cluster may have to give way.
    Rival {
        /// What the rival has said.
        claim: Box<Claim>,
        /// The sender has given way.
        is_decided: bool,
    },
    /// For the leader, since version 7: record that this rival has given way.
    StoppedRival(StoppedRival),
    /// Measures the network. The receiver answers with a [`ToPeer::Pong`].
    Ping {
        /// The sender's time in microseconds, for the pong.
        sent_us: u64,
        /// From the leader: answer only once pings of your own have reached a majority.
        to_majority: bool,
    },
    /// Answer to a [`ToPeer::Ping`].
    Pong {
        /// The time that was in the ping.
        sent_us: u64,
        /// The time until the sender's own pings had reached a majority, if the ping asked for that.
        majority_us: Option<u64>,
    },
    /// From the leader, since version 2: asks for the receiver's clocks.
    AskTime {
        /// The leader's term.
        term: u64,
        /// Its monotonic time in microseconds, for the answer.
        sent_us: u64,
        /// The cluster's time on the replicated clock, if the leader knows it.
        time_ms: Option<u64>,
    },
    /// Answer to a [`ToPeer::AskTime`].
    Time {
        /// The term that was in the question.
        term: u64,
        /// The time that was in the question.
        sent_us: u64,
        /// The sender's wall clock, in Unix milliseconds.
        wall_ms: u64,
        /// The cluster's time when the sender last learned it, plus the time elapsed since.
        steady_ms: u64,
        /// The latest time that a leader has told the sender.
        told_ms: u64,
    },
}
