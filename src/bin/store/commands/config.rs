//! `store config`: shows and changes the settings of a cluster.
//!
//! Settings are replicated, so they apply to all nodes, whereas *options* belong to a single node.
//! A *conflict* is a node's option that differs from the cluster's setting of the same name. Other
//! commands read and change settings through `settings` and `change`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use base::telemetry::audit;
use client::status::Peer;
use cluster::control::Order;
use cluster::status::Status;
use config::{Config, Origin, options};
use frontend::{AccessFiles, hashed_users_file};
use host::operator::{Cluster, access, orders, query};
use host::output::{CommandResult, Failure, complain, say, table};
use model::commands::glob::MAX_PATTERN_BYTES;
use model::limits::MAX_SCRIPT_TIME;
use model::settings::{
    ALL, AUTH_FILE, BACKUP_TO, CLUSTER_CLIENTS, Change, ClusterSettings, Conflict, DEFAULT_USER,
    KeyspaceEvents, NOTIFY_KEYSPACE_EVENTS, PUBLIC_QUEUES, Prefixes, RDB_FORMAT, REQUIRE_TLS,
    RETURN_IN_DOUBT, RequiredTls, SCRIPT_TIME, SENTINEL_NAME, SINCE_VERSION, Shown, Source,
    TOO_MANY_USERS, USER, VOTERS,
};
use serde_json::json;

use crate::command_line::{ClusterArgs, ConfigAction, SettingsArgs};

/// The name of the pseudo-setting for the cluster's users, which `store user` manages.
const USERS: &str = "users";

/// How long to wait for all live nodes to confirm a committed change.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between checks of whether the nodes have applied a change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `store config`.
pub(crate) fn run(args: &SettingsArgs) -> CommandResult {
    let name = args.name.as_deref().map(canonical_name).transpose()?;
    match (args.action, name, &args.value) {
        (ConfigAction::Get, name, None) => print_settings(args, name),
        (ConfigAction::Set, Some(name), Some(value)) => {
            let value = parse_value(&args.cluster, name, value)?;
            // A client may have given the user `default` ACL rules without a password. Remove that
            // entry when an auth file is set, or it would still admit clients without a login.
            let default = format!("{USER}{DEFAULT_USER}");
            let admits_without_login =
                |it: ClusterSettings| !it.needs_login() && it.entry(&default).is_some();
            let removes_default_user = name == AUTH_FILE
                && !value.is_empty()
                && admits_without_login(settings(&args.cluster)?);
            let values = [(name.to_owned(), Some(value))]
                .into_iter()
                .chain(removes_default_user.then_some((default, None)));
            let status = change(&args.cluster, values.collect())?;
            print_setting(&status, name, args.json)
        }
        (ConfigAction::Unset, Some(name), None) => {
            let names = match name {
                USERS => {
                    // Remove the auth file, and every user that does not come from the nodes'
                    // options.
                    let settings = settings(&args.cluster)?;
                    let added =
                        settings.user_entries().filter(|(_, it)| it.source != Source::Options);
                    added
                        .map(|(name, _)| format!("{USER}{name}"))
                        .chain([AUTH_FILE.to_owned()])
                        .collect()
                }
                name => vec![name.to_owned()],
            };
            let status = change(&args.cluster, names.into_iter().map(|it| (it, None)).collect())?;
            print_setting(&status, name, args.json)
        }
        _ => Err(Failure::usage("only `store config set NAME VALUE` takes a value")),
    }
}

/// Returns the canonical name of a setting, ignoring case and treating underscores as dashes.
fn canonical_name(typed: &str) -> CommandResult<&'static str> {
    let typed = typed.trim().to_lowercase().replace('_', "-");
    let names = || ALL.iter().map(|setting| setting.name).chain([USERS]);
    names().find(|name| *name == typed).ok_or_else(|| {
        Failure::usage(format!(
            "a cluster has no setting {typed:?}, only these: {}. Other options belong to each node",
            names().collect::<Vec<_>>().join(", ")
        ))
    })
}

