//! The state of a server that is not a member yet. It has registered with its load balancers, and
//! waits for one of them to assign it to a cluster.
//!
//! Like a [replica](crate::control), this code performs no I/O. The runtime or the simulator passes
//! in messages and acts on the results.

use std::net::SocketAddr;

use bytes::Bytes;
use cluster::control::{Report, ToServer, Waiting};
use cluster::forward::{self, ForwardFrame, Rejection};
use cluster::ids::ClusterId;
use cluster::status::json_statistics;
use frontend::Batch;
use model::request::Request;
use model::response::{Refusal, Response, Statistics};

use crate::control::membership::Assignment;

/// What a pending member must do in response to a load balancer's message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LbMessageOutcome {
    /// The server is registered.
    Registered {
        /// The load balancer's name.
        lb: String,
        /// The reason why the server is not a member yet.
        waiting_for: Option<Waiting>,
        /// Whether the [report](PendingMember::report) has changed and must be sent to all load
        /// balancers.
        report_changed: bool,
    },
    /// The server must stop, for the given reason.
    Stops(String),
    /// The server must stop because an operator has removed it from the cluster, and it has not
    /// been restarted since.
    Dismissed(String),
    /// The server becomes a member with this assignment.
    Joins(Assignment),
    /// The message requires no action.
    Nothing,
}

/// A server that does not belong to a cluster yet. Its reports give its role as `fresh`.
#[derive(Clone, Debug)]
pub struct PendingMember {
    report: Report,
}

impl PendingMember {
    /// Creates a pending member with its initial report. `report.unheard` lists the load balancers
    /// that the server must hear from before any of them may found a cluster.
    pub fn new(report: Report) -> Self {
        PendingMember { report }
    }

    /// Returns the current report for the load balancers.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Handles a message from the load balancer at `lb`.
    pub fn handle_lb_message(&mut self, lb: SocketAddr, message: ToServer) -> LbMessageOutcome {
        match message {
            ToServer::Registered { lb: name, cluster, waiting_for } => {
                let report_changed = self.record_reply(lb, cluster);
                LbMessageOutcome::Registered { lb: name, waiting_for, report_changed }
            }
            ToServer::Refused { why, dismissed, .. } => {
                let why = format!("refused this server: {why}");
                if dismissed {
                    LbMessageOutcome::Dismissed(why)
                } else {
                    LbMessageOutcome::Stops(why)
                }
            }
            ToServer::Adopt { cluster, id, voters, campaign, formats } => {
                let own = self.report.info.folder;
                match voters.iter().find(|voter| voter.id == id) {
                    Some(voter) if voter.info.folder != own => LbMessageOutcome::Stops(format!(
                        "takes this server for directory {}, but it is {own}: nothing was changed",
                        voter.info.folder
                    )),
                    _ => LbMessageOutcome::Joins(Assignment {
                        cluster,
                        id,
                        voters,
                        campaign,
                        formats,
                    }),
                }
            }
            ToServer::Whereabouts { .. }
            | ToServer::Operate { .. }
            | ToServer::Admit { .. }
            | ToServer::Operated(_)
            | ToServer::AskSettings
            | ToServer::Claim(_)
            | ToServer::Meet { .. }
            | ToServer::RegisterWith { .. }
            | ToServer::LbReport { .. }
            | ToServer::Campaign { .. } => LbMessageOutcome::Nothing,
        }
    }

    /// Records that a load balancer has replied, and which cluster it belongs to. The report passes
    /// that cluster on to the other load balancers, so that none of them founds a second one.
    /// Returns whether the report changed.
    fn record_reply(&mut self, lb: SocketAddr, cluster: Option<ClusterId>) -> bool {
        let report = &mut self.report;
        let unheard = report.unheard.len();
        report.unheard.retain(|address| *address != lb);
        let is_known = cluster.is_none() || report.heard_of == cluster;
        if !is_known {
            report.heard_of = cluster;
        }
        !is_known || report.unheard.len() != unheard
    }

