//! Runs a server of a fixed cluster, whose members are listed in a configuration file and which has
//! no load balancer.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use base::input::cluster_file::{ClusterFile, ClusterServer};
use base::os::dns::Remote;
use cluster::control::{MemberInfo, MemberRecord};
use cluster::ids::{ClusterId, FolderId, ServerId};
use config::Config;
use config::options::{DEAD_AFTER, ELECTION_TIMEOUT, HEARTBEAT, HTTP, LISTEN, STANDBY};
use server::config::{FixedCluster, NamedMember, ServerConfig, StartupStep};
use storage::identity::{Identity, ServerDir};
use tracing::warn;
use transport::ClusterKey;

use super::sockets::{self, ListenAddresses};
use super::{auto_restart, configs, lifecycle};
use crate::data_dir::settings::restrict_permissions;
use crate::data_dir::{FixedSettings, Node, Settings};
use crate::output::{CommandResult, Failure, say};
use crate::process::{signals, spawn_without_signals};

/// The capacity of the queue of progress lines. A start produces fewer lines than this.
const MAX_QUEUED_LINES: usize = 16;

/// The pause before an unresolved name is looked up again.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the server that has the number `pid` in the `cluster` file. In this module, `pid` is always
/// such a member number, not an operating system process id.
pub fn serve_member(
    options: &Config,
    pid: u64,
    key: Option<PathBuf>,
    paths: Paths,
    cluster: ClusterFile,
    node: &Node,
) -> CommandResult {
    cluster.server(pid).map_err(|e| Failure::usage(e.to_string()))?;
    lifecycle::claim_dir(node)?;
    let Some(cluster) = resolve_members(cluster, pid, node)? else { return Ok(()) };
    let own = cluster.server(pid).map_err(|e| Failure::usage(e.to_string()))?;
    let client = own.client.address();
    let peer = own.address.address();
    restrict_permissions(&paths.log);
    restrict_permissions(&paths.keystore);

    // Check the key and the options, and bind the ports.
    let key_file = key.unwrap_or_else(|| paths.config.with_file_name("cluster.key"));
    ClusterKey::load_or_create(&key_file).map_err(Failure::usage_from_error)?;
    let advice = |_: &str| format!("its address comes from {}", paths.config.display());
    let (heartbeat, election_timeout) = timing(options, &cluster, &own)?;
    if options.get(STANDBY) {
        return Err(Failure::usage("all servers of a fixed cluster vote: leave out --standby"));
    }
    let listen = options.given(LISTEN);
    let sockets = ListenAddresses::at(client, peer).bind(listen, advice, &[])?;
    let http = sockets::bind_http(options.get(HTTP), listen.unwrap_or(client.ip()))?;
    let sockets = sockets.with_http(http);
    let config = ServerConfig {
        log_file: paths.log.clone(),
        keystore_file: paths.keystore.clone(),
        fixed: Some(fixed_cluster(&cluster, pid)),
        // The membership is fixed, so dead servers are never removed.
        dead_after: Duration::ZERO,
        heartbeat: heartbeat.min(configs::MAX_HEARTBEAT),
        election_timeout,
        ..configs::server(options, &node.name, &node.dir, key_file)
    };

    // Print the steps of the start that matter in a fixed cluster.
    let node = node.clone();
    let line_channel = spawn_printer();
    let print_line = move |line: String| drop(line_channel.try_send(line));
    let progress = Arc::new(move |progress: StartupStep| match progress {
        StartupStep::Serving { client, peer, .. } => {
            auto_restart::mark_serving(&node);
            // Record the settings only now that the directory's lock is held.
            let settings = Settings::Fixed(FixedSettings {
                client,
                peer,
                log_file: paths.log.clone(),
                keystore_file: paths.keystore.clone(),
            });
            if let Err(error) = node.save_settings(&settings) {
                warn!("`store log` will not find the files: {error:#}");
            }
            print_line(format!(
                "{} serves clients at {client} and servers at {peer}; Ctrl-C stops it.",
                node.name
            ));
        }
        StartupStep::Member { id, role, .. } => {
            print_line(format!("{} is server {id} of its cluster, {}.", node.name, role.name()));
        }
        StartupStep::Repairing { what } => {
            print_line(format!("{} is repairing its files: {what}", node.name));
        }
        StartupStep::Registered { .. }
        | StartupStep::Rejoins { .. }
        | StartupStep::Syncing { .. }
        | StartupStep::Voter { .. }
        | StartupStep::Standby { .. }
        | StartupStep::Removed
        | StartupStep::NotRegistered { .. }
        | StartupStep::SetAside { .. } => {}
    });
    let run = |shutdown| signals::as_task(server::run(config, sockets, progress, shutdown));
    Ok(signals::block_on(run)?)
}

/// Spawns a thread that prints the lines sent to the returned channel. The server must not print
/// them itself, because a terminal or a pipe may block.
fn spawn_printer() -> SyncSender<String> {
    let (lines, line_channel) = sync_channel(MAX_QUEUED_LINES);
    // If the thread cannot be spawned, the lines are dropped.
    spawn_without_signals("progress", move || {
        line_channel.iter().for_each(|line: String| say!("{line}"));
    });
    lines
}

