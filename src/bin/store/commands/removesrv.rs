//! `store removesrv`: removes a server from the cluster, and waits for its process to exit.

use std::net::IpAddr;
use std::time::Duration;

use cluster::control::{Order, OrderOutcome};
use cluster::ids::FolderId;
use host::data_dir::{DataDir, Node};
use host::operator::Cluster;
use host::operator::orders::{self, OrderChannel, RETRY_INTERVAL, server_name_for_order};
use host::output::{CommandResult, Failure, complain};
use storage::identity::ServerDir;
use tokio::time::{Instant, sleep};

use crate::command_line::RemoveArgs;

/// How long to wait for the process of a removed server to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `store removesrv`.
pub(crate) fn run(args: &RemoveArgs) -> CommandResult {
    let data_dir = DataDir::at(args.cluster.data_dir.dir())?;
    let cluster = data_dir.key_file().exists().then(|| Cluster::find(&args.cluster)).transpose()?;
    let status = cluster.and_then(|cluster| cluster.status().ok());
    let host_of = |folder| {
        let mut servers = status.iter().flat_map(|status| status.servers.values());
        servers.find(|server| Some(server.folder) == folder).map(|server| server.peer.ip())
    };
    orders::run(&args.cluster, async |mut channel: OrderChannel| {
        let removal =
            |server: String, only_look| Order::Remove { server, force: args.force, only_look };
        // The first request only looks up the server's id. If the reply to a removal were lost, a
        // retry by name could remove a different server that has the same name.
        let mut order = removal(server_name_for_order(&args.server), true);
        let mut removed: Option<(String, Option<FolderId>)> = None;
        loop {
            match channel.ask(&order).await? {
                OrderOutcome::Done(text) => return Ok(text),
                // The server was found, or its removal is not committed yet. Use its id from now
                // on.
                OrderOutcome::Removes { id, name, folder } => {
                    order = removal(format!("#{id}"), false);
                    if removed.is_some() {
                        channel
                            .wait_before_retry(&format!("the removal of {name} is being committed"))
                            .await?;
                    }
                    removed = Some((name, Some(folder)));
                }
                OrderOutcome::Pending(why) | OrderOutcome::HandsOver(why) => {
                    channel.wait_before_retry(&why).await?;
                }

                // The server is removed, but its process is still running.
                OrderOutcome::Stops(_) => {
                    let (name, folder) = removed.unwrap_or((args.server.clone(), None));
                    return Ok(wait_for_exit(
                        &mut channel,
                        &order,
                        &data_dir,
                        &name,
                        folder,
                        host_of(folder),
                    )
                    .await);
                }
                // If the lookup found the server earlier, it is now unknown because the removal
                // succeeded.
                OrderOutcome::Unknown(why) => match removed {
                    None => return Err(Failure::refused(why)),
                    Some((name, folder)) => {
                        return Ok(wait_for_exit(
                            &mut channel,
                            &order,
                            &data_dir,
                            &name,
                            folder,
                            host_of(folder),
                        )
                        .await);
                    }
                },
                OrderOutcome::Refused(why) => return Err(Failure::refused(why)),
            }
        }
    })
}

/// Returns the node in the data directory that has the given `FolderId`, if any.
fn node_of(data_dir: &DataDir, folder: FolderId) -> Option<Node> {
    let is_it = |node: &Node| {
        let identity = ServerDir::read_identity(&node.dir).ok().flatten();
        identity.is_some_and(|identity| identity.folder == folder)
    };
    data_dir.nodes().ok()?.into_iter().find(is_it)
}

/// Waits for the process of a removed server to exit, after which another process can use its
/// directory.
///
/// Checks both this machine and the load balancer for whether the server is still running. Returns
/// a message for the user.
async fn wait_for_exit(
    channel: &mut OrderChannel,
    order: &Order,
    data_dir: &DataDir,
    name: &str,
    folder: Option<FolderId>,
    host: Option<IpAddr>,
) -> String {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    channel.deadline = deadline;
    let node = folder.and_then(|folder| node_of(data_dir, folder));
    loop {
        let local_pid = node.as_ref().and_then(Node::running_pid);
        // If there is no reply, rely on the local directory alone.
        let lb_sees_it = matches!(channel.ask(order).await, Ok(OrderOutcome::Stops(_)));
        let is_last_attempt = Instant::now() + RETRY_INTERVAL >= deadline;
        // The process normally records its removal as it exits, but not if it hangs or had already
        // exited.
        if (local_pid.is_none() || is_last_attempt)
            && let Some(Err(error)) = node.as_ref().map(Node::record_removed)
        {
            complain!("store: `store up` will start {name} again: {error}");
        }
        if local_pid.is_none() && !lb_sees_it {
            let host = host.map_or_default(|host| format!(", {host}"));
            return match node {
                Some(_) => format!(
                    "{name} is removed. Its data stays: `store addsrv --name {name}` brings it back."
                ),
                None => format!(
                    "{name} is removed. Its data stays on its host{host}: there, `store addsrv \
                     --name {name} --existing` brings it back."
                ),
            };
        }
        if is_last_attempt {
            let who = local_pid.map_or(String::new(), |pid| format!(" {pid}"));
            return format!(
                "{name} is removed. Its process{who} has not exited yet: it stops as soon \
                     as it responds again."
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}
