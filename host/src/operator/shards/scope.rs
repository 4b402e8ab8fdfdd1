//! Finds the shards that an operator's command acts on, and runs the command on each of them.

use std::net::SocketAddr;
use std::thread;

use model::settings::ClusterSettings;
use model::shards::{Layout, Member, ShardId, Stage};

use crate::data_dir::DataDir;
use crate::operator::{Cluster, ClusterArgs, settings};
use crate::output::{CommandResult, Failure};

/// A cluster that a command acts on.
pub struct Shard {
    /// The shard's number, or `None` if the cluster is not a shard.
    pub id: Option<ShardId>,
    /// The options that identify the cluster.
    pub cluster: ClusterArgs,
    /// The cluster's settings from before the command.
    pub settings: ClusterSettings,
}

/// The clusters that a command acts on: all shards of a deployment, or a single cluster.
pub struct Scope {
    /// The clusters that have replied, in the order of their numbers. There is at least one.
    shards: Vec<Shard>,
    /// The shards that have not replied, with the reasons.
    missing: Vec<(ShardId, Failure)>,
}

impl Scope {
    /// Returns the scope that consists only of the cluster that `cluster` names.
    pub fn single(cluster: &ClusterArgs) -> CommandResult<Scope> {
        let settings = settings::read(cluster)?;
        let id = settings.joined_layout().map(|layout| layout.own);
        let shard = Shard { id, cluster: cluster.clone(), settings };
        Ok(Scope { shards: vec![shard], missing: Vec::new() })
    }

    /// Returns the scope of a command that was given `cluster`. It includes all shards of that
    /// cluster's deployment, unless `is_single` is set.
    ///
    /// # Errors
    /// Fails if the named cluster does not reply, or is a shard that is not active.
    pub fn find(cluster: &ClusterArgs, is_single: bool) -> CommandResult<Scope> {
        let mut scope = Scope::single(cluster)?;
        let Some(layout) = scope.shards[0].settings.joined_layout().filter(|_| !is_single).cloned()
        else {
            return Ok(scope);
        };
        // A copy that was restored for a test must not change the deployment that it was taken from.
        if layout.stage != Stage::Active {
            let id = layout.own;
            return Err(Failure::refused(format!(
                "this cluster is shard {id}, but is not an active member of its deployment: name an \
                 active shard with --lb to act on all shards, or add --shard {id} to act only on \
                 this cluster"
            )));
        }
        let others = Vec::from_iter(layout.current_members().filter(|it| it.id != layout.own));
        let replies = concurrently(&others, |member| read_member(cluster, &layout, member));
        for (member, reply) in others.iter().zip(replies) {
            match reply {
                Ok(shard) => scope.shards.push(shard),
                Err(failure) => scope.missing.push((member.id, failure)),
            }
        }
        scope.shards.sort_by_key(|shard| shard.id);
        Ok(scope)
    }

    /// Returns the clusters that have replied, in the order of their numbers. There is at least one.
    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }

    /// Returns whether all clusters have replied.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    /// Returns whether the scope has more than one cluster.
    pub fn has_several(&self) -> bool {
        self.shards.len() + self.missing.len() > 1
    }

    /// Returns the text that begins a line of output about `shard`, such as `Shard 2: `. It is
    /// empty if there is only one cluster.
    pub fn label(&self, shard: &Shard) -> String {
        shard.id.filter(|_| self.has_several()).map_or_default(|id| format!("Shard {id}: "))
    }

    /// Runs `change` on all clusters concurrently, and returns the results in the order of
    /// [`Scope::shards`]. A shard that fails does not keep the others from being changed, so that a
    /// password can be revoked while a shard is down.
    ///
    /// # Errors
    /// Fails unless all clusters have the change. The error names the shards that lack it.
    pub fn change<T: Send>(
        &self,
        change: impl Fn(&Shard) -> CommandResult<T> + Sync,
    ) -> CommandResult<Vec<T>> {
        let results = concurrently(&self.shards, change);
        if !self.has_several() {
            return results.into_iter().collect();
        }
        let mut failures = self.missing.clone();
        let mut done = Vec::new();
        for (shard, result) in self.shards.iter().zip(results) {
            match result {
                Ok(value) => done.push(value),
                Err(failure) => failures.push((shard.id.unwrap_or_default(), failure)),
            }
        }
        if failures.is_empty() {
            return Ok(done);
        }
        failures.sort_by_key(|(id, _)| *id);
        let ids = Vec::from_iter(failures.iter().map(|(id, _)| id.to_string())).join(", ");
        let mut message = match (done.is_empty(), failures.len()) {
            (true, _) => "no shard has confirmed the change".to_owned(),
            (false, 1) => format!("shard {ids} lacks the change, or has not confirmed it"),
            (false, _) => format!("shards {ids} lack the change, or have not confirmed it"),
        };
        if !done.is_empty() {
            message.push_str(". The other shards have it");
        }
        message.push_str(". Fix the cause, and repeat this command:");
        for (id, failure) in &failures {
            message.push_str(&format!("\nshard {id}: {}", failure.message));
        }
        Err(Failure { message, ..failures.swap_remove(0).1 })
    }
}

