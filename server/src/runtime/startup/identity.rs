//! Establishes a server's identity at startup, and builds the greetings and reports that present it
//! to other nodes.
//!
//! The *identity* is a file in the server's directory that records the directory's id, its cluster
//! and its *incarnations*, one for each start other than a self-restart. Peers use the incarnations
//! to detect a directory that was copied or rolled back.

use std::net::SocketAddr;

use base::os::dns::Remote;
use cluster::control::{Hello, Incarnation, MemberInfo, Party, Report};
use cluster::ids::{ClusterId, ServerId};
use replica::control::membership::startup_position;
use replica::requests::{Driver, ProcessInfo};
use storage::identity::{Identity, ServerDir, ServerDirError};
use storage::{log_file, superseded};

use super::quarantine;
use crate::config::{self, ProgressFn, ServerConfig, StartupStep};

/// Opens the server's directory. If its identity is damaged or outdated, the data is quarantined
/// and the server starts as a new one.
pub(crate) fn open_server_dir(
    config: &ServerConfig,
    progress: &ProgressFn,
) -> anyhow::Result<ServerDir> {
    superseded::check(&config.dir)?;
    let why = match ServerDir::open(&config.dir) {
        Err(error @ ServerDirError::Damaged { .. }) => error.to_string(),
        opened => {
            let dir = opened?;
            match super::check_identity_outdated(&dir, &config.log_file)? {
                None => return Ok(dir),
                Some(why) => why,
            }
        }
    };
    quarantine_server_dir(config, progress, &why)?;
    Ok(ServerDir::open(&config.dir)?)
}

/// Moves the directory's data into quarantine, and reports this.
pub(crate) fn quarantine_server_dir(
    config: &ServerConfig,
    progress: &ProgressFn,
    why: &str,
) -> anyhow::Result<()> {
    let aside = quarantine::move_files(config, why)?;
    tracing::error!(
        why,
        kept = %aside.display(),
        "this server has lost the record of its votes and acknowledgements: its data is \
             set aside, and it joins as a new server"
    );
    progress(StartupStep::SetAside { why: why.to_owned(), aside });
    Ok(())
}

/// Records the start of an incarnation, with the server's current name and addresses. The directory
/// id and the cluster, if any, are preserved.
pub(crate) fn identify(
    dir: &mut ServerDir,
    config: &ServerConfig,
    peer: SocketAddr,
    client: SocketAddr,
) -> anyhow::Result<MemberInfo> {
    let lbs = config.lbs.iter().map(Remote::address).collect();
    let new = Identity::new(&config.name, peer, client, lbs);
    let mut identity = match dir.identity() {
        Some(known) => {
            let known = known.clone();
            let Identity { folder, cluster, server, incarnations, log, .. } = known;
            let log = log_file::high_water(&config.log_file)?.max(log);
            Identity { folder, cluster, server, incarnations, log, ..new }
        }
        // The servers of a fixed cluster derive each other's directory ids from the configuration,
        // so this server must use the derived id.
        None => match &config.fixed {
            Some(fixed) => Identity { folder: fixed.own_folder().unwrap_or(new.folder), ..new },
            None => new,
        },
    };

    // A process that has restarted itself keeps its incarnation. Any other start begins a new one.
    let last = identity.incarnations.last().filter(|_| config.goes_on);
    let mut incarnation = Some(last.unwrap_or_else(|| identity.incarnations.begin(rand::random())));
    let name = config.name.clone();
    let own = identity.folder;
    if let Err(error) = dir.save(identity) {
        // Tolerate a full disk, so that the server can still serve reads.
        let Some(known) = dir.identity().filter(|_| error.is_temporary()) else {
            return Err(error.into());
        };
        incarnation = known.incarnations.last();
        tracing::warn!(%error, "this start could not be recorded, so it counts as the previous start");
    }
    Ok(MemberInfo { folder: own, name, peer, client, incarnation, standby: config.standby })
}

/// Returns the cluster that a directory belongs to, and the server's id in it.
pub(crate) fn member_of(dir: &ServerDir) -> Option<(ClusterId, ServerId)> {
    let identity = dir.identity()?;
    identity.cluster.zip(identity.server)
}

/// Returns the incarnations of a directory, oldest first.
pub(crate) fn incarnations_of(dir: &ServerDir) -> Vec<Incarnation> {
    dir.identity().map_or_else(Vec::new, |identity| identity.incarnations.chain())
}

/// Builds the greeting of a server that is not in a cluster. Returns `None` for a member, which has
/// no greeting until it has read its disk.
pub(crate) fn fresh_hello(dir: &ServerDir, info: &MemberInfo) -> Option<Hello> {
    member_of(dir).is_none().then(|| Hello::new(Party::Fresh { folder: info.folder }))
}

/// Builds the greeting of a member. Peers detect a rolled-back directory from the log position in
/// the greeting, so this needs the driver, which exists only after the disk has been read.
pub(crate) fn member_hello(dir: &ServerDir, driver: &Driver) -> Hello {
    let ProcessInfo { info, cluster, .. } = driver.process();
    Hello::new(Party::Member {
        cluster: *cluster,
        id: ServerId(driver.node().id().0),
        folder: info.folder,
        peer: info.peer,
        incarnations: incarnations_of(dir),
        disk: Some(startup_position(driver)),
    })
}

/// Builds the report of a server that is not in a cluster. It lists all load balancers except the
/// [founder](config::founder) as not heard from yet.
pub(crate) fn fresh_report(config: &ServerConfig, dir: &ServerDir, info: &MemberInfo) -> Report {
    let founder = config::founder(&config.lbs);
    let others = config.lbs.iter().map(Remote::address).filter(|lb| Some(*lb) != founder);
    Report {
        incarnations: incarnations_of(dir),
        unheard: others.collect(),
        ..Report::fresh(info.clone(), std::process::id())
    }
}
