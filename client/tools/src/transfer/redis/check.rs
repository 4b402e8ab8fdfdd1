//! Predicts what would not work after a migration from a Redis server to the cluster, without
//! changing anything.

use std::collections::{BTreeMap, BTreeSet};

use base::input::format_exact_size;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Condition, Op, Transaction};
use client_core::error::Error;
use model::commands::Spec;
use model::commands::draft::CHANGES_PREFIX;
use model::item::ItemType;
use model::limits::item_bytes;
use model::settings::{EVICT_DATABASES, EvictDatabases, NOTIFY_KEYSPACE_EVENTS};

use super::info::{Info, count_in};
use super::link::{Link, Reply};
use super::report::{CopyError, Left, describe_key, escape_truncated};
use super::target::{TargetLimits, parameter};
use crate::transfer::assemble::{CompleteItem, ItemReceiver};
use crate::transfer::evictions::MemoryStats;
use crate::transfer::record::ExtendedItem;
use crate::transfer::spool::{MEMORY_BYTES, check_temp_space};

/// Commands that applications seldom depend on, so their absence is only a note and not a problem.
/// Either only operators and replicas use them, clients already cope with a refusal, or the
/// check itself sends them.
const OPERATOR_COMMANDS: &str = "acl bgrewriteaof bgsave client|no-evict client|pause \
    client|unpause cluster command config debug failover \
    lastsave latency lolwut memory module monitor psync replconf replicaof save script|kill \
    shutdown slaveof sync bless|scan ft._list spexpiretime";

/// The predicted result of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Forecast {
    /// The number of items that can be copied.
    pub items: u64,
    /// The approximate memory that the items would use on each server, in bytes.
    pub bytes: u64,
    /// Descriptions of what would not work.
    pub problems: Vec<String>,
    /// Descriptions of what would work differently.
    pub notes: Vec<String>,
}

/// Summary statistics over a source's items.
#[derive(Default)]
pub(super) struct Survey {
    items: u64,
    bytes: u64,
    /// A stream whose name the cluster reserves for watches, if one was found.
    reserved: Option<String>,
    /// The size of the largest item that needs a temporary file.
    spooled_bytes: usize,
    /// The smallest and largest key, with their databases. Any prefix that these two share is shared
    /// by all keys.
    key_range: Option<[(Vec<u8>, u8); 2]>,
}

impl Survey {
    /// Surveys the items from `batches`, calling `note` for each.
    pub(super) async fn of(
        mut batches: ItemReceiver,
        mut note: impl FnMut(&ExtendedItem),
        progress: impl Fn(u64),
    ) -> Self {
        let mut survey = Survey::default();
        while let Some(batch) = batches.recv().await {
            for whole in &batch {
                survey.add(whole);
                note(&whole.last);
            }
            progress(batch.len() as u64);
        }
        survey
    }

    fn add(&mut self, CompleteItem { last: item, bytes, .. }: &CompleteItem) {
        let item_type = item.contents.item_type();
        self.items += 1;
        let stored_bytes = bytes * item_type.info().tree_copies;
        self.bytes += item_bytes(item.key.len() + stored_bytes, true);
        // An item that outgrows a spool's memory buffer needs a temporary file. Use half the
        // buffer's size as the threshold, because the encoded item is larger than its elements'
        // bytes.
        if item.part.is_some() && *bytes >= MEMORY_BYTES / 2 {
            self.spooled_bytes = self.spooled_bytes.max(*bytes);
        }
        let place = || (item.key.clone(), item.db);
        match self.key_range.get_or_insert_with(|| [place(), place()]) {
            [least, _] if item.key < least.0 => *least = place(),
            [_, greatest] if item.key > greatest.0 => *greatest = place(),
            _ => {}
        }
        if item_type == ItemType::Stream && item.key.starts_with(CHANGES_PREFIX) {
            self.reserved = Some(describe_key(item.db, &item.key));
        }
    }