/// Reads the settings of another shard, and checks that its addresses still belong to it.
fn read_member(named: &ClusterArgs, layout: &Layout, member: &Member) -> CommandResult<Shard> {
    let hosts = Vec::from_iter(member.hosts.iter().map(|host| host.client));
    let cluster = locate(named, &hosts)?;
    let settings = settings::read(&cluster)?;
    let identity = settings.joined_layout().map(|it| (it.deployment, it.own));
    if identity != Some((layout.deployment, member.id)) {
        return Err(Failure::unreachable(format!(
            "another cluster replies at its address {}: see `store status`",
            hosts[0]
        )));
    }
    Ok(Shard { id: Some(member.id), cluster, settings })
}

/// Returns the options that identify shard `id` of the deployment that `named` belongs to. They
/// name the shard's data directory if it is inside that of `named`, and otherwise its hosts.
///
/// # Errors
/// Fails if the deployment has no such shard, or if no shard replies and the data directory has no
/// directory for shard `id`.
pub fn find_shard(named: &ClusterArgs, id: ShardId) -> CommandResult<ClusterArgs> {
    let cluster = Cluster::find(named)?;
    let first = cluster.data_dir();
    let further = Vec::from_iter(first.shard_dirs().filter(|_| cluster.is_from_data_dir()));
    let ask = |dir: &DataDir| Cluster::from_data_dir(dir).ok()?.status().ok();
    let (status, is_from_named) = match cluster.status() {
        Ok(status) => (status, true),
        Err(why) => match further.iter().filter_map(ask).find(|it| !it.shards.is_empty()) {
            Some(status) => (status, false),
            // All shards are down, so only the names of the directories tell them apart.
            None if id == 1 && !further.is_empty() => return Ok(named.clone()),
            None => {
                let dir = further.iter().find(|dir| dir.shard_number() == Some(id));
                return dir.map(ClusterArgs::in_dir).ok_or_else(|| Failure::unreachable(why));
            }
        },
    };
    let Some(shard) = status.shards.iter().find(|shard| shard.id == id) else {
        let ids = Vec::from_iter(status.shards.iter().map(|it| it.id.to_string())).join(", ");
        return Err(Failure::refused(match ids.is_empty() {
            true => "this cluster is not sharded: leave out --shard".to_owned(),
            false => format!("there is no shard {id}; the shards are {ids}"),
        }));
    };
    if is_from_named && shard.is_own || !is_from_named && has_host(first, &shard.hosts) {
        return Ok(named.clone());
    }
    locate(named, &shard.hosts)
}

/// Returns the options that identify the shard with these `hosts`: its data directory if that is
/// inside the one of `named`, and otherwise the hosts themselves.
pub(super) fn locate(named: &ClusterArgs, hosts: &[SocketAddr]) -> CommandResult<ClusterArgs> {
    let dir = DataDir::at(named.data_dir.dir())?.shard_dirs().find(|dir| has_host(dir, hosts));
    Ok(dir.as_ref().map_or_else(|| named.at(hosts), ClusterArgs::in_dir))
}

/// Returns whether a load balancer in `dir` serves clients at one of `hosts`.
fn has_host(dir: &DataDir, hosts: &[SocketAddr]) -> bool {
    dir.load_balancers().is_ok_and(|lbs| lbs.iter().any(|(_, lb)| hosts.contains(&lb.client)))
}

/// Calls `work` for each item on a thread of its own, so that the timeouts do not add up.
pub(super) fn concurrently<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.iter().map(|item| scope.spawn(|| work(item))));
        let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
        results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
