//! Plans the steps that turn a list of clusters into a deployment, or complete an existing one.
//!
//! Each [`Step`] is a compare-and-set of one cluster's [`Layout`]. A new deployment is set up by a
//! two-phase commit, whose outcome is stored in the first cluster's log:
//!
//! 1. The first cluster stores the intended layout, called the *plan*, in the stage `Proposed`.
//! 2. Every other cluster becomes `Reserved`, which requires that it is empty and keeps it empty.
//! 3. The first cluster becomes `Active`. This is the commit point.
//! 4. The others become `Active`.
//!
//! The planner keeps no state, so repeating an interrupted setup continues it. Removing the layout
//! of the first cluster *drops* the plan, and removing that of another cluster *releases* its
//! reservation. A reservation is released only after the plan has been dropped, and a dropped plan
//! can never commit. Concurrent setups therefore cannot give a slot two owners.
//!
//! In step 2, each cluster first becomes `Proposed` too, and only then `Reserved`. The planner
//! checks in advance that a cluster is empty, but the check that counts is the one in
//! `Layout::check_change`, which the cluster's own leader runs when it logs the reservation. The
//! extra stage keeps a write from racing with that check. Without a layout, a leader may log a
//! write without looking at earlier, unapplied entries, so the write could miss a reservation and
//! add a key to a cluster that must stay empty. From the stage `Proposed` on, the leader runs every
//! write against the state at the end of its log, so a write that follows the reservation sees it.
//!
//! Once any listed cluster is an active or suspended shard, the setup completes that deployment
//! instead, in this order:
//!
//! 1. It releases the reservations of other plans that can no longer commit.
//! 2. It activates each shard that is not serving: a reserved cluster, a suspended one (such as a
//!    restored backup), or an empty replacement for a lost one.
//! 3. It adds the remaining clusters as new shards without slots.
//! 4. It updates each shard's *hints*, which are its records of the other shards' addresses and
//!    slots.
//! 5. It marks slots as *missing* at their owner if a restore of their previous owner has cut off
//!    the move that would have delivered their items.
//! 6. If the operator accepts the loss, it lets shards serve the slots whose items are missing.

use super::layout::{Contents, Host, Layout, MAX_SHARDS, Member, Stage};
use super::map::{ShardId, SlotMap};
use super::moves::Moves;
use super::restore;

/// A cluster that the operator has listed, and its current state.
///
/// **The first candidate's state must be read after those of all others.** Otherwise the planner
/// could see a reservation but miss its plan, and release a cluster that the plan relies on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// How the operator named the cluster, for error messages.
    pub label: String,
    /// The cluster's id.
    pub cluster: String,
    /// See [`Member::hosts`].
    pub hosts: Vec<Host>,
    /// See [`Member::names`].
    pub names: Vec<String>,
    /// The cluster's current layout, if it has one.
    pub layout: Option<Layout>,
    /// A summary of the cluster's data.
    pub contents: Contents,
    /// Whether the command has known the cluster as a shard. If that shard has been removed since,
    /// the cluster is not added again, because whoever removed it is about to stop its hosts.
    pub was_shard: bool,
}

/// The options of a setup.
#[derive(Clone, Copy, Default, Debug)]
pub struct Request {
    /// The id to use if the step proposes a new deployment. Pass a new random value to each call of
    /// [`next_step`], so that a new plan never has the id of a dropped one.
    pub new_deployment: u64,
    /// Whether suspended shards may serve again.
    pub readmits: bool,
    /// The number of a shard whose data is lost. The candidate at that position of the list,
    /// counting from 1, must be empty and takes over the shard's slots. The position may leave out
    /// the numbers of removed shards.
    pub replaces: Option<ShardId>,
    /// Whether shards may serve their [missing](Moves::missing) slots without the items.
    pub accepts_loss: bool,
    /// Whether the first cluster is already in use, even if it has no data at present. A new
    /// deployment then leaves all databases whole on that cluster.
    pub grows: bool,
}

/// A change to one candidate's layout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The candidate's position in the list.
    pub index: usize,
    /// The new layout, or `None` to remove the layout.
    pub layout: Option<Layout>,
}

/// The result of planning: the next step, `None` if the deployment is complete, or the reason why
/// the candidates cannot form one. This is unrelated to the proposed layout that the module
/// documentation calls the plan.
pub type Plan = Result<Option<Step>, String>;

