//! `store status`: shows the cluster as a load balancer sees it. If no load balancer replies, it
//! shows what the servers themselves report.
//!
//! | module | contents |
//! | --- | --- |
//! | `view` | a snapshot of the status, as text and as JSON |
//! | `watch` | the polling and key handling of `--watch` on a terminal |
//! | `screen` | the layout of `--watch` |

mod screen;
mod view;
mod watch;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cluster::status::Status;
use host::data_dir::last_exit::{self, LastExit};
use host::data_dir::{DataDir, Node, Settings, launcher};
use host::operator::Cluster;
use host::output::{self, CommandResult, Failure, emit, say, table};
use serde_json::json;
use view::View;

use crate::command_line::StatusArgs;

/// The refresh interval in watch mode.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The result of one query of the cluster.
struct Observation {
    view: View,
    /// The reason why no load balancer replied, if the servers were queried instead.
    lb_error: Option<String>,
    /// The nodes of the data directory that exited without being told to stop.
    unexpected_exits: Vec<(Node, LastExit)>,
}

/// Runs `store status`.
pub(crate) fn run(args: &StatusArgs) -> CommandResult {
    let cluster = Cluster::find(&args.cluster)?;
    launcher::customize_suggestions(cluster.data_dir());
    if args.draws_live_view() {
        return watch::run(cluster, args.wide);
    }
    let mut previous_view: Option<View> = None;
    loop {
        let Observation { view, lb_error, unexpected_exits } =
            observe(&cluster).inspect_err(|_| {
                if !args.json && cluster.is_from_data_dir() {
                    // Ignore a failure to list the directory, because the original error is more
                    // informative.
                    let _ = print_local_nodes(cluster.data_dir());
                    print_shards_from_another_shard(cluster.data_dir());
                }
            })?;
        if args.json {
            let mut json = view.to_json(previous_view.as_ref());
            json["ended"] = unexpected_exits
                .iter()
                .map(|(node, unexpected_exits)| (&*node.name, json!(unexpected_exits)))
                .collect();
            emit!("{json}");
        } else {
            let text = view.to_text(previous_view.as_ref(), args.wide)
                + &last_exit::format_lines(&unexpected_exits);
            let gap = if previous_view.is_some() { "\n" } else { "" };
            say!("{gap}{}", text.trim_end());
            if lb_error.is_some() {
                print_shards_from_another_shard(cluster.data_dir());
            }
        }
        match lb_error {
            Some(why) if !args.watch => return Err(Failure::unreachable(why)),
            None if !args.watch => return Ok(()),
            _ => {}
        }
        previous_view = Some(view);
        std::thread::sleep(REFRESH_INTERVAL);
    }
}

/// Queries a load balancer, or the servers if no load balancer replies.
///
/// # Errors
/// Fails if no node replies.
fn observe(cluster: &Cluster) -> CommandResult<Observation> {
    let (status, lb_error): (Status, _) = match cluster.status() {
        Ok(status) => (status, None),
        Err(why) => match cluster.status_from_servers()? {
            Some(status) => (status, (!cluster.is_fixed()).then_some(why)),
            None => return Err(Failure::unreachable(why)),
        },
    };
    let unexpected_exits = match cluster.is_from_data_dir() {
        true => last_exit::read_all(cluster.data_dir())?,
        false => Vec::new(),
    };
    Ok(Observation {
        view: View { status, fetched_at: Instant::now() },
        lb_error,
        unexpected_exits,
    })
}

/// Prints the table of shards as reported by the first nested `shard-N` cluster that replies. Used
/// when the load balancer of the first shard does not reply.
fn print_shards_from_another_shard(data_dir: &DataDir) {
    let ask = |dir: DataDir| Cluster::from_data_dir(&dir).ok()?.status().ok();
    if let Some(status) = data_dir.further_shards().find_map(ask) {
        say!("\n{}", output::shards::render(&status.shards).trim_end());
    }
}

/// Prints the nodes of the data directory and their processes. Used when no node replies.
fn print_local_nodes(data_dir: &DataDir) -> CommandResult {
    let mut rows = Vec::new();
    for node in data_dir.nodes()? {
        let running = node.running_pid();
        let settings = node.settings_or_warn();
        let address = |of: fn(&Settings) -> SocketAddr| {
            settings.as_ref().map_or("-".to_owned(), |settings| of(settings).to_string())
        };
        rows.push(vec![
            node.name,
            running.map_or("stopped".into(), |_| "running".into()),
            running.map_or("-".into(), |pid| pid.to_string()),
            address(Settings::client),
            address(Settings::peer),
        ]);
    }
    if rows.is_empty() {
        say!("{} holds no node.", data_dir.dir().display());
        return Ok(());
    }
    let header = ["NODE", "PROCESS", "PID", "CLIENTS", "SERVERS"];
    let table = table::render(&header, &[false, false, true, false, false], &rows);
    say!("{}", (table + &last_exit::format_lines(&last_exit::read_all(data_dir)?)).trim_end());
    Ok(())
}
