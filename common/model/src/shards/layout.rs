//! The layout that makes a cluster a shard, and the rules for changing it.
//!
//! A *deployment* is a set of clusters, called *shards*, that divide the slots among
//! themselves. A [`Grant`] assigns a range of slots to a shard, and of two grants for a slot, the
//! one with the higher *epoch* is newer. A shard *owns* the slots that are granted to it, and
//! *holds* those for which it also has the items.
//!
//! When slots move, the shard that gives them away is the *source* and has an *export*, and the one
//! that receives them is the *target* and has an *import*. [`messages`](super::messages) describes
//! that protocol.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::client_info::ClientInfo;
use super::map::{Epoch, Grant, ShardId, SlotMap};
use super::moves::{Moves, Transfer};
use super::removal::Departure;
use super::slots::{SlotRange, Slots, slot_in};
use crate::item::{DATABASES, Db};

/// The maximum number of shards in a deployment.
pub const MAX_SHARDS: usize = 256;

/// The bits of a [tagged](Layout::index_tag) index that hold the index itself.
pub const INDEX_MASK: u64 = (1 << 48) - 1;

/// Returns the shard that has [tagged](Layout::index_tag) `index`.
pub fn shard_of_index(index: u64) -> ShardId {
    ShardId::from((index >> 48) as u8) + 1
}

/// A shard's description of its deployment, which it stores in its replicated settings.
///
/// The layout is authoritative only for the shard's own slots. The entries for other shards are
/// routing hints, whose slots and addresses may be outdated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    /// A random id that all shards of the deployment share.
    pub deployment: u64,
    /// A counter that increases with every change of this layout.
    pub revision: u64,
    /// Whether the shard serves its slots.
    pub stage: Stage,
    /// The id of the shard that stores this layout.
    pub own: ShardId,
    /// All shards, including removed ones, in the order of their ids.
    pub members: Vec<Member>,
    /// The owner of each slot.
    pub slots: SlotMap,
    /// The state of the slot moves in which this shard takes part.
    #[serde(default)]
    pub moves: Moves,
    /// Whether database 0 is *whole*: its hash slots are all on one shard, and move together. Once
    /// it has been *spread*, it never becomes whole again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_whole: bool,
    /// Whether the deployment has grown from a cluster that was already in use. Its clients then
    /// do not expect a Redis Cluster, so `cluster-clients` is off by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_grown: bool,
}

/// The state of a cluster's membership in a deployment.
///
/// | stage | possible next stages |
/// | --- | --- |
/// | no layout | `Proposed` |
/// | `Proposed` | `Reserved`, `Active`, no layout |
/// | `Reserved` | `Active`, no layout |
/// | `Active` | `Suspended`, `Removed` |
/// | `Suspended` | `Active`, `Removed` |
/// | `Removed` | `Reserved` |
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// A [setup](super::setup) has begun. The cluster still serves all keys, as it did without a
    /// layout.
    Proposed,
    /// The cluster is empty. It refuses clients' commands, so that it stays empty until a setup
    /// activates it, or *releases* it by removing its layout.
    Reserved,
    /// The shard serves its slots.
    Active,
    /// The cluster was restored from a backup, recovered, or replaced by another cluster, so a
    /// second cluster may be serving the same slots. It refuses clients' commands until an operator
    /// *readmits* it with `store shards form --readmit`.
    Suspended,
    /// The shard has left the deployment. It has no slots, and only forwards or redirects its
    /// clients' requests.
    Removed,
}