/// Returns the next step toward a deployment of exactly these `candidates`.
///
/// # Errors
/// Fails with a message for the operator if the candidates cannot form a deployment.
pub fn next_step(candidates: &[Candidate], request: Request) -> Plan {
    if !(1..=MAX_SHARDS).contains(&candidates.len()) {
        return Err(format!("a deployment has 1 to {MAX_SHARDS} shards"));
    }
    for (index, it) in candidates.iter().enumerate() {
        if let Some(same) = candidates[..index].iter().find(|other| other.cluster == it.cluster) {
            return Err(format!(
                "{} and {} belong to the same cluster: list one host of each shard",
                same.label, it.label
            ));
        }
    }
    match candidates.iter().any(|it| it.established().is_some()) {
        true => complete(candidates, request),
        false => create(candidates, request),
    }
}

/// Sets [`Candidate::was_shard`] for the candidates that are shards now.
pub fn mark_shards(candidates: &mut [Candidate]) {
    if candidates.iter().any(|it| it.established().is_some())
        && let Ok(known) = newest_knowledge(candidates)
    {
        for it in candidates {
            it.was_shard |= known.current_members().any(|member| member.cluster == it.cluster);
        }
    }
}

impl Candidate {
    /// Returns the candidate's layout if it is an active or suspended shard. Unlike
    /// [`Layout::is_established`], this excludes a removed shard.
    fn established(&self) -> Option<&Layout> {
        self.layout.as_ref().filter(|it| matches!(it.stage, Stage::Active | Stage::Suspended))
    }

    fn in_stage(&self, stage: Stage) -> Option<&Layout> {
        self.layout.as_ref().filter(|layout| layout.stage == stage)
    }

    fn member(&self, id: ShardId, generation: u64) -> Member {
        let Candidate { cluster, hosts, names, .. } = self.clone();
        Member {
            id,
            cluster,
            generation,
            is_removed: false,
            hosts,
            names,
            client_info: Default::default(),
        }
    }

    fn check_contents(&self, keeps_all_slots: bool) -> Result<(), String> {
        let checked = self.contents.check(keeps_all_slots);
        checked.map_err(|why| format!("{} cannot become a shard: {why}", self.label))
    }

    /// Returns the step that stores `layout`, with the next revision, on this candidate. `index` is
    /// the candidate's position in the list.
    fn step(&self, index: usize, mut layout: Layout) -> Option<Step> {
        layout.revision = self.layout.as_ref().map_or(0, |old| old.revision + 1);
        Some(Step { index, layout: Some(layout) })
    }

    /// Returns the next step toward reserving this candidate as the shard `own` of `plan`, or
    /// `None` if it is reserved already. A cluster that is new to the deployment takes two steps:
    /// it becomes `Proposed`, and then `Reserved`.
    fn reserve(&self, index: usize, plan: &Layout, own: ShardId) -> Plan {
        let current = self.layout.as_ref().filter(|it| it.deployment == plan.deployment);
        let stage = match (current.map(|it| it.stage), self.in_stage(Stage::Reserved)) {
            (Some(Stage::Reserved), _) => return Ok(None),
            (_, Some(other)) => {
                return Err(format!(
                    "{} is reserved by an unfinished setup that lists the cluster {} first: repeat \
                     that setup, or start this cluster again with an empty data directory",
                    self.label, other.members[0].cluster
                ));
            }
            (None, None) if self.in_stage(Stage::Removed).is_some() => {
                return Err(format!(
                    "{} was removed from a deployment: start it again with an empty data directory",
                    self.label
                ));
            }
            (Some(_), None) => Stage::Reserved,
            (None, None) => Stage::Proposed,
        };
        // Only the first cluster of a new deployment may have data, because it then gets all slots.
        self.check_contents(own == 1 && plan.stage == Stage::Proposed)?;
        Ok(self.step(index, Layout { stage, own, ..plan.clone() }))
    }
}