    /// Checks the surveyed items against the cluster `to`. `left` lists the items that the reader
    /// had to skip.
    pub(super) async fn forecast(self, left: Left, to: &Cluster) -> Result<Forecast, CopyError> {
        let Survey { items, bytes, reserved, spooled_bytes, key_range } = self;
        let (lasting, changing) = left.split_changing();
        let mut problems = lasting.lines();
        if let Some(last) = problems.last_mut().filter(|_| lasting.has_unsupported()) {
            last.push_str(". --skip-unsupported skips what the store lacks");
        }
        problems.extend(reserved.map(|stream| {
            format!(
                "streams named changes:... are reserved for watches; rename them, such as \
                 {stream}"
            )
        }));
        if let Some(free_space) =
            MemoryStats::of(to).await?.free_bytes().filter(|free_space| *free_space < bytes)
        {
            let free_space = format_exact_size(free_space);
            problems.push(format!(
                "the cluster has space for only {free_space}; raise its memory limit (-m)"
            ));
        }
        if spooled_bytes > 0 {
            problems.extend(
                check_temp_space(spooled_bytes as u64).err().map(|error| error.to_string()),
            );
        }

        // Test the write permission on the smallest and largest key. The conditions contradict
        // each other, so nothing is deleted.
        for (key, db) in key_range.iter().flatten() {
            let unsatisfiable = Transaction::in_database(*db)
                .when([Condition::exists(key), Condition::missing(key)]);
            match to.transact(&unsatisfiable.then([Op::delete(key)])).await.map_err(Error::from) {
                Ok(_) => continue,
                Err(error) if !error.is_refusal() => return Err(error.into()),
                Err(why) => {
                    problems.push(format!(
                        "the cluster refuses to write `{}`: {why}",
                        escape_truncated(key)
                    ));
                }
            }
            break;
        }
        let unmeasured = format!("{changing} keys kept changing, and were not measured");
        let notes = Vec::from_iter((changing > 0).then_some(unmeasured));
        Ok(Forecast { items, bytes, problems, notes })
    }
}

impl Forecast {
    /// Removes the messages that several servers have in common, except for the first.
    pub(super) fn remove_duplicates(&mut self) {
        for lines in [&mut self.problems, &mut self.notes] {
            let mut seen = BTreeSet::new();
            lines.retain(|line| seen.insert(line.clone()));
        }
    }

    /// Adds the problems and notes that follow from the output of `INFO all` of each server.
    pub(super) fn add_usage(&mut self, servers: &[Info]) {
        let mut all_calls = BTreeMap::<_, u64>::new();
        for (name, counts) in servers.iter().flat_map(|info| info.with_prefix("cmdstat_")) {
            let calls = all_calls.entry(name).or_default();
            *calls = calls.saturating_add(count_in(counts, "calls"));
        }
        // Report each command that has been called on Redis and that the store does not support.
        for (name, calls) in all_calls {
            let spec = Spec::of(name.split('|').map(str::as_bytes));
            if calls == 0 || spec.is_some_and(|spec| spec.name.eq_ignore_ascii_case(name)) {
                continue;
            }
            let family = name.split('|').next();
            let shown = name.replace('|', " ").to_uppercase();
            let line = format!("the store lacks {shown}, which was called {calls} times");
            match OPERATOR_COMMANDS
                .split(' ')
                .any(|it| it.eq_ignore_ascii_case(name) || Some(it) == family)
            {
                true => self.notes.push(format!("{line}; programs seldom depend on it")),
                false => self.problems.push(line),
            }
        }
        if servers.iter().any(|info| info.with_prefix("cmdstat_").next().is_none()) {
            self.problems
                .push("it has no commandstats, so its commands are not checked".to_owned());
        }
        let scripts = servers.iter().filter_map(|info| info.number("number_of_cached_scripts"));
        if let Some(scripts @ 1..) = scripts.max() {
            self.notes.push(format!(
                "it has {scripts} loaded scripts; clients must send them again after NOSCRIPT, as \
                 they do after a restart"
            ));
        }
        if let Some(skew_s @ 1..) = servers.iter().map(|info| info.skew_ms() / 1000).max() {
            self.notes.push(format!("its clock differs by {skew_s} s, and so may the copied TTLs"));
        }
    }
}

// Comparing the settings of a Redis server and a cluster, as far as they affect applications.

