//! What still answers of a cluster that an operator takes for lost.

use cluster::control::{MemberInfo, Report};
use cluster::ids::ClusterId;
use tokio::task::JoinSet;
use transport::ClusterKey;

use crate::data_dir::DataDir;
use crate::operator::{orders, query};
use crate::output::{CommandResult, Failure};

/// The answers of a survivor's former peers.
pub(super) struct Remains {
    /// The name of a server that leads the cluster, or one that was recovered from it.
    pub(super) leader: Option<(String, ClusterId)>,
    /// The reports of the servers that run.
    pub(super) reports: Vec<Report>,
}

impl Remains {
    /// Asks the `others` at both of their ports, as a firewall between regions may pass only one.
    pub(super) fn ask(
        data_dir: &DataDir,
        cluster: ClusterId,
        others: &[MemberInfo],
    ) -> CommandResult<Remains> {
        // An interrupted recovery has changed the survivor's id already.
        let is_related =
            |it: ClusterId| it == cluster || it.supersedes(cluster) || cluster.supersedes(it);
        let clients = Vec::from_iter(others.iter().map(|it| it.client));
        let (leaders, answers) = std::thread::scope(|scope| {
            let leaders = scope.spawn(|| leaders(data_dir, others));
            let answers = query::all(&clients);
            (leaders.join().expect("it does not panic"), answers)
        });
        let reports = answers?.into_iter().filter_map(|answer| answer.ok()?.server().ok());
        let reports =
            Vec::from_iter(reports.filter(|it| it.member.is_some_and(|(it, _)| is_related(it))));
        let leader = leaders?.into_iter().find(|(_, it)| is_related(*it));
        Ok(Remains { leader: leader.or_else(|| reports.iter().find_map(leader_of)), reports })
    }
}

/// The leader that a server follows, or is.
pub(super) fn leader_of(report: &Report) -> Option<(String, ClusterId)> {
    let leader = report.members.iter().find(|member| Some(member.id) == report.leader)?;
    Some((leader.info.name.clone(), report.member?.0))
}

/// Why a standby of `own` is not recovered.
pub(super) fn refusal(own: ClusterId, (leader, cluster): &(String, ClusterId)) -> Failure {
    Failure::refused(match cluster.supersedes(own) {
        true => format!(
            "nothing was changed: {leader} was recovered already. Join its cluster with an empty folder"
        ),
        false => format!(
            "nothing was changed: the leader {leader} still answers. To move the voters here without a \
             loss, see `store switchover --help`"
        ),
    })
}

/// Those of the `servers` that answer as leaders at their ports for servers.
fn leaders(data_dir: &DataDir, servers: &[MemberInfo]) -> CommandResult<Vec<(String, ClusterId)>> {
    let Ok(key) = ClusterKey::load(&data_dir.key_file()) else { return Ok(Vec::new()) };
    query::wait_for(async {
        let asked = servers.iter().map(|MemberInfo { name, peer, .. }| {
            let (name, led) = (name.clone(), orders::cluster_led_at(*peer, key.clone()));
            async move { Some((name, led.await?)) }
        });
        JoinSet::from_iter(asked).join_all().await.into_iter().flatten().collect()
    })
}
