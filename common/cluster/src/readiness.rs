//! The readiness check shared by `/ready`, `READY=1` and `store restart`.
//!
//! A server is ready when it is safe to stop the next server: it votes, it has applied and synced
//! every acknowledged write, its disk accepts writes, and it serves clients. A follower cannot tell
//! from its own indexes that it has caught up, because it only learns about commits of entries that
//! it already has. The check therefore asks it for a linearizable report ([`CURRENT`]).
//!
//! A server with a full disk stays ready as long as it keeps up, because clients must be able to
//! reach it to delete data.
//!
//! A load balancer is ready when it can reach a leader and serves clients. The state of the
//! leader's disk is ignored. Otherwise, a proxy would drop all load balancers at once, even though
//! reads still work.

use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::control::{Report, Role, Trouble};
use super::status::{CURRENT, Server, State, Status};

/// The time limit for one readiness check of a server. Kubernetes probes time out after one second
/// by default.
pub const CHECK_TIMEOUT: Duration = Duration::from_millis(800);

/// The prefix of the reason given when a server cannot be queried.
pub const NO_REPLY: &str = "the server does not answer";

/// The polling interval while waiting for a server's disk to catch up.
const SYNC_POLL: Duration = Duration::from_millis(20);

/// Why a node is not ready.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NotReady {
    /// What the node is waiting for.
    pub needs: WaitingFor,
    /// A human-readable explanation.
    pub why: String,
}

/// What a node that is not ready waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitingFor {
    /// The node is reading its disk or catching up, and will become ready by itself.
    Time,
    /// The node knows of no cluster. It depends on other nodes, which might only be started after
    /// it.
    Cluster,
    /// The node cannot reach a leader. The other nodes may be down too.
    Leader,
    /// The node has a problem that may not resolve without an operator.
    Operator,
}

impl WaitingFor {
    fn not_ready<T>(self, why: impl Into<String>) -> Result<T, NotReady> {
        Err(NotReady { needs: self, why: why.into() })
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.why)
    }
}