/// Adds the differences in settings to `forecast`. `info` must contain all sections.
pub(super) async fn compare_settings(
    link: &mut Link,
    info: &Info,
    to: &Cluster,
    forecast: &mut Forecast,
) -> Result<(), CopyError> {
    let Forecast { problems, notes, .. } = forecast;

    // In the messages and locals below, "it" and "theirs" mean Redis, and "ours" the cluster.
    let our_events = parameter(to, NOTIFY_KEYSPACE_EVENTS).await?;
    match link.parameter(NOTIFY_KEYSPACE_EVENTS).await? {
        Some(events) if !covers_events(&our_events, &events) => problems.push(format!(
            "it publishes keyspace notifications that the cluster does not: run `store config set \
             {NOTIFY_KEYSPACE_EVENTS} '{events}'`"
        )),
        Some(_) => {}
        None => notes.push(format!(
            "it refuses CONFIG GET, so its settings are not compared: check \
                 {NOTIFY_KEYSPACE_EVENTS} yourself"
        )),
    }
    let ours = TargetLimits::of(to).await?.string_bytes;
    let theirs = link.parameter("proto-max-bulk-len").await?.and_then(|it| it.parse().ok());
    if let Some(theirs) = theirs.filter(|theirs| *theirs > ours) {
        let [theirs, ours] = [theirs, ours].map(|bytes| format_exact_size(bytes as u64));
        notes.push(format!(
            "it accepts values of up to {theirs}, but the cluster's limit is {ours}"
        ));
    }

    // Redis's eviction policy applies only if it has a memory limit. A different policy is a
    // problem only if the cluster could evict keys without a TTL and Redis could not.
    let policy = info.field("maxmemory_policy").filter(|_| info.number("maxmemory") != Some(0));
    let evictable = parameter(to, EVICT_DATABASES).await?;
    let protects = evictable.parse::<EvictDatabases>().is_ok_and(|it| !it.is_all());
    match (policy.unwrap_or("noeviction"), &*parameter(to, "maxmemory-policy").await?) {
        (_, ours) if protects && ours != "noeviction" => {
            notes.push(format!("the cluster evicts by {ours}, from the databases {evictable} only"));
        }
        (theirs, ours) if theirs == ours => {}
        (theirs, "noeviction") => {
            notes.push(format!("it evicts by {theirs}; the cluster does so only with --evict"));
        }
        (theirs, ours) if theirs.starts_with("allkeys") || ours.starts_with("volatile") => {
            notes.push(format!("it evicts by {theirs}, and the cluster by {ours}"));
        }
        _ => problems.push(
            "it never evicts keys without a TTL, but a full cluster would: change its setting evict".to_owned(),
        ),
    }

    let settings = to.stats("settings").await?;
    let setting = |wanted| settings.iter().find(|(name, _)| name == wanted).map(|it| &*it.1);
    let max_clients = setting("maxconns").and_then(|max_clients| max_clients.parse::<u64>().ok());
    if let Some((clients, max_clients)) =
        info.number("connected_clients").zip(max_clients).filter(|(a, b)| a > b)
    {
        problems.push(format!(
            "it has {clients} clients, but a node accepts only {max_clients}: raise \
                 --max-connections"
        ));
    }

    // Redis always lists the `default` user.
    let has_users =
        matches!(link.request_line("ACL USERS").await?, Reply::Array(all) if all.len() > 1);
    if has_users || link.has_logged_in {
        notes.push(
            "its users and passwords are not copied: create them with `store user add \
                 NAME` or ACL SETUSER"
                .to_owned(),
        );
    } else if setting("auth_enabled_ascii") == Some("yes") {
        notes.push(
            "it requires no login, but the cluster does: give your applications a login".to_owned(),
        );
    }
    // The replicas in a Redis Cluster have no sentinels, and are retired together with their primary.
    if let Some(count @ 1..) = info.number("connected_slaves").filter(|_| !info.is_cluster_node()) {
        forecast.problems.push(format!(
            "its {count} replicas cannot follow the store, so a sentinel could promote stale data: stop \
             the sentinels and then the replicas before the switch, and move their readers"
));
    }
    Ok(())
}

/// Returns whether the notification flags `ours` publish every event that `theirs` do, ignoring
/// module events.
fn covers_events(ours: &str, theirs: &str) -> bool {
    // `A` is an alias for several event classes, and `d` selects module events. Redis publishes
    // nothing unless both a channel type (`K` or `E`) and an event class are set.
    let [ours, theirs] = [ours, theirs].map(|it| it.replace('A', "g$lshzxet").replace('d', ""));
    let is_on = theirs.contains(['K', 'E']) && theirs.contains(|flag| !"KE".contains(flag));
    !is_on || theirs.chars().all(|flag| ours.contains(flag))
}