/// Parses the value of a setting, with the same syntax as its option if it has one, and returns the
/// form that the cluster stores.
fn parse_value(cluster: &ClusterArgs, name: &str, value: &str) -> CommandResult<String> {
    let wrong = |why: &str| Failure::usage(format!("{name} cannot be {value:?}: {why}"));
    match name {
        USERS => Err(wrong("`store user add NAME` adds one")),
        AUTH_FILE | BACKUP_TO | NOTIFY_KEYSPACE_EVENTS | PUBLIC_QUEUES | RETURN_IN_DOUBT
            if ["", "none"].contains(&&*value.trim().to_lowercase()) =>
        {
            Ok(String::new())
        }
        AUTH_FILE => {
            let id = fetch_status(&Cluster::find(cluster)?)?.cluster;
            let id = id.ok_or_else(|| Failure::unreachable("the cluster is not formed yet"))?;
            access::print_warnings(&[AccessFiles { users: Some(value.into()), tls: None }]);
            match hashed_users_file(Path::new(value), id).map_err(Failure::usage_from_error)? {
                copy if copy == TOO_MANY_USERS => Err(wrong("it has more than 1000 users")),
                copy => Ok(copy),
            }
        }
        REQUIRE_TLS => match base::input::boolean(value) {
            Ok(is_required) => Ok(is_required.to_string()),
            Err(_) => Ok(value.parse::<RequiredTls>().map_err(|why| wrong(&why))?.to_string()),
        },
        SCRIPT_TIME => match base::input::duration(value).map_err(|why| wrong(&why))? {
            time if time.as_millis() >= 10 && time <= MAX_SCRIPT_TIME => {
                Ok(time.as_millis().to_string())
            }
            _ => Err(wrong("write a duration from 10ms to 60s")),
        },
        PUBLIC_QUEUES if value.len() > MAX_PATTERN_BYTES => {
            Err(wrong(&format!("a pattern has at most {MAX_PATTERN_BYTES} bytes")))
        }
        PUBLIC_QUEUES => Ok(value.to_owned()),
        RETURN_IN_DOUBT => Ok(value.parse::<Prefixes>().map_err(wrong)?.to_string()),
        RDB_FORMAT => Ok(value.parse::<model::rdb::Format>().map_err(wrong)?.to_string()),
        CLUSTER_CLIENTS => Ok(base::input::boolean(value).map_err(|why| wrong(&why))?.to_string()),
        SENTINEL_NAME => {
            let is_plain = |char: char| char.is_ascii_alphanumeric() || ".-_".contains(char);
            match value.trim() {
                name if (1..=128).contains(&name.len()) && name.chars().all(is_plain) => {
                    Ok(name.to_owned())
                }
                _ => Err(wrong("write up to 128 letters, digits, dots, dashes and underscores")),
            }
        }
        NOTIFY_KEYSPACE_EVENTS => {
            Ok(value.trim().parse::<KeyspaceEvents>().map_err(wrong)?.to_string())
        }
        VOTERS => match value.trim().parse::<u8>() {
            Ok(count @ 1..=64) => Ok(count.to_string()),
            _ => Err(wrong("write a number from 1 to 64")),
        },
        name => {
            let mut typed = Config::default();
            options::find(name)
                .map(|option| typed.parse(option, value, Origin::CommandLine))
                .transpose()?;
            typed.settings().remove(name).ok_or_else(|| wrong("it has no option"))
        }
    }
}

/// Fetches the cluster's status from a load balancer, or else from the servers.
fn fetch_status(cluster: &Cluster) -> CommandResult<Status> {
    cluster
        .status()
        .or_else(|why| cluster.status_from_servers()?.ok_or_else(|| Failure::unreachable(why)))
}

