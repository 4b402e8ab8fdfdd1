//! `store config`: shows and changes the settings of a cluster.
//!
//! Settings are replicated, so they apply to all nodes, whereas *options* belong to a single node.
//! A *conflict* is a node's option that differs from the cluster's setting of the same name.
//!
//! Each shard of a deployment has settings of its own, so a change is made on each of them.

use std::collections::BTreeMap;
use std::path::Path;

use cluster::shards::ShardState;
use cluster::status::Status;
use config::{Config, Origin, options};
use frontend::{AccessFiles, hashed_users_file};
use host::operator::settings::{self, Values, fetch_status};
use host::operator::shards::Scope;
use host::operator::{Cluster, access};
use host::output::{CommandResult, Failure, complain, say, table};
use model::settings::{
    ALL, AUTH_FILE, BACKUP_TO, ClusterSettings, Conflict, DEFAULT_USER, Setting, Shown, Source,
    TOO_MANY_USERS, USER, VOTERS, backup_place_of_shard,
};
use serde_json::json;

use crate::command_line::{ClusterArgs, ConfigAction, SettingsArgs};

/// The name of the pseudo-setting for the cluster's users, which `store user` manages.
const USERS: &str = "users";

/// Runs `store config`. `is_single` is whether `--shard` was given.
pub(crate) fn run(args: &SettingsArgs, is_single: bool) -> CommandResult {
    let name = args.name.as_deref().map(canonical_name).transpose()?;
    let (name, value) = match (args.action, name, &args.value) {
        (ConfigAction::Get, name, None) => return print_settings(args, name, is_single),
        (ConfigAction::Set, Some(name), Some(value)) => {
            (name, Some(parse_value(&args.cluster, name, value)?))
        }
        (ConfigAction::Unset, Some(name), None) => (name, None),
        _ => return Err(Failure::usage("only `store config set NAME VALUE` takes a value")),
    };

    // The number of voters depends on the servers of each shard.
    let is_single = is_single || name == VOTERS;
    let scope = Scope::find(&args.cluster, is_single)?;
    let statuses = scope.change(|shard| {
        let values = match (&value, shard.id.filter(|_| name == BACKUP_TO && !is_single)) {
            (Some(place), Some(id)) => {
                values_to_set(&shard.settings, name, backup_place_of_shard(place, id))
            }
            (Some(value), None) => values_to_set(&shard.settings, name, value.clone()),
            (None, _) => values_to_unset(&shard.settings, name),
        };
        settings::change(&shard.cluster, values)
    })?;
    if args.json {
        say!("{}", as_json(&statuses[0], Some(name)));
        return Ok(());
    }
    for (shard, status) in scope.shards().iter().zip(&statuses) {
        let label = shard.id.map_or_default(|id| format!("Shard {id}: "));
        for Shown { name, value, source } in matching_settings(status, Some(name)) {
            say!("{label}{name}: {value} ({source})");
        }
        warn_of_conflicts(status);
    }
    Ok(())
}

/// Returns the changes to a cluster's `settings` that set `name` to `value`.
fn values_to_set(settings: &ClusterSettings, name: &str, value: String) -> Values {
    // A client may have given the user `default` ACL rules without a password. Remove that entry
    // when an auth file is set, or it would still admit clients without a login.
    let default = format!("{USER}{DEFAULT_USER}");
    let removes_default_user = name == AUTH_FILE
        && !value.is_empty()
        && !settings.needs_login()
        && settings.entry(&default).is_some();
    let removal = removes_default_user.then_some((default, None));
    [(name.to_owned(), Some(value))].into_iter().chain(removal).collect()
}

/// Returns the changes to a cluster's `settings` that unset `name`.
fn values_to_unset(settings: &ClusterSettings, name: &str) -> Values {
    if name != USERS {
        return Values::from([(name.to_owned(), None)]);
    }
    // Remove the auth file, and every user that does not come from the nodes' options.
    let added = settings.user_entries().filter(|(_, it)| it.source != Source::Options);
    let names = added.map(|(name, _)| format!("{USER}{name}")).chain([AUTH_FILE.to_owned()]);
    names.map(|name| (name, None)).collect()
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

/// Parses the value of a setting, and returns the form that the cluster stores.
fn parse_value(cluster: &ClusterArgs, name: &str, value: &str) -> CommandResult<String> {
    let wrong = |why: &str| Failure::usage(format!("{name} cannot be {value:?}: {why}"));
    let setting = Setting::named(name).ok_or_else(|| wrong("`store user add NAME` adds one"))?;
    // An empty value is displayed as `none`, so accept that too.
    let may_be_empty = setting.default.is_empty() && name != VOTERS;
    match name {
        _ if may_be_empty && ["", "none"].contains(&&*value.trim().to_lowercase()) => {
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
        // The option makes a path absolute and validates a URL.
        BACKUP_TO => {
            let mut typed = Config::default();
            typed.parse(&options::BACKUP_TO, value, Origin::CommandLine)?;
            Ok(typed.text(options::BACKUP_TO).unwrap_or_default().to_owned())
        }
        _ => setting.parse(value).map_err(|why| wrong(&why)),
    }
}

/// Runs `store config get`: prints the setting `name`, or all settings.
fn print_settings(args: &SettingsArgs, name: Option<&str>, is_single: bool) -> CommandResult {
    let cluster = Cluster::find(&args.cluster)?;
    let status = fetch_status(&cluster)?;
    if status.settings.is_empty() {
        return Err(Failure::unreachable(
            "no server reports settings, because none is running: see `store status`",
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
    if !is_single {
        warn_of_other_shards(&status, |differing| name.is_none_or(|name| name == differing));
    }
    Ok(())
}

/// Prints the options of this host's nodes that are not cluster settings, each with its origin.
fn show_options(cluster: &Cluster) -> CommandResult {
    let mut nodes_by_value = BTreeMap::<_, Vec<String>>::new();
    for node in cluster.data_dir().nodes()?.into_iter().filter(|_| cluster.is_from_data_dir()) {
        let given =
            node.settings_or_warn().and_then(|it| it.options()?.config().ok()).unwrap_or_default();
        for (option, value) in given.iter().filter(|(it, _)| !it.is_hidden && it.setting.is_none())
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

/// Warns if the output describes only the shard that produced `status`, because another shard is
/// unreachable or differs in a setting for which `is_shown` returns true.
pub(super) fn warn_of_other_shards(status: &Status, is_shown: impl Fn(&str) -> bool) {
    for shard in status.shards.iter().filter(|shard| !shard.is_own) {
        let id = shard.id;
        let differing = shard.differing_settings.iter().map(String::as_str);
        let differing = Vec::from_iter(differing.filter(|name| is_shown(name))).join(", ");
        if shard.state == ShardState::Unreachable {
            complain!("store: warning: shard {id} is unreachable, and may have other values");
        } else if !differing.is_empty() {
            complain!("store: warning: shard {id} differs in {differing}: --shard {id} shows it");
        }
    }
}