/// Returns the next step toward a new deployment, when none of the candidates is a shard yet.
fn create(candidates: &[Candidate], request: Request) -> Plan {
    let first = &candidates[0];
    // A setup moves no items, so a first cluster that has data keeps all slots.
    let is_grown = request.grows || first.contents.items > 0;
    let slots = SlotMap::even(if is_grown { 1 } else { candidates.len() }).with_databases_on(1);
    let members = Vec::from_iter(candidates.iter().zip(1..).map(|(it, id)| it.member(id, 1)));
    let checked = candidates.iter().enumerate().try_for_each(|(i, it)| it.check_contents(i == 0));

    // Drop a plan that cannot succeed, or that lists other clusters.
    let plan = first.in_stage(Stage::Proposed).filter(|plan| {
        let planned = plan.members.iter().map(|it| &it.cluster);
        (plan.own, &plan.slots, plan.is_grown) == (1, &slots, is_grown)
            && planned.eq(members.iter().map(|it| &it.cluster))
    });
    if first.in_stage(Stage::Proposed).is_some() && (plan.is_none() || checked.is_err()) {
        return Ok(Some(Step { index: 0, layout: None }));
    }

    // Release the clusters that take part in a plan that the first cluster has dropped.
    let is_abandoned = |it: &Layout| {
        it.members[0].cluster == first.cluster
            && !it.is_established()
            && plan.is_none_or(|plan| plan.deployment != it.deployment)
    };
    let abandoned = candidates.iter().position(|it| it.layout.as_ref().is_some_and(is_abandoned));
    if let Some(index) = abandoned {
        return Ok(Some(Step { index, layout: None }));
    }
    checked?;

    let Some(plan) = plan else {
        let deployment = request.new_deployment;
        let plan = Layout {
            deployment,
            revision: 0,
            stage: Stage::Proposed,
            own: 1,
            members,
            slots,
            moves: Moves::default(),
            is_whole: is_grown,
            is_grown,
        };
        // Store the plan as the first cluster's proposal. This fails if another plan has reserved
        // the first cluster.
        return first.reserve(0, &plan, 1);
    };
    for (index, it) in candidates.iter().enumerate().skip(1) {
        if let Some(step) = it.reserve(index, plan, plan.members[index].id)? {
            return Ok(Some(step));
        }
    }
    Ok(first.step(0, plan.next(Stage::Active)))
}