/// Runs `store config get`: prints the setting `name`, or all settings.
fn print_settings(args: &SettingsArgs, name: Option<&str>) -> CommandResult {
    let cluster = Cluster::find(&args.cluster)?;
    let status = fetch_status(&cluster)?;
    if status.settings.is_empty() {
        return Err(Failure::unreachable(
            "no server reports settings: none is running, or all run an older version; see \
                 `store status`",
        ));
    }
    match (name, args.json) {
        (_, true) => say!("{}", as_json(&status, name)),
        (Some(_), false) => {
            matching_settings(&status, name).for_each(|setting| say!("{}", setting.value));
        }
        (None, false) => {
            let row = |it: &Shown| vec![it.name.clone(), it.value.clone(), it.source.clone()];
            let rows: Vec<_> = status.settings.iter().map(row).collect();
            say!(
                "{}",
                table::render(&["SETTING", "VALUE", "SOURCE"], &[false; 3], &rows).trim_end()
            );
            show_options(&cluster)?;
            warn_of_conflicts(&status);
        }
    }
    Ok(())
}

/// Prints the options of this host's nodes that are not cluster settings, each with its origin.
fn show_options(cluster: &Cluster) -> CommandResult {
    let mut nodes_by_value = BTreeMap::<_, Vec<String>>::new();
    for node in cluster.data_dir().nodes()?.into_iter().filter(|_| cluster.is_from_data_dir()) {
        let given =
            node.settings_or_warn().and_then(|it| it.options()?.config().ok()).unwrap_or_default();
        for (option, value) in given
            .iter()
            .filter(|(it, _)| !it.is_hidden && ALL.iter().all(|setting| setting.name != it.name))
        {
            let row = [option.name, &value.text, value.origin.name()].map(str::to_owned);
            nodes_by_value.entry(row).or_default().push(node.name.clone());
        }
    }
    let rows = Vec::from_iter(
        nodes_by_value.into_iter().map(|(row, nodes)| [&row[..], &[nodes.join(", ")]].concat()),
    );
    if !rows.is_empty() {
        say!(
            "\n{}",
            table::render(&["OPTION", "VALUE", "ORIGIN", "NODES"], &[false; 4], &rows).trim_end()
        );
    }
    Ok(())
}

fn matching_settings<'a>(
    status: &'a Status,
    name: Option<&'a str>,
) -> impl Iterator<Item = &'a Shown> {
    status.settings.iter().filter(move |setting| name.is_none_or(|name| setting.name == name))
}

/// Returns a JSON object that maps each selected setting to its value, its source, and the
/// conflicting option values by node.
fn as_json(status: &Status, name: Option<&str>) -> serde_json::Value {
    let conflicts: BTreeMap<_, _> =
        node_conflicts(status).map(|(node, all, _)| (node, all)).collect();
    let settings = matching_settings(status, name).map(|Shown { name, value, source }| {
        let conflicting_value = |(node, node_options): (&&str, &&[Conflict])| {
            Some((
                node.to_string(),
                json!(node_options.iter().find(|it| it.setting == *name)?.node),
            ))
        };
        let conflicts: serde_json::Map<_, _> =
            conflicts.iter().filter_map(conflicting_value).collect();
        (name.clone(), json!({ "value": value, "source": source, "conflicts": conflicts }))
    });
    settings.collect::<serde_json::Map<_, _>>().into()
}

/// Iterates over the live nodes. Each item has the node's name, its options that conflict with the
/// cluster's settings, and the reason why it serves no clients, if any.
fn node_conflicts(status: &Status) -> impl Iterator<Item = (&str, &[Conflict], &Option<String>)> {
    let lb = status.lb.iter().map(|lb| (&*lb.name, &lb.conflicts[..], &lb.closed));
    let live = status.servers.iter().filter(|(_, server)| server.state.is_live());
    let said = live.filter_map(|(name, server)| Some((name, server.said.as_ref()?)));
    lb.chain(said.map(|(name, said)| (&**name, &said.conflicts[..], &said.closed)))
}

