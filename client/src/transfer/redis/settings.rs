//! Compares what programs notice of the settings of a Redis and of a cluster.

use base::input::size_text;
use model::settings::NOTIFY_KEYSPACE_EVENTS;

use super::check::Forecast;
use super::info::Info;
use super::link::{Link, Reply};
use super::report::CopyError;
use super::target::{Limit, parameter};
use crate::api::cluster::Cluster;

/// Adds the differences to a forecast. `info` has all sections.
pub(super) async fn compare(
    link: &mut Link,
    info: &Info,
    to: &Cluster,
    forecast: &mut Forecast,
) -> Result<(), CopyError> {
    let Forecast { problems, notes, .. } = forecast;
    let our_events = parameter(to, NOTIFY_KEYSPACE_EVENTS).await?;
    match link.parameter(NOTIFY_KEYSPACE_EVENTS).await? {
        Some(events) if !covers(&our_events, &events) => problems.push(format!(
            "it publishes keyspace notifications that the cluster does not: run `store config set \
             {NOTIFY_KEYSPACE_EVENTS} '{events}'`"
        )),
        Some(_) => {}
        None => notes.push(format!(
            "it refuses CONFIG GET, so its settings are not compared: see to {NOTIFY_KEYSPACE_EVENTS}"
        )),
    }
    let Limit(ours) = Limit::of(to).await?;
    let theirs = link.parameter("proto-max-bulk-len").await?.and_then(|it| it.parse().ok());
    if let Some(theirs) = theirs.filter(|theirs| *theirs > ours) {
        let [theirs, ours] = [theirs, ours].map(|bytes| size_text(bytes as u64));
        notes.push(format!("it takes values of up to {theirs}, and the cluster only of {ours}"));
    }
    let policy = info.field("maxmemory_policy").filter(|_| info.number("maxmemory") != Some(0));
    match (policy.unwrap_or("noeviction"), &*parameter(to, "maxmemory-policy").await?) {
        (theirs, ours) if theirs == ours => {}
        (theirs, "noeviction") => {
            notes.push(format!("it evicts by {theirs}; the cluster does so only with --evict"));
        }
        (theirs, ours) if theirs.starts_with("allkeys") => {
            notes.push(format!("it evicts by {theirs}, and the cluster by {ours}"));
        }
        _ => problems.push(
            "it never evicts keys without a TTL, but a full cluster would: change its setting evict".to_owned(),
        ),
    }
    let settings = to.stats("settings").await?;
    let setting = |wanted| settings.iter().find(|(name, _)| name == wanted).map(|it| &*it.1);
    let most = setting("maxconns").and_then(|most| most.parse::<u64>().ok());
    if let Some((clients, most)) = info.number("connected_clients").zip(most).filter(|(a, b)| a > b)
    {
        problems.push(format!(
            "it has {clients} clients, and a node takes {most}: raise --max-connections"
        ));
    }
    let has_users = matches!(link.ask_line("ACL USERS").await?, Reply::Array(all) if all.len() > 1);
    if has_users || link.has_logged_in {
        notes.push(
            "its users and passwords are not copied: `store user add NAME` makes them".to_owned(),
        );
    } else if setting("auth_enabled_ascii") == Some("yes") {
        notes.push("it demands no login, but the cluster does: give the programs one".to_owned());
    }
    if let Some(count @ 1..) = info.number("connected_slaves") {
        notes.push(format!(
            "its {count} replicas cannot follow the cluster: move their readers, too"
        ));
    }
    Ok(())
}

/// Whether the flags `ours` publish all that `theirs` do, except the events of modules.
fn covers(ours: &str, theirs: &str) -> bool {
    let [ours, theirs] = [ours, theirs].map(|it| it.replace('A', "g$lshzxet").replace('d', ""));
    let is_on = theirs.contains(['K', 'E']) && theirs.contains(|flag| !"KE".contains(flag));
    !is_on || theirs.chars().all(|flag| ours.contains(flag))
}