/// Returns the next step toward completing a deployment, when at least one candidate is already a
/// shard.
fn complete(candidates: &[Candidate], request: Request) -> Plan {
    let mut known = newest_knowledge(candidates)?;

    // Release the clusters that take part in a plan whose first cluster has joined this deployment
    // instead. Such a plan can never commit.
    let is_shard = |cluster: &str| {
        candidates.iter().any(|it| it.cluster == cluster && it.established().is_some())
    };
    let is_abandoned = |it: &Layout| {
        it.deployment != known.deployment
            && !it.is_established()
            && is_shard(&it.members[0].cluster)
    };
    let abandoned = candidates.iter().position(|it| it.layout.as_ref().is_some_and(is_abandoned));
    if let Some(index) = abandoned {
        return Ok(Some(Step { index, layout: None }));
    }

    // The number of each current shard, and the position of its candidate.
    let mut shards = Vec::new();
    for (rank, member) in known.current_members().enumerate() {
        shards.push((member.id, find_candidate(candidates, (rank, member), request)?));
    }
    let is_listed = |index: &usize| shards.iter().any(|(_, listed)| listed == index);
    let added = Vec::from_iter((0..candidates.len()).filter(|index| !is_listed(index)));
    if let Some(removed) = added.iter().map(|index| &candidates[*index]).find(|it| it.was_shard) {
        return Err(format!(
            "{} was removed from the deployment while this command was running: check `store \
             status`, and repeat this command without that cluster",
            removed.label
        ));
    }
    added.iter().try_for_each(|index| candidates[*index].check_contents(false))?;

    // Record the current addresses, and activate each shard that is not serving.
    for (id, index) in shards.iter().copied() {
        let (it, member) = (&candidates[index], &mut known.members[usize::from(id) - 1]);
        if it.cluster == member.cluster {
            member.hosts.clone_from(&it.hosts);
            if !it.names.is_empty() {
                member.names.clone_from(&it.names);
            }
        }
    }
    if let Some(&(id, index)) =
        shards.iter().find(|(_, index)| candidates[*index].in_stage(Stage::Active).is_none())
    {
        // Shards link only to the members that they know. So announce a new shard to all of them
        // before it serves, or an interruption could leave it with slots that some cannot find.
        let claim = known.members[usize::from(id) - 1].claim();
        let is_unaware = |layout: &Layout| layout.member(id).is_none_or(|it| it.claim() < claim);
        let announce = |(_, other): &(ShardId, usize)| {
            candidates[index].in_stage(Stage::Reserved)?;
            candidates[*other].in_stage(Stage::Active).filter(|it| is_unaware(it))?;
            update_hints(candidates, *other, &known)
        };
        if let Some(step) = shards.iter().find_map(announce) {
            return Ok(Some(step));
        }
        return activate(candidates, index, Layout { own: id, ..known });
    }

    // Add one new shard at a time. Reserve its cluster, and then add it to the layout of the shard
    // with the lowest number, which makes the assignment of the new number final. A later call
    // finds the new member above, announces it to the other shards, and activates it.
    if let Some(&index) = added.first() {
        let it = &candidates[index];
        if let Some(layout) = it.established() {
            // A shard that is not a current member was removed while it was unreachable. Apply the
            // removal to its own layout first.
            let mut layout = layout.clone();
            layout.learn(&known.members[usize::from(layout.own) - 1]);
            return match layout.stage {
                Stage::Removed => Ok(it.step(index, layout)),
                _ => Err(format!(
                    "{} is an outdated copy of the removed shard {}: start it again with an empty \
                     data directory",
                    it.label, layout.own
                )),
            };
        }
        let member = match known.members.iter().find(|member| member.is_removed) {
            Some(removed) => it.member(removed.id, removed.generation + 1),
            None => it.member(known.members.len() as ShardId + 1, 1),
        };
        let place = usize::from(member.id) - 1;
        known.members.splice(place..known.members.len().min(place + 1), [member.clone()]);
        let add = update_hints(candidates, shards[0].1, &known);
        return Ok(it.reserve(index, &known, member.id)?.or(add));
    }

    let claim_undelivered = |(_, index): &(ShardId, usize)| {
        let it = &candidates[*index];
        let all = candidates.iter().filter_map(Candidate::established);
        it.step(*index, restore::claim_undelivered(it.established()?, &known, all)?)
    };
    let accept_loss = |(_, index): &(ShardId, usize)| {
        let it = &candidates[*index];
        let layout = it.established().filter(|_| request.accepts_loss)?;
        it.step(
            *index,
            restore::accept_loss(layout, candidates.iter().filter_map(Candidate::established))?,
        )
    };
    let update = shards.iter().find_map(|(_, index)| update_hints(candidates, *index, &known));
    let update = update.or_else(|| shards.iter().find_map(claim_undelivered));
    Ok(update.or_else(|| shards.iter().find_map(accept_loss)))
}

/// Returns the next step toward making the candidate at `index` serve as the shard `known.own`.
fn activate(candidates: &[Candidate], index: usize, mut known: Layout) -> Plan {
    let it = &candidates[index];
    let (id, member) = (known.own, &mut known.members[usize::from(known.own) - 1]);
    // A suspended shard or a replacement gets a new generation, so that the other shards prefer it
    // to the cluster that acted as this shard before.
    if it.established().is_some() || it.cluster != member.cluster {
        *member = it.member(id, member.generation + 1);

        // The cluster that previously acted as this shard may have handed over slots that the
        // candidate is about to serve. End all imports from this shard first, so that no target can
        // still activate those slots.
        for (index, other) in candidates.iter().enumerate() {
            let Some(mut layout) = other.established().cloned() else { continue };
            if layout.moves.import.as_ref().is_some_and(|import| import.from == id) {
                layout.moves.end_import();
                return Ok(other.step(index, layout));
            }
        }
    }
    let all = candidates.iter().filter_map(Candidate::established);
    match it.established() {
        Some(restored) => Ok(it.step(index, restore::readmit(restored, &known, all))),
        None => {
            let next = restore::replace(known, all);
            Ok(it.reserve(index, &next, id)?.or(it.step(index, next)))
        }
    }
}

