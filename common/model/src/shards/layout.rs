//! The record that makes a cluster a shard, and the rules for changing it.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::slots::{SLOTS, SlotRange, count_slots};

/// The number of a shard within its deployment, starting at 1.
pub type ShardId = u16;

/// The maximum number of shards in a deployment.
pub const MAX_SHARDS: usize = 256;

/// A shard's record of its deployment.
///
/// Only the shard's own slots are authoritative. The entries for other shards are routing hints,
/// whose addresses may be outdated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// A random id that all shards of the deployment share.
    pub deployment: u64,
    /// The number of times that this record has changed.
    pub revision: u64,
    /// Whether the shard serves its slots.
    pub stage: Stage,
    /// The id of the shard that keeps this record.
    pub own: ShardId,
    /// All shards, in the order of their ids.
    pub members: Vec<Member>,
}

/// The state of a cluster's membership in a deployment.
///
/// ```text
/// no layout <--> Proposed ---------------> Active <--> Suspended
///     ^             |                        ^
///     +--------- Reserved -------------------+
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// A setup has begun. The cluster still serves all keys, as it did without a layout.
    Proposed,
    /// The cluster is empty, and serves nothing so that it stays empty until the setup is decided.
    Reserved,
    /// The shard serves its slots.
    Active,
    /// The shard has been restored, recovered or replaced, so another cluster may be serving its
    /// slots. It serves nothing until an operator readmits it.
    Suspended,
}

/// One shard of a deployment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The shard's number.
    pub id: ShardId,
    /// The id of the cluster that acts as this shard.
    pub cluster: String,
    /// Increases whenever another cluster takes over as this shard, such as a restored one.
    pub generation: u64,
    /// The slots that the shard owns.
    pub slots: Vec<SlotRange>,
    /// The shard's load balancers, starting with the master that clients should use.
    pub hosts: Vec<Host>,
    /// DNS names with ports, at which the shard's load balancers listen for other nodes. They allow
    /// the shards to find each other after all addresses have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// The addresses of a shard's load balancer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Host {
    /// The TCP address for clients.
    pub client: SocketAddr,
    /// The UDP address for other nodes.
    pub peer: SocketAddr,
}

/// The properties of a cluster's data that decide whether it can become a shard.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Contents {
    /// The number of keys, plus the number of unacknowledged pops, which could recreate a key.
    pub items: u64,
    /// A description of the data that no shard can serve, with advice, if there are any.
    pub obstacle: Option<String>,
}

impl Member {
    /// Returns a value that orders the clusters that claim to be this shard. The highest one wins.
    pub fn claim(&self) -> (u64, &str) {
        (self.generation, &self.cluster)
    }

    /// Returns whether the shard owns `slot`.
    #[inline]
    pub fn owns(&self, slot: u16) -> bool {
        self.slots.iter().any(|range| range.contains(slot))
    }
}

impl Layout {
    /// Returns the shard with the given id.
    pub fn member(&self, id: ShardId) -> Option<&Member> {
        self.members.get(usize::from(id).checked_sub(1)?)
    }

    /// Returns the entry of the shard that keeps this record.
    #[inline]
    pub fn own_member(&self) -> &Member {
        &self.members[usize::from(self.own) - 1]
    }