/// Warns about nodes whose options differ from the cluster's settings, or that serve no clients
/// because they cannot honor the settings.
pub(crate) fn warn_of_conflicts(status: &Status) {
    let mut nodes_by_conflict = BTreeMap::<_, Vec<_>>::new();
    for (name, conflicts, closed) in node_conflicts(status) {
        if let Some(why) = closed {
            complain!("store: warning: {name} serves no clients: {why}");
        }
        for Conflict { setting, node, cluster } in conflicts {
            nodes_by_conflict.entry((setting, node, cluster)).or_default().push(name);
        }
    }
    for ((setting, node, cluster), names) in nodes_by_conflict {
        let names = names.join(", ");
        complain!(
            "store: warning: the cluster's {setting} is {cluster}, the option of {names} {node}"
        );
    }
}

fn print_setting(status: &Status, name: &str, json: bool) -> CommandResult {
    if json {
        say!("{}", as_json(status, Some(name)));
        return Ok(());
    }
    for Shown { name, value, source } in matching_settings(status, Some(name)) {
        say!("{name}: {value} ({source})");
    }
    warn_of_conflicts(status);
    Ok(())
}

/// Fetches the current settings from the leader.
pub(super) fn settings(cluster: &ClusterArgs) -> CommandResult<ClusterSettings> {
    let json = orders::send_order(cluster, &Order::ReadSettings)?;
    serde_json::from_str(&json)
        .map_err(|error| Failure::refused(format!("the settings cannot be read: {error}")))
}

/// Fails unless the cluster's format version is at least `min_format`. A leader with format 3 does
/// not report its version, and would accept a change that it does not understand.
fn ensure_min_format(cluster: &ClusterArgs, min_format: u32) -> CommandResult {
    let json = orders::send_order(cluster, &Order::ReadSettings)?;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap_or_default();
    match json["format"].as_u64() >= Some(min_format.into()) {
        true => Ok(()),
        false => Err(Failure::refused(format!(
            "this needs format {min_format}, but a server runs an older program, or has not \
                 been heard from since its upgrade: start all servers with the new one \
                 first"
        ))),
    }
}

/// Changes settings, waits until all live nodes have applied the change, and returns the resulting
/// status.
pub(super) fn change(
    args: &ClusterArgs,
    values: BTreeMap<String, Option<String>>,
) -> CommandResult<Status> {
    let unsets = values.values().any(Option::is_none);
    let source = Source::Operator { who: audit::current_user_and_host(), order: rand::random() };
    let change = Change { source, values };
    if change.least_version() > SINCE_VERSION {
        ensure_min_format(args, change.least_version())?;
    }
    orders::send_order(args, &Order::Configure { change })?;
    if unsets {
        // Servers report their options every second, and the cluster may then adopt them in place
        // of the unset values. Wait for one such round.
        std::thread::sleep(Duration::from_millis(1200));
    }

    // Poll until every live node reports at least the leader's version of the settings.
    let version = settings(args)?.version();
    let cluster = Cluster::find(args)?;
    let lbs = cluster.clients().unwrap_or_default();
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let lagging =
            fetch_status(&cluster).map(|status| (lagging_nodes(&lbs, &status, version), status));
        match lagging {
            Ok((lagging, status)) if lagging.is_empty() => return Ok(status),
            _ if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            lagging => {
                let why = lagging.map_or_else(
                    |failure| failure.message,
                    |(lagging, _)| format!("{} did not confirm it yet", lagging.join(", ")),
                );
                return Err(Failure::unreachable(format!(
                    "the change is committed, and each node applies it as soon as it \
                         receives it, but {why}"
                )));
            }
        }
    }
}

/// Returns the names of the live nodes whose settings are older than `version`.
fn lagging_nodes(lbs: &[SocketAddr], status: &Status, version: u64) -> Vec<String> {
    let live = status.servers.iter().filter(|(_, it)| it.state.is_live() && it.vote.is_some());
    let servers =
        live.filter(|(_, it)| it.said.as_ref().is_some_and(|it| it.settings_version < version));
    let lbs = query::query_all(lbs).unwrap_or_default();
    let lbs = lbs.into_iter().flatten().filter_map(|peer| Peer::load_balancer(peer).ok()?.lb);
    let lbs = lbs.filter(|lb| lb.settings_version < version).map(|lb| lb.name);
    servers.map(|(name, _)| name.clone()).chain(lbs).collect()
}