/// Returns the step that copies the members and slot owners in `known` to the active shard at
/// `index`, or `None` if that shard is up to date. A host list counts as up to date if it contains
/// at least one current host, because running shards discover the other hosts by themselves.
fn update_hints(candidates: &[Candidate], index: usize, known: &Layout) -> Option<Step> {
    let it = &candidates[index];
    let old = it.established()?;
    let mut new = old.clone();
    known.members.iter().for_each(|member| new.learn(member));
    new.learn_grants(known.slots.grants());
    // A removal is learned only after the new owners of the removed shard's slots.
    known.members.iter().filter(|member| member.is_removed).for_each(|member| new.learn(member));
    new.members.clone_from(&known.members);
    new.is_whole &= known.is_whole;

    let is_same = |(hint, now): (&Member, &Member)| {
        let shares_host = hint.hosts.iter().any(|host| now.hosts.contains(host));
        shares_host && hint.claim() == now.claim() && hint.names == now.names
    };
    let is_current = old.members.len() == new.members.len()
        && old.members.iter().zip(&new.members).all(is_same)
        && (&old.slots, old.is_whole) == (&new.slots, new.is_whole);
    it.step(index, new).filter(|_| !is_current)
}

/// Merges the layouts of all established candidates, keeping the entry with the highest
/// [claim](Member::claim) for each shard and the newest owner for each slot. Fails if the
/// candidates belong to different deployments, or if two of them are the same shard.
fn newest_knowledge(candidates: &[Candidate]) -> Result<Layout, String> {
    let mut records = candidates.iter().filter_map(|it| Some((it, it.established()?)));
    let (first, known) = records.next().expect("at least one candidate is established");
    let moves = Moves { last_epoch: known.moves.last_epoch, ..Moves::default() };
    let mut known = Layout { stage: Stage::Active, moves, ..known.clone() };
    for (index, (it, layout)) in records.clone().enumerate() {
        let mut earlier = records.clone().take(index).map(|(it, layout)| (it, layout.own));
        let twin = earlier.find(|(_, own)| *own == layout.own).map(|(it, _)| it);
        if layout.deployment != known.deployment {
            return Err(format!(
                "{} and {} are shards of different deployments: check the addresses",
                first.label, it.label
            ));
        }
        if let Some(twin) = twin.or((known.own == layout.own).then_some(first)) {
            return Err(format!(
                "{} and {} are both shard {}: list only the one that should serve",
                twin.label, it.label, layout.own
            ));
        }
        known.merge(layout);
    }

    // A removal may so far be recorded only in the layout of the removed shard.
    let removed = candidates.iter().filter_map(|it| it.in_stage(Stage::Removed));
    let deployment = known.deployment;
    removed.filter(|it| it.deployment == deployment).for_each(|layout| known.merge(layout));
    Ok(known)
}

/// Returns the position of the candidate that is, or will become, the shard `member`. `rank` is
/// the number of current shards with a lower number.
fn find_candidate(
    candidates: &[Candidate],
    (rank, member): (usize, &Member),
    request: Request,
) -> Result<usize, String> {
    let id = member.id;
    let is_shard = |it: &Candidate| it.established().is_some_and(|layout| layout.own == id);
    let is_planned = |it: &Candidate| it.established().is_none() && it.cluster == member.cluster;
    let mut places =
        [usize::from(id) - 1, rank].into_iter().filter(|_| request.replaces == Some(id));
    let is_spare =
        |index: &usize| candidates.get(*index).is_some_and(|it| it.established().is_none());
    let index = (candidates.iter().position(is_shard))
        .or_else(|| candidates.iter().position(is_planned))
        .or_else(|| places.find(is_spare))
        .ok_or_else(|| {
            format!(
                "shard {id}, last seen at {}, is not in the list: list one host of every shard. \
                 If its data are lost, restore a backup, or put an empty cluster in its place and \
                 run `store shards form` with --replace {id}",
                member.hosts[0].client
            )
        })?;
    let it = &candidates[index];
    match it.established() {
        Some(layout) if layout.stage == Stage::Suspended && !request.readmits => Err(format!(
            "{} is a restored, recovered or replaced copy of shard {id}, and serves nothing: make \
             sure that no other copy of that shard is running, and run `store shards form` with \
             --readmit",
            it.label
        )),
        Some(layout) if layout.stage == Stage::Active && it.cluster != member.cluster => {
            Err(format!(
                "{} has been replaced as shard {id} by the cluster {} at {}: list that one instead",
                it.label, member.cluster, member.hosts[0].client
            ))
        }
        _ => Ok(index),
    }
}