    /// Iterates over all other shards.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.own)
    }

    /// Returns the shard that owns `slot`.
    ///
    /// # Panics
    /// Panics if the layout is invalid. A parsed layout is always valid.
    pub fn owner_of(&self, slot: u16) -> &Member {
        self.members.iter().find(|member| member.owns(slot)).expect("every slot has an owner")
    }

    /// Returns whether the setup that made this cluster a shard has been decided.
    pub fn is_established(&self) -> bool {
        matches!(self.stage, Stage::Active | Stage::Suspended)
    }

    /// Returns a text that identifies this version of a cluster's record, for compare-and-set.
    pub fn token(layout: Option<&Layout>) -> String {
        layout.map_or_else(String::new, |it| format!("{:016x}-{}", it.deployment, it.revision))
    }

    /// Returns the next revision of this record, with the given stage.
    #[must_use]
    pub fn next(&self, stage: Stage) -> Layout {
        Layout { revision: self.revision + 1, stage, ..self.clone() }
    }

    /// Returns the record for a cluster that is restored or recovered from this one's data. The
    /// original may still be running, so the copy must not serve the same slots.
    pub fn for_copy(&self) -> Option<Layout> {
        self.is_established().then(|| self.next(Stage::Suspended))
    }

    /// Updates the record from what another node has reported about a shard. If the report shows
    /// that this shard has been replaced by another cluster, this one is suspended.
    pub fn learn(&mut self, reported: &Member) {
        let index = usize::from(reported.id).wrapping_sub(1);
        let count = self.members.len();
        match self.members.get_mut(index) {
            _ if reported.hosts.is_empty() => {}
            Some(known) if known.id == self.own => {
                if reported.claim() > known.claim() {
                    self.stage = Stage::Suspended;
                }
            }
            Some(known) if reported.claim() >= known.claim() => {
                *known = Member { slots: std::mem::take(&mut known.slots), ..reported.clone() };
            }
            // Shards that are added to a deployment own no slots.
            None if index == count && count < MAX_SHARDS && reported.slots.is_empty() => {
                self.members.push(reported.clone());
            }
            Some(_) | None => {}
        }
    }

    /// Checks that a cluster may replace its record `old` with `new`. `contents` is called only if
    /// the decision depends on the cluster's data.
    ///
    /// # Errors
    /// Returns the reason if the change could hide keys or give a slot a second owner.
    pub fn check_change(
        old: Option<&Layout>,
        new: Option<&Layout>,
        contents: impl FnOnce() -> Contents,
    ) -> Result<(), String> {
        use Stage::{Active, Proposed, Reserved, Suspended};
        let require = |condition: bool, why: &str| condition.then_some(()).ok_or(why.to_owned());
        let Some(new) = new else {
            return require(!old.is_some_and(Layout::is_established), "a shard cannot leave");
        };
        let Some(old) = old.filter(|old| old.stage != Proposed || new.stage != Proposed) else {
            return require(new.stage == Proposed, "a setup must begin with a proposal");
        };
        require(old.deployment == new.deployment, "the cluster belongs to another deployment")?;
        require(old.revision < new.revision, "the revision must increase")?;
        match (old.stage, new.stage) {
            (Proposed, Reserved | Active) => {
                let keeps_all_slots = count_slots(&new.own_member().slots) == usize::from(SLOTS);
                contents().check(new.stage == Active && keeps_all_slots)
            }
            (Reserved, Reserved | Active) => Ok(()),
            (Active | Suspended, Active | Suspended) => {
                let [before, after] = [old, new].map(Layout::own_member);
                require(before.id == after.id, "a shard cannot change its number")?;
                require(before.slots == after.slots, "a shard cannot change its slots")?;
                let is_readmitted = (old.stage, new.stage) == (Suspended, Active);
                require(
                    !is_readmitted || after.generation > before.generation,
                    "a readmitted shard needs a new generation",
                )
            }
            _ => Err(format!("the stage cannot change from {:?} to {:?}", old.stage, new.stage)),
        }
    }

    fn validate(&self) -> Result<(), &'static str> {
        let is_numbered = self.members.iter().zip(1..).all(|(member, id)| member.id == id);
        if !is_numbered || self.members.len() > MAX_SHARDS || self.member(self.own).is_none() {
            return Err("its shards are not numbered consecutively");
        }
        if self.members.iter().any(|member| member.hosts.is_empty()) {
            return Err("a shard has no host");
        }
        let mut ranges = Vec::from_iter(self.members.iter().flat_map(|member| &member.slots));
        ranges.sort();
        let end = ranges.into_iter().try_fold(0, |next, range| {
            let follows = range.first == next && (range.first..SLOTS).contains(&range.last);
            follows.then(|| range.last + 1)
        });
        if end == Some(SLOTS) { Ok(()) } else { Err("not every slot has exactly one owner") }
    }
}

impl Contents {
    /// Checks that a cluster with these contents can become a shard.
    ///
    /// # Errors
    /// Describes the data that are in the way.
    pub fn check(&self, keeps_all_slots: bool) -> Result<(), String> {
        match &self.obstacle {
            Some(obstacle) => Err(obstacle.clone()),
            None if self.items == 0 || keeps_all_slots => Ok(()),
            None => Err(format!(
                "it holds {} key{}, and only the first shard may have data: list this cluster \
                 first, or use an empty one",
                self.items,
                if self.items == 1 { "" } else { "s" },
            )),
        }
    }
}

impl fmt::Display for Layout {
    /// Formats the layout as JSON, which is how the cluster's settings store it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).or(Err(fmt::Error))?)
    }
}

impl FromStr for Layout {
    type Err = String;

    fn from_str(json: &str) -> Result<Layout, String> {
        let invalid = |why: &dyn fmt::Display| format!("the shard layout is invalid: {why}");
        let layout: Layout = serde_json::from_str(json).map_err(|error| invalid(&error))?;
        layout.validate().map_err(|why| invalid(&why))?;
        Ok(layout)
    }
}
