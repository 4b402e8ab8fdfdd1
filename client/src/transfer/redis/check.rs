//! Finds out what would not work in the cluster, and writes nothing.

use common::input::size_text;
use model::commands::Spec;
use model::commands::draft::CHANGES_PREFIX;
use model::limits::ITEM_OVERHEAD_BYTES;
use model::operation::ItemType;

use super::info::{Info, count_in};
use super::left::{Left, place};
use super::report::CopyError;
use crate::api::cluster::Cluster;
use crate::transfer::evictions::MemoryStats;
use crate::transfer::outlet::Wholes;
use crate::transfer::whole::Whole;

/// The commands of operators and replicas, and those whose refusal clients expect.
const OF_OPERATORS: &str = "acl bgrewriteaof bgsave client|capa client|no-evict client|pause \
    client|unpause cluster command commandlog config debug failover function|list function|stats \
    lastsave latency lolwut memory module monitor psync replconf replicaof save script|kill \
    shutdown slaveof sync";

/// What a copying would meet.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Forecast {
    /// The number of items that can be copied.
    pub items: u64,
    /// About the memory that they take at each server.
    pub bytes: u64,
    /// What would not work.
    pub problems: Vec<String>,
    /// What would work in another way.
    pub notes: Vec<String>,
}

/// The sum of the items of a source.
#[derive(Default)]
pub(super) struct Survey {
    items: u64,
    bytes: u64,
    /// A stream with a name that the cluster keeps for its watches.
    reserved: Option<String>,
}

impl Survey {
    pub(super) async fn of(mut batches: Wholes, progress: impl Fn(u64)) -> Self {
        let mut survey = Survey::default();
        while let Some(batch) = batches.recv().await {
            batch.iter().for_each(|whole| survey.add(whole));
            progress(batch.len() as u64);
        }
        survey
    }

    fn add(&mut self, Whole { last: item, bytes, .. }: &Whole) {
        let is_of = |wanted| item.contents.item_type() == wanted;
        self.items += 1;
        // A large sorted set has each member in two indexes.
        self.bytes += (*bytes as u64) << u8::from(is_of(ItemType::SortedSet));
        self.bytes += ITEM_OVERHEAD_BYTES + item.key.len() as u64;
        if is_of(ItemType::Stream) && item.key.starts_with(CHANGES_PREFIX) {
            self.reserved = Some(place(item.db, &item.key));
        }
    }

    pub(super) async fn forecast(self, left: Left, to: &Cluster) -> Result<Forecast, CopyError> {
        let Survey { items, bytes, reserved } = self;
        let (lasting, changing) = left.split_changing();
        let mut problems = lasting.lines();
        problems.extend(reserved.map(|stream| {
            format!("streams named changes:... are kept for watches; rename them, such as {stream}")
        }));
        if let Some(room) = MemoryStats::of(to).await?.room().filter(|room| *room < bytes) {
            let room = size_text(room);
            problems.push(format!("the cluster has room for {room}; raise its memory limit (-m)"));
        }
        let unmeasured = format!("{changing} keys have kept changing, and were not measured");
        let notes = Vec::from_iter((changing > 0).then_some(unmeasured));
        Ok(Forecast { items, bytes, problems, notes })
    }
}

impl Forecast {
    /// Adds what `INFO all` shows.
    pub(super) fn add_usage(&mut self, info: &Info) {
        for (name, counts) in info.with_prefix("cmdstat_") {
            let calls = count_in(counts, "calls");
            let spec = Spec::of(name.split('|').map(str::as_bytes));
            if calls == 0 || spec.is_some_and(|spec| spec.name.eq_ignore_ascii_case(name)) {
                continue;
            }
            let family = name.split('|').next();
            let shown = name.replace('|', " ").to_uppercase();
            let line = format!("the store lacks {shown}, which was called {calls} times");
            match OF_OPERATORS.split(' ').any(|it| it == name || Some(it) == family) {
                true => self.notes.push(format!("{line}; programs seldom depend on it")),
                false => self.problems.push(line),
            }
        }
        if info.with_prefix("cmdstat_").next().is_none() {
            self.problems
                .push("it has no commandstats, so its commands are not checked".to_owned());
        }
        if let Some(scripts @ 1..) = info.number("number_of_cached_scripts") {
            self.notes.push(format!(
                "it has {scripts} loaded scripts; clients must send them again after NOSCRIPT, as \
                 they do after a restart"
            ));
        }
        if let Some(policy) = info.field("maxmemory_policy").filter(|it| *it != "noeviction") {
            self.notes
                .push(format!("it evicts by {policy}; the cluster does so only with --evict"));
        }
        if let skew_s @ 1.. = info.skew_ms() / 1000 {
            self.notes.push(format!("its clock differs by {skew_s} s, and so may the copied TTLs"));
        }
    }
}