/// Resolves the names of the members, waiting until that is possible. The first start needs all of
/// them. Later starts need only the server's own, because it remembers the other addresses. Returns
/// `None` if the server is asked to stop while waiting.
fn resolve_members(
    cluster: ClusterFile,
    pid: u64,
    node: &Node,
) -> CommandResult<Option<ClusterFile>> {
    let is_member = |folder| matches!(folder, Ok(Some(Identity { cluster: Some(_), .. })));
    let needs_all = !is_member(ServerDir::read_identity(&node.dir));
    let mut cluster = cluster.resolved();
    let mut waits_for = None;
    loop {
        let mut remotes = cluster.servers.iter().chain(&cluster.clients);
        let needed =
            |(of, remote): &(&u64, &Remote)| !remote.is_resolved() && (needs_all || **of == pid);
        let Some((_, missing)) = remotes.find(needed) else { return Ok(Some(cluster)) };
        if waits_for.as_ref() != Some(missing) {
            warn!("waiting until the address of {missing} can be found");
            waits_for = Some(missing.clone());
        }
        if signals::is_stopped_within(LOOKUP_INTERVAL)? {
            return Ok(None);
        }
        cluster = cluster.resolved();
    }
}

/// Chooses the heartbeat interval and the election timeout. Options take precedence over the
/// cluster file.
fn timing(
    options: &Config,
    cluster: &ClusterFile,
    own: &ClusterServer,
) -> CommandResult<(Duration, (Duration, Duration))> {
    if options.is_set(DEAD_AFTER) {
        return Err(Failure::usage(
            "--dead-after is for clusters with a load balancer: the members of this one are fixed",
        ));
    }
    let heartbeat =
        options.given(HEARTBEAT).or(cluster.heartbeat).unwrap_or(options.get(HEARTBEAT));
    // The file gives only the minimum timeout for each server. Randomize up to twice that, so that
    // elections do not collide.
    let in_file = own.election_timeout.map(|shortest| (shortest, shortest * 2));
    let timeout @ (shortest, _) =
        options.given(ELECTION_TIMEOUT).or(in_file).unwrap_or(options.get(ELECTION_TIMEOUT));
    if heartbeat >= shortest {
        return Err(Failure::usage(format!(
            "the heartbeat ({heartbeat:?}) must be shorter than the election timeout \
             ({shortest:?}): choose a shorter --heartbeat or a longer --election-timeout"
        )));
    }
    Ok((heartbeat, timeout))
}

/// The paths of one server's files.
pub struct Paths {
    /// The cluster's config.json.
    pub config: PathBuf,
    /// The log-file.
    pub log: PathBuf,
    /// The keystore-file.
    pub keystore: PathBuf,
    /// The directory for the server's other files.
    pub dir: PathBuf,
}

/// Derives the membership from the cluster file. The ids are hashes of the file's addresses, so
/// every server computes the same ones.
fn fixed_cluster(file: &ClusterFile, pid: u64) -> FixedCluster {
    let mut text = String::from("cluster");
    for (pid, address) in &file.servers {
        text.push_str(&format!(" {pid}={address}"));
    }
    let cluster = fnv_128(text.as_bytes());
    let mut members = Vec::new();
    let mut named = Vec::new();
    for ((&pid, peer), client) in file.servers.iter().zip(file.clients.values()) {
        let id = ServerId(pid);
        let info = MemberInfo {
            folder: FolderId(fnv_128(format!("{cluster:032x} {pid}").as_bytes())),
            name: format!("srv-{pid}"),
            peer: peer.address(),
            client: client.address(),
            incarnation: None,
            standby: false,
        };
        members.push(MemberRecord { id, voter: true, info });
        if [peer, client].iter().any(|remote| matches!(remote, Remote::Named { .. })) {
            named.push(NamedMember { id, peer: peer.clone(), client: client.clone() });
        }
    }
    FixedCluster { cluster: ClusterId(cluster), id: ServerId(pid), members, named }
}

/// Computes the 128-bit FNV-1a hash, which is well distributed, unkeyed and stable across releases.
fn fnv_128(bytes: &[u8]) -> u128 {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    bytes.iter().fold(OFFSET, |hash, &byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn file(text: &str) -> ClusterFile {
        ClusterFile::parse(Path::new("config.json"), text).unwrap()
    }

    #[test]
    fn ids_do_not_depend_on_the_server_or_the_file_layout() {
        let one = file(r#"{"Ser": {"1": "127.0.0.1:6001", "2": "127.0.0.1:6002"}}"#);
        let other = file(
            r#"{"object": {"total": 2, "Servers": [
                {"mypid": 2, "url": "127.0.0.1:6002"}, {"mypid": 1, "url": "127.0.0.1:6001"}]}}"#,
        );
        let one = fixed_cluster(&one, 1);
        let other = fixed_cluster(&other, 2);
        assert_eq!(one.cluster, other.cluster);
        assert_eq!(one.members, other.members);
        assert_ne!(one.members[0].info.folder, one.members[1].info.folder);
        let moved = file(r#"{"Ser": {"1": "127.0.0.1:6001", "2": "127.0.0.1:6003"}}"#);
        assert_ne!(fixed_cluster(&moved, 1).cluster, one.cluster);
    }

    #[test]
    fn cluster_id_does_not_depend_on_resolved_addresses() {
        let file = file(r#"{"Ser": {"1": "localhost:6001", "2": "127.0.0.1:6002"}}"#);
        let before = fixed_cluster(&file, 2);
        let now = fixed_cluster(&file.resolved(), 2);
        assert_eq!(before.cluster, now.cluster);
        assert_ne!(before.members[0].info.peer, now.members[0].info.peer);
        assert_eq!(now.named.iter().map(|member| member.id).collect::<Vec<_>>(), [ServerId(1)]);
    }

    #[test]
    fn fnv_128_matches_the_published_test_vectors() {
        assert_eq!(fnv_128(b""), 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d);
        assert_eq!(fnv_128(b"a"), 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964);
    }
}
