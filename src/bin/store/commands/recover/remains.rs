//! Surveys a cluster that the operator believes to be lost, to find the nodes that still reply.
//!
//! The survey uses the ports for traffic between nodes, because a firewall between regions may
//! block all others. It begins with the members and load balancers that the data directory knows,
//! and then also queries every address in their replies. The local list alone may be incomplete: a
//! server that is still copying the data knows no members, and one that was offline does not know
//! the newest ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Report, ToLb, ToServer};
use cluster::ids::ClusterId;
use cluster::json::Json;
use cluster::rivals::Claim;
use host::data_dir::{DataDir, Node};
use host::operator::{hosts, query};
use host::output::{CommandResult, Failure};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tools::backup::restore::Survivor;
use transport::{ClusterKey, Endpoint, Lane, Receive};

/// The timeout for connecting to a node. A distant or busy node may need several handshakes, and a
/// leader must not be missed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for connecting to a node at a loopback address.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for a node's reply after it has accepted the link.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A reason not to recover a server, with the name of the other server. The variants are ordered
/// from least to most serious.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// Another server has a longer log. The pair is the term and the index of its last entry.
    LongerLog((u64, u64), String),
    Leader(String),
    Recovered(String),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::LongerLog((_, index), name) => {
                write!(f, "{name} has a longer log, up to entry {index}")
            }
            Obstacle::Leader(name) => write!(f, "the leader {name} still answers"),
            Obstacle::Recovered(name) => write!(f, "{name} has already been recovered"),
        }
    }
}

impl Obstacle {
    pub(super) fn refusal(&self) -> Failure {
        let advice = match self {
            Obstacle::LongerLog(..) => "Stop that server, and recover it instead",
            Obstacle::Leader(_) => {
                "To move the voters here without losing data, see `store switchover \
                     --help`. For a copy that affects nobody, add --rehearse"
            }
            Obstacle::Recovered(_) => "Join its cluster with an empty directory",
        };
        Failure::refused(format!("nothing was changed: {self}. {advice}"))
    }
}

/// The result of a survey.
pub(super) struct SurveyResult<'a> {
    survivor: &'a Survivor,
    lost: ClusterId,
    /// The most serious obstacle found.
    pub(super) obstacle: Option<Obstacle>,
    /// The addresses that did not reply, each with the reason.
    pub(super) unreachable: BTreeMap<SocketAddr, String>,
}

impl<'a> SurveyResult<'a> {
    /// Surveys all nodes of the `lost` cluster that can be found.
    pub(super) fn collect(
        data_dir: &DataDir,
        survivor: &'a Survivor,
        lost: ClusterId,
    ) -> CommandResult<Self> {
        let mut remains =
            SurveyResult { survivor, lost, obstacle: None, unreachable: BTreeMap::new() };

        // Start from the other members, the other running servers of this data directory, and the
        // known load balancers outside it.
        let mut others = survivor.members();
        others.retain(|it| it.folder != survivor.identity().folder);
        let mut known = hosts::other_lbs(data_dir);
        known.extend(others.iter().map(|it| it.peer));
        let is_other =
            |node: &Node| node.name != survivor.identity().name && node.running_pid().is_some();
        let beside = data_dir.servers()?.into_iter().filter(|(node, _)| is_other(node));
        known.extend(beside.map(|(_, it)| it.peer));
        let own_lbs = data_dir.load_balancers()?;
        let recorded = survivor.identity().lbs.iter();
        known.extend(recorded.filter(|lb| own_lbs.iter().all(|(_, own)| own.server != **lb)));
        let key = ClusterKey::load(&data_dir.key_file()).map_err(|error| error.to_string());
        query::block_on(remains.survey(known, &key))?;
        remains.unreachable.remove(&survivor.identity().peer);
        Ok(remains)
    }

    /// Fails if there is an obstacle.
    pub(super) fn ensure_no_obstacle(&self) -> CommandResult {
        self.obstacle.as_ref().map_or(Ok(()), |obstacle| Err(obstacle.refusal()))
    }

    /// Queries the `next` addresses and, transitively, all addresses that their replies name.
    async fn survey(&mut self, mut next: Vec<SocketAddr>, key: &Result<ClusterKey, String>) {
        let mut asked = BTreeSet::new();
        let mut pending = JoinSet::new();
        loop {
            for address in next.drain(..).filter(|address| asked.insert(*address)) {
                let key = key.clone();
                pending.spawn(async move { (address, survey_node(address, key).await) });
            }
            let Some(done) = pending.join_next().await else { return };
            let (address, answer) = done.expect("a survey task should not panic");
            match answer {
                Ok(ToServer::Meet { servers }) => next = servers,
                Ok(ToServer::Claim(claim)) if self.is_related(claim.cluster) => {
                    self.record_obstacle(&claim);
                    next = claim.members;
                }
                Ok(_) => {}
                Err(why) => drop(self.unreachable.insert(address, why)),
            }
        }
    }

    fn is_related(&self, cluster: ClusterId) -> bool {
        cluster == self.lost || cluster.is_rival_of(self.lost)
    }

    /// Records the obstacle, if any, that the claim of a server of a related cluster reveals.
    fn record_obstacle(&mut self, claim: &Claim) {
        let Claim { cluster, ref name, ref leader, last, .. } = *claim;
        let own = self.survivor.last_position();
        // Ignore a report that the survivor is the leader, because the others may not have noticed
        // yet that it has stopped.
        let leader = leader.clone().filter(|it| it == name || *it != self.survivor.identity().name);
        let found = match leader {
            _ if cluster != self.lost && !self.lost.supersedes(cluster) => {
                Some(Obstacle::Recovered(name.to_owned()))
            }
            Some(leader) => Some(Obstacle::Leader(leader)),
            None => (cluster == self.lost && last > (own.term, own.index))
                .then(|| Obstacle::LongerLog(last, name.to_owned())),
        };
        self.obstacle = self.obstacle.take().max(found);
    }
}

/// Returns the name of the leader according to a server's report, which may be that server itself.
pub(super) fn leader_of(report: &Report) -> Option<String> {
    let leader = report.members.iter().find(|member| Some(member.id) == report.leader)?;
    Some(leader.info.name.clone())
}

/// Forwards a node's replies, and the reason why its link closed, to a channel.
struct ReplyForwarder(mpsc::UnboundedSender<Result<ToServer, String>>);

impl Receive for ReplyForwarder {
    fn frame(&self, _lane: Lane, frame: Bytes) {
        let _ = self.0.send(ToServer::from_json(&frame).map_err(|error| error.to_string()));
    }

    fn closed(&self, reason: String) {
        let _ = self.0.send(Err(reason));
    }
}

/// Surveys one node.
async fn survey_node(
    address: SocketAddr,
    key: Result<ClusterKey, String>,
) -> Result<ToServer, String> {
    let endpoint = Endpoint::for_operator(address, &key?).map_err(|error| error.to_string())?;
    let connect_timeout =
        if address.ip().is_loopback() { LOCAL_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
    let (link, _) = endpoint
        .connect_with_timeout(address, connect_timeout)
        .await
        .map_err(|error| error.to_string())?;
    let (sender, mut replies) = mpsc::unbounded_channel();
    link.start(Arc::new(ReplyForwarder(sender)));
    let json = ToLb::Survey.to_json().into_bytes();
    link.send(Lane::Control, &json).map_err(|error| error.to_string())?;
    let reply = timeout(REPLY_TIMEOUT, replies.recv()).await.ok().flatten();
    endpoint.close().await;
    reply.ok_or("no answer in time")?
}