/// One shard of a deployment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The shard's number.
    pub id: ShardId,
    /// The id of the cluster that acts as this shard.
    pub cluster: String,
    /// A counter that orders the clusters that have acted as this shard. It increases when the
    /// shard is readmitted, replaced or removed, and when its number is reused.
    pub generation: u64,
    /// Whether the shard has left the deployment. A shard that is added later reuses its number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
    /// The shard's load balancers, starting with the *master*, which is the one that Redis Cluster
    /// clients are directed to.
    pub hosts: Vec<Host>,
    /// DNS names with ports, at which the shard's load balancers listen for other nodes. They allow
    /// the shards to find each other after all addresses have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// What Redis Cluster clients are told about the shard.
    #[serde(default, skip_serializing_if = "ClientInfo::is_empty")]
    pub client_info: ClientInfo,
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
    /// The number of keys, plus the number of [unacknowledged pops](crate::commands::UnackedPop).
    /// These are blocking pops whose delivery to the client is unconfirmed. They count because
    /// putting their elements back could recreate a key.
    pub items: u64,
    /// If the cluster cannot become a shard at present, a message for the operator that says why,
    /// and what to do.
    pub obstacle: Option<String>,
}

impl Member {
    /// Returns this cluster's *claim* to be the shard. If several clusters present themselves as
    /// the same shard, the one with the highest claim is the current one. The cluster's id only
    /// breaks ties between equal generations.
    pub fn claim(&self) -> (u64, &str) {
        (self.generation, &self.cluster)
    }

    /// Returns the entry that replaces this one when the shard is removed.
    #[must_use]
    pub fn removed(&self) -> Member {
        Member { generation: self.generation + 1, is_removed: true, ..self.clone() }
    }
}

impl Layout {
    /// Returns the shard with the given id.
    pub fn member(&self, id: ShardId) -> Option<&Member> {
        self.members.get(usize::from(id).checked_sub(1)?)
    }

    /// Returns the entry of the shard that stores this layout.
    #[inline]
    pub fn own_member(&self) -> &Member {
        &self.members[usize::from(self.own) - 1]
    }