    /// Replies to a client's batch. Nothing can be read or written without a cluster, so such
    /// requests are refused. If a member may have executed the batch earlier, its outcome is
    /// reported as unknown.
    pub fn reply_to_client(&self, mut batch: Box<Batch>) {
        let why = if batch.ids.is_retry { Refusal::OutcomeUnknown } else { Refusal::NoLeader };
        for position in 0..batch.requests.len() {
            let mut to = batch.responder(position);
            match to.request {
                Request::Get { .. }
                | Request::MetaGet { .. }
                | Request::List(_)
                | Request::Transaction(_)
                | Request::Poll(_)
                | Request::Write { .. } => to.send(Response::Refused(why)),
                Request::Discover { elasticache: true } => {
                    to.send(Response::Voters { version: 0, servers: &[] });
                }
                Request::Discover { elasticache: false } => to.send(Response::Servers(&[])),
                Request::Stats { what } if &what[..] == b"json" => {
                    to.send(Response::Statistics(&json_statistics("report", &self.report)));
                }
                Request::Stats { .. } => {
                    let mut values = Statistics::default();
                    values.put("raft_role", "fresh");
                    to.send(Response::Statistics(&values));
                }
                Request::Version
                | Request::Verbosity { .. }
                | Request::Replied(_)
                | Request::Quit
                | Request::Answered { .. } => to.send(Response::Done),
            }
        }
        batch.finish();
    }
}

/// Returns the batch number and the rejection for a frame of requests that a load balancer
/// forwarded to a non-member. Returns `None` for other frames.
pub fn rejection_for(frame: &Bytes) -> Option<(u64, Rejection)> {
    match forward::decode_forward(frame) {
        Ok(ForwardFrame::Requests { number, .. } | ForwardFrame::Reads { number, .. }) => {
            Some((number, Rejection::NotLeader))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use cluster::control::{MemberInfo, MemberRecord};
    use cluster::ids::{FolderId, ServerId};

    use super::*;

    fn info(number: u16) -> MemberInfo {
        MemberInfo {
            folder: FolderId(number.into()),
            name: format!("srv-{number}"),
            peer: ([127, 0, 0, 1], number).into(),
            client: ([127, 0, 0, 1], number + 100).into(),
            incarnation: None,
            standby: false,
        }
    }

    fn lb(number: u16) -> SocketAddr {
        ([10, 0, 0, 1], number).into()
    }

    fn pending() -> PendingMember {
        PendingMember::new(Report { unheard: vec![lb(2), lb(3)], ..Report::fresh(info(2), 0) })
    }

    #[test]
    fn pending_member_accepts_only_its_own_assignment() {
        let voter =
            |number| MemberRecord { id: ServerId(number as u64), voter: true, info: info(number) };
        let adopt = |id, voters| ToServer::Adopt {
            cluster: ClusterId(1),
            id: ServerId(id),
            voters,
            campaign: false,
            formats: Vec::new(),
        };
        let heard = |message| pending().handle_lb_message(lb(1), message);
        assert!(matches!(heard(adopt(2, vec![voter(1), voter(2)])), LbMessageOutcome::Joins(_)));
        assert!(matches!(heard(adopt(9, Vec::new())), LbMessageOutcome::Joins(_)));
        let LbMessageOutcome::Stops(why) = heard(adopt(1, vec![voter(1), voter(2)])) else {
            panic!("took the assignment of another directory");
        };
        assert!(why.contains("nothing was changed"), "{why}");
        let admit = ToServer::Admit { info: info(3), incarnations: Vec::new() };
        assert_eq!(heard(admit), LbMessageOutcome::Nothing);
        let refused =
            |dismissed| ToServer::Refused { why: "no".to_owned(), cluster: None, dismissed };
        assert!(matches!(heard(refused(false)), LbMessageOutcome::Stops(_)));
        assert!(
            matches!(heard(refused(true)), LbMessageOutcome::Dismissed(_)),
            "its incarnation was noted"
        );
    }

    #[test]
    fn report_tracks_unheard_load_balancers_and_their_cluster() {
        let mut pending = pending();
        let mut is_news = |from, cluster: Option<u128>| {
            let name = "lb".to_owned();
            let cluster = cluster.map(ClusterId);
            let message = ToServer::Registered { lb: name, cluster, waiting_for: None };
            matches!(
                pending.handle_lb_message(lb(from), message),
                LbMessageOutcome::Registered { report_changed: true, .. }
            )
        };
        assert!(is_news(2, None) && !is_news(2, None));
        assert!(!is_news(1, None), "nobody waits for the founder's answer");
        assert!(is_news(3, Some(7)) && !is_news(2, Some(7)) && !is_news(1, None));
        assert_eq!(pending.report().unheard, []);
        assert_eq!(pending.report().heard_of, Some(ClusterId(7)));
    }
}