/// Checks whether a server is ready, taking at most [`CHECK_TIMEOUT`]. `ask(WHAT)` must return
/// the server's reply to `stats WHAT`, or the reason why there is none.
///
/// # Errors
/// Returns the reason why the server is not ready.
pub async fn check_server<F>(ask: impl Fn(&'static str) -> F) -> Result<(), NotReady>
where
    F: Future<Output = Result<Report, String>>,
{
    let until = Instant::now() + CHECK_TIMEOUT;
    let report = match timeout_at(until, ask("json")).await {
        Ok(Ok(report)) => report,
        Ok(Err(why)) => return WaitingFor::Time.not_ready(format!("{NO_REPLY}: {why}")),
        Err(_) => {
            let why = format!("{NO_REPLY} yet: it may be reading its disk");
            return WaitingFor::Time.not_ready(why);
        }
    };
    check_participation(&report)?;
    match wait_until_caught_up(&report, until, ask).await {
        // A server that falls behind because its disk is full needs an operator, not more time.
        Err(_) if report.trouble == Some(Trouble::DiskFull) => cannot_write(Trouble::DiskFull),
        current => check_serves_clients("server", current?.closed.as_deref()),
    }
}

/// Returns whether a server that cannot be queried directly is ready, judging by its last report to
/// a load balancer. The report must be newer than `within`, and show that the server has applied
/// the index `committed`.
pub fn is_reported_ready(server: &Server, committed: u64, within: Duration) -> bool {
    server.said.as_ref().is_some_and(|said| {
        server.state == State::Live
            && Duration::from_millis(said.heard_ms) < within
            && said.leader.is_some()
            && said.applied_index >= committed
            && said.closed.is_none()
            && matches!(said.trouble, None | Some(Trouble::SlowCpu | Trouble::SlowNetwork))
    })
}

fn cannot_write(trouble: Trouble) -> Result<(), NotReady> {
    WaitingFor::Operator.not_ready(format!("the server cannot write its log: {}", trouble.name()))
}

/// Waits for a report that shows all acknowledged writes as applied and synced.
async fn wait_until_caught_up<F>(
    report: &Report,
    until: Instant,
    ask: impl Fn(&'static str) -> F,
) -> Result<Report, NotReady>
where
    F: Future<Output = Result<Report, String>>,
{
    let Ok(Ok(mut report)) = timeout_at(until, ask(CURRENT)).await else {
        let applied = report.applied_index;
        return WaitingFor::Time
            .not_ready(format!("the server is catching up: it is at entry {applied}"));
    };
    // Check the durable index too, because a server can apply committed entries while its own disk
    // is stalled.
    let acknowledged = report.applied_index;
    while let Some(durable) = report.durable_index.filter(|durable| *durable < acknowledged) {
        check_participation(&report)?;
        let again = async {
            sleep(SYNC_POLL).await;
            ask("json").await
        };
        let Ok(Ok(later)) = timeout_at(until, again).await else {
            let why = format!("the server's disk is behind: at entry {durable} of {acknowledged}");
            return WaitingFor::Time.not_ready(why);
        };
        report = later;
    }
    check_participation(&report)?;
    Ok(report)
}

/// Checks that the server is a voter or a standby, knows a leader, and can write its log.
fn check_participation(report: &Report) -> Result<(), NotReady> {
    let is_refetching = |trouble| matches!(trouble, Trouble::DataDiffer | Trouble::Repairing);
    let trouble = report.trouble.filter(|trouble| trouble.prevents_leading());
    // Tolerate a full disk while the server has a leader. The caller goes on to check that the
    // server keeps up with the log, which is only possible if the disk still accepts deletes.
    let trouble = trouble.filter(|it| *it != Trouble::DiskFull || report.leader.is_none());
    if let Some(trouble) = trouble.filter(|trouble| !is_refetching(*trouble)) {
        return cannot_write(trouble);
    }
    let Some((_, id)) = report.member else {
        let needs =
            if report.heard_of.is_some() { WaitingFor::Leader } else { WaitingFor::Cluster };
        return needs.not_ready("the server is in no cluster yet");
    };
    if report.leader.is_none() {
        return WaitingFor::Leader.not_ready("the server knows no leader");
    }
    if let Some(name) = trouble.map(Trouble::name) {
        return WaitingFor::Time
            .not_ready(format!("the server is fetching its data again: {name}"));
    }
    if report.members.iter().any(|member| member.id == id && member.info.standby) {
        return Ok(());
    }
    // Require a committed promotion, because an uncommitted one can be lost with its leader.
    let votes = report.members.iter().any(|member| member.id == id && member.voter);
    if report.role == Role::Learner || !votes {
        return WaitingFor::Time.not_ready("the server does not vote yet: it is catching up");
    }
    Ok(())
}

/// Checks whether the load balancer that produced `status` is ready.
///
/// # Errors
/// Returns the reason why the load balancer is not ready.
pub fn check_balancer(status: &Status) -> Result<(), NotReady> {
    let Some(lb) = &status.lb else {
        return WaitingFor::Time.not_ready("the load balancer does not answer");
    };
    if !lb.leader_seen && lb.relay.is_none() {
        let needs = if status.cluster.is_some() { WaitingFor::Leader } else { WaitingFor::Cluster };
        return needs.not_ready("the load balancer reaches no leader");
    }
    check_serves_clients("load balancer", lb.closed.as_deref())
}

/// Checks that the node serves clients. Call this last, because a node without a leader may not
/// know the cluster's settings yet.
fn check_serves_clients(kind: &str, closed: Option<&str>) -> Result<(), NotReady> {
    let Some(why) = closed else { return Ok(()) };
    WaitingFor::Operator.not_ready(format!("the {kind} serves no clients: {why}"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use super::*;
    use crate::control::{MemberInfo, MemberRecord};
    use crate::ids::{ClusterId, FolderId, ServerId};

    fn fresh() -> Report {
        let peer = ([127, 0, 0, 1], 6001).into();
        let client = ([127, 0, 0, 1], 7001).into();
        let folder = FolderId(1);
        let name = "srv-1".to_owned();
        Report::fresh(
            MemberInfo { folder, name, peer, client, incarnation: None, standby: false },
            1,
        )
    }

    fn follower() -> Report {
        Report {
            member: Some((ClusterId(9), ServerId(1))),
            role: Role::Follower,
            leader: Some(ServerId(2)),
            applied_index: 3,
            durable_index: Some(3),
            members: vec![MemberRecord { id: ServerId(1), voter: true, info: fresh().info }],
            ..fresh()
        }
    }

    /// Returns what a server is waiting for if it replies to every query with `report`.
    async fn needs(report: Report) -> Option<WaitingFor> {
        check_server(|_| async { Ok(report.clone()) }).await.err().map(|not| not.needs)
    }

    #[tokio::test(start_paused = true)]
    async fn server_check_classifies_why_a_server_is_not_ready() {
        let in_trouble = |trouble| Report { trouble: Some(trouble), ..follower() };
        let closed = Report { closed: Some("it has no certificate".to_owned()), ..follower() };
        let mut full = follower();
        full.vitals.disk_free_bytes = Some(1 << 20);
        let mut promoted = follower();
        promoted.members[0].voter = false;
        for (report, expected) in [
            (follower(), None),
            (Report { durable_index: None, ..follower() }, None),
            (in_trouble(Trouble::SlowDisk), None),
            (in_trouble(Trouble::NoCheckpoint), None),
            (fresh(), Some(WaitingFor::Cluster)),
            (Report { heard_of: Some(ClusterId(9)), ..fresh() }, Some(WaitingFor::Leader)),
            (Report { leader: None, ..follower() }, Some(WaitingFor::Leader)),
            (Report { leader: None, ..closed.clone() }, Some(WaitingFor::Leader)),
            (Report { leader: None, ..in_trouble(Trouble::Repairing) }, Some(WaitingFor::Leader)),
            (Report { role: Role::Learner, ..follower() }, Some(WaitingFor::Time)),
            (Report { durable_index: Some(2), ..follower() }, Some(WaitingFor::Time)),
            (promoted, Some(WaitingFor::Time)),
            (in_trouble(Trouble::Repairing), Some(WaitingFor::Time)),
            (in_trouble(Trouble::DataDiffer), Some(WaitingFor::Time)),
            (in_trouble(Trouble::DiskFull), None),
            (
                Report { durable_index: Some(2), ..in_trouble(Trouble::DiskFull) },
                Some(WaitingFor::Operator),
            ),
            (in_trouble(Trouble::ReadOnly), Some(WaitingFor::Operator)),
            (Report { leader: None, ..in_trouble(Trouble::OverQuota) }, Some(WaitingFor::Operator)),
            (full, None),
            (closed, Some(WaitingFor::Operator)),
        ] {
            assert_eq!(needs(report.clone()).await, expected, "{report:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn follower_is_not_ready_without_a_linearizable_report() {
        let ask =
            |what| async move { if what == CURRENT { pending().await } else { Ok(follower()) } };
        let why = check_server(ask).await.unwrap_err().why;
        assert_eq!(why, "the server is catching up: it is at entry 3");
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_server_is_ready_although_its_disk_is_always_a_little_behind() {
        let applied = Cell::new(100);
        let ask = |_| async {
            let applied_index = applied.replace(applied.get() + 10);
            Ok(Report { applied_index, durable_index: Some(applied_index - 15), ..follower() })
        };
        assert_eq!(check_server(ask).await, Ok(()));
    }
}