    /// Iterates over the shards that have not been removed.
    pub fn current_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_removed)
    }

    /// Returns the shard that owns `slot`, which must have an owner.
    pub fn owner_of(&self, slot: u16) -> &Member {
        &self.members[usize::from(self.slots.grant_of(slot).shard) - 1]
    }

    /// Returns whether this shard owns `slot` and has its items.
    #[inline]
    pub fn holds(&self, slot: u16) -> bool {
        self.slots.grant_of(slot).shard == self.own && !self.moves.missing.contains(slot)
    }

    /// Returns whether this shard [holds](Layout::holds) the slot of `key`. Every shard has its own
    /// internal databases.
    #[inline]
    pub fn holds_key(&self, db: Db, key: &[u8]) -> bool {
        db >= DATABASES || self.holds(slot_in(db, key))
    }

    /// Returns whether the deployment has all databases, and its load balancers forward requests to
    /// the shards that own their keys. That is false only while a deployment of release 1.1.0 is
    /// being upgraded.
    #[inline]
    pub fn forwards(&self) -> bool {
        self.slots.has_databases()
    }

    /// Returns whether `db` is whole, rather than spread over the shards by hash slot.
    #[inline]
    pub fn is_whole(&self, db: Db) -> bool {
        db != 0 || self.is_whole
    }

    /// Iterates over the whole databases whose slots are among `slots`.
    pub fn whole_databases_in<'a>(&self, slots: &'a Slots) -> impl Iterator<Item = Db> + use<'a> {
        (self.is_whole && slots.contains(0)).then_some(0).into_iter().chain(slots.databases())
    }

    /// Returns the grants of this shard's own slots.
    pub fn own_grants(&self) -> Vec<Grant> {
        self.slots.grants().iter().filter(|grant| grant.shard == self.own).copied().collect()
    }

    /// Returns the ranges of the numbers of the whole databases that the shard `id` owns.
    pub fn databases_of(&self, id: ShardId) -> Vec<SlotRange> {
        let slots = self.slots.slots_of(id);
        let numbers = self.whole_databases_in(&slots).map(SlotRange::single);
        Slots::from_iter(numbers).ranges().to_vec()
    }

    /// Returns a number that rises with every change of this shard's layout, and is never 0. A load
    /// balancer sends it with each batch, to name the layout by which it has chosen this shard.
    #[inline]
    pub fn version(&self) -> u64 {
        self.own_member().generation << 40 | self.revision
    }

    /// Returns the high bits that set this shard's log indexes apart from those of other shards,
    /// wherever a client's node keeps such an index. They are 0 for the first generation of shard
    /// 1, so the indexes of the cluster from which a deployment grows stay valid.
    /// [`shard_of_index`] and [`INDEX_MASK`] take a tagged index apart.
    pub fn index_tag(&self) -> u64 {
        let generation = self.own_member().generation.saturating_sub(1) % 128;
        if self.forwards() { (generation << 8 | u64::from(self.own - 1)) << 48 } else { 0 }
    }

    /// Returns the slots that this layout, which is in a backup, has the items of. `known` is a
    /// newer overview. A backup from before the upgrade also has the empty databases that its shard
    /// was given at the upgrade.
    pub(super) fn slots_in_backup(&self, known: &Layout) -> Slots {
        let given = known.slots.slots_where(|it| (it.shard, it.epoch) == (self.own, 0));
        &self.held_slots() | &(&given & &self.slots.unowned())
    }

    /// Returns all slots that this shard [holds](Layout::holds).
    pub fn held_slots(&self) -> Slots {
        &self.slots.slots_of(self.own) - &self.moves.missing
    }

    /// Returns whether the shard may store *foreign* items, which are items of slots that it does
    /// not hold. Moves and restores leave such items on a shard, and clients never see them.
    #[inline]
    pub fn may_have_foreign_items(&self) -> bool {
        !self.moves.is_idle() || !self.moves.kept.is_empty()
    }

    /// Returns whether this cluster has completed its setup, and so is an active, suspended or
    /// removed shard. A reserved cluster is not established, even if its setup has committed.
    pub fn is_established(&self) -> bool {
        matches!(self.stage, Stage::Active | Stage::Suspended | Stage::Removed)
    }

    /// Returns the compare-and-set token that identifies this revision of `layout`. The token is
    /// empty if the cluster has no layout.
    pub fn token(layout: Option<&Layout>) -> String {
        layout.map_or_else(String::new, |it| format!("{:016x}-{}", it.deployment, it.revision))
    }

    /// Returns the next revision of this layout, with the given stage.
    #[must_use]
    pub fn next(&self, stage: Stage) -> Layout {
        Layout { revision: self.revision + 1, stage, ..self.clone() }
    }

    /// Returns the layout for a cluster that is restored or recovered from this cluster's data. The
    /// original may still be running, so the copy is suspended, unless the shard has been removed.
    /// Returns `None` if this cluster is not [established](Layout::is_established), in which case
    /// the copy is an ordinary cluster.
    pub fn for_copy(&self) -> Option<Layout> {
        let stage = if self.stage == Stage::Removed { self.stage } else { Stage::Suspended };
        self.is_established().then(|| self.next(stage))
    }

    /// Updates the layout with a shard's entry as another node has reported it. An entry with a
    /// lower [claim](Member::claim) than the known one is ignored.
    ///
    /// A higher claim for this shard's own number means that the shard has been removed or
    /// replaced. The stage then becomes `Removed` if the report is a removal and the shard [may
    /// leave](Layout::may_leave), and `Suspended` otherwise.
    ///
    /// The removal of another shard is ignored for as long as this layout grants it slots.
    pub fn learn(&mut self, reported: &Member) {
        let index = usize::from(reported.id).wrapping_sub(1);
        let count = self.members.len();
        let may_leave = self.may_leave();
        match self.members.get_mut(index) {
            // Ignore an entry without hosts, which would make the layout invalid.
            _ if reported.hosts.is_empty() => {}
            Some(known) if known.id == self.own => {
                let is_replaced = reported.claim() > known.claim() && self.stage != Stage::Removed;
                if is_replaced && reported.is_removed && may_leave {
                    known.clone_from(reported);
                    self.stage = Stage::Removed;
                } else if is_replaced {
                    self.stage = Stage::Suspended;
                }
            }
            Some(known) if reported.claim() >= known.claim() => {
                if reported.is_removed {
                    if !self.slots.slots_of(reported.id).is_empty() {
                        return;
                    }
                    self.moves.departures.remove(&reported.id);
                    self.moves.cancel_plan_for(reported.id);
                }
                known.clone_from(reported);

                // If the source of the import has a new generation, it will never complete the
                // attempt that its predecessor began.
                let import = self.moves.import.as_ref().filter(|it| it.from == reported.id);
                if import.is_some_and(|import| import.generation < reported.generation) {
                    self.moves.end_import();
                }
            }
            // Members are indexed by their numbers, so only the next number can be added.
            None if index == count && count < MAX_SHARDS => self.members.push(reported.clone()),
            Some(_) | None => {}
        }
    }

    /// Updates the layout with reported grants to other shards. Grants to this shard or to an
    /// unknown shard are ignored.
    ///
    /// A newer grant can cover slots that this shard holds only if a restore has made the shard
    /// forget a move. The shard then stops serving those slots, but [keeps](Moves::kept) their
    /// items.
    pub fn learn_grants<'a>(&mut self, grants: impl IntoIterator<Item = &'a Grant>) {
        let mut lost = Vec::new();
        for grant in grants {
            if grant.shard != self.own
                && self.member(grant.shard).is_some()
                && grant.range.is_valid()
            {
                let is_lost = |old: &Grant| old.shard == self.own && grant.replaces(*old);
                lost.extend(self.slots.within(grant.range).filter(is_lost).map(|old| old.range));
                self.slots.merge(*grant);
            }
        }
        if !lost.is_empty() {
            let lost = Slots::from_iter(lost);
            self.moves.kept = &self.moves.kept | &(&lost - &self.moves.missing);
            self.moves.missing = &self.moves.missing - &lost;
        }
    }

    /// Like [`Layout::learn_grants`], for a single grant.
    pub fn learn_grant(&mut self, grant: Grant) {
        self.learn_grants([&grant]);
    }

    /// Merges the newer members and grants of `other` into this layout. Unlike
    /// [`Layout::learn_grants`], this ignores which items the shard has, so the result is only an
    /// overview of the deployment and must not be stored as a shard's layout.
    pub fn merge(&mut self, other: &Layout) {
        for (index, member) in other.members.iter().enumerate() {
            match self.members.get_mut(index) {
                Some(known) if member.claim() > known.claim() => known.clone_from(member),
                Some(_) => {}
                None => self.members.push(member.clone()),
            }
        }
        other.slots.grants().iter().for_each(|grant| _ = self.slots.merge(*grant));
        self.moves.last_epoch = self.moves.last_epoch.max(other.moves.last_epoch);
        self.is_whole &= other.is_whole;
    }

    /// Grants `slots` to this shard at `epoch`, and marks their items as present. Slots that
    /// already have a newer grant keep their owner, and their items are [kept](Moves::kept) hidden.
    /// `revision` is the index of the log entry that stores the change, not a [`Layout::revision`].
    pub fn acquire(&mut self, slots: &Slots, epoch: Epoch, revision: u64) {
        self.slots.grant(slots, self.own, epoch);
        let gained =
            slots & &self.slots.slots_where(|it| (it.shard, it.epoch) == (self.own, epoch));
        self.moves.missing = &self.moves.missing - &gained;
        self.moves.kept = &(&self.moves.kept | slots) - &self.held_slots();
        self.moves.acquired.record(&gained, revision);
    }

    /// Returns the highest epoch of any grant or attempt that this shard knows of.
    pub fn last_epoch(&self) -> Epoch {
        self.moves.last_epoch.max(self.slots.last_epoch())
    }

    /// Returns whether the shard `id` has been removed, or an operator has declared it permanently
    /// lost.
    pub fn is_gone(&self, id: ShardId) -> bool {
        self.member(id).is_none_or(|member| member.is_removed)
            || self.moves.departures.get(&id) == Some(&Departure::Lost)
    }

    /// Checks that this shard may give slots to the targets in `plan`.
    ///
    /// # Errors
    /// Returns a message for the operator if a target has been removed or is being removed, or if a
    /// transfer would divide a whole database.
    pub fn check_targets(&self, plan: &[Transfer]) -> Result<(), String> {
        plan.iter().try_for_each(|Transfer { to, slots }| {
            let hashed = slots.hash_slots();
            if self.is_whole && !hashed.is_empty() && hashed != Slots::of_database(0) {
                Err("database 0 is whole, so its slots move only together: move it with `store \
                     shards move --database 0`, or divide it with `store shards spread`"
                    .to_owned())
            } else if self.moves.departures.contains_key(to) {
                Err(format!(
                    "shard {to} is being removed: complete that with `store shards remove`, or undo \
                     it with `store shards cancel`"
                ))
            } else if self.is_gone(*to) {
                Err(format!("shard {to} has been removed"))
            } else {
                Ok(())
            }
        })
    }

    /// Records `plan` as the transfers that this shard carries out, and clears an earlier failure.
    ///
    /// # Errors
    /// Returns a message for the operator if the shard already has a plan, or if a target
    /// [cannot get slots](Layout::check_targets).
    pub fn start_moves(&mut self, plan: Vec<Transfer>) -> Result<(), String> {
        if !self.moves.plan.is_empty() {
            return Err(
                "another command is moving slots: wait for it to finish, and repeat this one"
                    .to_owned(),
            );
        }
        self.check_targets(&plan)?;
        (self.moves.plan, self.moves.failure) = (plan, None);
        Ok(())
    }

    /// Describes the work of a shard that is not [idle](Moves::is_idle), for a command that waits
    /// for it.
    pub fn describe_work(&self) -> String {
        let (own, moves) = (self.own, &self.moves);
        let transfer = moves.export.as_ref().map(|export| &export.transfer).or(moves.plan.first());
        match (transfer, &moves.import) {
            (Some(Transfer { to, .. }), _) if moves.is_export_called_off() => {
                format!("shard {own} is telling shard {to} that their move is cancelled")
            }
            (Some(Transfer { to, .. }), _) => format!("shard {own} is moving slots to shard {to}"),
            (None, Some(import)) => {
                format!("shard {own} is receiving slots from shard {}", import.from)
            }
            (None, None) => {
                format!("shard {own} is deleting the keys of slots that it does not serve")
            }
        }
    }

    /// Returns whether this shard can be removed, because it owns no slots and has no move to carry
    /// out or clean up after.
    pub fn may_leave(&self) -> bool {
        self.slots.slots_of(self.own).is_empty() && self.moves.is_idle()
    }

    /// Checks that a cluster may replace its layout `old` with `new`, where `None` stands for no
    /// layout. `contents` is called only if the decision depends on the cluster's data.
    ///
    /// # Errors
    /// Returns the reason if the change could hide keys or give a slot a second owner.
    pub fn check_change(
        old: Option<&Layout>,
        new: Option<&Layout>,
        contents: impl FnOnce() -> Contents,
    ) -> Result<(), String> {
        use Stage::{Active, Proposed, Removed, Reserved, Suspended};
        let require = |condition: bool, why: &str| condition.ok_or(why.to_owned());
        let Some(new) = new else {
            return require(
                !old.is_some_and(Layout::is_established),
                "a shard cannot become an ordinary cluster again",
            );
        };
        // A proposal has no effect on clients, so any other proposal may replace it, as if the
        // cluster had no layout.
        let Some(old) = old.filter(|old| old.stage != Proposed || new.stage != Proposed) else {
            return require(new.stage == Proposed, "a setup must begin with a proposal");
        };
        require(old.deployment == new.deployment, "the cluster belongs to another deployment")?;
        require(old.revision < new.revision, "the layout's revision must increase")?;
        match (old.stage, new.stage) {
            (Proposed, Reserved | Active) | (Removed, Reserved) => {
                let keeps_all_slots = new.held_slots() == new.slots.slots_where(|_| true);
                contents().check(new.stage == Active && keeps_all_slots)
            }
            (Reserved, Reserved | Active) | (Removed, Removed) => Ok(()),
            (Active | Suspended, Removed) => {
                require(old.may_leave(), "the shard still owns slots or is moving them")
            }
            (Active | Suspended, Active | Suspended) => {
                let [before, after] = [old, new].map(Layout::own_member);
                require(before.id == after.id, "a shard cannot change its number")?;
                require(
                    old.allows_change_to(new),
                    "the change conflicts with the owners of the slots or with a move in progress",
                )?;
                require(old.is_whole || !new.is_whole, "a spread database cannot become whole")?;
                [old, new].iter().try_for_each(|it| it.check_targets(&new.moves.plan))?;
                // A suspended shard is exempt. It may learn at its readmission that the target of a
                // move in its backup has been removed, and then takes the slots back.
                let is_stranded = |it: &Member| {
                    new.member(it.id).is_some_and(|it| it.is_removed)
                        && !new.slots.slots_of(it.id).is_empty()
                };
                require(
                    old.stage == Suspended || !old.current_members().any(is_stranded),
                    "a shard that owns slots cannot be removed",
                )?;
                let is_readmitted = (old.stage, new.stage) == (Suspended, Active);
                require(
                    !is_readmitted || after.generation > before.generation,
                    "a readmitted shard needs a new generation",
                )
            }
            _ => Err(format!("the stage cannot change from {:?} to {:?}", old.stage, new.stage)),
        }
    }

    /// Returns whether `new` leaves the ownership of slots and the moves in progress consistent.
    /// That requires all of the following:
    ///
    /// - No grant is replaced with an older one.
    /// - The shard starts to hold a slot only if that slot had no owner, or was
    ///   [missing](Moves::missing) and has no outdated items left.
    /// - No slot that the shard holds is scheduled for deletion.
    /// - The export is unchanged, and the import is unchanged or ended.
    fn allows_change_to(&self, new: &Layout) -> bool {
        let [before, after] = [self, new].map(Layout::held_slots);
        let emptied = &(&self.moves.missing - &self.moves.kept) - &self.moves.leftovers;
        let emptied = &emptied | &self.slots.unowned();
        let mut newest = self.slots.clone();
        new.slots.grants().iter().for_each(|grant| _ = newest.merge(*grant));
        newest == new.slots
            && (&(&after - &before) - &emptied).is_empty()
            && !after.overlaps(&new.moves.leftovers)
            && new.moves.export == self.moves.export
            && (new.moves.import.is_none() || new.moves.import == self.moves.import)
    }

    fn validate(&self) -> Result<(), &'static str> {
        let is_numbered = self.members.iter().zip(1..).all(|(member, id)| member.id == id);
        if !is_numbered || self.members.len() > MAX_SHARDS || self.member(self.own).is_none() {
            return Err("it has misnumbered or too many shards, or lacks the shard that stores it");
        }
        if self.members.iter().any(|member| member.hosts.is_empty()) {
            return Err("a shard has no host");
        }
        let has_owners = self.slots.owned_grants().all(|it| self.member(it.shard).is_some());
        if !has_owners || !self.slots.is_complete() {
            return Err("not every slot has exactly one owner");
        }
        let is_other = |id| id != self.own && self.member(id).is_some();
        match self.moves.plan.iter().all(|transfer| is_other(transfer.to)) {
            true => Ok(()),
            false => Err("the target of a planned move is not another shard"),
        }
    }
}

impl Contents {
    /// Checks that a cluster with these contents can become a shard.
    ///
    /// # Errors
    /// Returns a message for the operator if the cluster has an obstacle, or if
    /// it has items and would not keep all slots.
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
