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
use host::output::{CommandResult, Failure, emit, say, table};
use serde_json::json;
use view::View;

use crate::command_line::StatusArgs;

/// The refresh interval in watch mode.
const WATCH: Duration = Duration::from_secs(1);

/// The result of one query of the cluster.
struct Observation {
    view: View,
    /// The reason why no load balancer replied, if the servers were queried instead.
    trouble: Option<String>,
    /// The nodes of the data directory that exited without being told to stop.
    ended: Vec<(Node, LastExit)>,
}

/// Runs `store status`.
pub(crate) fn run(args: &StatusArgs) -> CommandResult {
    let cluster = Cluster::find(&args.cluster)?;
    launcher::fit_advice(cluster.data_dir());
    if args.draws() {
        return watch::run(cluster, args.wide);
    }
    let mut previous_view: Option<View> = None;
    loop {
        let Observation { view, trouble, ended } = look(&cluster).inspect_err(|_| {
            if !args.json && cluster.is_of_folder() {
                // Ignore a failure to list the directory, because the original error is more
                // informative.
                let _ = print_local_nodes(cluster.data_dir());
            }
        })?;
        if args.json {
            let mut json = view.to_json(previous_view.as_ref());
            json["ended"] = ended.iter().map(|(node, ended)| (&*node.name, json!(ended))).collect();
            emit!("{json}");
        } else {
            let text = view.to_text(previous_view.as_ref(), args.wide) + &last_exit::lines(&ended);
            let gap = if previous_view.is_some() { "\n" } else { "" };
            say!("{gap}{}", text.trim_end());
        }
        match trouble {
            Some(why) if !args.watch => return Err(Failure::unreachable(why)),
            None if !args.watch => return Ok(()),
            _ => {}
        }
        previous_view = Some(view);
        std::thread::sleep(WATCH);
    }
}

/// Queries a load balancer, or the servers if no load balancer replies.
///
/// # Errors
/// Fails if no node replies.
fn look(cluster: &Cluster) -> CommandResult<Observation> {
    let (status, trouble): (Status, _) = match cluster.status() {
        Ok(status) => (status, None),
        Err(why) => match cluster.of_servers()? {
            Some(status) => (status, (!cluster.is_fixed()).then_some(why)),
            None => return Err(Failure::unreachable(why)),
        },
    };
    let ended = match cluster.is_of_folder() {
        true => last_exit::all(cluster.data_dir())?,
        false => Vec::new(),
    };
    Ok(Observation { view: View { status, at: Instant::now() }, trouble, ended })
}

/// Prints the nodes of the data directory and their processes. Used when no node replies.
fn print_local_nodes(data_dir: &DataDir) -> CommandResult {
    let mut rows = Vec::new();
    for node in data_dir.nodes()? {
        let running = node.running();
        let settings = node.readable_settings();
        let address = |of: fn(&Settings) -> SocketAddr| {
            settings.as_ref().map_or("-".to_owned(), |settings| of(settings).to_string())
        };
        rows.push(vec![
            node.name.clone(),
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
    say!("{}", (table + &last_exit::lines(&last_exit::all(data_dir)?)).trim_end());
    Ok(())
}
