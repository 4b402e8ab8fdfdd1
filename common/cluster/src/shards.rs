//! The messages that the [shards](model::shards) of a deployment exchange, and the description of
//! each shard in the status.
//!
//! A *shard* is a cluster that owns some of the *slots* to which keys are mapped. Each shard stores
//! a [`Layout`], which lists all shards and the owner of each slot.
//!
//! Each load balancer keeps a link to one load balancer of every other shard. Both ends exchange
//! [`Greeting`]s over it. A greeting can never make its receiver the owner of additional slots.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use model::shards::{Grant, Layout, Member, ShardId, SlotRange, Slots, Transfer, first_slot_of};
use serde::{Deserialize, Serialize};

/// A load balancer's periodic message to a load balancer of another shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Greeting {
    /// The id of the sender's deployment.
    pub deployment: u64,
    /// The sender's description of its own shard.
    pub report: ShardReport,
    /// The receiver's shard as the sender knows it. From this, a cluster that has been replaced
    /// learns that it must stop serving.
    pub receiver: Option<Member>,
}

/// A load balancer's description of its own shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardReport {
    /// The shard's entry in the layout, with all of its hosts. The serving hosts come first.
    pub member: Member,
    /// The ranges of slots that the shard owns. Each has an *epoch*, a version number: if two
    /// shards claim a slot, the claim with the higher epoch is newer.
    pub grants: Vec<Grant>,
    /// The [version](Layout::version) of the layout that has these grants, or 0 if the shard does not
    /// take [forwarded](Layout::forwards) requests yet.
    #[serde(default)]
    pub layout_version: u64,
    /// The owners of all database slots, as far as the shard knows. A shard that is being upgraded
    /// learns them from here all at once.
    #[serde(default)]
    pub databases: Vec<Grant>,
    /// Whether database 0 is [whole](Layout::is_whole), as far as the shard knows.
    #[serde(default)]
    pub is_whole: bool,
    /// Whether all servers and load balancers of the shard support forwarding.
    #[serde(default)]
    pub is_upgraded: bool,
    /// The state of the shard's slot moves.
    pub moves: MoveStatus,
    /// The number of serving hosts, which are the first ones in `member.hosts`.
    pub live_hosts: usize,
    /// Whether the sender is cut off from the rest of its shard. The report may then be outdated,
    /// so the receiver rejects it.
    pub is_cut_off: bool,
    /// Whether the shard serves its slots.
    pub state: ShardState,
    /// The shard's data and traffic.
    pub usage: ShardUsage,
    /// See [`ShardStatus::problems`].
    pub problems: Vec<String>,
    /// See [`ClusterSettings::fingerprints`](model::settings::ClusterSettings::fingerprints).
    pub fingerprints: BTreeMap<String, u64>,
    /// See [`optional_fingerprints`](model::settings::ClusterSettings::optional_fingerprints).
    /// These hashes are derived from passwords, so no status may include them.
    #[serde(default)]
    pub optional_fingerprints: BTreeMap<String, u64>,
}

/// Whether a shard serves its slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShardState {
    /// The shard has a leader and serves its slots.
    Serving,
    /// The shard has no leader.
    NoLeader,
    /// No load balancer of the shard replies.
    Unreachable,
    /// The shard's setup is unfinished.
    Forming,
    /// The shard was restored, recovered or replaced, and is
    /// [suspended](model::shards::Stage::Suspended): it refuses clients' commands until an operator
    /// readmits it.
    Suspended,
    /// The shard has left the deployment.
    Removed,
}

impl ShardState {
    /// Returns the state's name as it is shown to operators.
    pub fn name(self) -> &'static str {
        match self {
            ShardState::Serving => "serving",
            ShardState::NoLeader => "no leader",
            ShardState::Unreachable => "unreachable",
            ShardState::Forming => "forming",
            ShardState::Suspended => "suspended",
            ShardState::Removed => "removed",
        }
    }
}

/// A shard's data and traffic.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ShardUsage {
    /// The number of keys.
    pub keys: u64,
    /// The memory used by the keys and values.
    pub memory_bytes: u64,
    /// The memory limit, or 0 if there is none.
    pub limit_bytes: u64,
    /// The number of keys read per second, measured over the last few seconds.
    pub reads_per_second: u64,
    /// The number of writes per second, measured over the last few seconds.
    pub writes_per_second: u64,
}

/// One shard in a cluster's [`Status`](crate::status::Status).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard's number.
    pub id: ShardId,
    /// The id of the shard's cluster.
    pub cluster: String,
    /// Whether this is the shard that produced the status.
    pub is_own: bool,
    /// Whether the shard serves its slots.
    pub state: ShardState,
    /// The hash slots that the shard owns.
    pub slots: Vec<SlotRange>,
    /// The ranges of the numbers of the whole databases that the shard owns. They include database 0
    /// only while that is whole.
    #[serde(default)]
    pub databases: Vec<SlotRange>,
    /// The state of the shard's slot moves.
    pub moves: MoveStatus,
    /// The client addresses of the shard's load balancers, starting with the master.
    pub hosts: Vec<SocketAddr>,
    /// The shard's data and traffic, unless it is unreachable.
    pub usage: Option<ShardUsage>,
    /// The ids of the shard's warnings and critical findings, except for those about sharding. See
    /// [`problems_of_shard`](crate::health::problems_of_shard).
    pub problems: Vec<String>,
    /// The settings in which the shard differs from the one that produced the status. `users`
    /// stands for the users and their permissions.
    pub differing_settings: Vec<String>,
}

impl ShardStatus {
    /// Returns whether the shard owns database 0 as a whole.
    pub fn has_whole_database_0(&self) -> bool {
        self.databases.iter().any(|range| range.contains(0))
    }

    /// Returns the shard's hash slots and database slots.
    pub fn owned(&self) -> Slots {
        let numbers = self.databases.iter().flat_map(|range| range.first.max(1)..=range.last);
        let databases = numbers.map(|db| SlotRange::single(first_slot_of(db)));
        self.slots.iter().copied().chain(databases).collect()
    }
}

/// Returns whether database 0 is whole in the deployment of these `shards`.
pub fn is_database_0_whole(shards: &[ShardStatus]) -> bool {
    shards.iter().any(ShardStatus::has_whole_database_0)
}

/// Like [`Slots::describe`], but names database 0 in place of its slots if it `is_whole`.
pub fn describe_slots(slots: &Slots, is_whole: bool) -> String {
    if !is_whole || slots.hash_slots() != Slots::of_database(0) {
        return slots.describe();
    }
    let numbers = [0].into_iter().chain(slots.databases()).map(SlotRange::single);
    match Slots::from_iter(numbers) {
        numbers if numbers.count() == 1 => "database 0".to_owned(),
        numbers => format!("the databases {numbers}"),
    }
}

/// The state of a shard's slot moves, as a summary of its [`Moves`](model::shards::Moves).
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveStatus {
    /// The incomplete transfers from this shard, starting with the current one. A *transfer* is a
    /// request to give some slots to one other shard.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<Transfer>,
    /// The progress of the current transfer, as reported by this shard's leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<MoveProgress>,
    /// The reason why the last move from this shard was aborted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The slots that the shard owns but does not serve, because it was restored from a backup
    /// taken before it received them, or was replaced while they were moving to it.
    #[serde(skip_serializing_if = "Slots::is_empty")]
    pub missing: Slots,
    /// When the shard last gave away or received slots, in Unix milliseconds, or 0.
    pub moved_at_ms: u64,
}

impl MoveStatus {
    /// Summarizes the moves in `layout`.
    pub fn new(layout: &Layout, progress: Option<MoveProgress>) -> Self {
        let moves = &layout.moves;
        // A transfer leaves the plan when its slots are handed over to the target, but remains in
        // `export` until it is complete. Before the handover it is in both, and must be listed only
        // once.
        let closing = moves.export.iter().filter(|export| export.handed_over_at.is_some());
        let transfers = closing.map(|export| &export.transfer).chain(&moves.plan);
        MoveStatus {
            transfers: transfers.cloned().collect(),
            progress,
            failure: moves.failure.clone(),
            missing: moves.missing.clone(),
            moved_at_ms: moves.moved_at_ms,
        }
    }
}

/// The progress of a transfer of slots, as reported by the source shard's leader.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct MoveProgress {
    /// An estimate, which reaches 100 when the slots are handed over.
    pub percent: u8,
    /// The reason why the transfer is waiting for the target shard, if it is.
    pub waits_for: Option<String>,
}
